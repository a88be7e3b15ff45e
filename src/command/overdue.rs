//! `dlock overdue`: lists the jobs that have not succeeded for a scheduled time.

use std::io::{self, IsTerminal};

use serde_json::{Value, json};

use super::default_store;
use crate::cli::args;
use crate::codes::{log_error, log_warn};
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::JobState;
use crate::model::{Record, matches};
use crate::output::{self, Column, Narrowing, Stream, Table, Terminal};
use crate::store::{OpenMode, Scope};
use crate::view::job_state::{self, CATCH_UP, LastAttempt};
use crate::view::json::{SCHEMA, millis, schedule_json};
use crate::view::key_filter::{KeyFilter, ReadResult};
use crate::view::lease_end::LeaseEnd;
use crate::view::messages;
use crate::view::scan::Reader;

/// The columns of the table, which has a row for each job.
const COLUMNS: [Column; 7] = [
    Column::elastic("KEY"),
    Column::fixed("DUE"),
    Column::elastic("RESULT"),
    Column::fixed("ATTEMPTS"),
    Column::fixed("LAST RUN"),
    Column::elastic("WHO"),
    Column::elastic("SCHEDULE"),
];

/// The steps that fit the table to a narrow terminal. The job and its result stay.
const NARROWING: [Narrowing; 8] = [
    Narrowing::Cut { title: "WHO", limit: 12 },
    Narrowing::Cut { title: "RESULT", limit: 24 },
    Narrowing::Drop("SCHEDULE"),
    Narrowing::Drop("LAST RUN"),
    Narrowing::Drop("ATTEMPTS"),
    Narrowing::Drop("WHO"),
    Narrowing::Cut { title: "RESULT", limit: 12 },
    Narrowing::Drop("DUE"),
];

/// Lists the overdue jobs. Returns code 1 if there is one or if a name matches no job, and 0 only if all records could be read.
pub(super) fn overdue(overdue: &args::Overdue, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let grace = job_state::grace(overdue.grace.as_deref())?;
    let patterns = if overdue.keys.is_empty() { vec!["*".into()] } else { config::patterns(&overdue.keys)? };
    default_store::demand_key(settings, &patterns, "job", |record| record.schedule.is_some())?;
    let store = connect::open(settings, OpenMode::Look)?;
    let filter = KeyFilter::Matching(patterns.clone());
    let if_job = |record: Record| record.schedule.is_some().then_some(record);
    let ReadResult { records: jobs, gaps } = filter.fold(Reader::new(settings, &*store), Scope::Jobs, if_job)?;
    let now = store.now();
    // The job may be among the records that could not be read.
    let keys = || jobs.iter().map(|job| &job.key).chain(gaps.unreadable.keys());
    let is_unknown = |pattern: &&String| gaps.unseen.is_none() && !keys().any(|key| matches(pattern, key));
    let mut unknown: Vec<&String> = patterns.iter().filter(is_unknown).collect();
    // Without names, a store without jobs is no alarm.
    if overdue.keys.is_empty() && !unknown.is_empty() {
        unknown.clear();
        messages::report_nothing(&format!("no key has a schedule in {}", store.describe()));
    }
    for pattern in &unknown {
        let causes = "check the name and the store, and that a host tries the job";
        log_error!(NothingToShow, "no key '{pattern}' has a schedule in {}; {causes}", store.describe());
    }
    for job in &jobs {
        messages::report_ignored_success(job, now);
    }
    let states = jobs.iter().map(|job| JobState::of(job, now).with_grace(grace));
    let late: Vec<JobState> = states.filter(|job| job.is_overdue()).collect();
    if overdue.json {
        let jobs: Vec<Value> = late.iter().copied().map(job_json).collect();
        let report = json!({ "schema": SCHEMA, "store": store.identity(), "jobs": jobs, "unknown": unknown });
        output::print_json(&report)?;
    } else if !late.is_empty() {
        output::print(&table(&late).render(Terminal::of(Stream::Stdout)))?;
        if io::stderr().is_terminal() {
            log_warn!(Advice, "to run a job now so that it counts, {CATCH_UP}");
        }
    }
    let is_alarm = !late.is_empty() || !unknown.is_empty();
    let unreadable = gaps.unreadable.values().next().copied();
    gaps.missing().map_or(Ok(()), Err)?;
    if unreadable.is_some() {
        log_error!(UnreadableRecord, "jobs may be missing here, because records cannot be read; run 'dlock doctor'");
    }
    Ok(if is_alarm { ExitStatus::Code(1) } else { unreadable.map_or(ExitStatus::OK, |kind| Code::from(kind).into()) })
}

fn job_json(job: JobState) -> Value {
    let late = job.due().map(|due| millis(job.now.since(due)));
    json!({ "key": job.record.key.as_str(), "late_ms": late, "schedule": schedule_json(job) })
}

fn table(jobs: &[JobState]) -> Table {
    let mut table = Table::new(&COLUMNS).narrowed_by(&NARROWING).with_keys();
    for &job in jobs {
        let attempt = LastAttempt::of(job).filter(|_| job.is_tried());
        let cells = [
            Some(job.record.key.to_string()),
            job.due().map(messages::local_time),
            Some(result(job, attempt.as_ref())),
            Some(attempts(job)),
            attempt.as_ref().map(|attempt| messages::local_time(attempt.at)),
            attempt.as_ref().map(|attempt| attempt.info.to_string()),
            job.schedule().map(|schedule| format!("{} {}", schedule.expression, schedule.zone)),
        ];
        table.push(cells.map(|cell| cell.unwrap_or_else(|| "-".into())));
    }
    table
}

/// Returns what has become of the last `attempt` since the job was due. A later attempt does not hide a failure.
fn result(job: JobState, attempt: Option<&LastAttempt>) -> String {
    let Some(attempt) = attempt else {
        return if job.has_waiter() { "a run waits for the key" } else { "no host has tried" }.into();
    };
    match job.last_failure().map(|end| LeaseEnd::of(end).words()) {
        Some(failure) if failure != attempt.words => format!("{failure}, then {}", attempt.words),
        _ => attempt.words.clone(),
    }
}

/// Returns the number of attempts, with their limit.
fn attempts(job: JobState) -> String {
    let count = job.attempts();
    match job.schedule().and_then(|schedule| schedule.limits.attempts) {
        Some(limit) => format!("{count} of {limit}"),
        None => count.to_string(),
    }
}
