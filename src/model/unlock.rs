//! Takes a key from its holders.

use super::history::{Event, EventKind};
use super::{Clock, LeaseId, OwnerInfo, Record, Timestamp, Unlocked};

impl Record {
    /// Unlocks `leases` on behalf of the user `by`, who is noted in the record.
    ///
    /// A lease with a running `dlock run` is revoked: its holder is asked to release it. With `force` it ends at once.
    /// So does a lease without a running dlock, and one that is cooling.
    pub fn unlock(&mut self, clock: &dyn Clock, leases: &[LeaseId], force: bool, by: &OwnerInfo) -> Unlocked {
        self.prune(clock, None);
        let mut unlocked = Unlocked::default();
        for &lease in leases {
            let event = self.unlock_lease(clock.now(), lease, force, by);
            if self.hold(lease).is_some() {
                unlocked.told += 1;
            } else if event.is_some() {
                unlocked.ended += 1;
            }
            if let Some(event) = event {
                self.push_intervention(event);
            }
        }
        self.offer(clock.now());
        unlocked
    }

    /// Revokes or ends one lease. Returns the event, or `None` if nothing has changed.
    pub(super) fn unlock_lease(
        &mut self,
        now: Timestamp,
        lease: LeaseId,
        force: bool,
        by: &OwnerInfo,
    ) -> Option<Event> {
        let index = self.holders.iter().position(|holder| holder.lease == lease)?;
        let holder = &mut self.holders[index];
        let kind = if holder.pause.is_some() {
            EventKind::Resumed
        } else if force || !holder.attended || holder.is_cooling() {
            EventKind::Evicted
        } else if holder.revoked {
            return None;
        } else {
            EventKind::Revoked
        };
        let event = holder.event(kind, now, now.since(holder.granted_at), None).by(by);
        match event.kind {
            EventKind::Revoked => holder.revoked = true,
            _ if holder.is_cooling() => self.end(index),
            _ => {
                self.end(index);
                self.count_end(&event);
            }
        }
        if event.kind != EventKind::Resumed {
            self.counters.evictions += u64::from(event.kind == EventKind::Evicted);
            self.push_event(event.clone());
        }
        Some(event)
    }
}
