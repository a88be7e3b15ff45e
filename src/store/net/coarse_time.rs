//! Allows for a server that shows its time in coarse steps, such as the whole seconds of the `Date` header of HTTP.
//!
//! A client works with a lower bound of the server's time, which is less than one step behind. So the end of a lease in a
//! record may be up to one step earlier than its holder assumes. All clients therefore let each time in a record run out
//! later, by [`Record::grace`](crate::model::Record::grace). Holders count their full ttl, as on any other store.

use std::time::Duration;

use crate::model::Timestamp;
use crate::os::clock::{BootInstant, wall_clock};

/// The time in a reply that has just arrived.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct CoarseTime {
    /// The server's time, rounded down.
    pub(in crate::store) shown: Timestamp,
    /// The step of the server's clock.
    pub(in crate::store) grain: Duration,
    /// When the request was sent.
    pub(in crate::store) sent: BootInstant,
}

impl CoarseTime {
    /// Returns the grace for a clock with this step. The front ends of a server may differ by a quarter of a step.
    pub(in crate::store) fn grace(grain: Duration) -> Duration {
        grain + grain / 4
    }

    /// Compares this time with a `stamp` in the same steps, which the server has made after the moment `since`.
    ///
    /// Returns how they differ, such as `40s ahead of`, or `None` if both may be of the same clock.
    #[cfg(feature = "http")]
    pub(in crate::store) fn offset_from(self, stamp: Timestamp, since: BootInstant) -> Option<String> {
        let (ahead, behind) = (self.shown.since(stamp), stamp.since(self.shown));
        if ahead > Self::grace(self.grain) + BootInstant::now().since(since) {
            Some(format!("{} ahead of", humantime::format_duration(ahead)))
        } else if behind > Self::grace(self.grain) {
            Some(format!("{} behind", humantime::format_duration(behind)))
        } else {
            None
        }
    }

    /// Returns whether this time may be of a clock that has shown `earlier` at the moment `at`.
    #[cfg(feature = "kubernetes")]
    pub(in crate::store) fn agrees_with(self, (earlier, at): (Timestamp, BootInstant)) -> bool {
        let now = BootInstant::now();
        let expected = earlier.after(now.since(at));
        self.shown.since(expected).max(expected.since(self.shown)) <= Self::grace(self.grain) + now.since(self.sent)
    }

    /// Returns the time within this step that is nearest to that of this host. No lease depends on it.
    pub(in crate::store) fn refined(self) -> Timestamp {
        Timestamp::default().after(wall_clock()).clamp(self.shown, self.shown.after(self.grain))
    }
}
