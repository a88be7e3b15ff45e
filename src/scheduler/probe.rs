//! A child of the loop that looks at the records of several jobs. It is the first one to log in to a store that may refuse that.
//!
//! The child is a fork, so it has the jobs and their agendas. After its look, it stays to read the record of each due job again,
//! just before the loop starts that job. Then it ends, and with it all connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{io, thread};

use super::fault::{Fault, about_record};
use super::fork::{self, KEYS_AT_ONCE, Parent, read_records, read_side_leases, with_store};
use super::inspection::{Answer, Facts, Health, Inspection, ProbeRequest, Question};
use super::jobs::{Job, Jobs};
use crate::codes::{MessageCode, log_error, log_info};
use crate::connect::retry;
use crate::exit::ExitError;
use crate::holder::REQUEST_TIMEOUT;
use crate::job::{Clocks, JobState, Look, Notice};
use crate::model::{Key, Record, RefusedRun, Schedule, SkipReason};
use crate::os::clock::jitter;
use crate::output::{self, Level, tell};
use crate::store::{Cx, Edit, ErrorKind, Store, StoreError};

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
            let of_part: Vec<&Job> = part.iter().map(|question| &jobs.all[question.index]).collect();
            let keys: Vec<Key> = of_part.iter().map(|job| job.key.clone()).collect();
            let read = || read_records(store, &keys);
            let (records, clocks) = if health.is_outage { read()? } else { retry(&jobs.settings, store, read)? };
            log::set_max_level(level);
            parent.send(&Answer::Connected);
            let paused = paused_keys(store, &of_part, &records, clocks);
            let mut sides = read_side_leases(store, of_part.iter().copied().zip(&records));
            for ((question, job), record) in part.iter().zip(of_part).zip(records) {
                let key = &job.key;
                let inspect = |record| {
                    // After an error, the planned run reports it.
                    let others_wait = &|| are_waiting(store, job, jobs).unwrap_or(true);
                    let has_paused_key = job.also.iter().any(|key| paused.contains(key));
                    question.inspect(
                        job,
                        Facts { record, side: sides.remove(key), clocks, has_paused_key, others_wait },
                        health,
                    )
                };
                match record.map(inspect) {
                    Ok(inspection) if inspection.is_urgent() => parent.send(&conclude(inspection)),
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
                let asks = found.as_ref().and_then(|(records, clocks)| {
                    let question = questions.iter().find(|question| self.jobs.all[question.index].key == key)?;
                    Some(question.still_asks(&self.jobs.all[question.index], records[index].as_ref().ok()?, *clocks))
                });
                self.parent.send(&Answer::StillDue { key, asks: asks.unwrap_or(true) });
            }
        }
    }

    /// Makes the writes of these jobs, and answers for them.
    fn write_all(self, mut postponed: Vec<Inspection>) {
        let Self { store, parent, .. } = self;
        // With a random order, no job is always behind one whose write fails.
        postponed.sort_by_cached_key(|it| (!it.asks(), jitter(REQUEST_TIMEOUT)));
        // After a write has got no answer, all further writes to that server would take as long to fail.
        let mut failures: BTreeMap<Option<String>, StoreError> = BTreeMap::new();
        let mut refusing = BTreeSet::new();
        for inspection in postponed {
            let key = &inspection.job.key;
            let server = store.connections().shard_of(key);
            match failures.get(&server).cloned().map_or_else(|| write(&inspection, store), Err) {
                Ok(()) => parent.send(&conclude(inspection)),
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
    jobs: &[&Job],
    records: &[Result<Record, StoreError>],
    clocks: Clocks,
) -> BTreeSet<Key> {
    let mut keys = BTreeSet::new();
    for (job, record) in jobs.iter().zip(records) {
        let Ok(record) = record else { continue };
        if job.alarm.is_some() && JobState::of(record, clocks.store).due().is_some_and(|due| due <= clocks.store) {
            keys.extend(job.also.iter().cloned());
        }
    }
    // A server that has just failed would delay the jobs of all other servers once more.
    let server_of = |key: &Key| store.connections().shard_of(key);
    let failed = jobs.iter().zip(records).filter(|(_, record)| record.as_ref().is_err_and(StoreError::is_temporary));
    let silent: BTreeSet<String> = failed.filter_map(|(job, _)| server_of(&job.key)).collect();
    keys.retain(|key| server_of(key).is_none_or(|server| !silent.contains(&server)));
    if keys.is_empty() {
        return keys;
    }
    let records = store.inspect_all(&Vec::from_iter(keys)).unwrap_or_default().into_iter().flatten().flatten();
    records.filter(|record| record.pauses().next().is_some()).map(|record| record.key).collect()
}

/// Makes the writes of an inspection.
fn write(inspection: &Inspection, store: &dyn Store) -> Result<(), StoreError> {
    let key = &inspection.job.key;
    for edit in &inspection.writes {
        let cx = if matches!(edit, Edit::SetSchedule(_)) { Cx::default() } else { Cx::within(REQUEST_TIMEOUT) };
        store.edit(cx, key, edit)?;
    }
    Ok(())
}

/// Logs what an inspection has found besides the work, and returns its answer.
fn conclude(Inspection { job, look, replaced, namesake, answer, .. }: Inspection) -> Answer {
    namesake.inspect(|host| log_namesake(job, host));
    replaced.inspect(|replaced| log_change(job, replaced, look.as_ref()));
    look.inspect(|look| log_look(job, look));
    answer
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

/// Logs that a `host` has run another command under the name of a job. The alarm comes only after a day, so `-q` does not hide it.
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
