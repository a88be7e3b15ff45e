//! The probes that the loop has started, as the loop sees them, and their delays after a refused login.
//!
//! Only one probe reads at a time. Earlier ones may still wait to read their due jobs again.

use std::collections::BTreeSet;
use std::os::fd::BorrowedFd;
use std::time::Duration;
use std::{fs, io, mem};

use nix::unistd::Pid;

use super::fork;
use super::jobs::Jobs;
use super::outage::{Backoff, Fault};
use super::probe::{self, Answer, Found, Health, ProbeRequest, Question};
use crate::config::settings::Settings;
use crate::exit::Code;
use crate::model::{HostTime, Key};
use crate::os::clock::BootInstant;
use crate::os::user_file;

/// For how much longer than `--store-timeout` a probe may be silent. Only a file system that hangs has no limit of its own.
const MAX_SILENCE: Duration = Duration::from_secs(60);

/// How many keys fit into one message.
const KEYS_IN_REQUEST: usize = 200;

#[derive(Default)]
pub(super) struct Probes(Vec<Probe>);

struct Probe {
    child: fork::Child,
    began: BootInstant,
    last_news: BootInstant,
    /// The jobs that have no answer yet.
    unanswered: BTreeSet<Key>,
    /// The jobs that it has found due, until it is told to end.
    due: BTreeSet<Key>,
    /// The jobs that need no run after all. Their next looks wait for the end of the probe, so that they share a connection.
    taken: Vec<Key>,
    /// Whether it has read all records once.
    has_finished: bool,
    /// Whether a second read has taken too long, so that it gets no further one.
    is_slow: bool,
}

/// An [`Answer`] of a probe, or its failure.
pub(super) enum Outcome {
    Connected,
    /// The answer for a job, and the start of its probe.
    Found {
        found: Box<Found>,
        began: BootInstant,
    },
    StillDue {
        key: Key,
        asks: bool,
    },
    Failed {
        key: Key,
        fault: Fault,
    },
    /// These jobs get no answer.
    Aborted {
        keys: Vec<Key>,
        fault: Fault,
    },
}

impl Probes {
    pub(super) fn start(&mut self, jobs: &Jobs, questions: &[Question], health: Health) -> io::Result<()> {
        let now = BootInstant::now();
        self.0.push(Probe {
            child: probe::start(jobs, questions, health)?,
            began: now,
            last_news: now,
            unanswered: questions.iter().map(|question| question.job.key.clone()).collect(),
            due: BTreeSet::new(),
            taken: Vec::new(),
            has_finished: false,
            is_slow: false,
        });
        Ok(())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a further probe has to wait.
    pub(super) fn is_reading(&self) -> bool {
        self.0.iter().any(|probe| !probe.has_finished)
    }

    /// Returns the jobs whose next looks have to wait.
    pub(super) fn taken(&self) -> impl Iterator<Item = &Key> {
        self.0.iter().flat_map(|probe| &probe.taken)
    }

    pub(super) fn channels(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.0.iter().filter_map(|probe| probe.child.channel())
    }

    /// Asks whether these jobs are still due. Returns the jobs for which no probe will tell.
    pub(super) fn read_again(&self, mut keys: Vec<Key>) -> Vec<Key> {
        for probe in self.0.iter().rev().filter(|probe| !probe.is_slow) {
            let own: Vec<Key> = keys.extract_if(.., |key| probe.due.contains(key)).collect();
            own.chunks(KEYS_IN_REQUEST).for_each(|part| probe.child.send(&ProbeRequest::ReadAgain(part.into())));
        }
        keys
    }

    /// Notes that the second read of a job has got no answer in time.
    pub(super) fn give_up(&mut self, key: &Key) {
        self.0.iter_mut().filter(|probe| probe.due.contains(key)).for_each(|probe| probe.is_slow = true);
    }

    /// Ends the probes that have finished, unless one of their jobs still `asks` for a run.
    pub(super) fn end_unless(&mut self, asks: impl Fn(&Key) -> bool) {
        for probe in self.0.iter_mut().filter(|probe| probe.has_finished && !probe.due.is_empty()) {
            if probe.is_slow {
                probe.child.kill();
            } else if !probe.due.iter().any(&asks) {
                probe.due.clear();
                probe.end();
            }
        }
    }

    /// Returns the next news. A probe that has been silent for too long is killed.
    pub(super) fn next_outcome(&mut self, settings: &Settings) -> Option<Outcome> {
        self.0.iter_mut().find_map(|probe| probe.next_outcome(settings))
    }

    /// Forgets a child that has ended. Returns the jobs for which it has not answered.
    pub(super) fn remove(&mut self, pid: Pid) -> Vec<Key> {
        self.0.extract_if(.., |probe| probe.child.pid == pid).flat_map(|probe| probe.unanswered).collect()
    }

    pub(super) fn kill(&mut self) {
        self.0.drain(..).for_each(|mut probe| probe.child.kill());
    }
}

impl Probe {
    fn end(&mut self) {
        self.last_news = BootInstant::now();
        self.taken.clear();
        self.child.send(&ProbeRequest::End);
    }

    fn next_outcome(&mut self, settings: &Settings) -> Option<Outcome> {
        while let Some(answer) = self.child.receive() {
            self.last_news = BootInstant::now();
            if let Some(outcome) = self.note(answer) {
                return Some(outcome);
            }
        }
        let limit = self.last_news.after(settings.store_timeout.value + MAX_SILENCE);
        let waits_for_loop = self.has_finished && !self.due.is_empty();
        if self.child.channel().is_none() || !limit.left().is_zero() || waits_for_loop {
            return None;
        }
        self.child.kill();
        Some(self.abort(Fault::new(Code::Unreachable, format!("{} does not answer", settings.store.value))))
    }

    /// Returns what an `answer` means for the loop, if anything.
    fn note(&mut self, answer: Answer) -> Option<Outcome> {
        match answer {
            Answer::Connected => Some(Outcome::Connected),
            Answer::Found(found) => {
                self.unanswered.remove(&found.key);
                if found.ask_by.is_some() {
                    self.due.insert(found.key.clone());
                }
                Some(Outcome::Found { found, began: self.began })
            }
            Answer::StillDue { key, asks } => {
                if !asks {
                    self.taken.push(key.clone());
                }
                Some(Outcome::StillDue { key, asks })
            }
            Answer::Failed { key, fault } => {
                self.unanswered.remove(&key);
                Some(Outcome::Failed { key, fault })
            }
            Answer::Finished(fault) => {
                self.has_finished = true;
                if self.due.is_empty() {
                    self.end();
                }
                fault.map(|fault| self.abort(fault))
            }
        }
    }

    fn abort(&mut self, fault: Fault) -> Outcome {
        Outcome::Aborted { keys: mem::take(&mut self.unanswered).into_iter().collect(), fault }
    }
}

// Delays the probes after a refused login, because a server may lock an account after a few refusals.

/// The first delay, and the longest one.
const DELAYS: [Duration; 2] = [Duration::from_secs(60), Duration::from_mins(32)];

/// The longest delay with `DLOCK_HOSTS`. After a repair, all hosts must be back before the first one misses the others.
const LONGEST_IN_GROUP: Duration = Duration::from_mins(16);

/// The delays since the store has last accepted the login. By default there is none.
#[derive(Default)]
pub(super) struct Login {
    /// The delay of all probes.
    pub(super) all: Backoff,
    /// The same delay if only idle polls were refused. It holds back no job that is due.
    pub(super) idle: Backoff,
    /// The text of `DLOCK_STORE_FILE` at the refusal.
    refused_text: Option<Vec<u8>>,
}

impl Login {
    pub(super) const fn was_refused(&self) -> bool {
        self.all.has_begun() || self.idle.has_begun()
    }

    /// Notes a refusal. `is_idle` tells that no job has needed the store.
    pub(super) fn refuse(&mut self, is_idle: bool, jobs: &Jobs, now: HostTime) {
        let backoff = if is_idle { &mut self.idle } else { &mut self.all };
        backoff.double(if jobs.hosts.is_some() { [DELAYS[0], LONGEST_IN_GROUP] } else { DELAYS }, now);
        self.refused_text = self.refused_text.take().or_else(|| text_of_url_file(&jobs.settings));
    }

    /// Returns whether `DLOCK_STORE_FILE` has got a new text since the first refusal.
    pub(super) fn has_new_text(&self, settings: &Settings) -> bool {
        let Some(refused) = &self.refused_text else { return false };
        text_of_url_file(settings).is_some_and(|text| text != *refused)
    }
}

/// Returns `None` if there is no such file, or if it cannot be read now. The next probe reports that.
fn text_of_url_file(settings: &Settings) -> Option<Vec<u8>> {
    // A pipe would block the loop.
    let path = settings.url_file().filter(|path| fs::metadata(path).is_ok_and(|metadata| metadata.is_file()))?;
    Some(user_file::read(path, 1).ok()?.bytes().to_vec())
}
