//! What the runs of a scheduled job tell each other: its starts, its dismissals, and what has happened once.
//!
//! These are kept apart from the [`Schedule`](super::Schedule), which any run replaces as a whole.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::{Event, Fence, Forgotten, LevelId, Neighbours, OwnerInfo, Periods, Timestamp};

/// The starts of a job's command. Only the holder of the key changes them, before its command starts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Starts {
    /// The scheduled time of the last start.
    pub(crate) time: Timestamp,
    /// That time in its schedule; see [`Self::neighbours`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) between: Option<Neighbours>,
    /// The number of starts for that time.
    pub(crate) count: u32,
    /// The fence of the last start.
    pub(crate) fence: Fence,
    /// The `--max-run` of the last start, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) max_run_ms: Option<u64>,
    /// A checksum of the names of the programs in the last command, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) programs: Option<u16>,
    /// The number of scheduled times between the last success and [`Self::time`].
    pub(crate) passed_over: u64,
    /// The number of all scheduled times that runs have passed over.
    pub(crate) missed: u64,
    /// The same for each of the last hours and days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) missed_times: Option<MissedTimes>,
    /// Whether the job has been beyond its limits since its last success. A further start does not end that alarm.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_overdue: bool,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

/// The numbers of the scheduled times that runs have passed over. Version 0.4.0 keeps them, and adds none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct MissedTimes {
    /// The times from this one on are not counted yet.
    pub(crate) until: Timestamp,
    pub(crate) periods: Periods,
}

/// A change of what a record knows about its job.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobNote {
    /// Replaces the starts, if this level holds the key and was not asked to release it.
    Start {
        /// The level of the run.
        level: LevelId,
        /// The starts with that of this run.
        starts: Starts,
    },
    /// Raises a mark, also of a key that was never held. Of several runs with the same mark, only one has an effect.
    Mark(Mark),
    /// Replaces the dismissals, unless the stored ones reach further.
    Dismiss(Dismissed),
    /// Records the success of a job whose lease has ended without it. Later leases and their results stay as they are.
    Success {
        /// The release of the lease, without its time.
        release: Box<Event>,
        /// How long ago the command has ended.
        ago: Duration,
    },
}

/// The times of a job that users have given up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Dismissed {
    /// The scheduled times up to this moment need no success.
    pub(crate) until: Timestamp,
    /// The last dismissals, oldest first.
    pub(crate) history: Vec<Dismissal>,
    /// A copy of the record's field; see [`Record::dismissals`](super::Record::dismissals).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) forgotten: Option<Forgotten>,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

/// One use of `dlock dismiss`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Dismissal {
    pub(crate) at: Timestamp,
    /// The fence of the key. It tells which runs have begun later, also by a coarse clock.
    pub(crate) fence: Fence,
    /// The user, with the note.
    pub(crate) by: OwnerInfo,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

/// A number in a record that only rises. Of several runs that raise a mark to the same rank, only one has an effect.
///
/// A record may have marks that only another version knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub(super) name: String,
    pub(crate) rank: u64,
    #[serde(flatten)]
    unknown: Unknown,
}

/// The marks that this version raises. Each variant says what its rank is.
#[derive(Clone, Copy)]
pub(crate) enum MarkName<'a> {
    /// The start of the last span in which all holders were alive.
    Alive,
    /// The fence of an attempt whose holder has died. A directory dates that death only by the next write.
    Died,
    /// The time at which a loop has tried whether the store accepts writes again.
    WriteTest,

    /// The fence of the last attempt during or after which a host that has failed has asked for the key in vain.
    Asked,
    /// The same for a host that has not failed. All hosts that have failed make way for it.
    UntriedAsked,
    /// The fence of the last failure after which this host has passed its turn.
    Passed { host: &'a str },

    /// The scheduled time of the last alarm.
    AlarmFor,
    /// The moment of the last alarm.
    AlarmAt,
    /// The fence of the last failed attempt that an alarm has told of.
    AlarmAfter,
    /// The moment of the last alarm that was a reminder.
    Reminded,
    /// The moment of the last alarm whose job had a recovery command.
    RecoveryPromised,
    /// The moment up to which the alarms have had their recovery, or get none.
    AlarmClosed,
    /// The first scheduled time of the last failures in a row, under `--overlap` and `--alarm-after`.
    FailingSince,

    /// The first scheduled time in a row for which loops have found the command of another crontab.
    ConflictSince,
    /// The last such time. It rises at most once an hour.
    ConflictSeen,

    /// The first scheduled time since the last start whose window a run has missed.
    Late,
    /// The moment just after the time of the last start, once a run has warned that no run meets the window.
    WindowNotMet,
    /// The last time of this schedule at which a run has warned that the store has another schedule.
    OtherSchedule { expression: &'a str, zone: &'a str },
    /// The fence of the last success that has had its warning about another command.
    OtherCommand,
    /// The fence of the last success whose own host has warned of an emptied file.
    EmptiedOutput,
    /// The same for all other hosts.
    EmptiedFile,
    /// The number 1, once a run has warned of the lint with this checksum.
    Lint(u32),
}

impl MarkName<'_> {
    pub(crate) fn at(self, rank: u64) -> Mark {
        Mark { name: self.to_string(), rank, unknown: Unknown::new() }
    }
}

/// Writes the stored name, which all versions share.
impl fmt::Display for MarkName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Alive => f.write_str("alive"),
            Self::Died => f.write_str("died"),
            Self::WriteTest => f.write_str("probe"),
            Self::Asked => f.write_str("asked"),
            Self::UntriedAsked => f.write_str("untried asked"),
            Self::Passed { host } => write!(f, "passed {host}"),
            Self::AlarmFor => f.write_str("alarm for"),
            Self::AlarmAt => f.write_str("alarm at"),
            Self::AlarmAfter => f.write_str("alarm after"),
            Self::Reminded => f.write_str("reminded"),
            Self::RecoveryPromised => f.write_str("recovery promised"),
            Self::AlarmClosed => f.write_str("alarm closed"),
            Self::FailingSince => f.write_str("failing since"),
            Self::ConflictSince => f.write_str("conflict since"),
            Self::ConflictSeen => f.write_str("conflict seen"),
            Self::Late => f.write_str("late"),
            Self::WindowNotMet => f.write_str("window not met"),
            Self::OtherSchedule { expression, zone } => write!(f, "schedule {expression} {zone}"),
            Self::OtherCommand => f.write_str("other program"),
            Self::EmptiedOutput => f.write_str("emptied output"),
            Self::EmptiedFile => f.write_str("emptied file"),
            Self::Lint(checksum) => write!(f, "slip {checksum:08x}"),
        }
    }
}
