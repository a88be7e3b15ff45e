//! The reasons for which a run is skipped. Records, reports and JSON logs name them.

use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};

use super::Holder;

/// Why a run was skipped.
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
