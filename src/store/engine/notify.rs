//! Decides whom to notify of a change.

use crate::model::{LevelId, Record};

/// The number of waiters at the head of a queue that watch for the ends of leases.
pub(in crate::store) const WATCHERS: usize = 2;

/// The notification for a waiter that may take the key, and for a holder that was asked to release it or has lost it.
pub(in crate::store) const ACT: &str = "act";

/// The notification for a waiter that must read the record again, because it has to watch for another instant.
pub(in crate::store) const LOOK: &str = "look";

/// Returns the levels to notify of a change, each with [`ACT`] or [`LOOK`]. The caller's level `me` is left out.
///
/// Returns `None` if the change only extends leases and signs of life.
pub(in crate::store) fn notifications(
    before: &Record,
    after: &Record,
    me: Option<LevelId>,
) -> Option<Vec<(LevelId, &'static str)>> {
    if !after.differs_from(before) {
        return None;
    }
    let mut notifications = Vec::new();
    let ends_sooner = ends_sooner(before, after);
    for (index, waiter) in after.queue.iter().enumerate() {
        let old_index = before.queue.iter().position(|other| other.lease == waiter.lease);
        let was_offered = old_index.is_some_and(|old_index| before.queue[old_index].offered_at.is_some());
        if waiter.offered_at.is_some() && !was_offered {
            notifications.push((waiter.lease, ACT));
        } else if index < WATCHERS && (ends_sooner || old_index.is_some_and(|old_index| old_index >= WATCHERS)) {
            notifications.push((waiter.lease, LOOK));
        }
    }
    for hold in &before.holders {
        let left = after.hold(hold.lease);
        let has_changed = left.is_none_or(|left| left.revoked && !hold.revoked);
        let levels = hold.levels.iter().filter(|level| {
            has_changed || left.is_some_and(|left| left.levels.iter().all(|other| other.id != level.id))
        });
        notifications.extend(levels.map(|level| (level.id, ACT)));
    }
    notifications.extend(after.dismissed_since(before).map(|waiter| (waiter, ACT)));
    notifications.retain(|(level, _)| Some(*level) != me);
    Some(notifications)
}

/// Returns whether something in a record expires sooner than before, so that the waiters at the head of the queue must know.
pub(in crate::store) fn ends_sooner(before: &Record, after: &Record) -> bool {
    after.next_end() < before.next_end()
}
