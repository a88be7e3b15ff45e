//! Allows for a server that shows its time in coarse steps, such as the whole seconds of the `Date` header of HTTP.
//!
//! A client works with a lower bound of the server's time, which is less than one step behind. So the end of a lease in a
//! record may be up to one step earlier than its holder assumes. All clients therefore let each time in a record run out
//! later, by [`Record::grace`]. Holders count their full ttl, as on any other store.

use std::time::Duration;

use super::client::ServerClock;
use super::snapshot::{Liveness, Snapshot};
use crate::model::{Fence, Key, Record, Timestamp};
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
    fn grace(grain: Duration) -> Duration {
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
    fn refined(self) -> Timestamp {
        Timestamp::default().after(wall_clock()).clamp(self.shown, self.shown.after(self.grain))
    }
}

impl ServerClock {
    /// Remembers a coarse time. Returns the best lower bound of the server's time, which earlier replies may have raised.
    pub(in crate::store) fn note_coarse(&self, time: CoarseTime) -> Timestamp {
        self.raise(time, None)
    }

    /// Returns the snapshot of a record that was read at a coarse time, and remembers that time.
    pub(in crate::store) fn snapshot<V>(
        &self,
        key: &Key,
        stored: Option<Record>,
        time: CoarseTime,
        version: V,
    ) -> Snapshot<V> {
        // The times in the record are lower bounds, too. With them, events keep their order within a step.
        let now = self.raise(time, stored.as_ref().map(last_written));
        let mut snapshot = Snapshot::new(key, stored, Liveness::new(), self.for_rules(now), version);
        // A time that a test has set is exact.
        if !self.is_fixed() {
            snapshot.current.grace = CoarseTime::grace(time.grain);
            if !snapshot.is_stored {
                snapshot.current.least_fence = Fence(time.refined().micros());
            }
        }
        snapshot
    }

    /// Does what [`Self::note_coarse`] does, and takes a time that is known to have `passed` as another lower bound.
    pub(in crate::store) fn raise(&self, time: CoarseTime, passed: Option<Timestamp>) -> Timestamp {
        let latest = time.shown.after(time.grain + BootInstant::now().since(time.sent));
        // A bound that contradicts the reply comes from a clock that has been set back since.
        let bounds = [self.at_least(), passed].into_iter().flatten().filter(|bound| *bound < latest);
        self.note(bounds.fold(time.shown, Timestamp::max))
    }
}

/// Returns the latest time that a client has written to a record as its present time.
fn last_written(record: &Record) -> Timestamp {
    let waiters = record.queue.iter().map(|waiter| waiter.offered_at.unwrap_or_default().max(waiter.asked_at));
    waiters.chain(record.interventions.iter().map(|event| event.at)).fold(record.last_change(), Timestamp::max)
}
