//! What a record keeps of a job with a schedule. `src/job/` has the rules that use it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Timestamp;
use super::fields::{Unknown, or_missing};

/// How far a scheduled time may be ahead of the store's clock. A later one comes from a wrong clock.
pub(crate) const MAX_AHEAD: Duration = Duration::from_mins(5);

/// The schedule of a key's job, as the last run or loop has stored it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// The expression, as the user wrote it.
    pub(crate) expression: String,
    /// The name of the time zone.
    pub(crate) zone: String,
    /// The zone's offset from UTC at [`Self::at`], in seconds. It tells zones apart that have no name.
    pub(crate) utc_offset: i32,
    /// The oldest scheduled time that had no success.
    pub(crate) due: Timestamp,
    /// See [`Self::counts_from`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) from: Option<FirstTime>,
    /// When this was stored.
    pub(crate) at: Timestamp,
    /// The host that stored it.
    pub(crate) host: String,
    /// The same as `at`, if only runs by hand have stored a schedule; see [`Self::is_by_hand`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) by_hand_at: Option<Timestamp>,
    /// The schedule before this one. It stays through further changes while the job has not succeeded for its times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) earlier: Option<Box<EarlierSchedule>>,
    #[serde(flatten)]
    pub(crate) limits: Limits,
    /// What the loops of `dlock cron` say about the job. Other runs keep it as it is.
    #[serde(default, deserialize_with = "or_missing", skip_serializing_if = "Option::is_none")]
    pub(crate) crontab: Option<Box<CrontabTerms>>,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

/// How the loops of `dlock cron` run a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CrontabTerms {
    /// The directories of the loops, each with a host that has it, oldest first.
    pub(crate) directories: Vec<HostDirectory>,
    /// The `--grace` of the job in milliseconds, if it has that option.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) grace_ms: Option<u64>,
    /// Whether the job has `--overlap`, so that readers have to look for its side leases.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) overlaps: bool,
    /// The name of the zone that the loops use. A line outside of their crontab may have stored another one in the schedule.
    pub(crate) zone: String,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

impl CrontabTerms {
    /// How many different directories a schedule keeps.
    const MAX_DIRECTORIES: usize = 16;

    pub(crate) fn has_directory(&self, path: &str) -> bool {
        self.directories.iter().any(|known| known.path == path)
    }

    /// Notes the directory of the loop on a `host`. Hosts with the same one share an entry, so that they do not store it by turns.
    pub(crate) fn note_directory(&mut self, host: &str, path: &str) {
        self.directories.retain(|known| known.host != host || known.path == path);
        if !self.has_directory(path) {
            self.directories.push(HostDirectory { host: host.into(), path: path.into() });
            self.directories.drain(..self.directories.len().saturating_sub(Self::MAX_DIRECTORIES));
        }
    }
}

/// The working directory of the loop on a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostDirectory {
    pub(crate) host: String,
    pub(crate) path: String,
}

/// The first time that counts for a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FirstTime {
    pub(crate) time: Timestamp,
    /// A copy of [`Schedule::at`]. Older versions keep it when they store another schedule.
    pub(crate) at: Timestamp,
}

/// A schedule that was replaced. It tells when that was, and which times the job has missed before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EarlierSchedule {
    pub(crate) expression: String,
    pub(crate) zone: String,
    pub(crate) utc_offset: i32,
    /// Its oldest time without a success. That is after `last` if the job has missed none.
    pub(crate) first: Timestamp,
    /// Its last time before the change.
    pub(crate) last: Occurrence,
    /// The time from which on the times of the next schedule count.
    pub(crate) until: Timestamp,
}

impl EarlierSchedule {
    /// Returns whether it has a time without a success, for a job that is `due` at this time.
    pub(crate) fn has_open_time(&self, due: Timestamp) -> bool {
        (self.first..=self.last.time).contains(&due)
    }
}

/// The limits for the starts of a job's command, for each scheduled time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limits {
    /// How often the command may start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) attempts: Option<u32>,
    /// For how many milliseconds after the scheduled time it may start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) start_within_ms: Option<u64>,
}

impl Limits {
    pub(crate) fn start_within(self) -> Option<Duration> {
        self.start_within_ms.map(Duration::from_millis)
    }

    /// Returns whether no start may follow `count` starts.
    pub(crate) fn are_used_up(self, count: u32) -> bool {
        self.attempts.is_some_and(|limit| count >= limit)
    }

    /// Returns whether the window for the scheduled `time` has closed.
    pub(crate) fn is_closed(self, time: Timestamp, now: Timestamp) -> bool {
        self.start_within().is_some_and(|window| now.since(time) > window)
    }

    /// Returns the first time for which a run can still start. `latest` is the latest scheduled time at `now`.
    pub(crate) fn first_possible(self, latest: Occurrence, now: Timestamp) -> Timestamp {
        if self.is_closed(latest.time, now) { latest.next } else { latest.time }
    }
}

/// The scheduled time that a run is for, and the one after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Occurrence {
    pub(crate) time: Timestamp,
    pub(crate) next: Timestamp,
}

impl Occurrence {
    /// Returns the moment half-way to the next time.
    pub(crate) fn half_way(self) -> Timestamp {
        self.time.after(self.next.since(self.time) / 2)
    }
}

/// A scheduled time between the two next to it. It tells which runs of another schedule count for that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Neighbours {
    pub(crate) previous: Timestamp,
    #[serde(flatten)]
    pub(crate) occurrence: Occurrence,
}
