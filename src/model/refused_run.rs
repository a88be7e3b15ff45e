//! What a record keeps of a run that did not get its key. It tells users why a job did not run.

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::{Holder, OwnerInfo, Timestamp};

/// A run that did not get a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RefusedRun {
    /// When it was refused.
    pub at: Timestamp,
    /// Why: `held`, `cooling`, `paused`, `waiters`, `done`, `attempts`, `dismissed`, `late`, `turn`, `clock`,
    /// `superseded` or `removed`.
    pub reason: String,
    /// The process and the user that asked for the key.
    pub info: OwnerInfo,
    /// The holder, the user who paused the key, or the run that has done the work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<Box<OwnerInfo>>,
    /// The number of refusals up to this one since the key was granted for the `grants`th time.
    pub(super) count: u64,
    /// The number of grants before this refusal.
    pub(super) grants: u64,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

impl RefusedRun {
    /// Describes a run for [`Record::note_refusal`](super::Record::note_refusal), which adds the time.
    #[must_use]
    pub fn new(reason: &str, info: &OwnerInfo, by: Option<&OwnerInfo>) -> Self {
        Self {
            at: Timestamp::default(),
            reason: reason.into(),
            info: info.without_process(),
            by: by.map(|by| Box::new(by.without_process())),
            count: 0,
            grants: 0,
            unknown: Unknown::new(),
        }
    }

    /// Returns why the run was skipped.
    pub(crate) fn skip_reason(&self) -> SkipReason {
        SkipReason::parse(&self.reason)
    }

    /// Returns whether the run did not get a key of `--also`, and this is the note at its own key.
    pub(crate) fn is_at_further_key(&self) -> bool {
        self.info.busy_key.is_some()
    }

    /// Returns whether the refusal kept the run from work that was due. The others are the routine of a schedule.
    pub(crate) fn is_setback(&self) -> bool {
        !matches!(
            self.skip_reason(),
            SkipReason::Done | SkipReason::Turn | SkipReason::Attempts | SkipReason::Dismissed | SkipReason::Late
        )
    }
}

/// Why a run was skipped. Records, reports and JSON logs name the reason.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SkipReason {
    /// Another run held the key.
    Held,
    /// The key was released, but its minimum hold time was not over.
    Cooling,
    /// The key had no holder, but other runs waited for it.
    Waiters,
    /// The time of `-n` or `-w` was over. Records have one of the three reasons above in its place.
    Timeout,
    /// The key was paused.
    Paused,
    /// The job has succeeded already.
    Done,
    /// The job has had all attempts for its scheduled time.
    Attempts,
    /// A user has given up the scheduled time.
    Dismissed,
    /// The window of `--start-within` has closed.
    Late,
    /// The job has failed, and this host does not get the next attempt now.
    Turn,
    /// The clock of the host differs too much from that of the store.
    Clock,
    /// A newer build, or a later run with `--replace`, waits for the key or has got it.
    Superseded,
    /// A user has removed the run from the queue.
    Removed,
    /// A reason that only a newer version of dlock knows, with its name there.
    #[serde(skip)]
    Other(String),
}

impl SkipReason {
    /// Returns why a run does not get a key with these holders, and the holder to blame.
    pub(crate) fn of_busy_key(holders: &[Holder]) -> (Self, Option<&Holder>) {
        let holder = holders.iter().find(|holder| holder.pause.is_some()).or(holders.first());
        let reason = match holder {
            Some(holder) if holder.pause.is_some() => Self::Paused,
            Some(holder) if holder.is_cooling() => Self::Cooling,
            Some(_) => Self::Held,
            None => Self::Waiters,
        };
        (reason, holder)
    }

    /// Returns the reason with this name.
    pub(super) fn parse(name: &str) -> Self {
        Self::deserialize(StrDeserializer::<Error>::new(name)).unwrap_or_else(|_| Self::Other(name.into()))
    }

    /// Returns the name of the reason in a record.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Held => "held",
            Self::Cooling => "cooling",
            Self::Waiters => "waiters",
            Self::Timeout => "timeout",
            Self::Paused => "paused",
            Self::Done => "done",
            Self::Attempts => "attempts",
            Self::Dismissed => "dismissed",
            Self::Late => "late",
            Self::Turn => "turn",
            Self::Clock => "clock",
            Self::Superseded => "superseded",
            Self::Removed => "removed",
            Self::Other(name) => name,
        }
    }

    /// Returns the name of the reason in reports and JSON logs. They have one name for all kinds of a taken key.
    pub(crate) fn reported_name(&self) -> &str {
        match self {
            Self::Held | Self::Cooling | Self::Waiters => Self::Timeout.name(),
            _ => self.name(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SkipReason;

    #[test]
    fn each_stored_name_is_known() {
        for name in "held cooling waiters paused done attempts dismissed late turn clock superseded removed".split(' ')
        {
            let reason = SkipReason::parse(name);
            assert!(!matches!(reason, SkipReason::Other(_)), "{name}");
            assert_eq!(reason.name(), name);
        }
    }

    #[test]
    fn a_reason_of_a_newer_version_keeps_its_name() {
        for name in ["drained", "Done", "other", ""] {
            assert_eq!(SkipReason::parse(name), SkipReason::Other(name.into()));
            assert_eq!(SkipReason::parse(name).name(), name);
        }
    }
}
