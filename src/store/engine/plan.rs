//! Plans the write for a change of a record, without any I/O.

use super::call::Call;
use super::entries::{OverflowChange, QueueLimits, Refill};
use super::notify;
use super::snapshot::{Liveness, Snapshot};
use crate::model::{Clock, LevelId, LevelState, Record, Timestamp};

/// What a change has to store.
pub(in crate::store) struct Write<'a, V> {
    pub(in crate::store) call: &'a Call<'a>,
    pub(in crate::store) before: &'a Snapshot<V>,
    /// The record after waiters have moved up from the overflow queue, and before the change.
    pub(in crate::store) filled: Record,
    pub(in crate::store) after: Record,
    pub(in crate::store) overflow: OverflowChange,
    /// Whether the caller had an entry in the overflow queue.
    pub(in crate::store) was_in_overflow: bool,
    /// Whether the caller begins to wait, in the record or in the overflow queue.
    pub(super) joins_queue: bool,
    /// Whether the record has to be written in any case, because only the answer to a write confirms what was read.
    pub(super) confirms: bool,
}

/// Where and how the caller waits if it has to.
#[derive(Default)]
pub(super) struct Queueing {
    /// The limits of the record's queue, if the caller can wait in an overflow queue.
    pub(super) limits: Option<QueueLimits>,
    /// The entry that the caller has there.
    pub(super) own_entry: Option<String>,
    /// See [`Waiter::reads_offer`](crate::model::Waiter::reads_offer).
    pub(super) reads_offer: bool,
}

/// Applies `change` to a record that was refilled, and lets the caller join or leave the overflow queue.
pub(super) fn plan<'a, V, T>(
    call: &'a Call<'a>,
    before: &'a Snapshot<V>,
    refill: Refill,
    queueing: Queueing,
    change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
) -> (Write<'a, V>, T) {
    let Refill { record: filled, change: mut overflow } = refill;
    let mut after = filled.clone();
    let result = change(&mut after, &before.now);
    let (was_in_overflow, mut joins_queue) = (queueing.own_entry.is_some(), false);
    if let Some(me) = call.me.filter(|me| filled.standing(*me) == LevelState::Gone) {
        if let LevelState::Waiting(place) = after.standing(me) {
            after.queue[place].reads_offer = queueing.reads_offer;
            joins_queue = !was_in_overflow;
        }
        if let Some(limits) = queueing.limits {
            overflow.join_or_leave(me, queueing.own_entry, limits, &filled, &mut after, before.now);
        }
    }
    (Write { call, before, filled, after, overflow, was_in_overflow, joins_queue, confirms: false }, result)
}

impl<V> Write<'_, V> {
    /// Returns whether the record has to be written.
    pub(in crate::store) fn changes_record(&self) -> bool {
        self.confirms || self.before.is_converted || self.after != self.before.current
    }

    /// Returns whether there is nothing to store.
    pub(super) fn is_empty(&self) -> bool {
        self.overflow.own.is_none() && self.overflow.gone.is_empty() && !self.changes_record()
    }

    /// Returns when the caller's level expires, if this write grants or extends it.
    pub(super) fn new_end(&self) -> Option<Timestamp> {
        let me = self.call.me?;
        self.after.end_of(me).filter(|end| Some(*end) > self.before.current.end_of(me))
    }

    /// Returns the caller and the new expiry of its liveness, if the record changes in nothing else.
    pub(in crate::store) fn liveness_renewal(&self) -> Option<(LevelId, Timestamp)> {
        let (me, before) = (self.call.me?, self.before);
        let at = self.after.queue.iter().position(|waiter| waiter.lease == me)?;
        let mut unchanged = self.after.clone();
        unchanged.queue[at].until = before.current.queue.get(at)?.until;
        (unchanged == before.current && before.is_stored && !before.is_converted).then_some(())?;
        // An earlier expiry would have no effect beside the one in the record.
        Some((me, self.after.queue[at].until.filter(|until| Some(*until) >= unchanged.queue[at].until)?))
    }

    /// Returns the waiters whose liveness does not apply to the new record: they have left the queue, or their expiry in
    /// the record was set to an earlier time.
    pub(in crate::store) fn outdated_liveness(&self) -> Vec<LevelId> {
        let applies = |lease: &LevelId, until: &Timestamp| {
            let waiter = self.after.queue.iter().find(|waiter| waiter.lease == *lease);
            waiter.and_then(|waiter| waiter.until).is_some_and(|own| own >= *until)
        };
        self.before.liveness.iter().filter(|(lease, until)| !applies(lease, until)).map(|(lease, _)| *lease).collect()
    }

    /// Returns the levels to notify; see [`notify::notifications`].
    pub(in crate::store) fn notifications(&self) -> Option<Vec<(LevelId, &'static str)>> {
        notify::notifications(&self.before.current, &self.after, self.call.me)
    }

    /// Puts the caller into the record after all, because the overflow queue has no room.
    pub(in crate::store) fn stay_in_record(&mut self) {
        if let Some(waiter) = self.overflow.own.take().and_then(|(entry, _)| super::entries::waiter_of(&entry)) {
            self.after.append_waiter(waiter);
            self.after.has_overflow = self.filled.has_overflow;
        }
    }

    /// Returns the snapshot after this write, if the caller holds the key and may be the next one to change it.
    pub(super) fn into_snapshot(self, version: V) -> Option<Snapshot<V>> {
        let holds = matches!(self.after.standing(self.call.me?), LevelState::Holding { .. });
        // Waiters change the record.
        (holds && self.after.queue.is_empty() && !self.after.has_overflow)
            .then(|| Snapshot::new(self.call.key, Some(self.after), Liveness::new(), self.before.now, version))
    }
}
