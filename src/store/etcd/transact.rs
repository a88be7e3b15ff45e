//! Changes a record with a compare-and-swap.
//!
//! The record is read, changed, and written if no other client has written it meanwhile. The same transaction creates
//! and deletes the liveness keys that the change affects. Only the answer to the write tells whether it succeeded.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::address::{liveness_name, min_hold_name, range_end};
use super::error::RequestError;
use super::notify::{Notification, cleanup, notifications};
use super::snapshot::{Snapshot, WrittenLiveness, without_events};
use super::wire::answer::{Done, Range, Refusal};
use super::wire::api::{self, Compare, Operation, Rpc};
use super::wire::connection::{Committed, Connection};
use super::{EtcdBackend, lock};
use super::{events, notify, overflow};
use crate::codes::log_info;
use crate::model::{Clock, Holder, Key, LeaseId, LevelId, LevelState, Record, Timestamp, WAITER_TTL};
use crate::os::clock::BootInstant;
use crate::store::engine::{Backend as _, Backoff, Call, Delay, Transacted, precedence, repeat};

/// The number of operations in a transaction. etcd's own limit is 128.
const MAX_OPERATIONS: usize = 100;

/// The limits of the first pause after a lost swap, which is as long as the write took.
const FIRST_PAUSE: std::ops::RangeInclusive<Duration> = Duration::from_millis(2)..=Duration::from_millis(50);

/// The longest pause after many lost swaps.
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// After a longer pause than this, a client that asks for a key checks whether it still wants it.
const MAX_QUIET_PAUSE: Duration = Duration::from_millis(300);

/// The state of the caller's own level after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnLevel {
    /// It holds the key for this long.
    Holds(Duration),
    Waits,
}

/// Writes one change of a record, with as many tries as it takes.
pub(super) struct RecordWriter<'a> {
    pub(super) backend: &'a EtcdBackend,
    pub(super) key: &'a Key,
    pub(super) me: Option<LevelId>,
    pub(super) until: BootInstant,
    /// An etcd lease that was created for this change and is still unused: its id, its duration, and when it was
    /// created.
    pub(super) spare_lease: Option<(i64, Duration, BootInstant)>,
    /// Whether an earlier write without an answer may still take effect.
    pub(super) may_arrive_late: bool,
}

/// The result of a write.
pub(super) enum WriteOutcome {
    /// The record was written at this revision.
    Written(i64),
    /// There was nothing to write.
    Unchanged,
    /// Another client was faster, or a lease has ended.
    ///
    /// After a lost swap this holds what the transaction read instead, and the instant before the read.
    Conflict(Option<(BootInstant, Range)>),
}

impl WriteOutcome {
    pub(super) fn from_renewal(is_renewed: bool) -> Self {
        if is_renewed { Self::Unchanged } else { Self::Conflict(None) }
    }
}

impl EtcdBackend {
    /// Changes the record of a key on behalf of `me`, and returns the answer of `change`.
    pub(super) fn change_record<T>(
        &self,
        mut call: Call<'_>,
        mut change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, RequestError> {
        let Call { key, me, until, .. } = call;
        // A caller that releases a key right after its grant need not read it again, nor one that was offered a free key. If
        // the record has changed since, the write fails, and the record is read then.
        let mut cached = me.and_then(|me| self.cached_snapshot(me)).filter(|snapshot| {
            let (record, _) = apply(snapshot, me, &mut change);
            let standing = record.and_then(|record| Some(record.standing(me?)));
            let is_free = snapshot.current.holders.is_empty();
            matches!(standing, Some(LevelState::Gone))
                || is_free && matches!(standing, Some(LevelState::Holding { .. }))
        });
        let is_cached = cached.is_some();
        let (connection, snapshot) = self.with_connection(until, |connection, until| match cached.take() {
            Some(snapshot) => Ok(snapshot),
            None => self.read_snapshot(connection, key, me, until),
        })?;
        let writer = RecordWriter { backend: self, key, me, until, spare_lease: None, may_arrive_late: false };
        let mut swaps = Swaps { writer, connection, snapshot, is_cached, reread: None, is_usable: true };
        call.backoffs = self.backoffs.load(Ordering::Relaxed);
        let result = repeat(&mut call, |call| swaps.try_once(call, &mut change));
        self.backoffs.store(if result.is_ok() { 0 } else { call.backoffs }, Ordering::Relaxed);
        let result = result.map_err(|failure| failure.at_server(&swaps.connection.server))?;
        if swaps.is_usable {
            self.client.idle.keep(call.cx, swaps.connection);
        }
        Ok(result)
    }
}

/// The tries to write one change, on one connection.
struct Swaps<'a> {
    writer: RecordWriter<'a>,
    connection: Connection,
    snapshot: Snapshot,
    /// Whether the snapshot is one that this process had from earlier.
    is_cached: bool,
    /// What the last swap has read in place of its write, and the instant before that, if it is still fresh.
    reread: Option<(BootInstant, Range)>,
    /// Whether no answer is pending on the connection.
    is_usable: bool,
}

impl Swaps<'_> {
    fn try_once<T>(
        &mut self,
        call: &Call<'_>,
        change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<Transacted<T>, RequestError> {
        let Self { writer, connection, snapshot, .. } = self;
        let Call { key, me, until, lost_races, .. } = *call;
        let backend = writer.backend;
        let after_losses = |failure: RequestError| if lost_races > 0 { failure.after_lost_writes() } else { failure };
        if lost_races > 0 {
            let again = match self.reread.take() {
                Some((read_at, range)) => backend.snapshot_from(connection, key, range, me, read_at, until),
                None => backend.read_snapshot(connection, key, me, until),
            };
            (*snapshot, self.is_cached) = (again.map_err(|failure| after_losses(failure).unchanged())?, false);
        }
        let (record, answer) = apply(snapshot, me, change);
        let Some(mut record) = record else { return Ok(Transacted::Done(answer)) };
        if let Some(me) = me {
            notify::accept(&snapshot.current, &mut record, me);
            if backend
                .join_if_crowded(connection, me, snapshot, &record, lost_races > 0, until)
                .map_err(RequestError::unchanged)?
            {
                return Ok(Transacted::Done(answer));
            }
        }
        if overflow::hides_overflow(&snapshot.current, &record) {
            match backend.refill(connection, key, me, until) {
                Ok(true) => return Ok(Transacted::Lost(Delay::Exactly(Duration::ZERO))),
                // If the server refuses that, the oldest waiter moves itself later.
                Err(failure) if failure.refusal().is_none() => return Err(after_losses(failure).unchanged()),
                _ => {}
            }
        }
        // A grant without an answer may still take effect unless its lease is revoked.
        if writer.revoke_unconfirmed(connection, &record).map_err(RequestError::unchanged)? {
            return Ok(Transacted::Lost(pause(call, &snapshot.current, &record, Duration::ZERO)));
        }
        events::count(&snapshot.current, &mut record);
        let sent = BootInstant::now();
        let written = writer.write(connection, snapshot, &record);
        let took = BootInstant::now().since(sent);
        if written.as_ref().is_err_and(is_full) {
            // A full database accepts no new record, but leases can still be revoked. So others see that the level is gone.
            writer.revoke_lease(connection, snapshot, &record);
        }
        let WriteOutcome::Conflict(read) = written.map_err(after_losses)? else {
            writer.revoke_lease(connection, snapshot, &record);
            if let Err(failure) = backend.notify_removed(connection, &snapshot.current, &record, until) {
                // The waiter notices it when it would move to the record.
                log_info!(NotNotified, "'{key}': cannot notify the removed waiter: {}", backend.error(failure));
                self.is_usable = false;
            } else if backend.may_refill(me, &snapshot.current, &record)
                && let Err(failure) = backend.refill(connection, key, me, until)
            {
                // The oldest waiter moves itself.
                log_info!(NotNotified, "'{key}': cannot move waiters up in the queue: {}", backend.error(failure));
                self.is_usable = false;
            }
            return Ok(Transacted::Done(answer));
        };
        // A waiter without a liveness key is not in the queue, whatever the record says. To delete that key takes no swap.
        if !self.is_cached && writer.leave_queue(connection, snapshot, &record)? {
            return Ok(Transacted::Done(answer));
        }
        // Without such a read, the write failed because its lease has ended.
        writer.spare_lease = writer.spare_lease.filter(|_| read.is_some());
        let pause = pause(call, &snapshot.current, &record, took);
        self.reread = read.filter(|_| matches!(pause, Delay::Exactly(Duration::ZERO)));
        Ok(Transacted::Lost(pause))
    }
}

/// Returns the pause after a change from `before` to `after` was lost, whose write `took` this long.
fn pause(call: &Call<'_>, before: &Record, after: &Record, took: Duration) -> Delay {
    let backoff = Backoff { first: took.clamp(*FIRST_PAUSE.start(), *FIRST_PAUSE.end()), longest: MAX_PAUSE };
    match precedence::pause(call.me, before, took, call.lost_races + 1) {
        Some(pause) => Delay::Exactly(pause),
        // A client that has given up must not join the queue after that.
        None if call.me.is_some_and(|me| after.standing(me) != LevelState::Gone) => {
            Delay::BackoffUpTo(backoff, MAX_QUIET_PAUSE)
        }
        None => Delay::Backoff(backoff),
    }
}

impl RecordWriter<'_> {
    /// Writes what differs from the snapshot, unless another client was faster.
    fn write(
        &mut self,
        connection: &mut Connection,
        snapshot: &Snapshot,
        record: &Record,
    ) -> Result<WriteOutcome, RequestError> {
        if *record == snapshot.current && !self.may_arrive_late {
            return Ok(WriteOutcome::Unchanged);
        }
        let own_key = |me: LevelId| snapshot.liveness.get(&liveness_name(me)).copied();
        let own_level = self.me.and_then(|me| Some((me, new_own_level(me, snapshot, record)?)));
        // A renewal never shortens a lease.
        let own_level =
            own_level.map(|(me, own_level)| match (own_level, own_key(me), snapshot.current.standing(me)) {
                (OwnLevel::Holds(span), Some(liveness_key), LevelState::Holding { .. }) => (
                    me,
                    OwnLevel::Holds(span.max(self.backend.remaining_time(&liveness_name(me), liveness_key.revision))),
                ),
                _ => (me, own_level),
            });
        // With a test clock all ends are kept in the record, so it has to be written.
        if let Some((me, own_level)) = own_level
            && let Some(liveness_key) = own_key(me)
            && only_renews(me, snapshot, record)
            && !self.backend.has_test_clock()
        {
            return match own_level {
                OwnLevel::Holds(span) => self.renew(connection, me, liveness_key, span, snapshot),
                OwnLevel::Waits => {
                    Ok(WriteOutcome::from_renewal(self.backend.keep_alive(connection, me, liveness_key, self.until)?))
                }
            };
        }
        let address = &self.backend.address;
        let (name, prefix) = (address.record_name(self.key), address.key_prefix(self.key));
        let mut success = vec![api::put(&name, &without_events(record).encode(), None)];
        success.extend(events::store_events(&address.events_prefix(self.key), snapshot, record));
        let (mut new_key, mut until) = (None, None);
        let mut grants = Vec::new();
        if let Some((me, own_level)) = own_level {
            let span = match (own_level, own_key(me)) {
                // The liveness key exists, so it is enough to renew its lease.
                (OwnLevel::Waits, Some(liveness_key)) => {
                    if !self.backend.keep_alive(connection, me, liveness_key, self.until)? {
                        return Ok(WriteOutcome::Conflict(None));
                    }
                    None
                }
                (OwnLevel::Waits, None) => Some(WAITER_TTL),
                (OwnLevel::Holds(ttl), _) => Some(ttl),
            };
            if let Some(span) = span {
                let lease = self.lease(me, span)?;
                let name = format!("{prefix}{}", liveness_name(me));
                success.push(api::put(&name, lease.liveness_value().as_bytes(), Some(lease.id)));
                let end = matches!(own_level, OwnLevel::Holds(_)).then(|| self.lease_end(span));
                success.extend(end.map(|end| end.put(&name)));
                until = Some(BootInstant::now().after(span));
                new_key = Some(WrittenLiveness { name: liveness_name(me), lease: lease.id, end });
                grants.extend(lease.grant);
            }
        }
        // A pause has such an end, too, but no level.
        if let Some((me, (hold, span))) = self.me.and_then(|me| Some((me, new_min_hold(me, snapshot, record)?))) {
            let lease = self.new_lease(me, span)?;
            grants.extend(lease.grant);
            let name = format!("{prefix}{}", min_hold_name(hold));
            success.push(api::put(&name, self.backend.min_hold_value(snapshot.term).as_bytes(), Some(lease.id)));
            success.push(self.lease_end(span).put(&name));
        }
        let mut others: Vec<Notification> = notifications(&prefix, snapshot, record, self.me);
        others.extend(cleanup(&prefix, snapshot, record));
        let rest = others.split_off(others.len().min(MAX_OPERATIONS - success.len()));
        success.extend(others.into_iter().map(|notification| notification.operation));
        let written = self.swap(connection, &grants, api::revision_is(&name, snapshot.written), success)?;
        if let WriteOutcome::Written(revision) = written {
            self.backend.notify(connection, self.key, rest.into_iter().map(Notification::into_request), self.until);
            self.confirm(revision, until);
            // The snapshot lacks the liveness key of a minimum hold, so it is not cached then.
            let is_simple = |me: &LevelId| hold_of(*me, record).is_none_or(|hold| hold.hold_until.is_none());
            if let Some(me) = self.me.filter(|me| record.standing(*me) != LevelState::Gone).filter(is_simple) {
                self.backend.cache_snapshot(me, snapshot.after(record, revision, new_key));
            }
        }
        Ok(written)
    }

    /// Creates leases, and applies `success` if `compare` is true.
    ///
    /// All requests are sent at once, the grants first.
    pub(super) fn swap(
        &self,
        connection: &mut Connection,
        grants: &[Rpc<Done>],
        compare: Compare,
        success: Vec<Operation>,
    ) -> Result<WriteOutcome, RequestError> {
        let read_at = BootInstant::now();
        let prefix = self.backend.address.key_prefix(self.key);
        let txn = api::txn(compare, success, api::read_all(&prefix, &range_end(&prefix)));
        let Committed { grants, txn: swapped } = connection.commit(grants, &txn, self.until)?;
        if let Ok(txn) = &swapped
            && txn.succeeded
        {
            return Ok(WriteOutcome::Written(txn.header.revision));
        }
        // The transaction fails without its lease.
        let is_missing_lease = |failure: &RequestError| failure.refusal().is_some_and(Refusal::is_missing_lease);
        let is_definite = swapped.as_ref().err().is_none_or(is_missing_lease);
        for granted in grants {
            match granted {
                // A login made the client send the requests twice, and the first try has created the lease.
                Err(failure) if failure.refusal().is_some_and(Refusal::is_existing_lease) => {}
                Err(failure) => return Err(if is_definite { failure.unchanged() } else { failure }),
                Ok(_) => {}
            }
        }
        match swapped {
            Ok(txn) => {
                let done = txn.responses.into_iter().next();
                Ok(WriteOutcome::Conflict(
                    done.map(|done| (read_at, Range { header: txn.header, ..done.response_range })),
                ))
            }
            Err(failure) if is_missing_lease(&failure) => Ok(WriteOutcome::Conflict(None)),
            Err(failure) => Err(failure),
        }
    }

    /// Notes that the change was written at `revision`. Its leases are in use now.
    pub(super) fn confirm(&mut self, revision: i64, liveness_until: Option<BootInstant>) {
        self.spare_lease = None;
        if let Some(me) = self.me {
            if let Some(end) = liveness_until {
                self.backend.remember_liveness(&liveness_name(me), revision, end);
            }
            lock(&self.backend.unconfirmed).remove(&(self.key.clone(), me));
        }
    }
}

/// Returns whether the database has no room for new data.
pub(super) fn is_full(failure: &RequestError) -> bool {
    failure.refusal().is_some_and(Refusal::is_full)
}

/// Applies `change` to a snapshot. Returns the new record and the answer of `change`.
///
/// The record is `None` if nothing is to be written.
fn apply<T>(
    snapshot: &Snapshot,
    me: Option<LevelId>,
    change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
) -> (Option<Record>, T) {
    let mut record = snapshot.current.clone();
    let answer = change(&mut record, &snapshot.now);
    let Some(lost) = snapshot.lost_level.filter(|lost| Some(*lost) == me && record.standing(*lost) == LevelState::Gone)
    else {
        return (Some(record), answer);
    };
    // The caller's lease has ended, but its command may still run. The caller counts as a holder until it releases the
    // key.
    let mut held = snapshot.current.clone();
    let levels = held.holders.iter_mut().flat_map(|hold| &mut hold.levels);
    levels
        .filter(|level| level.id == lost)
        .for_each(|level| level.until = Some(snapshot.now.after(Duration::from_secs(1))));
    let released = change(&mut held, &snapshot.now);
    match held.standing(lost) {
        LevelState::Gone => (Some(held), released),
        _ => (None, answer),
    }
}

/// Returns the new state of the caller's own level, or `None` if its end stays the same.
fn new_own_level(me: LevelId, snapshot: &Snapshot, record: &Record) -> Option<OwnLevel> {
    let end = |record: &Record| -> Option<Timestamp> {
        let levels = record.holders.iter().flat_map(|hold| &hold.levels);
        let held = levels.filter(|level| level.id == me).find_map(|level| level.until);
        held.or_else(|| record.queue.iter().find(|waiter| waiter.lease == me).and_then(|waiter| waiter.until))
    };
    let is_new = std::mem::discriminant(&record.standing(me)) != std::mem::discriminant(&snapshot.current.standing(me));
    let until = end(record).filter(|until| is_new || Some(*until) != end(&snapshot.current))?;
    match record.standing(me) {
        LevelState::Holding { .. } => Some(OwnLevel::Holds(until.since(snapshot.now))),
        LevelState::Waiting(_) => Some(OwnLevel::Waits),
        LevelState::Gone => None,
    }
}

/// Returns how long the key has to stay taken after this change of `me`, and for which lease. Returns `None` if that is as
/// before.
fn new_min_hold(me: LevelId, snapshot: &Snapshot, record: &Record) -> Option<(LeaseId, Duration)> {
    let hold = hold_of(me, record)?;
    let until = hold.hold_until?;
    let is_new = snapshot.current.hold(hold.lease).is_none_or(|before| before.hold_until != Some(until));
    is_new.then(|| (hold.lease, until.since(snapshot.now)))
}

/// Returns the holder with the level `me`, or the pause with this id.
fn hold_of(me: LevelId, record: &Record) -> Option<&Holder> {
    let is_mine = |hold: &&Holder| hold.lease == me || hold.levels.iter().any(|level| level.id == me);
    record.holders.iter().find(is_mine)
}

/// Returns whether the change does nothing but move the end of the caller's own level.
fn only_renews(me: LevelId, snapshot: &Snapshot, record: &Record) -> bool {
    let mut as_before = record.clone();
    for level in as_before.holders.iter_mut().flat_map(|hold| &mut hold.levels).filter(|level| level.id == me) {
        let before = snapshot.current.holders.iter().flat_map(|hold| &hold.levels).find(|before| before.id == me);
        level.until = before.and_then(|before| before.until);
    }
    for waiter in as_before.queue.iter_mut().filter(|waiter| waiter.lease == me) {
        let before = snapshot.current.queue.iter().find(|before| before.lease == me);
        waiter.until = before.and_then(|before| before.until);
    }
    as_before == snapshot.current && snapshot.stored.is_some()
}
