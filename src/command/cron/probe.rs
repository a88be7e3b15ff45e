//! A child of the loop that looks at the records of several jobs. It is the only one that logs in to a store that may refuse that.
//!
//! The child is a fork, so it has the jobs and their agendas. It ends after one look, and with it all connections.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::alarms::{Report, Subject};
use super::job_process::check_store;
use super::jobs::{Job, Jobs};
use super::outage::{Trouble, about_record};
use super::{alarm_text, competitors, fork, look_log};
use crate::clock::{BootInstant, jitter};
use crate::command::{open, retry};
use crate::config::settings::Settings;
use crate::exit::{Code, ExitError};
use crate::holder::{REQUEST_TIMEOUT, host_time};
use crate::job::{Agenda, Clocks, Finding, JobState, Look, Lookout};
use crate::model::{JobNote, Key, MarkName, Record, Schedule};
use crate::store::{ErrorKind, OpenMode, Store, StoreError};

/// How many records are in memory at once.
pub(super) const KEYS_AT_ONCE: usize = 500;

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
    /// This is `None` if the look is only for the alarm.
    pub(super) agenda: Option<Agenda>,
    pub(super) lookout: Option<Lookout>,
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

/// A look that may need a write.
struct Postponed<'a> {
    question: &'a Question<'a>,
    look: Look,
    /// The schedule that the record had.
    stored: Option<Box<Schedule>>,
    report: Option<Box<Report>>,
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
        report: Option<Box<Report>>,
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

/// Opens the store of the loop with its present password.
pub(super) fn open_again(settings: &Settings) -> Result<Arc<dyn Store>, ExitError> {
    let mut settings = settings.clone();
    let address = settings.read_store_again()?;
    check_store(&settings.store.value.identity(), &address.identity())?;
    settings.store.value = address;
    open(&settings, OpenMode::Lock)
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
        for (question, record) in part.iter().zip(records) {
            let Question { job, agenda, had_trouble, .. } = question;
            let record = match record {
                Ok(record) => record,
                Err(error) => {
                    send(Answer::Failed(job.key.clone(), Trouble::of_record(&job.key, error)));
                    continue;
                }
            };
            let mut look = agenda.and_then(|agenda| agenda.look(&job.line, &record, clocks));
            if let Some(look) = &mut look {
                // After an error, the planned run reports it.
                look.give_way_if(|| competitors::are_waiting(store, job, jobs).unwrap_or(true));
            }
            let stored = record.schedule.clone();
            let report = report(question, record, look.as_ref(), clocks).map(Box::new);
            match look {
                None => send(Answer::Found { key: job.key.clone(), finding: None, asks: false, report }),
                Some(look) if look.asks && look.schedule.is_none() && !had_trouble => {
                    send(conclude(job, &look, None, report));
                }
                Some(look) => postponed.push(Postponed { question, look, stored, report }),
            }
        }
    }
    write_all(store, postponed, send);
    store.close();
    Ok(())
}

/// Returns what a `record` means for the alarm of a job, once the `look` of its agenda has made its writes.
fn report(question: &Question, mut record: Record, look: Option<&Look>, clocks: Clocks) -> Option<Report> {
    let job = question.job;
    let (mut lookout, alarm) = question.lookout.zip(job.alarm.as_ref())?;
    let is_lost = lookout.find_loss(JobState::of(&record, clocks.store));
    look.and_then(|look| look.schedule.as_ref()).inspect(|schedule| record.set_schedule(schedule));
    let (sighting, fault) = lookout.look(&job.line, alarm.grace, &record, clocks);
    let alarm = fault.map(|fault| {
        let subject =
            Subject::Job { time: fault.time, reason: fault.reason, failure: fault.failure.map(|end| end.fence) };
        (subject, alarm_text::of_fault(job, JobState::of(&record, clocks.store), fault))
    });
    Some(Report { sighting, is_lost, alarm })
}

/// Makes the writes of these looks, and answers for them.
fn write_all(store: &dyn Store, mut postponed: Vec<Postponed>, send: &dyn Fn(Answer)) {
    // With a random order, no job is always behind one whose write fails.
    postponed.sort_by_cached_key(|it| (!it.look.asks, jitter(REQUEST_TIMEOUT)));
    // After a write has got no answer, all further writes to that server would take as long to fail.
    let mut failures: BTreeMap<Option<String>, StoreError> = BTreeMap::new();
    let mut refusing = BTreeSet::new();
    for Postponed { question, look, stored, report } in postponed {
        let key = &question.job.key;
        let server = store.connections().shard_of(key);
        match failures.get(&server).cloned().map_or_else(|| write(store, question, &look), Err) {
            Ok(()) => send(conclude(question.job, &look, stored.as_deref(), report)),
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

/// Returns the records of these keys, and the time. A key that was never used has an empty record.
pub(super) fn read(store: &dyn Store, keys: &[Key]) -> Result<(Vec<Result<Record, StoreError>>, Clocks), StoreError> {
    let is_refusal = |error: &StoreError| error.kind() == ErrorKind::Refused;
    let records = store.inspect_all(keys);
    if records.as_ref().map_or_else(is_refusal, |all| all.iter().all(|one| one.as_ref().is_err_and(is_refusal))) {
        // This needs no key, so it fails if it is the login that the store refuses.
        store.ask_clock()?;
    }
    let records = match records {
        // Some stores refuse all keys for the sake of one.
        Err(error) if is_refusal(&error) => keys.iter().map(|key| store.inspect_head(key)).collect(),
        records => records?,
    };
    let is_down = records.iter().all(|record| record.as_ref().is_err_and(StoreError::is_temporary));
    if is_down && let Some(Err(error)) = records.first() {
        return Err(error.clone());
    }
    // A store may tell its time only together with a record.
    let has_record = records.iter().any(|record| matches!(record, Ok(Some(_))));
    let now = if has_record || records.iter().all(Result::is_err) { store.now() } else { store.ask_clock()? };
    let or_new =
        |(key, record): (&Key, Result<Option<Record>, _>)| Ok(record?.unwrap_or_else(|| Record::new(key.clone())));
    let clocks = Clocks { host: host_time(), store: now, grain: store.clock_grain() };
    Ok((keys.iter().zip(records).map(or_new).collect(), clocks))
}

/// Makes the writes of a look.
fn write(store: &dyn Store, question: &Question, look: &Look) -> Result<(), StoreError> {
    let key = &question.job.key;
    if let Some(schedule) = &look.schedule {
        store.set_schedule(key, schedule)?;
    }
    let trial = question.had_trouble.then(|| MarkName::WriteTest.at(store.now().micros()));
    if let Some(mark) = look.mark.clone().or(trial.filter(|_| look.schedule.is_none())) {
        store.note_job(key, &JobNote::Mark(mark), REQUEST_TIMEOUT)?;
    }
    Ok(())
}

/// Logs what a look has found besides its work, and returns the answer. `stored` is the schedule that the record had.
fn conclude(job: &Job, look: &Look, stored: Option<&Schedule>, report: Option<Box<Report>>) -> Answer {
    look_log::log(job, look, stored);
    Answer::Found { key: job.key.clone(), finding: Some(look.finding), asks: look.asks, report }
}
