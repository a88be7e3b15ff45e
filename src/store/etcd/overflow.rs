//! The overflow queue: the waiters of a key for which its record has no room.
//!
//! Each change reads and writes the whole record, so with a long queue every change would be slow. And if hundreds of
//! clients add themselves to a record, most of their writes fail. So only the first waiters are in the record. Each
//! further one writes an entry of its own, and no other client can forestall that. So does a client that loses a swap, if
//! the record has enough waiters already. The names of the entries begin with the revision of etcd at which the waiter came,
//! so they are in that order.
//!
//! A waiter with terms, such as a build number, stays in the record: other requests depend on it.
//!
//! A holder that releases a key with a short queue moves the oldest entries to the record, together with their leases.
//! The liveness key of a moved waiter tells it. If no holder does so, for example because it has died, the oldest waiter
//! moves itself and others.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::address::{liveness_name, range_end};
use super::error::RequestError;
use super::lease::{random_id, renew_lease};
use super::snapshot::{Snapshot, without_events};
use super::transact::{RecordWriter, WriteOutcome};
use super::wait::TURN_DELAY;
use super::wire::answer::{Kv, Range, Refusal};
use super::wire::api::{self, Operation};
use super::wire::connection::{Connection, WatchConnection};
use super::{EtcdBackend, lock};
use crate::model::{Key, LevelId, LevelState, Mode, Record, WAITER_TTL, Waiter};
use crate::os::clock::{BootInstant, jitter};
use crate::store::Cx;
use crate::store::engine::notify::{LOOK, WATCHERS};

/// The length of a record's queue from which on new waiters go to the overflow queue.
const FULL_QUEUE: usize = 8;

/// The length of a record's queue from which on a waiter may have to go to the overflow queue: if others wait there, or if
/// other clients add themselves to the record at the same time.
///
/// Holders that leave a queue of this length read the overflow queue. So do those that have waited and leave none, and
/// each client before it makes the queue shorter than this.
const LONG_QUEUE: usize = 3;

/// How many waiters move to the record at once. Each takes two of the operations of a transaction.
const BATCH_SIZE: u32 = 8;

/// A holder that releases a key reads the overflow queue each time the queue has become shorter by this number.
const REFILL_INTERVAL: usize = 8;

/// How often to try to move waiters while other clients change the record.
const TRIES: usize = 5;

/// How often the oldest waiter checks whether it has to move itself.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the others renew their leases, and check whether they are the oldest. Up to half as much is added at random.
const RENEW_INTERVAL: Duration = WAITER_TTL.checked_div(3).expect("a divisor");

/// The value of the liveness key of a waiter that has moved to the record, and is not at the head of the queue there. It
/// need not read the record, if its turn comes soon.
const FAR: &str = "far";

/// How the wait in the overflow queue has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The waiter has moved to the record, or has to queue again.
    Moved,
    /// It has moved, and was offered the key.
    Offered,
    /// The time is over, or the watch has ended.
    Unknown,
}

/// The entry of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OwnEntry {
    level: LevelId,
    lease: i64,
    /// The revision at which the waiter came.
    came_at: i64,
}

impl EtcdBackend {
    /// Adds `me` to the overflow queue if the change from `before` to `after` adds it to a crowded queue.
    ///
    /// `has_lost` tells whether another client was faster to change the record. Returns whether `me` is in the overflow queue.
    pub(super) fn join_if_crowded(
        &self,
        connection: &mut Connection,
        me: LevelId,
        before: &Snapshot,
        after: &Record,
        has_lost: bool,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let joins =
            before.current.standing(me) == LevelState::Gone && after.plain_waiters().any(|waiter| waiter.lease == me);
        if !joins {
            return Ok(false);
        }
        if self.own_entry(me).is_none() {
            if before.current.plain_waiters().count() < LONG_QUEUE {
                return Ok(false);
            }
            let length = live_waiters(before);
            if length < LONG_QUEUE || length < FULL_QUEUE && !has_lost {
                // The waiters of the overflow queue came earlier than this one, and stay ahead of it.
                let prefix = self.address.overflow_prefix(&after.key);
                let oldest = connection.request(&api::names_in(&prefix, &range_end(&prefix), 1), until)?;
                if oldest.kvs.is_empty() {
                    return Ok(false);
                }
            }
        }
        self.join_overflow(connection, me, after, before.revision, until)?;
        Ok(true)
    }

    /// Returns the entry of this level, if this process has created one.
    pub(super) fn own_entry(&self, me: LevelId) -> Option<OwnEntry> {
        lock(&self.overflow_entry).filter(|entry| entry.level == me)
    }

    /// Forgets the entry of this level, and returns its lease.
    pub(super) fn take_own_entry(&self, me: LevelId) -> Option<i64> {
        lock(&self.overflow_entry).take_if(|entry| entry.level == me).map(|entry| entry.lease)
    }

    /// Adds the waiter `me` of `record` to the overflow queue, unless it is there already.
    fn join_overflow(
        &self,
        connection: &mut Connection,
        me: LevelId,
        record: &Record,
        came_at: i64,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        if self.own_entry(me).is_some() {
            return Ok(());
        }
        let lease = random_id()?;
        let own = OwnEntry { level: me, lease, came_at };
        *lock(&self.overflow_entry) = Some(own);
        let mut entry = Record::new(record.key.clone());
        entry.queue.extend(record.queue.iter().find(|waiter| waiter.lease == me).cloned());
        let name = self.entry_name(&record.key, own);
        let put = api::put(&name, &entry.encode(), Some(lease));
        let txn = api::conditional(Some(api::revision_is(&name, 0)), put);
        let committed = connection.commit(&[api::grant(lease, self.lease_seconds(WAITER_TTL))], &txn, until)?;
        for answer in committed.grants.into_iter().map(|answer| answer.map(drop)).chain([committed.txn.map(drop)]) {
            match answer {
                // A login made the client send the requests twice.
                Err(failure) if failure.refusal().is_some_and(Refusal::is_existing_lease) => {}
                Err(failure) => {
                    // The entry does not exist. After a lost answer it may.
                    if failure.refusal().is_some() {
                        self.take_own_entry(me);
                    }
                    return Err(failure);
                }
                Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Waits until the entry `own` has left the overflow queue, but not after `until`.
    ///
    /// Each request may take up to `limit`. Returns whether the waiter was offered the key meanwhile.
    pub(super) fn wait_in_overflow(
        &self,
        key: &Key,
        own: OwnEntry,
        until: Option<BootInstant>,
        limit: Duration,
    ) -> Result<bool, RequestError> {
        loop {
            let (name, deadline) = (self.entry_name(key, own), BootInstant::now().after(limit));
            // The watch begins before the read, so it misses nothing.
            let (connection, (watch, entry)) = self.with_connection(deadline, |connection, deadline| {
                let watch = self.watch_own_level(connection, key, own.level, deadline)?;
                Ok((watch, connection.request(&api::first(&name, &format!("{name}\0"), 1), deadline)?))
            })?;
            self.client.idle.keep(Cx::default(), connection);
            let end = match entry.kvs.first() {
                None => End::Moved,
                Some(entry) => {
                    // After a lost answer, the entry may have the lease of an earlier try.
                    let own = OwnEntry { lease: entry.lease, ..own };
                    *lock(&self.overflow_entry) = Some(own);
                    self.wait_for_move(key, own, watch, until, limit)?
                }
            };
            if end != End::Unknown {
                lock(&self.overflow_entry).take_if(|entry| entry.level == own.level);
            }
            if end != End::Unknown || until.is_some_and(|until| until.left().is_zero()) {
                return Ok(end == End::Offered);
            }
            std::thread::sleep(jitter(CHECK_INTERVAL));
        }
    }

    /// Waits until `watch` reports that the entry `own` has moved, and renews its lease.
    fn wait_for_move(
        &self,
        key: &Key,
        own: OwnEntry,
        mut watch: WatchConnection,
        until: Option<BootInstant>,
        limit: Duration,
    ) -> Result<End, RequestError> {
        let mut pause = RENEW_INTERVAL / 2 + jitter(RENEW_INTERVAL / 2);
        loop {
            let wake = BootInstant::now().after(pause);
            let wake = until.map_or(wake, |until| until.min(wake));
            match watch.next(wake) {
                Ok(Some(message)) if message.canceled => return Ok(End::Unknown),
                Ok(Some(message)) if message.events.is_empty() => continue,
                Ok(Some(message)) if message.events.iter().all(|event| event.kv.value() == FAR) => {
                    self.take_own_entry(own.level);
                    return self.wait_for_offer(
                        key,
                        own.level,
                        watch,
                        wake.min(BootInstant::now().after(CHECK_INTERVAL)),
                    );
                }
                Ok(Some(_)) => return Ok(End::Moved),
                Ok(None) if until.is_some_and(|until| until.left().is_zero()) => return Ok(End::Unknown),
                Ok(None) => {}
                Err(failure) if failure.is_stale() => return Ok(End::Unknown),
                Err(failure) => return Err(failure),
            }
            let (connection, is_oldest) =
                self.with_connection(BootInstant::now().after(limit), |connection, deadline| {
                    let is_alive = renew_lease(connection, own.lease, deadline)?;
                    Ok(if is_alive { self.help_if_oldest(connection, key, own, deadline)? } else { None })
                })?;
            // The watch must be on the member that answers: another one may be frozen.
            let is_same_member = connection.server == *watch.server();
            self.client.idle.keep(Cx::default(), connection);
            pause = match is_oldest {
                Some(_) if !is_same_member => return Ok(End::Unknown),
                Some(true) => CHECK_INTERVAL,
                Some(false) => RENEW_INTERVAL + jitter(RENEW_INTERVAL / 2),
                // The entry has moved, or this process was stopped for too long and has to queue again.
                None => return Ok(End::Moved),
            };
        }
    }

    /// Waits until a waiter that has moved to the record is offered the key, until it has to read the record, or until
    /// `wake`.
    fn wait_for_offer(
        &self,
        key: &Key,
        me: LevelId,
        mut watch: WatchConnection,
        mut wake: BootInstant,
    ) -> Result<End, RequestError> {
        loop {
            let message = match watch.next(wake) {
                Ok(Some(message)) if !message.canceled => message,
                Ok(_) => return Ok(End::Moved),
                Err(failure) if failure.is_stale() => return Ok(End::Moved),
                Err(failure) => return Err(failure),
            };
            for event in &message.events {
                match &*event.kv.value() {
                    LOOK if !event.is_delete() => wake = wake.min(BootInstant::now().after(TURN_DELAY)),
                    _ if self.accept_offer(key, me, event, &message.header) => return Ok(End::Offered),
                    _ => return Ok(End::Moved),
                }
            }
        }
    }

    /// Moves waiters to the record if `own` is the oldest entry of the overflow queue.
    ///
    /// Returns whether it is the oldest, or `None` if it is not there.
    fn help_if_oldest(
        &self,
        connection: &mut Connection,
        key: &Key,
        own: OwnEntry,
        until: BootInstant,
    ) -> Result<Option<bool>, RequestError> {
        let (prefix, name) = (self.address.overflow_prefix(key), self.entry_name(key, own));
        let oldest = connection.request(&api::first(&prefix, &format!("{name}\0"), 1), until)?;
        // Waiters move in the order of their entries, so the own one is still there if an older one is.
        let Some(oldest) = oldest.kvs.first() else { return Ok(None) };
        let is_oldest = oldest.key() == name || is_orphan(oldest);
        if is_oldest {
            self.refill(connection, key, Some(own.level), until)?;
        }
        Ok(Some(is_oldest))
    }

    fn entry_name(&self, key: &Key, own: OwnEntry) -> String {
        format!("{}{:020}.{}", self.address.overflow_prefix(key), own.came_at, liveness_name(own.level))
    }

    /// Returns whether a client should read the overflow queue after its change: a holder that has released the key, or the
    /// last waiter of a record if others can share the key with it.
    pub(super) fn may_refill(&self, me: Option<LevelId>, before: &Record, after: &Record) -> bool {
        let length = after.plain_waiters().count();
        let (had, has) = (me.map(|me| before.standing(me)), me.map(|me| after.standing(me)));
        let has_released = matches!(had, Some(LevelState::Holding { .. })) && has == Some(LevelState::Gone);
        let shares = matches!(had, Some(LevelState::Waiting(_)))
            && matches!(has, Some(LevelState::Holding { .. }))
            && length == 0
            && after.holders.iter().all(|hold| hold.mode != Mode::Exclusive);
        // Shared holders may have left the queue without a release, and waiters may have given up or died.
        let may_be_left = before.holders.len() > 1 || self.has_waited.load(Ordering::Relaxed);
        let is_due = if length == 0 { may_be_left } else { length < FULL_QUEUE };
        // Where new waiters keep the queue long, it never becomes much shorter. Readers leave it without a release, so their
        // releases do not see each length.
        let is_noted = length.is_multiple_of(REFILL_INTERVAL)
            || [LONG_QUEUE, FULL_QUEUE - 1].contains(&length)
            || before.holders.len() > 1;
        has_released && is_due && is_noted || shares
    }

    /// Moves the oldest waiters of the overflow queue to the record, if that has room. Returns whether any have moved.
    pub(super) fn refill(
        &self,
        connection: &mut Connection,
        key: &Key,
        me: Option<LevelId>,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let prefix = self.address.overflow_prefix(key);
        let oldest = api::first(&prefix, &range_end(&prefix), BATCH_SIZE);
        for _ in 0..TRIES {
            let entries = connection.request(&oldest, until)?;
            if entries.kvs.is_empty() {
                return Ok(false);
            }
            let snapshot = self.read_snapshot(connection, key, me, until)?;
            if live_waiters(&snapshot) >= FULL_QUEUE {
                return Ok(false);
            }
            let writer =
                RecordWriter { backend: self, key, me: None, until, spare_lease: None, may_arrive_late: false };
            let operations = self.moves(&snapshot, &entries);
            let condition = api::revision_is(&self.address.record_name(key), snapshot.written);
            if matches!(writer.swap(connection, &[], condition, operations)?, WriteOutcome::Written(_)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the operations that move the waiters in `entries` to the record.
    fn moves(&self, snapshot: &Snapshot, entries: &Range) -> Vec<Operation> {
        let mut record = snapshot.current.clone();
        let prefix = self.address.key_prefix(&record.key);
        let (mut operations, mut ahead) = (Vec::new(), live_waiters(snapshot));
        for entry in &entries.kvs {
            operations.push(api::delete(&entry.key()));
            // An entry that arrived late may belong to a waiter that is in the record.
            let waiter =
                parse_entry(&record.key, entry).filter(|waiter| record.standing(waiter.lease) == LevelState::Gone);
            if let Some(waiter) = waiter {
                let name = format!("{prefix}{}", liveness_name(waiter.lease));
                let seconds = WAITER_TTL.as_secs().to_string();
                let is_far = ahead >= WATCHERS && waiter.mode == Mode::Exclusive;
                let value = if is_far { FAR } else { &seconds };
                operations.push(api::put(&name, value.as_bytes(), Some(entry.lease)));
                record.append_waiter(waiter);
                ahead += 1;
            }
        }
        let encoded = without_events(&record).encode();
        operations.push(api::put(&self.address.record_name(&record.key), &encoded, None));
        operations
    }

    /// Adds the overflow queues of all snapshots, for display.
    pub(super) fn add_overflow(
        &self,
        connection: &mut Connection,
        snapshots: &mut [Result<Snapshot, RequestError>],
        until: BootInstant,
    ) -> Result<(), RequestError> {
        let has_queue = |snapshot: &&mut Snapshot| !snapshot.current.queue.is_empty();
        let mut queued: Vec<&mut Snapshot> = snapshots.iter_mut().flatten().filter(has_queue).collect();
        let range = |snapshot: &&mut Snapshot| {
            let prefix = self.address.overflow_prefix(&snapshot.current.key);
            api::range(&prefix, &range_end(&prefix))
        };
        let requests: Vec<_> = queued.iter().map(range).collect();
        for (snapshot, answer) in queued.iter_mut().zip(connection.request_all(&requests, until)?) {
            let range = answer?;
            let end = snapshot.now.after(WAITER_TTL);
            for entry in &range.kvs {
                if let Some(mut waiter) = parse_entry(&snapshot.current.key, entry)
                    && snapshot.current.standing(waiter.lease) == LevelState::Gone
                {
                    waiter.until = Some(end);
                    snapshot.current.append_waiter(waiter);
                }
            }
        }
        Ok(())
    }
}

/// Returns whether newcomers would no longer read the overflow queue after this change, and so could pass its waiters.
pub(super) fn hides_overflow(before: &Record, after: &Record) -> bool {
    before.plain_waiters().count() >= LONG_QUEUE && after.plain_waiters().count() < LONG_QUEUE
}

/// Returns the number of waiters in the record that are alive, without those that have terms.
fn live_waiters(snapshot: &Snapshot) -> usize {
    let is_alive = |waiter: &&Waiter| snapshot.liveness.contains_key(&liveness_name(waiter.lease));
    snapshot.current.plain_waiters().filter(is_alive).count()
}

/// Returns whether an entry has no etcd lease, as in a copy of the store. Its waiter is gone, but the entry would stay.
const fn is_orphan(entry: &Kv) -> bool {
    entry.lease == 0
}

/// Parses the waiter in an entry. Returns `None` if it is malformed or an orphan.
fn parse_entry(key: &Key, entry: &Kv) -> Option<Waiter> {
    if is_orphan(entry) {
        return None;
    }
    Record::decode(key, entry.value().as_bytes()).ok()?.queue.pop()
}
