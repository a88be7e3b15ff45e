//! Changes records with compare-and-swap.
//!
//! A change reads the record, applies the lock rules to it, and writes the result on the condition that the record has
//! not changed since. Only the reply to the write tells whether it succeeded.
//!
//! # Time
//! The lock rules use a time that the leader of the stream reported *after* the operation began and before the change
//! is written. So it is not before the moment from which the holder counts its lease, and not after the moment at which
//! other leases are judged. No holder counts on a lease for longer than the store does, however long replies take.
//!
//! Servers from version 2.10 on report their time with the settings of the bucket, in the same round trip as the
//! record. Older servers only add a timestamp to stored messages, so dlock stores a message to learn the time. Reads
//! and retries then estimate the time with the local clock. The estimate may be behind, but is never ahead.
//!
//! # Leaders
//! A leader that is cut off from the other servers does not know at once that they have elected a new one. It cannot
//! write, so no lease that it grants takes effect. dlock ignores its data once the other servers have been silent for
//! so long that they may have elected a new leader.
//!
//! Each leader has its own clock. A record names the clock that its timestamps refer to, and the time of that clock
//! when the record was written. Under another leader the timestamps are moved as if no time had passed since. A lease
//! may then last longer by up to its TTL, but never shorter. Pauses and minimum hold times keep their recorded ends.

use std::time::Duration;

use super::error::{RequestError, ServerError};
use super::schema::{self, StreamInfo};
use super::swap::{parse_write_reply, swap};
use super::value::{Liveness, Snapshot, Value, clock_offset, converted};
use super::wire::connection::{Connection, Request, plain};
use super::{NatsBackend, ServerTime, lock};
use crate::clock::{BootInstant, jitter};
use crate::message_code::log_info;
use crate::model::{Clock, Key, LevelId, LevelState, Record, Timestamp};
use crate::store::api::error::no_record;
use crate::store::engine::precedence;

/// The longest backoff after a first lost swap, and after many.
///
/// It is a random time, whose limit doubles with each loss. So hundreds of clients leave each other time. Holders, and
/// waiters that were offered the key, have [`precedence`].
const BACKOFF: (Duration, Duration) = (Duration::from_millis(2), Duration::from_secs(2));

/// How often to check whether the leader knows a new bucket.
const NEW_BUCKET_POLL: Duration = Duration::from_millis(20);

/// The part of the largest message, in bytes, that a growing queue leaves free for changes by holders.
const HOLDER_RESERVE: usize = 32 << 10;

/// Returns the size in bytes beyond which no further waiter may make a record grow.
pub(super) const fn record_limit(connection: &Connection) -> usize {
    connection.info.max_payload.saturating_sub(HOLDER_RESERVE)
}

/// Sleeps after a lost swap. `first` is the longest time after the first one.
fn back_off(first: Duration, losses: &mut u32, until: BootInstant) {
    let longest = first.saturating_mul(1 << (*losses).min(16)).min(BACKOFF.1);
    std::thread::sleep(jitter(longest).min(until.left()));
    *losses += 1;
}

impl NatsBackend {
    /// Applies `change` to the record of a key, and writes the result.
    ///
    /// `change` runs again if another client has changed the record in the meantime. `me` is the caller's level, if it has
    /// one. It gets no notification.
    pub(super) fn change<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        until: BootInstant,
        mut change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, RequestError> {
        let mut started = BootInstant::now();
        let released = me.and_then(|me| self.take_written(key, me)).filter(|snapshot| {
            let mut record = snapshot.current.clone();
            change(&mut record, &snapshot.now);
            me.is_some_and(|me| record.standing(me) == LevelState::Gone)
        });
        // A caller that releases a key right after its grant need not read it again. If the record has changed since, the
        // write fails, and the record is read then. A server that has restarted without its data has closed the connection.
        let unread = released.and_then(|snapshot| Some((self.idle.take(None, 0)?, Some(snapshot))));
        let (mut connection, mut snapshot) = match unread {
            Some(unread) => unread,
            None => self.with_connection(until, |connection| self.read_to_change(connection, key, true, until))?,
        };
        let (mut losses, mut attempts) = (0, 0_u32);
        loop {
            let Some(read) = &snapshot else {
                // The bucket is missing and must not be created, so the key has no record.
                let result = change(&mut Record::new(key.clone()), &crate::store::RecordBackend::now(self));
                self.idle.keep(connection);
                return Ok(result);
            };
            let server = connection.server.clone();
            let written = self.apply(&mut connection, (me, attempts), read, &mut change, until);
            let written = if attempts == 0 { written } else { written.map_err(RequestError::after_lost_writes) };
            if let Some(result) = written.map_err(|failure| failure.at_server(&server))? {
                self.idle.keep(connection);
                return Ok(result);
            }
            attempts += 1;
            if until.left().is_zero() {
                return Err(RequestError::Contended.at_server(&server).unchanged());
            }
            if let Some(pause) = precedence::pause(me, &read.current, BootInstant::now().since(started), attempts) {
                std::thread::sleep(pause.min(until.left()));
            } else {
                // If a write compares the whole stream, it competes with the writes of all other keys.
                let competes = read.stream_sequence.is_some();
                back_off(if competes { BACKOFF.0 * 8 } else { BACKOFF.0 }, &mut losses, until);
            }
            started = BootInstant::now();
            let again = self.read_to_change(&mut connection, key, false, until);
            snapshot = again.map_err(|failure| failure.after_lost_writes().at_server(&server).unchanged())?;
        }
    }

    /// Applies `change` to a record, and writes the result. Returns `None` if another client has changed the record in the
    /// meantime, which has happened before during the first `attempts`.
    fn apply<T>(
        &self,
        connection: &mut Connection,
        (me, attempts): (Option<LevelId>, u32),
        snapshot: &Snapshot,
        change: &mut impl FnMut(&mut Record, &dyn Clock) -> T,
        until: BootInstant,
    ) -> Result<Option<T>, RequestError> {
        let mut filled = snapshot.current.clone();
        let mut overflow = self.refill(connection, (me, &mut filled), snapshot.now, until)?;
        let mut record = filled.clone();
        let result = change(&mut record, &snapshot.now);
        if let Some(me) = me {
            let change = (&mut overflow, until);
            self.join_overflow(connection, (me, attempts), snapshot, (&filled, &mut record), change)?;
        }
        if !self.write(connection, me, snapshot, (&record, &overflow.left), until)? {
            return Ok(None);
        }
        self.shorten_entries(connection, &record.key, &overflow, until);
        let has_left = |me: &LevelId| overflow.own.is_none() && record.standing(*me) == LevelState::Gone;
        if let Some(me) = me.filter(has_left)
            && self.withdraw(connection, me, snapshot, until)?
        {
            return Ok(None);
        }
        Ok(Some(result))
    }

    /// Reads a key before a change. Creates a missing bucket if the settings allow it.
    fn read_to_change(
        &self,
        connection: &mut Connection,
        key: &Key,
        needs_fresh_time: bool,
        until: BootInstant,
    ) -> Result<Option<Snapshot>, RequestError> {
        let snapshot = self.read_snapshot(connection, key, needs_fresh_time, until)?;
        if snapshot.is_some() || !self.creates_bucket {
            return Ok(snapshot);
        }
        schema::create(connection, &self.address, until)?;
        // In a cluster, not all servers know the new bucket at once.
        loop {
            if let Some(snapshot) = self.read_snapshot(connection, key, true, until)? {
                return Ok(Some(snapshot));
            }
            if until.left().is_zero() {
                let name = &self.address.bucket.name;
                return Err(RequestError::Invalid(format!(
                    "bucket '{name}' was created, but the server does not have it"
                )));
            }
            std::thread::sleep(NEW_BUCKET_POLL.min(until.left()));
        }
    }

    /// Reads the record of a key together with the server's time.
    ///
    /// Without `needs_fresh_time` the time may be an estimate, which may be behind. Returns `None` if there is no
    /// bucket.
    pub(super) fn read_snapshot(
        &self,
        connection: &mut Connection,
        key: &Key,
        needs_fresh_time: bool,
        until: BootInstant,
    ) -> Result<Option<Snapshot>, RequestError> {
        let snapshots = self.read_snapshots(connection, std::slice::from_ref(key), needs_fresh_time, until)?;
        snapshots.and_then(|mut all| all.pop()).transpose()
    }

    /// Reads the records of many keys like [`Self::read_snapshot`].
    ///
    /// Each key has its own result, so that a malformed record does not hide the others.
    pub(super) fn read_snapshots(
        &self,
        connection: &mut Connection,
        keys: &[Key],
        needs_fresh_time: bool,
        until: BootInstant,
    ) -> Result<Option<Vec<Result<Snapshot, RequestError>>>, RequestError> {
        let bucket = &self.address.bucket;
        let requests = || {
            let gets = keys.iter().flat_map(|key| [self.get(&bucket.record(key)), self.get(&bucket.liveness(key))]);
            std::iter::once(plain(bucket.stream_api("INFO"), "")).chain(gets)
        };
        let known = lock(&self.server_time).clone().filter(|_| !needs_fresh_time);
        // An old server does not report its time. The timestamp of a new message is later than the start of this operation.
        let needs_probe = !connection.info.reports_time() && connection.info.cluster.is_none() && known.is_none();
        let probe = if needs_probe { vec![self.probe(), self.get(&bucket.clock())] } else { Vec::new() };
        let parse_info = |reply: &[u8]| schema::parse_info(reply, &self.address);
        // Without a bucket, there may be no reply to a message. And only the current leader of a cluster can store one, so
        // the reads must follow that.
        let can_probe = |info: &[u8]| matches!(parse_info(info), Ok(Some(info)) if !info.is_old_cluster());
        let mut replies = connection.request_with(&requests().collect::<Vec<_>>(), &probe, can_probe, until)?;
        let probed = replies.split_off(2 * keys.len() + 1);
        let Some(info) = parse_info(&replies[0])? else { return Ok(None) };
        if info.may_be_outdated() {
            return Err(RequestError::Server(ServerError::Unavailable));
        }
        let known = known.filter(|known| known.clock == info.leader());
        let probed = time_after_probe(&probed)?;
        let time = if let Some(now) = info.time().or(probed) {
            now
        } else if let Some(known) = &known {
            known.now()
        } else {
            let written = connection.request(&[self.probe()], until)?;
            let with_clock = requests().chain([self.get(&bucket.clock())]);
            replies = connection.request(&with_clock.collect::<Vec<_>>(), until)?;
            let clock = replies.pop().into_iter();
            let probed: Vec<Vec<u8>> = written.into_iter().chain(clock).collect();
            time_after_probe(&probed)?.ok_or(RequestError::Server(ServerError::Unavailable))?
        };
        let Some(info_after) = parse_info(&replies[0])? else { return Ok(None) };
        if info_after.leader() != info.leader() {
            return Err(RequestError::Server(ServerError::Unavailable));
        }
        if info.time().is_some() || known.is_none() {
            *lock(&self.server_time) = Some(ServerTime { clock: info.leader(), time, received_at: BootInstant::now() });
        }
        let now = lock(&self.test_clock).unwrap_or(time);
        let read = |(key, pair): (&Key, &[Vec<u8>])| self.parse_snapshot(key, &info_after, now, &pair[0], &pair[1]);
        Ok(Some(keys.iter().zip(replies[1..].chunks(2)).map(read).collect()))
    }

    /// Returns a request to store a message whose timestamp tells the time of an old server.
    fn probe(&self) -> Request {
        plain(self.address.bucket.publish_subject(&self.address.bucket.clock()), "")
    }

    /// Returns a request for the last message under a subject. The leader of the stream answers it.
    pub(super) fn get(&self, subject: &str) -> Request {
        plain(self.address.bucket.stream_api("MSG.GET"), serde_json::json!({ "last_by_subj": subject }).to_string())
    }

    /// Writes a record if it has changed, and notifies those that the change affects.
    ///
    /// Returns `false` if another client has changed the record in the meantime.
    fn write(
        &self,
        connection: &mut Connection,
        me: Option<LevelId>,
        snapshot: &Snapshot,
        (record, moved): (&Record, &[LevelId]),
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let key = &record.key;
        if *record == snapshot.current && !snapshot.is_converted {
            return Ok(true);
        }
        if let Some((level, expires_at)) = me.and_then(|me| Some((me, liveness_renewal(me, snapshot, record)?))) {
            self.renew_liveness(connection, key, snapshot, level, expires_at, until)?;
            return Ok(true);
        }
        let payload = record.encode();
        let limit = record_limit(connection);
        if payload.len() > limit && record.queue.len() > snapshot.current.queue.len() + moved.len() {
            // No swap will show whether the snapshot is outdated. Another client may have moved the caller to the record.
            let latest = self.read_snapshot(connection, key, false, until).map_err(RequestError::unchanged)?;
            if latest.is_none_or(|latest| latest.sequence != snapshot.sequence) {
                return Ok(false);
            }
            return Err(RequestError::Server(ServerError::TooLarge(payload.len(), limit)).unchanged());
        }
        let bucket = &self.address.bucket;
        let headers = snapshot.swap_headers(&bucket.stream(), snapshot.sequence, snapshot.stream_sequence);
        let request = Request { headers, ..plain(bucket.publish_subject(&bucket.record(key)), payload) };
        let Some(sequence) = swap(connection, request, until)? else { return Ok(false) };
        self.remember_written(me, snapshot, record, sequence);
        // The rest is optional: without a notification, other clients notice the change later.
        let notified = self.notify_change(connection, me, snapshot, (record, moved), until);
        if let Err(failure) = notified {
            log_info!(NotNotified, "'{key}' was changed, but not all clients were notified: {}", self.error(failure));
        }
        Ok(true)
    }

    fn notify_change(
        &self,
        connection: &mut Connection,
        me: Option<LevelId>,
        snapshot: &Snapshot,
        (record, moved): (&Record, &[LevelId]),
        until: BootInstant,
    ) -> Result<(), RequestError> {
        let key = &record.key;
        match &self.notifications(key, (&snapshot.current, record), moved, me)[..] {
            [] => {}
            // Only observers want to know.
            [one] => connection.announce(one, until)?,
            notifications => connection.publish(notifications, until)?,
        }
        if snapshot.liveness.is_outdated_for(record) {
            let liveness =
                Liveness { expiries: snapshot.liveness.applicable(record), sequence: snapshot.liveness.sequence };
            self.write_liveness(connection, key, snapshot, &liveness, until)?;
        }
        Ok(())
    }

    /// Extends the liveness of a waiter to `expires_at`.
    pub(super) fn renew_liveness(
        &self,
        connection: &mut Connection,
        key: &Key,
        snapshot: &Snapshot,
        me: LevelId,
        expires_at: Timestamp,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        let mut liveness = snapshot.liveness.clone();
        let mut losses = 0;
        loop {
            // Drop expired entries.
            liveness.expiries.retain(|_, expiry| *expiry > snapshot.now);
            liveness.expiries.insert(me, expires_at);
            let is_written = self.write_liveness(connection, key, snapshot, &liveness, until)?;
            if is_written && snapshot.stream_sequence.is_none() {
                return Ok(());
            }
            if until.left().is_zero() {
                return Err(RequestError::Contended.unchanged());
            }
            back_off(BACKOFF.0, &mut losses, until);
            let now = &connection.request(&[self.get(&self.address.bucket.liveness(key))], until)?[0];
            liveness = Liveness::read(Value::parse(now)?.as_ref(), &snapshot.clock, snapshot.now);
            // An old cluster may accept two competing writes, so the entry only counts if it can be read back.
            if is_written && liveness.expiries.get(&me) == Some(&expires_at) {
                return Ok(());
            }
        }
    }

    fn write_liveness(
        &self,
        connection: &mut Connection,
        key: &Key,
        snapshot: &Snapshot,
        liveness: &Liveness,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let bucket = &self.address.bucket;
        let headers = snapshot.swap_headers(&bucket.stream(), liveness.sequence, None);
        let request = Request { headers, ..plain(bucket.publish_subject(&bucket.liveness(key)), liveness.encode()) };
        Ok(swap(connection, request, until)?.is_some())
    }

    /// Parses the replies for a key's record and for the liveness of its waiters.
    fn parse_snapshot(
        &self,
        key: &Key,
        info: &StreamInfo,
        now: Timestamp,
        record: &[u8],
        liveness: &[u8],
    ) -> Result<Snapshot, RequestError> {
        let clock = info.leader();
        let value = Value::parse(record)?;
        let liveness = Liveness::read(Value::parse(liveness)?.as_ref(), &clock, now);
        let (stored, offset) = match value.as_ref().filter(|value| !value.payload.is_empty()) {
            Some(value) => {
                let stored = value.record(key).map_err(|why| {
                    RequestError::Invalid(no_record(key, &format!(" in bucket '{}'", self.address.bucket.name), &why))
                })?;
                (Some(stored), clock_offset(&value.headers, &clock, now))
            }
            // A record that was deleted by hand leaves an empty message. A write replaces it like a record.
            None => (None, None),
        };
        let stored = stored.map(|stored| offset.map_or(stored.clone(), |offset| converted(&stored, offset)));
        let mut current = stored.clone().unwrap_or_else(|| Record::new(key.clone()));
        for waiter in &mut current.queue {
            let expiry = liveness.expiries.get(&waiter.lease).copied();
            waiter.until = waiter.until.map(|until| expiry.map_or(until, |expiry| expiry.max(until)));
        }
        Ok(Snapshot {
            sequence: value.map_or(0, |value| value.sequence),
            stream_sequence: info.is_old_cluster().then_some(info.state.last_seq),
            is_converted: offset.is_some(),
            stored,
            current,
            liveness,
            now,
            clock,
        })
    }
}

/// Returns the timestamp of the clock's last message, from the replies to [`NatsBackend::probe`] and to a request for that
/// message.
///
/// Returns `None` if the message was read before the server had stored the new one.
fn time_after_probe(replies: &[Vec<u8>]) -> Result<Option<Timestamp>, RequestError> {
    let [written, clock] = replies else { return Ok(None) };
    if written.is_empty() {
        return Ok(None);
    }
    let written = parse_write_reply(written)?;
    Ok(Value::parse(clock)?.filter(|clock| clock.sequence >= written.seq).map(|clock| clock.stored_at))
}

/// Returns the new expiry of the caller's liveness if the change consists of nothing else.
fn liveness_renewal(me: LevelId, snapshot: &Snapshot, record: &Record) -> Option<Timestamp> {
    let at = record.queue.iter().position(|waiter| waiter.lease == me)?;
    let mut unchanged = record.clone();
    unchanged.queue[at].until = snapshot.current.queue.get(at)?.until;
    // An earlier expiry would have no effect beside the one in the record.
    (unchanged == snapshot.current && snapshot.stored.is_some() && !snapshot.is_converted).then_some(())?;
    record.queue[at].until.filter(|until| Some(*until) >= unchanged.queue[at].until)
}
