//! `dlock overdue`: lists the jobs that have not succeeded for a scheduled time.

use std::time::Duration;

use serde_json::{Value, json};

use super::view::job_state::LastAttempt;
use super::view::json::{SCHEMA, millis, schedule_json};
use super::view::key_filter::KeyFilter;
use super::view::{messages, paused_keys};
use crate::cli;
use crate::config::{self, Settings};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::message_code::log_error;
use crate::model::{Record, Timestamp, matches};
use crate::output::{self, Column, Stream, Table, Terminal};
use crate::store::OpenMode;

/// How long after its scheduled time a job may take to succeed, unless the user gives another time.
pub(super) const GRACE: Duration = Duration::from_secs(3600);

/// The columns of the table, which has a row for each job.
const COLUMNS: [Column; 6] = [
    Column::elastic("KEY"),
    Column::fixed("DUE"),
    Column::elastic("RESULT"),
    Column::fixed("LAST ATTEMPT"),
    Column::elastic("WHO"),
    Column::elastic("SCHEDULE"),
];

/// Lists the overdue jobs. Returns code 1 if there is one, and 0 only if all records could be read.
pub(super) fn overdue(overdue: &cli::Overdue, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let grace = overdue.grace.as_ref().map_or(Ok(GRACE), |text| config::parse_duration("--grace", text))?;
    let patterns = if overdue.keys.is_empty() { vec!["*".into()] } else { paused_keys::patterns(&overdue.keys)? };
    let store = super::open(settings, OpenMode::Look)?;
    let filter = KeyFilter::Matching(patterns.clone());
    let found = super::retry(settings, &*store, || filter.read(&*store))?;
    let now = store.now();
    let jobs: Vec<&Record> = found.records.iter().filter(|record| record.schedule.is_some()).collect();
    for pattern in patterns.iter().filter(|pattern| !jobs.iter().any(|job| matches(pattern, &job.key))) {
        messages::report_nothing(&format!("no key '{pattern}' has a schedule in {}", store.describe()));
    }
    for job in &jobs {
        messages::report_ignored_success(job, now);
    }
    let late: Vec<&Record> = jobs.into_iter().filter(|job| job.is_overdue(now, grace)).collect();
    if overdue.json {
        let jobs: Vec<Value> = late.iter().map(|job| job_json(job, now)).collect();
        let report = json!({ "schema": SCHEMA, "store": store.identity(), "jobs": jobs });
        super::print(&format!("{}\n", output::escape_json(&format!("{report:#}"))))?;
    } else if !late.is_empty() {
        super::print(&table(&late, now).render(Terminal::of(Stream::Stdout)))?;
    }
    let (is_late, unreadable) = (!late.is_empty(), found.unreadable.values().next().copied());
    found.missing().map_or(Ok(()), Err)?;
    if unreadable.is_some() {
        log_error!(UnreadableRecord, "jobs may be missing here, because records cannot be read; run 'dlock doctor'");
    }
    Ok(if is_late { ExitStatus::Code(1) } else { unreadable.map_or(ExitStatus::OK, |kind| Code::from(kind).into()) })
}

fn job_json(job: &Record, now: Timestamp) -> Value {
    let late = job.due(now).map(|due| millis(now.since(due)));
    json!({ "key": job.key.as_str(), "late_ms": late, "schedule": schedule_json(job, now) })
}

fn table(jobs: &[&Record], now: Timestamp) -> Table {
    let mut table = Table::new(&COLUMNS);
    for job in jobs {
        let attempt = LastAttempt::of(job);
        let cells = [
            Some(job.key.to_string()),
            job.due(now).map(messages::local_time),
            attempt.as_ref().map(|attempt| attempt.words.clone()),
            attempt.as_ref().map(|attempt| messages::local_time(attempt.at)),
            attempt.as_ref().map(|attempt| attempt.info.to_string()),
            job.schedule.as_ref().map(|schedule| format!("{} {}", schedule.expression, schedule.zone)),
        ];
        table.push(cells.map(|cell| cell.unwrap_or_else(|| "-".into())));
    }
    table
}
