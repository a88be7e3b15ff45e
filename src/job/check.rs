//! All that decides whether a run starts the command of a job.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Calendar, JobState};
use crate::model::{HostTime, Limits, Mark, MarkName, OwnerInfo, Record, Timestamp};

/// How often a job has to succeed.
#[derive(Clone, Debug)]
pub(crate) enum Rule {
    /// Once within this time after the end of its last success.
    Within(Duration),
    /// Once for each time of a schedule.
    Scheduled(Box<Timetable>),
}

/// When a job is due, and when its command may start.
#[derive(Clone, Debug)]
pub(crate) struct Timetable {
    pub(crate) calendar: Calendar,
    pub(crate) limits: Limits,
}

/// The command line of a run, as far as it matters for its job.
#[derive(Clone)]
pub(crate) struct Line {
    pub(crate) rule: Rule,
    /// The host and the program of the run.
    pub(crate) info: OwnerInfo,
    pub(crate) on_busy: OnBusy,
    /// Whether the run ignores the attempts, the window and the turn.
    pub(crate) is_catch_up: bool,
    /// Whether a user reads the messages at once: stderr is a terminal, or this is a dry run.
    pub(crate) is_watched: bool,
    /// Whether stdin is a terminal. A line of a crontab often redirects its output.
    pub(crate) is_typed: bool,
    pub(crate) max_run: Option<Duration>,
    /// For how long after a failure no further attempt may start for the same time.
    pub(crate) retry_after: Option<Duration>,
    /// The checksum of the programs in the command.
    pub(crate) programs: Option<u16>,
    pub(crate) emptied_file: Option<EmptiedFile>,
    pub(crate) source: Source,
}

/// Where a line comes from.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Source {
    /// It is a `dlock run`.
    #[default]
    Run,
    /// A loop has it in its crontab. The schedule keeps the directory of that loop, and its `--grace` and `--overlap`.
    Loop { directory: Option<String>, grace: Option<Duration>, overlaps: bool },
    /// A user runs a job of a crontab with `--run`.
    ByHand,
}

/// What a run does about a busy key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnBusy {
    /// It gives up, as with `-n`.
    GiveUp,
    Wait,
    /// It stops the holders, and takes the place of other such runs in the queue.
    Replace,
}

/// A file for stdout that the shell has just emptied.
#[derive(Clone, Copy)]
pub(crate) struct EmptiedFile {
    /// When the file was created.
    pub(crate) created: HostTime,
    /// Whether stderr goes there, too.
    pub(crate) has_stderr: bool,
}

/// What a run has done about the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It has not requested the key yet. The check only saves a wait.
    Early,
    /// It has not got the key. The check may find a better reason than that.
    Refused,
    /// It holds the key, so no other run can start meanwhile. This check decides.
    Holding,
}

/// The time of this host and that of the store, at the same moment.
#[derive(Clone, Copy)]
pub(crate) struct Clocks {
    pub(crate) host: HostTime,
    pub(crate) store: Timestamp,
    /// The resolution of the store's clock.
    pub(crate) grain: Duration,
}

/// What a run has found in the record before it stored its own schedule there.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Memory {
    /// The limits of the other hosts. They differ from those of the run if a user allows more by hand.
    pub(super) limits: Option<Limits>,
    /// The oldest time without a success, if it was beyond the stored limits.
    pub(super) lost_time: Option<Timestamp>,
    /// The store may have lost the only attempt for a time before this one. The holder of the key asks for that.
    pub(crate) lost_before: Timestamp,
}

/// One look of a run at the record of its job.
#[derive(Clone, Copy)]
pub(crate) struct Check<'a> {
    pub(crate) line: &'a Line,
    pub(crate) record: &'a Record,
    pub(crate) clocks: Clocks,
    pub(crate) stage: Stage,
    /// Whether no earlier check of this run has been carried out.
    pub(crate) is_first: bool,
    /// The memory of the last [`Decision`](super::Decision) of this run, or else the default.
    pub(crate) memory: Memory,
}

impl Line {
    /// Returns whether the window allows no start at any moment of a `span`, whatever the store has.
    pub(crate) fn is_outside_window(&self, span: Range<HostTime>) -> bool {
        let Rule::Scheduled(timetable) = &self.rule else { return false };
        let Some(latest) = timetable.calendar.occurrence_at(span.start.reading()) else { return false };
        !self.is_catch_up
            && timetable.limits.is_closed(latest.time, span.start.reading())
            && !span.end.has_reached(latest.next)
    }
}

impl<'a> Check<'a> {
    pub(super) fn job(self) -> JobState<'a> {
        JobState::of(self.record, self.clocks.store)
    }

    /// Returns a mark that the run can raise, or `None` if the record has it at this rank already.
    pub(super) fn new_mark(self, name: MarkName, rank: u64) -> Option<Mark> {
        let mark = name.at(rank);
        if self.record.has_reached(&mark) { None } else { Some(mark) }
    }
}
