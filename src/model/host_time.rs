//! Readings of the wall clock of this host.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Timestamp;

/// A moment by the clock of this host. That clock may differ from the store's, whose moments are [`Timestamp`]s.
///
/// A scheduled time is a [`Timestamp`], too. Each clock reaches it by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct HostTime(Timestamp);

impl HostTime {
    /// Returns the moment at which the clock of this host shows `time`.
    pub(crate) const fn showing(time: Timestamp) -> Self {
        Self(time)
    }

    /// Returns what the clock shows, for a comparison with scheduled times.
    pub(crate) const fn reading(self) -> Timestamp {
        self.0
    }

    /// Returns whether a scheduled `time` has come for this host.
    pub(crate) fn has_reached(self, time: Timestamp) -> bool {
        time <= self.0
    }

    pub(crate) fn after(self, span: Duration) -> Self {
        Self(self.0.after(span))
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        self.0.since(earlier.0)
    }

    pub(crate) const fn distance(self, other: Self) -> Duration {
        self.0.distance(other.0)
    }

    /// Returns the start of the first minute after this moment.
    pub(crate) fn next_minute(self) -> Self {
        self.next_step(Duration::from_secs(60), Duration::ZERO)
    }

    /// Returns the first moment after this one that is `offset` past a multiple of `step`.
    pub(crate) fn next_step(self, step: Duration, offset: Duration) -> Self {
        let step = Timestamp::default().after(step).micros();
        let steps = self.0.before(offset).micros() / step + 1;
        Self(Timestamp::from_micros(steps.saturating_mul(step)).after(offset))
    }
}
