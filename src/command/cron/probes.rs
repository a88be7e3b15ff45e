//! The probes that the loop has started, as the loop sees them.
//!
//! Only one probe reads at a time. Earlier ones may still wait until the loop is ready for their due jobs.

use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;
use std::time::Duration;
use std::{io, mem};

use nix::unistd::Pid;

use super::fork;
use super::jobs::Jobs;
use super::outage::Trouble;
use super::probe::{self, Answer, Found, Health, Question, Request};
use crate::clock::BootInstant;
use crate::config::settings::Settings;
use crate::exit::Code;
use crate::model::{HostTime, Key};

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
    unanswered: BTreeMap<Key, Progress>,
    /// Whether it has read all records once.
    has_finished: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    FirstRead,
    Due,
    SecondRead,
}

/// An [`Answer`] of a probe that `began` at some moment, or its failure.
pub(super) enum Outcome {
    Connected,
    Due {
        key: Key,
        began: BootInstant,
        ask_by: HostTime,
    },
    Found {
        found: Box<Found>,
        began: BootInstant,
        is_second_read: bool,
    },
    Failed(Key, Trouble),
    /// These jobs get no answer.
    Aborted(Vec<Key>, Trouble),
}

impl Probes {
    pub(super) fn start(&mut self, jobs: &Jobs, questions: &[Question], health: Health) -> io::Result<()> {
        let child = probe::start(jobs, questions, health)?;
        let unanswered = questions.iter().map(|question| (question.job.key.clone(), Progress::FirstRead)).collect();
        let now = BootInstant::now();
        self.0.push(Probe { child, began: now, last_news: now, unanswered, has_finished: false });
        Ok(())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a further probe has to wait.
    pub(super) fn is_reading(&self) -> bool {
        self.0.iter().any(|probe| !probe.has_finished || probe.unanswered.is_empty())
    }

    /// Returns the jobs that have no answer yet.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.iter().flat_map(|probe| probe.unanswered.keys())
    }

    pub(super) fn channels(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.0.iter().filter_map(|probe| probe.child.channel())
    }

    /// Asks for the answers for these jobs, as far as a probe has found them due.
    pub(super) fn read_again(&mut self, keys: &[Key]) {
        for probe in &mut self.0 {
            let is_due = |key: &&Key| probe.unanswered.get(key) == Some(&Progress::Due);
            let own: Vec<Key> = keys.iter().filter(is_due).cloned().collect();
            if probe.waits_for_loop() {
                probe.last_news = BootInstant::now();
            }
            own.chunks(KEYS_IN_REQUEST).for_each(|part| probe.child.send(&Request::ReadAgain(part.into())));
            probe.unanswered.extend(own.into_iter().map(|key| (key, Progress::SecondRead)));
        }
    }

    /// Returns the next news. A probe that has been silent for too long is killed.
    pub(super) fn next_outcome(&mut self, settings: &Settings) -> Option<Outcome> {
        self.0.iter_mut().find_map(|probe| probe.next_outcome(settings))
    }

    /// Forgets a child that has ended. Returns the jobs for which it has not answered.
    pub(super) fn remove(&mut self, pid: Pid) -> Vec<Key> {
        self.0.extract_if(.., |probe| probe.child.pid == pid).flat_map(|probe| probe.unanswered.into_keys()).collect()
    }

    pub(super) fn kill(&mut self) {
        self.0.drain(..).for_each(|mut probe| probe.child.kill());
    }
}

impl Probe {
    fn waits_for_loop(&self) -> bool {
        self.has_finished && !self.unanswered.is_empty() && self.unanswered.values().all(|it| *it == Progress::Due)
    }

    fn next_outcome(&mut self, settings: &Settings) -> Option<Outcome> {
        while let Some(answer) = self.child.receive() {
            self.last_news = BootInstant::now();
            let outcome = self.note(answer);
            if self.has_finished && self.unanswered.is_empty() {
                self.child.send(&Request::End);
            }
            if outcome.is_some() {
                return outcome;
            }
        }
        let limit = self.last_news.after(settings.store_timeout.value + MAX_SILENCE);
        if self.child.channel().is_none() || !limit.left().is_zero() || self.waits_for_loop() {
            return None;
        }
        self.child.kill();
        let trouble = Trouble::new(Code::Unreachable, format!("{} does not answer", settings.store.value));
        Some(Outcome::Aborted(mem::take(&mut self.unanswered).into_keys().collect(), trouble))
    }

    fn note(&mut self, answer: Answer) -> Option<Outcome> {
        let began = self.began;
        Some(match answer {
            Answer::Connected => Outcome::Connected,
            Answer::Due(key, ask_by) => {
                self.unanswered.insert(key.clone(), Progress::Due);
                Outcome::Due { key, began, ask_by }
            }
            Answer::Found(found) => {
                let is_second_read = self.unanswered.remove(&found.key) == Some(Progress::SecondRead);
                Outcome::Found { found, began, is_second_read }
            }
            Answer::Failed(key, trouble) => {
                self.unanswered.remove(&key);
                Outcome::Failed(key, trouble)
            }
            Answer::Finished(trouble) => {
                self.has_finished = true;
                let (unread, due): (BTreeMap<_, _>, _) =
                    mem::take(&mut self.unanswered).into_iter().partition(|(_, it)| *it == Progress::FirstRead);
                self.unanswered = due;
                Outcome::Aborted(unread.into_keys().collect(), trouble?)
            }
        })
    }
}
