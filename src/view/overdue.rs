//! Shows the jobs that have not succeeded for a scheduled time, as a table or as JSON.

use serde_json::{Value, json};

use super::job_state::LastAttempt;
use super::json::{millis, schedule_json};
use super::lease_end::LeaseEnd;
use super::messages;
use crate::job::JobState;
use crate::model::{Event, Timestamp};
use crate::output::{Column, Narrowing, Table};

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

pub(crate) fn job_json(job: JobState) -> Value {
    let late = missed_time(job).map(|due| millis(job.now.since(due)));
    json!({ "key": job.record.key.as_str(), "late_ms": late, "schedule": schedule_json(job) })
}

pub(crate) fn table(jobs: &[JobState]) -> Table {
    let mut table = Table::new(&COLUMNS).narrowed_by(&NARROWING).with_keys();
    for &job in jobs {
        let attempt = LastAttempt::of(job).filter(|_| job.is_tried());
        let attempt = only_failure(job).map(LastAttempt::ended).or(attempt);
        let cells = [
            Some(job.record.key.to_string()),
            missed_time(job).map(messages::local_time),
            Some(result(job, attempt.as_ref())),
            only_failure(job).is_none().then(|| attempts(job)),
            attempt.as_ref().map(|attempt| messages::local_time(attempt.at)),
            attempt.as_ref().map(|attempt| attempt.info.to_string()),
            job.schedule().map(|schedule| format!("{} {}", schedule.expression, schedule.zone)),
        ];
        table.push(cells.map(|cell| cell.unwrap_or_else(|| "-".into())));
    }
    table
}

/// Returns the failure of a command that has run on, if the job is listed only for that.
fn only_failure(job: JobState<'_>) -> Option<&Event> {
    job.late_failure().filter(|_| !job.is_overdue())
}

/// Returns since when the job has had no success, as far as its record tells.
fn missed_time(job: JobState) -> Option<Timestamp> {
    if only_failure(job).is_none() {
        return job.due();
    }
    let failures = job.results().into_iter().rev().take_while(|end| !end.is_success());
    let times = failures.filter_map(|end| Some(end.info.runs_on.as_ref()?.occurrence.time));
    times.filter(|time| Some(*time) > job.dismissed_until()).min()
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
