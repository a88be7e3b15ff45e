//! The overflow queue of a key in a database or in NATS: the waiters for which the record has no room.
//!
//! Each change reads and writes the whole record, so with a long queue every change would be slow. So only the first waiters
//! are in the record. Each further one has an entry of its own, which begins with a number that gives its place. In a database,
//! the entries are in the table of the liveness, under a name that no key can have. The number is the server's time when the
//! waiter came. For NATS, see `nats/overflow.rs`.
//!
//! A waiter with terms, such as a build number, stays in the record: other requests depend on it.
//!
//! A client that changes a record with a short queue moves the oldest entries to it, in the same transaction. All clients in the
//! record may die. So the oldest waiters ask for the key from time to time.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use super::call::Call;
use crate::model::{Key, LevelId, LevelState, Record, Timestamp, WAITER_TTL, Waiter};
use crate::store::lock;

/// How long after a waiter others can come that pass it, because they join the record.
const MAX_OVERTAKING: Duration = Duration::from_secs(10);

/// An entry, and until when its waiter counts as alive.
pub(in crate::store) type Entry = (String, Timestamp);

/// When waiters go to the overflow queue, and when they move to the record.
#[derive(Clone, Copy)]
pub(in crate::store) struct QueueLimits {
    /// The length of a record's queue from which on new waiters go to the overflow queue.
    pub(in crate::store) full: usize,
    /// The length of a record's queue up to which others move to it.
    pub(in crate::store) short: usize,
    /// The longest entry that the server has room for, in bytes. A waiter with a longer one goes to the record.
    pub(in crate::store) longest_entry: usize,
}

impl QueueLimits {
    /// The limits of all stores. Clients of all versions have to agree on when a queue is short.
    pub(in crate::store) const USUAL: Self = Self { full: 64, short: 12, longest_entry: usize::MAX };

    /// Returns whether waiters should move from the overflow queue to the record.
    pub(in crate::store) fn needs_refill(self, record: &Record, now: Timestamp) -> bool {
        record.has_overflow && record.clone().seen(&now).plain_waiters().count() <= self.short
    }

    /// Returns when further waiters should move to the record if those that are there do not show that they are alive.
    pub(in crate::store) fn refill_due(self, record: &Record) -> Option<Timestamp> {
        let mut ends: Vec<Timestamp> = record.plain_waiters().filter_map(|waiter| waiter.until).collect();
        ends.sort_unstable();
        ends.into_iter().rev().nth(self.short)
    }
}

/// A record to which waiters have moved, and what that does to the overflow queue.
pub(in crate::store) struct Refill {
    pub(in crate::store) record: Record,
    pub(in crate::store) change: OverflowChange,
}

impl Refill {
    /// Returns a record to which no waiter has moved.
    pub(in crate::store) fn none(record: &Record) -> Self {
        Self { record: record.clone(), change: OverflowChange::default() }
    }
}

/// What a change does to the overflow queue of its key.
#[derive(Default)]
pub(in crate::store) struct OverflowChange {
    /// The entries that leave it.
    pub(in crate::store) gone: Vec<String>,
    /// The entry that joins it or stays in it, and until when its waiter counts as alive.
    pub(in crate::store) own: Option<Entry>,
    /// The waiters of these entries. They have moved to the record, or did not show in time that they are alive.
    pub(in crate::store) left: Vec<LevelId>,
}

/// The entries of this process in overflow queues.
#[derive(Default)]
pub(in crate::store) struct OwnEntries(Mutex<HashMap<(Key, LevelId), String>>);

impl OverflowChange {
    /// Keeps `me` in the overflow queue if the change from `before` to `after` adds it to a long queue, and removes its
    /// entry `own` from there if it gives up. `me` is not in `before`.
    pub(super) fn join_or_leave(
        &mut self,
        me: LevelId,
        own: Option<String>,
        limits: QueueLimits,
        before: &Record,
        after: &mut Record,
        now: Timestamp,
    ) {
        let came_at = own.as_deref().and_then(waiter_of).map(|own| own.asked_at);
        let is_overtaken = came_at.is_some_and(|came_at| is_overtaken(came_at, before));
        match after.standing(me) {
            LevelState::Waiting(place)
                if !is_overtaken
                    && !after.queue[place].has_terms()
                    && (before.has_overflow || before.queue.len() >= limits.full) =>
            {
                let Some(entry) = own.or_else(|| entry(&after.queue[place], now, limits.longest_entry)) else { return };
                after.queue.remove(place);
                after.last_ticket -= 1;
                after.has_overflow = true;
                self.own = Some((entry, now.after(WAITER_TTL)));
            }
            state => {
                if let (LevelState::Waiting(place), Some(came_at)) = (state, came_at) {
                    // It goes ahead of the waiters with terms that came after it.
                    let mut waiter = after.queue.remove(place);
                    waiter.asked_at = came_at;
                    after.last_ticket -= 1;
                    after.append_waiter(waiter);
                }
                self.gone.extend(own);
            }
        }
    }
}

impl OwnEntries {
    /// Returns the entry of this level, if it waits in the overflow queue.
    pub(in crate::store) fn get(&self, key: &Key, me: LevelId) -> Option<String> {
        lock(&self.0).get(&(key.clone(), me)).cloned()
    }

    /// Remembers where the caller waits after a change.
    pub(super) fn note(&self, call: &Call<'_>, change: &OverflowChange) {
        match (call.me, &change.own) {
            (Some(me), Some((entry, _))) => self.insert(call.key, me, entry.clone()),
            (Some(me), None) => self.forget(call.key, me),
            (None, _) => {}
        }
    }

    pub(in crate::store) fn insert(&self, key: &Key, me: LevelId, entry: String) {
        lock(&self.0).insert((key.clone(), me), entry);
    }

    /// Forgets the entry of this level, which has left the overflow queue.
    pub(in crate::store) fn forget(&self, key: &Key, me: LevelId) {
        lock(&self.0).remove(&(key.clone(), me));
    }
}

/// Returns whether a waiter that came at this time should join the record, because a much later one has done so.
///
/// Clients that find no room in the overflow queue join the record although others came before them.
pub(in crate::store) fn is_overtaken(came_at: Timestamp, record: &Record) -> bool {
    record.plain_waiters().next_back().is_some_and(|last| last.asked_at > came_at.after(MAX_OVERTAKING))
}

/// Returns the entry of a waiter that came at this time, or `None` if it is too long.
fn entry(waiter: &Waiter, came_at: Timestamp, longest: usize) -> Option<String> {
    let waiter = serde_json::to_string(waiter).ok()?;
    Some(format!("{:020} {waiter}", came_at.micros())).filter(|entry| entry.len() <= longest)
}

/// Adds the waiters of these entries to a record, if they are alive and not in it.
pub(in crate::store) fn append(record: &mut Record, entries: &[Entry], now: Timestamp) {
    for (entry, until) in entries.iter().filter(|(_, until)| *until > now) {
        if let Some(mut waiter) = waiter_of(entry).filter(|waiter| record.standing(waiter.lease) == LevelState::Gone) {
            waiter.until = Some(*until);
            record.append_waiter(waiter);
        }
    }
}

/// Parses the waiter in an entry.
pub(in crate::store) fn waiter_of(entry: &str) -> Option<Waiter> {
    serde_json::from_str(entry.split_once(' ')?.1).ok()
}
