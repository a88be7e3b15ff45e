//! The overflow queue of a key in a database or in NATS: the waiters for which the record has no room.
//!
//! Each change reads and writes the whole record, so with a long queue every change would be slow. So only the first waiters
//! are in the record. Each further one has an entry of its own, which begins with a number that gives its place. In a database,
//! the entries are in the table of the liveness, under a name that no key can have. The number is the server's time when the
//! waiter came. For NATS, see [`crate::store::nats`].
//!
//! A client that changes a record with a short queue moves the oldest entries to it, in the same transaction. Clients of
//! version 0.1.0 do not. So the oldest waiters ask for the key from time to time.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use crate::model::{Key, LevelId, LevelState, Record, Timestamp, WAITER_TTL, Waiter};
use crate::store::lock;

/// The length of a record's queue from which on new waiters go to the overflow queue.
const FULL_QUEUE: usize = 64;

/// The length of a record's queue up to which others move to it.
const SHORT_QUEUE: usize = 12;

/// How many waiters move to the record at once.
pub(in crate::store) const BATCH_SIZE: usize = 16;

/// How long after a waiter others can come that clients of version 0.1.0 let pass it, because they join the record.
const MAX_OVERTAKING: Duration = Duration::from_secs(10);

/// The number of waiters of an overflow queue that ask for the key from time to time. Some may be dead or frozen.
pub(in crate::store) const HELPERS: u64 = 3;

/// What a client gets that wants to change a record.
pub(in crate::store) enum Access<R, T> {
    /// The locked row.
    Row(R),
    /// The result of the change. The client waits in the overflow queue.
    Queued(T),
}

/// What a change does to the overflow queue of its key.
#[derive(Default)]
pub(in crate::store) struct OverflowChange {
    /// The entries that leave it.
    pub(in crate::store) gone: Vec<String>,
    /// The entry that joins it or stays in it, and until when its waiter counts as alive.
    pub(in crate::store) own: Option<(String, Timestamp)>,
    /// The waiters of these entries. They have moved to the record, or did not show in time that they are alive.
    pub(in crate::store) left: Vec<LevelId>,
}

/// The entries of this process in overflow queues.
pub(in crate::store) struct OwnEntries {
    entries: Mutex<HashMap<(Key, LevelId), String>>,
    /// The longest entry that the table has room for, in bytes. A waiter with a longer one goes to the record.
    longest: usize,
}

impl OverflowChange {
    /// Moves the oldest waiters of the overflow queue to `record`, if that has room.
    ///
    /// `oldest` reads the first [`BATCH_SIZE`] entries that come after a given one. `me` is the caller's level, if it has one.
    pub(in crate::store) fn refill<E>(
        own: &OwnEntries,
        (me, record): (Option<LevelId>, &mut Record),
        now: Timestamp,
        mut oldest: impl FnMut(&str) -> Result<Vec<(String, Timestamp)>, E>,
    ) -> Result<Self, E> {
        let mut change = Self::default();
        // The caller may have joined the overflow queue when another client emptied it.
        record.has_overflow |= me.is_some_and(|me| own.get(&record.key, me).is_some());
        while needs_refill(record, now) {
            let entries = oldest(change.gone.last().map_or("", |last| last))?;
            append(record, &entries, now);
            record.has_overflow = entries.len() == BATCH_SIZE;
            change.left.extend(entries.iter().filter_map(|(entry, _)| waiter(entry)).map(|waiter| waiter.lease));
            change.gone.extend(entries.into_iter().map(|(entry, _)| entry));
        }
        Ok(change)
    }

    /// Keeps the caller in the overflow queue if the change from `before` to `after` adds it to a long queue, and removes it
    /// from there if it gives up.
    pub(in crate::store) fn join_or_leave(
        &mut self,
        own: &OwnEntries,
        me: LevelId,
        (before, after): (&Record, &mut Record),
        now: Timestamp,
    ) {
        if before.standing(me) != LevelState::Gone {
            return;
        }
        let (own, longest) = (own.get(&after.key, me), own.longest);
        let came_at = own.as_deref().and_then(waiter).map(|own| own.asked_at);
        let is_overtaken = came_at.is_some_and(|came_at| is_overtaken(came_at, before));
        match after.standing(me) {
            LevelState::Waiting(place)
                if !is_overtaken && (before.has_overflow || before.queue.len() >= FULL_QUEUE) =>
            {
                let Some(entry) = own.or_else(|| entry(&after.queue[place], now, longest)) else { return };
                after.queue.remove(place);
                after.last_ticket -= 1;
                after.has_overflow = true;
                self.own = Some((entry, now.after(WAITER_TTL)));
            }
            state => {
                if let (LevelState::Waiting(place), Some(came_at)) = (state, came_at) {
                    after.queue[place].asked_at = came_at;
                }
                self.gone.extend(own);
            }
        }
    }
}

impl OwnEntries {
    pub(in crate::store) fn new(longest: usize) -> Self {
        Self { entries: Mutex::default(), longest }
    }

    /// Returns the entry of this level, if it waits in the overflow queue.
    pub(in crate::store) fn get(&self, key: &Key, me: LevelId) -> Option<String> {
        lock(&self.entries).get(&(key.clone(), me)).cloned()
    }

    /// Remembers where this level waits after a change.
    pub(in crate::store) fn note(&self, key: &Key, me: LevelId, change: &OverflowChange) {
        let own = change.own.as_ref().map(|(entry, _)| entry.clone());
        own.map_or_else(|| self.forget(key, me), |entry| drop(lock(&self.entries).insert((key.clone(), me), entry)));
    }

    /// Forgets the entry of this level, which has left the overflow queue.
    pub(in crate::store) fn forget(&self, key: &Key, me: LevelId) {
        lock(&self.entries).remove(&(key.clone(), me));
    }
}

/// Returns the name under which the entries of a key are stored.
pub(in crate::store) fn name(key: &Key) -> String {
    format!("\u{1}{key}")
}

/// Returns the text of a key, without what [`name`] adds.
pub(in crate::store) fn key_name(name: &str) -> &str {
    name.trim_start_matches('\u{1}')
}

/// Returns whether waiters should move from the overflow queue to the record.
pub(in crate::store) fn needs_refill(record: &Record, now: Timestamp) -> bool {
    record.has_overflow && record.clone().seen(&now).queue.len() <= SHORT_QUEUE
}

/// Returns whether a waiter that came at this time should join the record, because a much later one has done so.
///
/// Clients of version 0.1.0 join the record although others came before them.
pub(in crate::store) fn is_overtaken(came_at: Timestamp, record: &Record) -> bool {
    record.queue.last().is_some_and(|last| last.asked_at > came_at.after(MAX_OVERTAKING))
}

/// Returns when further waiters should move to the record if those that are there do not show that they are alive.
pub(in crate::store) fn refill_due(record: &Record) -> Option<Timestamp> {
    let mut ends: Vec<Timestamp> = record.queue.iter().filter_map(|waiter| waiter.until).collect();
    ends.sort_unstable();
    ends.into_iter().rev().nth(SHORT_QUEUE)
}

/// Returns the entry of a waiter that came at this time, or `None` if it is too long.
fn entry(waiter: &Waiter, came_at: Timestamp, longest: usize) -> Option<String> {
    let waiter = serde_json::to_string(waiter).ok()?;
    Some(format!("{:020} {waiter}", came_at.micros())).filter(|entry| entry.len() <= longest)
}

/// Adds the waiters of these entries to a record, if they are alive and not in it. Each entry comes with the time until which
/// its waiter counts as alive.
pub(in crate::store) fn append(record: &mut Record, entries: &[(String, Timestamp)], now: Timestamp) {
    for (entry, until) in entries.iter().filter(|(_, until)| *until > now) {
        if let Some(mut waiter) = waiter(entry).filter(|waiter| record.standing(waiter.lease) == LevelState::Gone) {
            waiter.until = Some(*until);
            record.append_waiter(waiter);
        }
    }
}

/// Parses the waiter in an entry.
pub(in crate::store) fn waiter(entry: &str) -> Option<Waiter> {
    serde_json::from_str(entry.split_once(' ')?.1).ok()
}

/// Parses entries in the rows of a result: each with the time until which its waiter counts as alive.
pub(in crate::store) fn entries(rows: &[Vec<Option<String>>]) -> Vec<(String, Timestamp)> {
    let parse = |row: &Vec<Option<String>>| {
        let [Some(entry), Some(until)] = &row[..] else { return None };
        Some((entry.clone(), Timestamp::from_micros(until.parse().ok()?)))
    };
    rows.iter().filter_map(parse).collect()
}
