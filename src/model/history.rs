//! The events in the history of a key, and how a lease has ended.

use std::ops::Not;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fields::{Unknown, is_present, or_missing, sorted};
use super::{Fence, LeaseId, Occurrence, OwnerInfo, Timestamp};

/// The maximum number of events in a record, besides a grant that is the last one.
pub const MAX_EVENTS: usize = 32;

/// The maximum number of unlocks and pauses that are kept apart from other events.
pub const MAX_INTERVENTIONS: usize = 8;

/// The exit code that a holder reports if it has stopped its command because the lease was lost or unlocked.
const EXIT_OF_LOSS: i32 = 76;

/// How a command ended, as reported by its holder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct CommandExit {
    /// The exit code of the command. If dlock stopped the command, the exit code of dlock instead (76 or 124).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<i32>,
    /// The number of the signal that killed the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// Whether dlock was asked to end, and passed that on to the command.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// Whether the key was one of several, and not the one that names the command. A success does not count for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub also: bool,
    /// Whether dlock has died, and its guardian has stopped the command. The level then expires at once, and this is not stored.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub has_died: bool,
    /// Whether the holder has looked for pauses of the key. This is not stored with the event.
    #[serde(skip)]
    pub pauses_seen: bool,
    /// Whether the run had the option `--once-per`. The store then has to remember its success after a crash, too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub once_per: bool,
    /// The period of that option in milliseconds, if the run had no schedule. Redis protects the success for so long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub once_per_ms: Option<u64>,
    /// Whether the command could not be started. The exit code is then that of dlock.
    #[serde(rename = "not_started", default, deserialize_with = "is_present", skip_serializing_if = "Not::not")]
    pub is_not_started: bool,
    /// Whether the command still ran when its job with `--overlap` released the key. The exit code is then 0.
    #[serde(rename = "ran_on", default, deserialize_with = "is_present", skip_serializing_if = "Not::not")]
    pub has_run_on: bool,
    /// The scheduled time that the command has run for.
    #[serde(default, deserialize_with = "or_missing", serialize_with = "sorted")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled: Option<ScheduledFor>,
    /// The fields of newer versions of dlock.
    #[serde(flatten)]
    pub unknown: Unknown,
}

impl CommandExit {
    /// Returns whether the command has done its work.
    pub(crate) fn is_success(&self) -> bool {
        self.exit == Some(0) && !self.stopped && !self.also
    }

    /// Returns whether this is a success on which later runs with `--once-per` depend.
    pub(crate) fn must_be_recorded(&self) -> bool {
        self.once_per && self.is_success()
    }
}

/// The scheduled time in an exit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledFor {
    #[serde(flatten)]
    occurrence: Occurrence,
    #[serde(flatten)]
    unknown: Unknown,
}

impl From<Occurrence> for ScheduledFor {
    fn from(occurrence: Occurrence) -> Self {
        Self { occurrence, unknown: Unknown::new() }
    }
}

/// The kinds of events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventKind {
    /// The lease was granted.
    Granted,
    /// The holder released the lease.
    Released,
    /// The holder died or did not renew the lease in time.
    Expired,
    /// The holder was asked to release the lease.
    Revoked,
    /// The lease was ended by force.
    Evicted,
    /// The minimum hold time of a released lease has ended.
    Cooled,
    /// The key was paused, for the duration in the event.
    Paused,
    /// The pause was ended.
    Resumed,
    /// An event that only a newer version of dlock knows, with its name there.
    #[serde(untagged)]
    Other(String),
}

impl EventKind {
    /// Returns the name of the event in the record.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Granted => "granted",
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Revoked => "revoked",
            Self::Evicted => "evicted",
            Self::Cooled => "cooled",
            Self::Paused => "paused",
            Self::Resumed => "resumed",
            Self::Other(name) => name,
        }
    }
}

/// Something that happened to a lease.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// When it happened.
    pub at: Timestamp,
    /// What happened.
    pub kind: EventKind,
    /// The first 8 digits of the lease id.
    pub lease: String,
    /// The fencing token of the lease.
    pub fence: Fence,
    /// The process and the user that held the lease.
    pub info: OwnerInfo,
    /// The duration in microseconds. For a grant this is the time in the queue, for a pause its planned duration, and for
    /// an end the time that the lease was held.
    pub micros: u64,
    /// How the command ended, if the holder reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<CommandExit>,
    /// The user who unlocked the lease, if it was not the holder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<Box<OwnerInfo>>,
    /// Whether the lease was given back before it was used, because the key was paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withdrawn: bool,
    /// Whether `ending` is not that of the key's job: the lease was not exclusive, or a nested run has reported it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) secondary: bool,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

impl Event {
    /// Returns whether both events report the same change, even if it was noticed at different times.
    pub(crate) fn tells_the_same_as(&self, other: &Self) -> bool {
        (&self.kind, &self.lease, self.fence) == (&other.kind, &other.lease, other.fence)
    }

    /// Returns the release of a lease that was held for this `duration`. Its time is still missing.
    pub(crate) fn of_release(
        lease: LeaseId,
        fence: Fence,
        info: &OwnerInfo,
        duration: Duration,
        ending: CommandExit,
    ) -> Self {
        Self {
            at: Timestamp::default(),
            kind: EventKind::Released,
            lease: lease.short(),
            fence,
            info: info.without_process(),
            micros: u64::try_from(duration.as_micros()).unwrap_or(u64::MAX),
            ending: Some(ending),
            by: None,
            withdrawn: false,
            secondary: false,
            unknown: Unknown::new(),
        }
    }

    /// Returns whether this is the end of a lease without a result, and the `other` event has its success.
    pub(super) fn is_amended_by(&self, other: &Self) -> bool {
        matches!(self.kind, EventKind::Expired | EventKind::Evicted) && self.fence == other.fence && other.is_success()
    }

    /// Returns whether the job of the key has succeeded, and held the key until its end.
    pub(crate) fn is_success(&self) -> bool {
        self.kind == EventKind::Released && !self.secondary && self.ending.as_ref().is_some_and(CommandExit::is_success)
    }

    /// Returns whether this is the release of a command that went on without its key.
    pub(crate) fn has_run_on(&self) -> bool {
        self.ending.as_ref().is_some_and(|ending| ending.has_run_on)
    }

    /// Returns the scheduled time that the command has run for, if this is its release.
    pub(crate) fn occurrence(&self) -> Option<Occurrence> {
        Some(self.ending.as_ref()?.scheduled.as_ref()?.occurrence)
    }

    /// Returns when the lease was granted, if this is its end.
    pub(crate) fn began(&self) -> Timestamp {
        Timestamp::from_micros(self.at.micros().saturating_sub(self.micros))
    }

    /// Returns how long the run took, if this is its end. The end of a holder that has died is not known.
    pub(crate) fn duration_of_run(&self) -> Option<Duration> {
        (self.kind != EventKind::Expired).then(|| Duration::from_micros(self.micros))
    }

    pub(super) fn by(self, by: &OwnerInfo) -> Self {
        Self { by: Some(Box::new(by.clone())), ..self }
    }

    /// Returns how many events a record keeps while this is the last one.
    ///
    /// A grant pushes no event out, because it is removed again if its holder starts no command.
    pub(crate) fn limit_of_history(&self) -> usize {
        MAX_EVENTS + usize::from(self.kind == EventKind::Granted)
    }

    /// Returns how a lease was used, or `None` if this is not its end or its holder has started nothing.
    ///
    /// `count_end` in `src/store/redis/lock.lua` has the same rule.
    pub(crate) fn result(&self) -> Option<RunResult> {
        let result = match (&self.kind, &self.ending) {
            (EventKind::Expired | EventKind::Evicted, _) => RunResult::Lost,
            (_, None) => return None,
            (_, Some(ending)) if ending.is_of_resource() => RunResult::Held,
            (_, Some(CommandExit { exit: Some(EXIT_OF_LOSS), .. })) => RunResult::Lost,
            (_, Some(ending)) if ending.is_success() => RunResult::Ok,
            (_, Some(_)) => RunResult::Failed,
        };
        Some(if self.info.is_resource { RunResult::Held } else { result })
    }

    /// Returns whether this is the end of a scheduled run that was not skipped.
    pub(crate) fn ends_attempt(&self) -> bool {
        (self.ending.is_some() || matches!(self.kind, EventKind::Expired | EventKind::Evicted))
            && self.info.is_scheduled
    }

    pub(super) fn is_of_pause(&self) -> bool {
        matches!(self.kind, EventKind::Paused | EventKind::Resumed)
    }
}

/// How the use of a lease has ended. The tally, all tables, the pictures and the metrics go by this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunResult {
    Ok,
    /// The command has failed, or was stopped by a signal or by `--max-run`.
    Failed,
    /// The lease of a run has expired, or was taken from it.
    Lost,
    /// The key was a resource, however the lease has ended: it belonged to a script, or was a further key of `--also`.
    Held,
}

/// The state of a key when a user removed its past.
///
/// A node of a quorum may have missed that. This tells which of its data is outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Forgotten {
    /// The fence of the key.
    pub fence: Fence,
    /// The time of the store.
    pub at: Timestamp,
}
