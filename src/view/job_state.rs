//! Describes jobs with a schedule, for `dlock status` and `dlock overdue`.

use std::time::Duration;

use super::lease_end::LeaseEnd;
use super::messages;
use crate::config;
use crate::exit::ExitError;
use crate::job::{Attempt, JobState};
use crate::model::{CommandExit, Event, OwnerInfo, Record, Timestamp};
use crate::output::{Column, Narrowing, Table};

/// The columns of the table of `dlock status`, which has a row for each job.
const COLUMNS: [Column; 5] = [
    Column::elastic("JOB"),
    Column::fixed("LAST SUCCESS"),
    Column::fixed("NEXT"),
    Column::elastic("SCHEDULE"),
    Column::elastic("ZONE"),
];

/// The steps that fit that table to a narrow terminal.
const NARROWING: [Narrowing; 5] = [
    Narrowing::Cut { title: "SCHEDULE", limit: 16 },
    Narrowing::Cut { title: "ZONE", limit: 8 },
    Narrowing::Drop("ZONE"),
    Narrowing::Drop("SCHEDULE"),
    Narrowing::Drop("LAST SUCCESS"),
];

/// How to make up for a missed time. Only the line of the job has all its keys and limits.
pub(crate) const CATCH_UP: &str = "use 'dlock cron FILE --run KEY', or add '--catch-up' to the job's own 'dlock run'";

/// Parses the value of `--grace`.
pub(crate) fn grace(text: Option<&str>) -> Result<Option<Duration>, ExitError> {
    text.map(|text| config::parse_duration("--grace", text)).transpose()
}

/// The last attempt of a job.
pub(crate) struct LastAttempt<'a> {
    /// When the run got the key, or was refused.
    pub(crate) at: Timestamp,
    pub(crate) info: &'a OwnerInfo,
    /// How the run ended, as a word for programs.
    pub(super) result: &'a str,
    /// The same for people.
    pub(crate) words: String,
    pub(super) ending: Option<&'a CommandExit>,
}

impl<'a> LastAttempt<'a> {
    /// Returns the last attempt, or `None` if no run has got the key or was refused.
    pub(crate) fn of(job: JobState<'a>) -> Option<Self> {
        let new = |at, info, result, words: String| Self { at, info, result, words, ending: None };
        Some(match job.last_attempt()? {
            Attempt::Running(holder) => new(holder.granted_at, &holder.info, "running", "still running".into()),
            Attempt::Refused(run) => new(run.at, &run.info, "refused", messages::refusal(run)),
            Attempt::Ended(end) => Self::ended(end),
        })
    }

    /// Returns the attempt that has ended with this event.
    pub(super) fn ended(end: &'a Event) -> Self {
        let how = LeaseEnd::of(end);
        Self { at: end.began(), info: &end.info, result: how.name(), words: how.words(), ending: end.ending.as_ref() }
    }
}

/// Returns the table of the keys that have a schedule, or `None` if there is no such key.
pub(crate) fn table(records: &[Record], now: Timestamp) -> Option<Table> {
    let mut table = None;
    for record in records {
        let Some(schedule) = &record.schedule else { continue };
        let job = JobState::of(record, now);
        let cell = |time: Option<Timestamp>| time.map_or_else(|| "-".into(), messages::local_time);
        let success = cell(job.finished_success().map(|success| success.end.at));
        let next = cell(job.due());
        let row = [record.key.to_string(), success, next, schedule.expression.clone(), schedule.zone.clone()];
        table.get_or_insert_with(|| Table::new(&COLUMNS).narrowed_by(&NARROWING).with_keys()).push(row);
    }
    table
}
