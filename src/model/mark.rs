//! Marks: numbers in a record that only rise. Of several runs that raise a mark to the same rank, only one has an effect.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Record;

/// The maximum number of marks in a record. Most are for warnings, and for the turns of failed hosts.
const MAX_MARKS: usize = 16;

/// A mark as it is stored. A record may have marks that only another version knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    name: String,
    pub(crate) rank: u64,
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
        Mark { name: self.to_string(), rank }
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

impl Record {
    /// Raises a mark, and returns whether it was lower.
    pub(crate) fn raise(&mut self, mark: &Mark) -> bool {
        if self.has_reached(mark) {
            return false;
        }
        self.marks.retain(|other| other.name != mark.name);
        self.marks.push(mark.clone());
        self.marks.drain(..self.marks.len().saturating_sub(MAX_MARKS));
        true
    }

    /// Returns whether the mark of this name has at least this rank.
    pub(crate) fn has_reached(&self, mark: &Mark) -> bool {
        self.marks.iter().any(|other| other.name == mark.name && other.rank >= mark.rank)
    }

    /// Returns the rank of a mark, or `None` if the record lacks the mark.
    pub(crate) fn rank_of(&self, name: MarkName) -> Option<u64> {
        let name = name.to_string();
        self.marks.iter().find(|mark| mark.name == name).map(|mark| mark.rank)
    }

    /// Returns whether the records differ in more than their expiry times and their marks, which no output shows.
    pub(crate) fn differs_visibly_from(&self, other: &Self) -> bool {
        Self { marks: other.marks.clone(), last_ticket: other.last_ticket, ..self.clone() }.differs_from(other)
    }
}
