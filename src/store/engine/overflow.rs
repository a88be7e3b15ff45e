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

use super::backend::Failure;
use super::plan::Write;
use super::server::Server;
use super::snapshot::Snapshot;
use super::transact::Call;
use super::wait::{POLL, Wait, Woken};
use crate::model::{Key, LevelId, LevelState, Record, Timestamp, WAITER_TTL, Waiter};
use crate::os::clock::{self, BootInstant, jitter};
use crate::store::{Cx, WaitFor, lock};

/// How often a waiter renews its entry. Up to half as much is added at random.
const RENEW_INTERVAL: Duration = WAITER_TTL.checked_div(3).expect("a divisor");

/// How many waiters move to the record at once.
pub(in crate::store) const BATCH_SIZE: usize = 16;

/// How long after a waiter others can come that pass it, because they join the record.
const MAX_OVERTAKING: Duration = Duration::from_secs(10);

/// The number of waiters of an overflow queue that ask for the key from time to time. Some may be dead or frozen.
pub(in crate::store) const HELPERS: u64 = 3;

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

/// Where a waiter is that has an entry.
pub(in crate::store) enum Place {
    /// It has moved to the record, or its process was stopped for too long.
    Moved,
    /// Its entry does not count, so it has to request the key again.
    Lost,
    Waiting {
        /// The number of entries before its own, as far as the server tells.
        ahead: u64,
        /// Whether it should request the key soon, in case no other client moves waiters to the record.
        may_help: bool,
        /// How long it may sleep. `None` means until it renews its entry.
        pause: Option<Duration>,
    },
}

/// The overflow queues of a server. By default there are none, and all waiters are in the record.
#[expect(unused_variables, reason = "a server without overflow queues is never asked for them")]
pub(in crate::store) trait Overflow: Server {
    /// What a waiter remembers while it waits there.
    type Queued: Default;

    /// See [`Waiter::reads_offer`].
    const READS_OFFER: bool = false;

    /// Whether the queue is so cheap to read that each waiter may do so, to show its place.
    const SHOWS_OVERFLOW_TO_WAITERS: bool = true;

    /// Returns the limits of a record's queue, or `None` if this process cannot wait in an overflow queue.
    fn queue_limits(&self) -> Option<QueueLimits> {
        None
    }

    /// Reads the entries of a key in their order: all, or the first [`BATCH_SIZE`] ones that come `after` an entry or "".
    fn read_entries(
        &self,
        connection: &mut Self::Connection,
        key: &Key,
        after: Option<&str>,
        until: BootInstant,
    ) -> Result<Vec<Entry>, Failure<Self>> {
        Ok(Vec::new())
    }

    /// Moves the oldest waiters of the overflow queue to the record, if that has room.
    fn refill(
        &self,
        connection: &mut Self::Connection,
        call: &Call<'_>,
        snapshot: &Snapshot<Self::Version>,
    ) -> Result<Refill, Failure<Self>> {
        let Refill { mut record, mut change } = Refill::none(&snapshot.current);
        // The caller may have joined the overflow queue when another client emptied it.
        record.has_overflow |= call.me.is_some_and(|me| self.client().entries.get(call.key, me).is_some());
        while self.queue_limits().unwrap_or(QueueLimits::USUAL).needs_refill(&record, snapshot.now) {
            let last = change.gone.last().map_or("", |last| last);
            let entries = self.read_entries(connection, call.key, Some(last), call.until)?;
            append(&mut record, &entries, snapshot.now);
            record.has_overflow = entries.len() == BATCH_SIZE;
            change.left.extend(entries.iter().filter_map(|(entry, _)| waiter(entry)).map(|waiter| waiter.lease));
            change.gone.extend(entries.into_iter().map(|(entry, _)| entry));
        }
        Ok(Refill { record, change })
    }

    /// Adds the waiters of the overflow queue to a record, for display.
    fn add_overflow(
        &self,
        connection: &mut Self::Connection,
        record: &mut Record,
        now: Timestamp,
        cx: Cx,
    ) -> Result<(), Failure<Self>> {
        let entries = self.read_entries(connection, &record.key, None, cx.end())?;
        append(record, &entries, now);
        Ok(())
    }

    /// Stores the caller's entry before the record, if the server cannot write both at once.
    fn prepare_entry(
        &self,
        connection: &mut Self::Connection,
        write: &mut Write<'_, Self::Version>,
    ) -> Result<(), Failure<Self>> {
        Ok(())
    }

    /// Stores only the caller's entry, after [`Begun::Busy`](super::Begun::Busy). Returns `false` if that is not possible.
    fn add_entry(&self, write: &Write<'_, Self::Version>) -> Result<bool, Failure<Self>> {
        Ok(false)
    }

    /// Finds the entry of a waiter. With `renews`, it also extends the entry's liveness.
    fn find_entry(
        &self,
        connection: &mut Self::Connection,
        wait: &Wait<'_>,
        entry: &str,
        renews: bool,
        state: &mut Self::Queued,
    ) -> Result<Place, Failure<Self>> {
        Ok(Place::Lost)
    }

    /// Sleeps until the waiter with `ahead` entries before its own may have moved, but not after `wake`.
    ///
    /// Returns `false` if it has learned that the queue moves without its help.
    fn sleep_in_overflow(
        &self,
        connection: &mut Self::Connection,
        wait: &Wait<'_>,
        entry: &str,
        ahead: u64,
        wake: BootInstant,
        state: &mut Self::Queued,
    ) -> Result<bool, Failure<Self>> {
        clock::sleep(POLL.min(wake.left()));
        Ok(true)
    }
}

/// Waits until the caller has moved from the overflow queue to the record, or has to request the key again.
///
/// Does nothing if it is not there.
pub(super) fn wait<S: Overflow>(
    server: &S,
    connection: &mut S::Connection,
    wait: &Wait<'_>,
) -> Result<Woken, Failure<S>> {
    let entries = &server.client().entries;
    let WaitFor::Turn(me) = *wait.watch else { return Ok(Woken::Read) };
    let Some(entry) = entries.get(wait.key, me) else { return Ok(Woken::Read) };
    let (mut state, mut could_help) = (S::Queued::default(), false);
    let mut renew_at = BootInstant::now().after(RENEW_INTERVAL);
    loop {
        let renews = renew_at.left().is_zero();
        if renews {
            renew_at = BootInstant::now().after(RENEW_INTERVAL + jitter(RENEW_INTERVAL / 2));
        }
        match server.find_entry(connection, wait, &entry, renews, &mut state)? {
            Place::Moved => {
                entries.forget(wait.key, me);
                return Ok(Woken::Read);
            }
            Place::Waiting { ahead, may_help, pause } if !(may_help && could_help || wait.is_over()) => {
                let wake = wait.at_most(pause.map_or(renew_at, |pause| BootInstant::now().after(pause)));
                could_help = server.sleep_in_overflow(connection, wait, &entry, ahead, wake, &mut state)? && may_help;
            }
            Place::Waiting { .. } | Place::Lost => return Ok(Woken::Act),
        }
    }
}

/// Lets a write delete the entries of the waiters that it removes. So they notice that, like a move to the record.
pub(super) fn drop_removed<S: Overflow>(
    server: &S,
    connection: &mut S::Connection,
    write: &mut Write<'_, S::Version>,
) -> Result<(), Failure<S>> {
    let removed: Vec<LevelId> = write.after.removed_since(&write.before.current).collect();
    if write.after.has_overflow && !removed.is_empty() {
        let entries = server.read_entries(connection, write.call.key, None, write.call.until)?;
        let is_removed = |entry: &String| waiter(entry).is_some_and(|waiter| removed.contains(&waiter.lease));
        write.overflow.gone.extend(entries.into_iter().map(|(entry, _)| entry).filter(is_removed));
    }
    Ok(())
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
        let came_at = own.as_deref().and_then(waiter).map(|own| own.asked_at);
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
