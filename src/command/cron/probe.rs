//! A child of the loop that looks at the records of several jobs. It is the only one that logs in to a store that may refuse that.
//!
//! The child is a fork, so it has the jobs and their agendas. It ends after one look, and with it all connections.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::alarm_text::{self, Text};
use super::jobs::{Job, Jobs};
use super::outage::{Trouble, about_record};
use super::records::{KEYS_AT_ONCE, open_again, read};
use super::{competitors, fork, look_log};
use crate::clock::{BootInstant, jitter};
use crate::command::retry;
use crate::config::settings::Settings;
use crate::exit::{Code, ExitError};
use crate::holder::REQUEST_TIMEOUT;
use crate::job::{Agenda, Clocks, Finding, JobState, Look, Poll, Polled, Poller, Repairs};
use crate::model::{JobNote, Key, MarkName, Record, Schedule};
use crate::store::{ErrorKind, Store, StoreError};

/// For how much longer than `--store-timeout` a probe may be silent. Only a file system that hangs has no limit of its own.
const MAX_SILENCE: Duration = Duration::from_secs(60);

/// A probe, as the loop sees it.
pub(super) struct Probe {
    pub(super) child: fork::Child,
    pub(super) began: BootInstant,
    last_news: BootInstant,
}

/// A job for a probe.
pub(super) struct Question<'a> {
    pub(super) job: &'a Job,
    /// This is `None` if the job needs only a poll.
    pub(super) agenda: Option<Agenda>,
    pub(super) poller: Poller,
    /// Whether the last look or run had an error. The probe then tries a write, too, so that not each run fails at that.
    pub(super) had_trouble: bool,
}

/// How the loop has been doing.
#[derive(Clone, Copy)]
pub(super) struct Health {
    /// Whether no probe has opened the store yet, and printed the warnings about it.
    pub(super) is_first: bool,
    /// Whether the store is known to fail, so that a retry would only delay the answer.
    pub(super) is_outage: bool,
    /// Whether the store has refused the last login.
    pub(super) was_refused: bool,
}

/// What a record means for its job, before the writes.
struct Inspection<'a> {
    question: &'a Question<'a>,
    look: Option<Look>,
    /// The schedule that the record had.
    stored: Option<Box<Schedule>>,
    repairs: Repairs,
    /// A host that runs another command under the name of the job.
    namesake: Option<String>,
    report: Box<Report>,
}

/// The result of a poll, with the text of its message.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) poll: Poll,
    pub(super) text: Option<Text>,
}

/// A message of a probe.
#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    /// The store has accepted the login, and answers.
    Connected,
    Found {
        key: Key,
        finding: Option<Finding>,
        asks: bool,
        report: Box<Report>,
    },
    /// The record of this job cannot be read or written.
    Failed(Key, Trouble),
    /// The probe ends with this trouble, which holds for all jobs that have no answer yet.
    Aborted(Trouble),
}

impl Probe {
    /// Forks a probe.
    pub(super) fn start(jobs: &Jobs, questions: &[Question], health: Health) -> io::Result<Self> {
        let child = fork::start(c"lock-probe", |send| {
            // This only changes when the process ends without its loop.
            let _ = prctl::set_pdeathsig(Signal::SIGKILL);
            if let Err(error) = look(jobs, questions, health, send) {
                send(Answer::Aborted(Trouble::of(&error).of_probe()));
            }
        })?;
        let now = BootInstant::now();
        Ok(Self { child, began: now, last_news: now })
    }

    /// Returns the next answer that has arrived. A probe that has been silent for too long is killed.
    pub(super) fn answer(&mut self, settings: &Settings) -> Option<Answer> {
        if let Some(answer) = self.child.receive() {
            self.last_news = BootInstant::now();
            return Some(answer);
        }
        let limit = self.last_news.after(settings.store_timeout.value + MAX_SILENCE);
        if self.child.channel().is_none() || !limit.left().is_zero() {
            return None;
        }
        self.child.kill();
        Some(Answer::Aborted(Trouble::new(Code::Unreachable, format!("{} does not answer", settings.store.value))))
    }
}

/// Answers the questions. Jobs that need no write come first, so that they start in time.
fn look(jobs: &Jobs, questions: &[Question], health: Health, send: &dyn Fn(Answer)) -> Result<(), ExitError> {
    let settings = &jobs.settings;
    let level = log::max_level();
    if !health.is_first {
        log::set_max_level(log::LevelFilter::Error);
    }
    let store = &*open_again(settings)?;
    // If it is the login that the store refuses, this is the only attempt at it.
    if health.was_refused
        && let Err(error) = store.ask_clock()
        && error.kind() == ErrorKind::Refused
    {
        return Err(error.into());
    }
    let mut postponed = Vec::new();
    for part in questions.chunks(KEYS_AT_ONCE) {
        let keys: Vec<Key> = part.iter().map(|question| question.job.key.clone()).collect();
        let read = || read(store, &keys);
        let (records, clocks) = if health.is_outage { read()? } else { retry(settings, store, read)? };
        log::set_max_level(level);
        send(Answer::Connected);
        let paused = paused_keys(store, part, &records, clocks);
        for (question, record) in part.iter().zip(records) {
            let key = &question.job.key;
            match record.map(|record| Inspection::of(question, record, clocks, &paused, store, jobs)) {
                Ok(inspection) if inspection.is_urgent() => send(inspection.conclude()),
                Ok(inspection) => postponed.push(inspection),
                Err(error) => send(Answer::Failed(key.clone(), Trouble::of_record(key, error))),
            }
        }
    }
    write_all(store, postponed, send);
    store.close();
    Ok(())
}

/// Returns the paused keys among those of `--also`, for the jobs that are due and have an alarm.
///
/// A key that cannot be read counts as not paused. A needless alarm does less harm than none.
fn paused_keys(
    store: &dyn Store,
    questions: &[Question],
    records: &[Result<Record, StoreError>],
    clocks: Clocks,
) -> BTreeSet<Key> {
    let mut keys = BTreeSet::new();
    for (Question { job, .. }, record) in questions.iter().zip(records) {
        let Ok(record) = record else { continue };
        if job.alarm.is_some() && JobState::of(record, clocks.store).due().is_some_and(|due| due <= clocks.store) {
            keys.extend(job.also.iter().cloned());
        }
    }
    if keys.is_empty() {
        return keys;
    }
    let records = store.inspect_all(&Vec::from_iter(keys)).unwrap_or_default().into_iter().flatten().flatten();
    records.filter(|record| record.pauses().next().is_some()).map(|record| record.key).collect()
}

impl<'a> Inspection<'a> {
    fn of(
        question: &'a Question,
        mut record: Record,
        clocks: Clocks,
        paused: &BTreeSet<Key>,
        store: &dyn Store,
        jobs: &Jobs,
    ) -> Self {
        let Question { job, agenda, mut poller, .. } = *question;
        let namesake = poller.find_namesake(&job.line, JobState::of(&record, clocks.store)).map(String::from);
        let mut look = agenda.and_then(|agenda| agenda.look(&job.line, &record, clocks));
        if let Some(look) = &mut look {
            // After an error, the planned run reports it.
            look.give_way_if(|| competitors::are_waiting(store, job, jobs).unwrap_or(true));
        }
        let stored = record.schedule.clone();
        let has_paused_key = job.also.iter().any(|key| paused.contains(key));
        let polled = Polled { line: &job.line, rule: job.alarm_rule(), clocks, look: look.as_ref(), has_paused_key };
        let (poll, repairs) = poller.poll(polled, &mut record);
        let text =
            poll.message.map(|message| alarm_text::of_message(job, JobState::of(&record, clocks.store), message));
        Self { question, look, stored, repairs, namesake, report: Box::new(Report { poll, text }) }
    }

    /// Returns whether the answer needs no write, and is that of a poll or starts a run.
    fn is_urgent(&self) -> bool {
        let has_write =
            self.repairs.schedule.is_some() || self.repairs.dismissal.is_some() || self.question.had_trouble;
        !has_write && self.look.as_ref().is_none_or(|look| look.asks)
    }

    fn write(&self, store: &dyn Store) -> Result<(), StoreError> {
        let key = &self.question.job.key;
        if let Some(schedule) = &self.repairs.schedule {
            store.set_schedule(key, schedule)?;
        }
        if let Some(dismissal) = &self.repairs.dismissal {
            store.note_job(key, dismissal, REQUEST_TIMEOUT)?;
        }
        let needs_trial = self.question.had_trouble && self.repairs.schedule.is_none();
        let trial = needs_trial.then(|| MarkName::WriteTest.at(store.now().micros()));
        if let Some(mark) = self.look.as_ref().and_then(|look| look.mark.clone()).or(trial) {
            store.note_job(key, &JobNote::Mark(mark), REQUEST_TIMEOUT)?;
        }
        Ok(())
    }

    /// Logs what was found besides the work, and returns the answer.
    fn conclude(self) -> Answer {
        let Self { question: Question { job, .. }, look, stored, repairs, namesake, report } = self;
        namesake.inspect(|host| look_log::log_namesake(job, host));
        if let Some(replaced) = stored.filter(|_| repairs.schedule.is_some()) {
            look_log::log_change(job, &replaced, look.as_ref());
        }
        look.as_ref().inspect(|look| look_log::log(job, look));
        let asks = look.as_ref().is_some_and(|look| look.asks);
        Answer::Found { key: job.key.clone(), finding: look.map(|look| look.finding), asks, report }
    }
}

/// Makes the writes of these jobs, and answers for them.
fn write_all(store: &dyn Store, mut postponed: Vec<Inspection>, send: &dyn Fn(Answer)) {
    // With a random order, no job is always behind one whose write fails.
    postponed.sort_by_cached_key(|it| (it.look.as_ref().is_none_or(|look| !look.asks), jitter(REQUEST_TIMEOUT)));
    // After a write has got no answer, all further writes to that server would take as long to fail.
    let mut failures: BTreeMap<Option<String>, StoreError> = BTreeMap::new();
    let mut refusing = BTreeSet::new();
    for inspection in postponed {
        let key = &inspection.question.job.key;
        let server = store.connections().shard_of(key);
        match failures.get(&server).cloned().map_or_else(|| inspection.write(store), Err) {
            Ok(()) => send(inspection.conclude()),
            Err(error) => {
                // One refusal may be about its key. A second one is rather about the server, and costs a connection.
                if error.is_temporary() || error.is_denied() && !refusing.insert(server.clone()) {
                    failures.insert(server, error.clone());
                }
                send(Answer::Failed(key.clone(), Trouble::of(&about_record(key, error))));
            }
        }
    }
}
