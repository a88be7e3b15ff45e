//! Creates, renews and revokes the etcd leases that liveness keys are attached to.
//!
//! **Renewals.** To renew a hold, dlock attaches its liveness key to a new etcd lease. That is a write, which a
//! majority of the members has to accept. To keep the old lease alive would need no majority. But a frozen leader that
//! does not know its successor yet may report success for it, and may even end a lease that the new leader has kept
//! alive (etcd, issue 15247).

use std::time::Duration;

use super::address::{END_SUFFIX, liveness_name, range_end};
use super::error::RequestError;
use super::notify::{self, Notification};
use super::snapshot::{LivenessKey, Snapshot};
use super::transact::{RecordWriter, WriteOutcome, is_full};
use super::wire::answer::{Done, Refusal};
use super::wire::api::{self, Operation, Rpc};
use super::wire::connection::Connection;
use super::{EtcdBackend, lock};
use crate::codes::log_info;
use crate::model::{LevelId, LevelState, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::engine::Backend as _;

/// The shortest lease that etcd grants.
pub(super) const MIN_TTL: Duration = Duration::from_secs(2);

/// An etcd lease for a liveness key.
pub(super) struct Lease {
    pub(super) id: i64,
    /// The duration in whole seconds.
    seconds: u64,
    /// The request that creates it, if it does not exist yet.
    pub(super) grant: Option<Rpc<Done>>,
}

impl Lease {
    /// Returns the value of a liveness key: for how many seconds its owner can rely on it.
    pub(super) fn liveness_value(&self) -> String {
        self.seconds.to_string()
    }
}

impl EtcdBackend {
    /// Returns the duration of an etcd lease that lasts at least for `span`, in seconds.
    pub(super) fn lease_seconds(&self, span: Duration) -> u64 {
        // With a test clock, no lease ends by itself.
        let span = if self.has_test_clock() { Duration::from_secs(3600) } else { span.max(MIN_TTL) };
        span.as_secs() + u64::from(span.subsec_nanos() > 0)
    }

    /// Renews the lease of a liveness key. Returns `false` if it has ended.
    pub(super) fn keep_alive(
        &self,
        connection: &mut Connection,
        me: LevelId,
        liveness_key: LivenessKey,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let sent = BootInstant::now();
        let lease = connection.request(&api::keep_alive(liveness_key.lease), until)?;
        let Some(seconds) = u64::try_from(lease.ttl).ok().filter(|seconds| *seconds > 0) else { return Ok(false) };
        self.remember_liveness(&liveness_name(me), liveness_key.revision, sent.after(Duration::from_secs(seconds)));
        Ok(true)
    }
}

impl RecordWriter<'_> {
    /// Renews a hold by attaching its liveness key to a new lease, unless the key was changed meanwhile.
    pub(super) fn renew(
        &mut self,
        connection: &mut Connection,
        me: LevelId,
        liveness_key: LivenessKey,
        span: Duration,
        snapshot: &Snapshot,
    ) -> Result<WriteOutcome, RequestError> {
        let sent = BootInstant::now();
        let lease = self.lease(me, span)?;
        let name = format!("{}{}", self.backend.address.key_prefix(self.key), liveness_name(me));
        let renewal =
            vec![api::put(&name, lease.liveness_value().as_bytes(), Some(lease.id)), self.lease_end(span).put(&name)];
        match self.swap(connection, lease.grant.as_slice(), api::revision_is(&name, liveness_key.revision), renewal) {
            Err(failure) if is_full(&failure) => {
                Ok(WriteOutcome::from_renewal(self.renew_in_place(connection, me, liveness_key, snapshot)?))
            }
            Ok(WriteOutcome::Written(revision)) => {
                lock(&self.backend.cached).take();
                self.confirm(revision, Some(sent.after(span)));
                Ok(WriteOutcome::Written(revision))
            }
            written => written,
        }
    }

    /// Returns until when the holder relies on a lease of this duration.
    ///
    /// It is for clients that find the liveness key gone. The key may have ended too soon. If not, they can tell when
    /// it ended.
    pub(super) fn lease_end(&self, span: Duration) -> LeaseEnd {
        LeaseEnd::after(self.backend.clock(), span)
    }

    /// Renews a hold by keeping its lease alive, for a database that has no room for a new one.
    ///
    /// The member that answers may be an outdated leader. So the renewal only counts if the same member answers a read
    /// of the record before and after it, in the same term. Such a read needs a majority, so there was no other leader
    /// meanwhile.
    fn renew_in_place(
        &self,
        connection: &mut Connection,
        me: LevelId,
        liveness_key: LivenessKey,
        before: &Snapshot,
    ) -> Result<bool, RequestError> {
        if !self.backend.keep_alive(connection, me, liveness_key, self.until)? {
            return Ok(false);
        }
        let after = self.backend.read_snapshot(connection, self.key, Some(me), self.until)?;
        let has_same_leader = after.member == before.member && after.term == before.term;
        Ok(has_same_leader && after.liveness.get(&liveness_name(me)) == Some(&liveness_key))
    }

    /// Returns a lease for the caller's level: the unused one of a lost swap, or a new one.
    pub(super) fn lease(&mut self, me: LevelId, span: Duration) -> Result<Lease, RequestError> {
        let is_good = |(_, good_for, made): &(i64, Duration, BootInstant)| {
            *good_for == span && BootInstant::now().since(*made) < MIN_TTL / 2
        };
        if let Some((id, ..)) = self.spare_lease.filter(is_good) {
            return Ok(Lease { id, seconds: self.backend.lease_seconds(span), grant: None });
        }
        let lease = self.new_lease(me, span)?;
        self.spare_lease = Some((lease.id, span, BootInstant::now()));
        Ok(lease)
    }

    /// Returns a new lease. Its id is remembered until the result of the change is known.
    pub(super) fn new_lease(&self, me: LevelId, span: Duration) -> Result<Lease, RequestError> {
        let id = random_id()?;
        let seconds = self.backend.lease_seconds(span);
        lock(&self.backend.unconfirmed).entry((self.key.clone(), me)).or_default().push(id);
        Ok(Lease { id, seconds, grant: Some(api::grant(id, seconds)) })
    }

    /// Revokes the leases that were created for a level that is released, so that no unanswered change takes effect
    /// later.
    ///
    /// A lease that does not exist may still be created, followed by such a change. That change fails once the record
    /// has been written again. Returns whether there were any leases: then the record has to be read again.
    pub(super) fn revoke_unconfirmed(
        &mut self,
        connection: &mut Connection,
        record: &Record,
    ) -> Result<bool, RequestError> {
        let Some(me) = self.me.filter(|me| record.standing(*me) == LevelState::Gone) else { return Ok(false) };
        let made = lock(&self.backend.unconfirmed).remove(&(self.key.clone(), me)).unwrap_or_default();
        for (index, id) in made.iter().enumerate() {
            match end_lease(connection, *id, self.until) {
                Ok(was_there) => self.may_arrive_late |= !was_there,
                Err(failure) => {
                    lock(&self.backend.unconfirmed).entry((self.key.clone(), me)).or_default().extend(&made[index..]);
                    return Err(failure);
                }
            }
        }
        Ok(!made.is_empty())
    }

    /// Ends the liveness key and the lease of a waiter that leaves. Returns `false` if the caller is no such waiter any more.
    ///
    /// Only the first waiters notice that deletion. So the caller then wakes the waiters that move up to these places.
    pub(super) fn leave_queue(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot,
        record: &Record,
    ) -> Result<bool, RequestError> {
        let leaves = |me: &LevelId| {
            matches!(snapshot.current.standing(*me), LevelState::Waiting(_)) && record.standing(*me) == LevelState::Gone
        };
        let Some(me) = self.me.filter(leaves) else { return Ok(false) };
        let Some(liveness_key) = snapshot.liveness.get(&liveness_name(me)) else { return Ok(false) };
        let prefix = self.backend.address.key_prefix(self.key);
        let name = format!("{prefix}{}", liveness_name(me));
        // A grant attaches the liveness key to a new lease. A notification does not, so waiters cannot keep each other from leaving.
        let still_waits = api::lease_is(&name, liveness_key.lease);
        // Other waiters may leave at the same time. Only a read in the same transaction tells which ones are left.
        let read = api::read_all(&prefix, &range_end(&prefix));
        let leave = api::txn(still_waits, vec![read.clone(), api::delete(&name)], read);
        let left = connection.request(&leave, self.until)?;
        if !left.succeeded {
            return Ok(false);
        }
        let before = left.responses.into_iter().next().ok_or(RequestError::Protocol)?;
        let before = self.backend.parse_snapshot(self.key, before.response_range)?;
        let looks = notify::for_successors(&prefix, &before, me).into_iter().map(Notification::into_request);
        // Until the lease is revoked, a late offer can create the liveness key again. So that request waits for no other one.
        let revoke = self.take_ended_lease(snapshot, record).map(api::revoke);
        self.backend.notify(connection, self.key, revoke.into_iter().chain(looks), self.until);
        Ok(true)
    }

    /// Returns the lease of the caller's level, if the level is gone from `record`.
    fn take_ended_lease(&self, snapshot: &Snapshot, record: &Record) -> Option<i64> {
        let me = self.me.filter(|me| record.standing(*me) == LevelState::Gone)?;
        let attached = snapshot.liveness.get(&liveness_name(me)).map(|liveness_key| liveness_key.lease);
        // A waiter that gives up may still be in the overflow queue.
        self.backend.take_own_entry(me).or(attached)
    }

    /// Revokes the lease of a level that was released. Without this it would expire by itself.
    pub(super) fn revoke_lease(&self, connection: &mut Connection, snapshot: &Snapshot, record: &Record) {
        if let Some(lease) = self.take_ended_lease(snapshot, record)
            && let Err(failure) = end_lease(connection, lease, self.until)
        {
            log_info!(
                NotReleased,
                "an etcd lease was not revoked and expires by itself: {}",
                self.backend.error(failure)
            );
        }
    }
}

/// Returns a random id for a new lease.
pub(super) fn random_id() -> Result<i64, RequestError> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|error| RequestError::Config(format!("no random numbers: {error}")))?;
    Ok((i64::from_le_bytes(bytes) & i64::MAX).max(1))
}

/// Renews a lease. Returns `false` if it has ended.
pub(super) fn renew_lease(connection: &mut Connection, id: i64, until: BootInstant) -> Result<bool, RequestError> {
    let lease = connection.request(&api::keep_alive(id), until)?;
    Ok(lease.ttl > 0)
}

/// Revokes a lease. Returns whether it existed.
fn end_lease(connection: &mut Connection, id: i64, until: BootInstant) -> Result<bool, RequestError> {
    match connection.request(&api::revoke(id), until) {
        Err(failure) if failure.refusal().is_some_and(Refusal::is_missing_lease) => Ok(false),
        ended => ended.map(|_| true),
    }
}

/// The end of a level's lease, as its owner wrote it down at the grant or the last renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaseEnd {
    /// The end, by the clock of the owner's host.
    pub(super) until: Timestamp,
    /// The duration of the lease.
    span: Duration,
}

impl LeaseEnd {
    pub(super) fn after(now: Timestamp, span: Duration) -> Self {
        Self { until: now.after(span), span }
    }

    /// Returns the operation that stores this end beside the liveness key `name`.
    pub(super) fn put(self, name: &str) -> Operation {
        let text = format!("{} {}", self.until.micros(), self.span.as_micros());
        api::put(&format!("{name}{END_SUFFIX}"), text.as_bytes(), None)
    }

    /// Parses a stored end. Malformed text counts as an end in the past.
    pub(super) fn decode(text: &str) -> Self {
        let numbers = text.split_once(' ').and_then(|(until, span)| Some((until.parse().ok()?, span.parse().ok()?)));
        let (until, span) = numbers.unwrap_or_default();
        Self { until: Timestamp::from_micros(until), span: Duration::from_micros(span) }
    }

    /// Returns the time until the end. An end that is further away than twice its duration comes from a clock that
    /// disagrees, and is ignored.
    pub(super) fn left(self, now: Timestamp) -> Option<Duration> {
        let is_in_future = self.until > now && self.until <= now.after(self.span).after(self.span);
        is_in_future.then(|| self.until.since(now))
    }
}
