//! What a process knows of the server's time.

use std::sync::Mutex;

use super::snapshot::{Liveness, Snapshot};
use crate::model::{Fence, Key, Record, Timestamp};
use crate::os::clock::{self, BootInstant};
use crate::store::lock;
use crate::store::net::coarse_time::CoarseTime;

/// What a process knows of the server's time.
#[derive(Default)]
pub(in crate::store) struct ServerClock {
    last: Mutex<Option<Reading>>,
    /// A time that tests set for the lock rules.
    fixed: Mutex<Option<Timestamp>>,
}

/// A time that a server has reported.
struct Reading {
    /// The name of the clock, if the store has several.
    source: String,
    time: Timestamp,
    received_at: BootInstant,
}

impl ServerClock {
    /// Remembers a time that the server has just reported, and returns it.
    pub(in crate::store) fn note(&self, time: Timestamp) -> Timestamp {
        self.note_from(String::new(), time)
    }

    /// Does the same for a store with several clocks.
    pub(in crate::store) fn note_from(&self, source: String, time: Timestamp) -> Timestamp {
        *lock(&self.last) = Some(Reading { source, time, received_at: BootInstant::now() });
        time
    }

    /// Returns the name of the clock that was read last, and its time now. It is behind by the time that the reply took.
    pub(in crate::store) fn estimate(&self) -> Option<(String, Timestamp)> {
        let now = |last: &Reading| last.time.after(BootInstant::now().since(last.received_at));
        lock(&self.last).as_ref().map(|last| (last.source.clone(), now(last)))
    }

    /// Returns the earliest time that the clock which was read last can show now, although this host's clock may drift.
    pub(super) fn at_least(&self) -> Option<Timestamp> {
        let now = |last: &Reading| last.time.after(clock::least_elsewhere(BootInstant::now().since(last.received_at)));
        lock(&self.last).as_ref().map(now)
    }

    /// Returns the estimated time. It is zero until a record was read; without records there are no ages to compute.
    pub(in crate::store) fn now(&self) -> Timestamp {
        self.estimate().map_or_else(Timestamp::default, |(_, time)| time)
    }

    /// Returns the time for the lock rules if the server's time is `time`.
    pub(in crate::store) fn for_rules(&self, time: Timestamp) -> Timestamp {
        lock(&self.fixed).unwrap_or(time)
    }

    /// Returns whether a test has set the time for the lock rules.
    pub(in crate::store) fn is_fixed(&self) -> bool {
        lock(&self.fixed).is_some()
    }

    /// Sets a fixed time for the lock rules, or returns to the server's clock with `None`.
    pub(in crate::store) fn fix(&self, time: Option<Timestamp>) {
        *lock(&self.fixed) = time;
    }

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
