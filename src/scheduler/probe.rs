//! A child of the loop that looks at the records of several jobs. It is the first one to log in to a store that may refuse that.
//!
//! The child is a fork, so it has the jobs and their agendas. After its look, it stays to read the record of each due job again,
//! just before the loop starts that job. Then it ends, and with it all connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{io, thread};

use serde::{Deserialize, Serialize};

use super::alarm_text::{self, Text};
use super::fork::{self, KEYS_AT_ONCE, Parent, read_records, with_store};
use super::jobs::{Job, Jobs};
use super::outage::{Fault, about_record};
use crate::codes::{MessageCode, log_error, log_info};
use crate::connect::retry;
use crate::exit::ExitError;
use crate::holder::REQUEST_TIMEOUT;
use crate::job::{Agenda, Clocks, Finding, JobState, Look, Notice, Poll, Polled, Poller, Repairs};
use crate::model::{HostTime, Key, MarkName, Record, RefusedRun, Schedule, SkipReason};
use crate::os::clock::jitter;
use crate::output::{self, Level, tell};
use crate::store::{Cx, Edit, ErrorKind, Store, StoreError};

/// A job for a probe.
pub(super) struct Question<'a> {
    pub(super) job: &'a Job,
    /// This is `None` if the job needs only a poll.
    pub(super) agenda: Option<Agenda>,
    pub(super) poller: Poller,
    /// Whether the last look or run had an error. The probe then tries a write, too, so that not each run fails at that.
    pub(super) had_fault: bool,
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
    report: Report,
}

/// The result of a poll, with the text of its message.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) poll: Poll,
    pub(super) text: Option<Text>,
}

/// The answer for a job.
#[derive(Serialize, Deserialize)]
pub(super) struct Found {
    pub(super) key: Key,
    pub(super) finding: Option<Finding>,
    /// If the job gets a run, this is the last moment for that.
    pub(super) ask_by: Option<HostTime>,
    pub(super) report: Report,
}

/// A message of a probe.
#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    /// The store has accepted the login, and answers.
    Connected,
    Found(Box<Found>),
    /// The record of this job cannot be read or written.
    Failed {
        key: Key,
        fault: Fault,
    },
    /// Whether the job would still get a run. This follows [`ProbeRequest::ReadAgain`].
    StillDue {
        key: Key,
        asks: bool,
    },
    /// The probe has read all records once, or has given up. A fault holds for all jobs that have had no message.
    Finished(Option<Fault>),
}

/// A message of the loop.
#[derive(Serialize, Deserialize)]
pub(super) enum ProbeRequest {
    ReadAgain(Vec<Key>),
    End,
}

/// The work of a probe.
#[derive(Clone, Copy)]
struct Reading<'a> {
    jobs: &'a Jobs,
    store: &'a dyn Store,
    parent: &'a Parent,
}

/// Forks a probe.
pub(super) fn start(jobs: &Jobs, questions: &[Question], health: Health) -> io::Result<fork::Child> {
    fork::start(c"lock-probe", |parent| {
        Parent::share_fate();
        let finish = |result: Result<(), ExitError>| {
            parent.send(&Answer::Finished(result.err().map(|error| Fault::of(&error).of_probe())));
        };
        let level = log::max_level();
        if !health.is_first {
            log::set_max_level(log::LevelFilter::Error);
        }
        let opened = with_store(&jobs.settings, |store| {
            let reading = Reading { jobs, store, parent };
            // A write that gets no answer must not delay the jobs that are due.
            thread::scope(|scope| match thread::Builder::new().spawn_scoped(scope, || reading.read_again(questions)) {
                Ok(_) => finish(reading.look(questions, health, level)),
                Err(error) => finish(Err(ExitError::os("cannot start a thread", &error))),
            });
            Ok(())
        });
        if opened.is_err() {
            finish(opened);
        }
    })
}

impl<'a> Reading<'a> {
    /// Reads all records, and logs at this `level` once the store answers. Jobs that need no write come first.
    fn look(self, questions: &'a [Question], health: Health, level: log::LevelFilter) -> Result<(), ExitError> {
        let Self { jobs, store, parent } = self;
        // If it is the login that the store refuses, this is the only attempt at it.
        if health.was_refused
            && let Err(error) = store.clock(Cx::default())
            && error.kind == ErrorKind::Refused
        {
            return Err(error.into());
        }
        let mut postponed = Vec::new();
        for part in questions.chunks(KEYS_AT_ONCE) {
            let keys: Vec<Key> = part.iter().map(|question| question.job.key.clone()).collect();
            let read = || read_records(store, &keys);
            let (records, clocks) = if health.is_outage { read()? } else { retry(&jobs.settings, store, read)? };
            log::set_max_level(level);
            parent.send(&Answer::Connected);
            let paused = paused_keys(store, part, &records, clocks);
            for (question, record) in part.iter().zip(records) {
                let key = &question.job.key;
                match record.map(|record| Inspection::of(question, record, clocks, &paused, store, jobs)) {
                    Ok(inspection) if inspection.is_urgent() => parent.send(&inspection.conclude()),
                    Ok(inspection) => postponed.push(inspection),
                    Err(error) => {
                        parent.send(&Answer::Failed { key: key.clone(), fault: Fault::of_record(key, error) });
                    }
                }
            }
        }
        self.write_all(postponed);
        Ok(())
    }

    /// Reads the jobs that the loop is about to start, until it ends the probe. Another host may have started them meanwhile.
    ///
    /// This only saves runs. So a record that cannot be read gets its run, which reports the error.
    fn read_again(self, questions: &[Question]) {
        while let Some(ProbeRequest::ReadAgain(keys)) = self.parent.receive() {
            let found = read_records(self.store, &keys).ok();
            for (index, key) in keys.into_iter().enumerate() {
                let look = found.as_ref().and_then(|(records, clocks)| {
                    let Question { job, agenda, .. } = questions.iter().find(|question| question.job.key == key)?;
                    agenda.as_ref()?.look(&job.line, records[index].as_ref().ok()?, *clocks)
                });
                self.parent.send(&Answer::StillDue { key, asks: look.is_none_or(|look| look.asks) });
            }
        }
    }

    /// Makes the writes of these jobs, and answers for them.
    fn write_all(self, mut postponed: Vec<Inspection>) {
        let Self { store, parent, .. } = self;
        // With a random order, no job is always behind one whose write fails.
        postponed.sort_by_cached_key(|it| (it.ask_by().is_none(), jitter(REQUEST_TIMEOUT)));
        // After a write has got no answer, all further writes to that server would take as long to fail.
        let mut failures: BTreeMap<Option<String>, StoreError> = BTreeMap::new();
        let mut refusing = BTreeSet::new();
        for inspection in postponed {
            let key = &inspection.question.job.key;
            let server = store.connections().shard_of(key);
            match failures.get(&server).cloned().map_or_else(|| inspection.write(store), Err) {
                Ok(()) => parent.send(&inspection.conclude()),
                Err(error) => {
                    // One refusal may be about its key. A second one is rather about the server, and costs a connection.
                    if error.is_temporary() || error.is_denied() && !refusing.insert(server.clone()) {
                        failures.insert(server, error.clone());
                    }
                    parent.send(&Answer::Failed { key: key.clone(), fault: Fault::of(&about_record(key, error)) });
                }
            }
        }
    }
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
    // A server that has just failed would delay the jobs of all other servers once more.
    let server_of = |key: &Key| store.connections().shard_of(key);
    let failed =
        questions.iter().zip(records).filter(|(_, record)| record.as_ref().is_err_and(StoreError::is_temporary));
    let silent: BTreeSet<String> = failed.filter_map(|(question, _)| server_of(&question.job.key)).collect();
    keys.retain(|key| server_of(key).is_none_or(|server| !silent.contains(&server)));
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
            look.give_way_if(|| are_waiting(store, job, jobs).unwrap_or(true));
        }
        let stored = record.schedule.clone();
        let has_paused_key = job.also.iter().any(|key| paused.contains(key));
        let polled = Polled { line: &job.line, rule: job.alarm_rule(), clocks, look: look.as_ref(), has_paused_key };
        let (poll, repairs) = poller.poll(polled, &mut record);
        let text =
            poll.message.map(|message| alarm_text::of_message(job, JobState::of(&record, clocks.store), message));
        Self { question, look, stored, repairs, namesake, report: Report { poll, text } }
    }

    /// Returns the last moment for the run of the job, or `None` if it gets no run.
    fn ask_by(&self) -> Option<HostTime> {
        self.look.as_ref().filter(|look| look.asks).map(|look| look.ask_by)
    }

    /// Returns whether the answer needs no write, and is that of a poll or starts a run.
    fn is_urgent(&self) -> bool {
        let has_write = self.repairs.schedule.is_some() || self.repairs.dismissal.is_some() || self.question.had_fault;
        !has_write && self.look.as_ref().is_none_or(|look| look.asks)
    }

    fn write(&self, store: &dyn Store) -> Result<(), StoreError> {
        let key = &self.question.job.key;
        if let Some(schedule) = &self.repairs.schedule {
            store.edit(Cx::default(), key, &Edit::SetSchedule(schedule.clone()))?;
        }
        if let Some(dismissal) = &self.repairs.dismissal {
            store.edit(Cx::within(REQUEST_TIMEOUT), key, &Edit::NoteJob(dismissal.clone()))?;
        }
        let needs_trial = self.question.had_fault && self.repairs.schedule.is_none();
        let trial = needs_trial.then(|| MarkName::WriteTest.at(store.now().micros()));
        if let Some(mark) = self.look.as_ref().and_then(|look| look.mark.clone()).or(trial) {
            store.edit(Cx::within(REQUEST_TIMEOUT), key, &Edit::mark(mark))?;
        }
        Ok(())
    }

    /// Logs what was found besides the work, and returns the answer.
    fn conclude(self) -> Answer {
        let ask_by = self.ask_by();
        let Self { question: Question { job, .. }, look, stored, repairs, namesake, report } = self;
        namesake.inspect(|host| log_namesake(job, host));
        if let Some(replaced) = stored.filter(|_| repairs.schedule.is_some()) {
            log_change(job, &replaced, look.as_ref());
        }
        look.as_ref().inspect(|look| log_look(job, look));
        Answer::Found(Box::new(Found { key: job.key.clone(), finding: look.map(|look| look.finding), ask_by, report }))
    }
}

// Logs what a look has found besides its work: a changed schedule, another job of the same name, and the times that get no run.

/// Logs that the schedule of a job has replaced the `stored` one, unless both have the same times.
fn log_change(job: &Job, stored: &Schedule, look: Option<&Look>) {
    let calendar = &job.timetable().calendar;
    if calendar.equals(stored) {
        return;
    }
    // Each notice tells the next run, too.
    let next_run = look.filter(|look| look.notices.is_empty()).map(|look| next_run(job, look));
    let message = format!(
        "'{}' has the schedule '{}' in {} now, in place of '{}' in {} from {}{}",
        job.key,
        calendar.expression(),
        calendar.zone(),
        stored.expression,
        stored.zone,
        stored.host,
        next_run.unwrap_or_default()
    );
    tell(MessageCode::OtherSchedule, &message);
}

/// Logs that a `host` has run another command under the name of a job. No alarm tells of that, so `-q` does not hide it.
fn log_namesake(job: &Job, host: &str) {
    let message = format!(
        "'{}' has run on {host} with another program or directory, and each time gets only one of the two commands; \
         unless an edit has yet to reach all hosts, give each job a name of its own, or each crontab its own 'prefix' in \
         the URL of the store",
        job.key
    );
    output::print_always(Level::Warn, MessageCode::OtherCommand, &message);
}

fn next_run(job: &Job, look: &Look) -> String {
    let calendar = &job.timetable().calendar;
    look.next_run.map_or_default(|time| format!("; its next run is at {}", calendar.format(time)))
}

/// Logs a look whose writes are made.
fn log_look(job: &Job, look: &Look) {
    let key = &job.key;
    let calendar = &job.timetable().calendar;
    let next_run = next_run(job, look);
    if look.gives_head_start {
        log_info!(HeadStart, "'{key}' has failed on this host, so the other hosts go first");
    }
    // No alarm tells of such a time, so `-q` does not hide it.
    let leave_out = |time, why: &str| {
        let message = format!("'{key}' leaves out {}, {why}{next_run}", calendar.format(time));
        output::print_always(Level::Warn, MessageCode::LeftOut, &message);
    };
    for notice in &look.notices {
        match *notice {
            Notice::Lost(time) => log_error!(
                RecordLost,
                "the store has lost the record of '{key}', which had an attempt for {}; this host starts no further one \
                 for that time, so check whether the job has done its work",
                calendar.format(time)
            ),
            Notice::Missed(time) => log_error!(
                WindowClosed,
                "'{key}' has not started for {}, and its window has closed or its next time has come; 'dlock history' \
                 shows what has kept it out",
                calendar.format(time)
            ),
            Notice::BeforeEdit(time) => leave_out(time, "which had passed when its line was loaded"),
            Notice::Removed(time) => leave_out(time, "which was due, but is no time of its new schedule"),
            Notice::WithoutLine { first, last } => {
                leave_out(
                    first,
                    &format!(
                        "and all times up to {}, which had passed when its line was loaded",
                        calendar.format(last)
                    ),
                );
            }
            Notice::Moved(run) => {
                leave_out(run.to, &format!("because its run for {} counts for that time", calendar.format(run.from)));
            }
        }
    }
}

// Finds the runs outside of this crontab that wait for a key of a job. They ask only at the start of a minute, so a job that
// starts again as soon as its run ends would keep them out.
//
// A record keeps one refusal for each host. So a refusal of the job itself can hide a run on the same host.

/// For how long after its refusal a run counts as waiting. A loop asks each minute.
const WAITING: Duration = Duration::from_secs(70);

/// Returns whether a key of a `job` has just refused a run that is none of the `jobs`.
fn are_waiting(store: &dyn Store, job: &Job, jobs: &Jobs) -> Result<bool, StoreError> {
    for record in store.inspect_all(&job.keys())? {
        let Some(record) = record? else { continue };
        let is_waiting =
            |run: &&RefusedRun| run.skip_reason() == SkipReason::Held && store.now().since(run.at) < WAITING;
        let mut waiting = record.refused_runs().iter().filter(is_waiting);
        if waiting.any(|run| !is_of_crontab(run, &record.key, jobs)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_of_crontab(run: &RefusedRun, refused_at: &Key, jobs: &Jobs) -> bool {
    jobs.all.iter().any(|job| Some(&job.key) == run.info.job(refused_at))
}
