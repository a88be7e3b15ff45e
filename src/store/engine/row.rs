//! The record of a key as a database keeps it.
//!
//! The record has one row. The liveness of each waiter has a row of its own, because each renewal would otherwise rewrite
//! the record of a long queue.

use std::collections::HashMap;

use crate::model::{Clock, Key, LevelId, LevelState, Record, Timestamp};

/// A record as it was read, with the server's time.
pub(in crate::store) struct Snapshot {
    /// The stored record, or `None` if the key has no row.
    pub(in crate::store) stored: Option<Record>,
    /// The record with the liveness of the waiters; an empty one if none is stored.
    pub(in crate::store) current: Record,
    /// Until when each waiter counts as alive, if it has renewed that.
    pub(in crate::store) liveness: HashMap<LevelId, Timestamp>,
    pub(in crate::store) now: Timestamp,
}

impl Snapshot {
    pub(in crate::store) fn new(
        key: &Key,
        stored: Option<Record>,
        liveness: HashMap<LevelId, Timestamp>,
        now: Timestamp,
    ) -> Self {
        let mut current = stored.clone().unwrap_or_else(|| Record::new(key.clone()));
        for waiter in &mut current.queue {
            waiter.until = waiter.until.map(|until| until.max(liveness.get(&waiter.lease).copied().unwrap_or(until)));
        }
        Self { stored, current, liveness, now }
    }

    /// Returns the record as an operation would find it.
    pub(in crate::store) fn into_record(self) -> Record {
        self.current.seen(&self.now)
    }

    /// Returns the new expiry of the caller's liveness if `record` differs in nothing else.
    pub(in crate::store) fn liveness_renewal(&self, me: LevelId, record: &Record) -> Option<Timestamp> {
        let at = record.queue.iter().position(|waiter| waiter.lease == me)?;
        let mut unchanged = record.clone();
        unchanged.queue[at].until = self.current.queue.get(at)?.until;
        // An earlier expiry would have no effect beside the one in the record.
        (unchanged == self.current && self.stored.is_some()).then_some(())?;
        record.queue[at].until.filter(|until| Some(*until) >= unchanged.queue[at].until)
    }

    /// Returns the waiters whose liveness rows do not apply to `record`: they have left the queue, or their expiry in the
    /// record was set to an earlier time.
    pub(in crate::store) fn outdated_liveness(&self, record: &Record) -> Vec<LevelId> {
        let applies = |lease: &LevelId, until: &Timestamp| {
            let waiter = record.queue.iter().find(|waiter| waiter.lease == *lease);
            waiter.and_then(|waiter| waiter.until).is_some_and(|own| own >= *until)
        };
        self.liveness.iter().filter(|(lease, until)| !applies(lease, until)).map(|(lease, _)| *lease).collect()
    }
}

/// Returns whether `change` requests a key for `me`.
pub(in crate::store) fn requests_key<T>(
    key: &Key,
    me: LevelId,
    change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
) -> bool {
    let mut free = Record::new(key.clone());
    change(&mut free, &Timestamp::default());
    free.standing(me) != LevelState::Gone
}
