//! Reads records together with the time of the stream's leader.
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

use super::NatsBackend;
use super::error::{RequestError, ServerError};
use super::schema::{self, StreamInfo};
use super::swap::parse_write_reply;
use super::value::{Snapshot, Value, Version, clock_offset, converted, read_liveness};
use super::wire::connection::{ApiRequest, Connection, plain};
use crate::model::{Key, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::api::error::no_record;
use crate::store::engine::Read;

impl NatsBackend {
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
    ) -> Read<Self> {
        self.read_snapshots(connection, std::slice::from_ref(key), needs_fresh_time, until)?.pop().unwrap_or(Ok(None))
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
    ) -> Result<Vec<Read<Self>>, RequestError> {
        let bucket = &self.address.bucket;
        let requests = || {
            let gets = keys.iter().flat_map(|key| [self.get(&bucket.record(key)), self.get(&bucket.liveness(key))]);
            std::iter::once(schema::info_request(&self.address)).chain(gets)
        };
        let no_bucket = || Ok(keys.iter().map(|_| Ok(None)).collect());
        if !self.may_read_bucket(connection, until)? {
            return no_bucket();
        }
        let may_estimate = !needs_fresh_time && self.client.clock.estimate().is_some();
        // An old server does not report its time. The timestamp of a new message is later than the start of this operation.
        let needs_tick = connection.info.is_old_and_single() && !may_estimate;
        let tick = if needs_tick { vec![self.tick_request(), self.get(&bucket.clock())] } else { Vec::new() };
        let parse_info = |reply: &[u8]| schema::parse_info(reply, &self.address);
        // Without a bucket, there may be no reply to a message. And only the current leader of a cluster can store one, so
        // the reads must follow that.
        let can_tick = |info: &[u8]| matches!(parse_info(info), Ok(Some(info)) if !info.is_old_cluster());
        let mut replies = connection.request_with(&requests().collect::<Vec<_>>(), &tick, can_tick, until)?;
        let tick_replies = replies.split_off(2 * keys.len() + 1);
        let Some(info) = parse_info(&replies[0])? else {
            connection.bucket_is_complete = false;
            return no_bucket();
        };
        if info.may_be_outdated() {
            return Err(RequestError::Server(ServerError::Unavailable));
        }
        // An estimate from before the request would be behind by the time that the reply took.
        let known = self.client.clock.estimate().filter(|(clock, _)| may_estimate && *clock == info.leader());
        let tick_time = time_after_tick(&tick_replies)?;
        let time = if let Some(now) = info.time().or(tick_time) {
            now
        } else if let Some((_, estimate)) = known {
            estimate
        } else {
            let written = connection.request(&[self.tick_request()], until)?;
            let with_clock = requests().chain([self.get(&bucket.clock())]);
            replies = connection.request(&with_clock.collect::<Vec<_>>(), until)?;
            let clock = replies.pop().into_iter();
            let tick_replies: Vec<Vec<u8>> = written.into_iter().chain(clock).collect();
            time_after_tick(&tick_replies)?.ok_or(RequestError::Server(ServerError::Unavailable))?
        };
        let Some(info_after) = parse_info(&replies[0])? else { return no_bucket() };
        if info_after.leader() != info.leader() {
            return Err(RequestError::Server(ServerError::Unavailable));
        }
        if info.time().is_some() || known.is_none() {
            self.client.clock.note_from(info.leader(), time);
        }
        let now = self.client.clock.for_rules(time);
        let read = |(key, pair): (&Key, &[Vec<u8>])| self.parse_snapshot(key, &info_after, now, &pair[0], &pair[1]);
        Ok(keys.iter().zip(replies[1..].chunks(2)).map(|pair| read(pair).map(Some)).collect())
    }

    /// Returns a request to store a message whose timestamp tells the time of an old server.
    pub(super) fn tick_request(&self) -> ApiRequest {
        plain(self.address.bucket.publish_subject(&self.address.bucket.clock()), "")
    }

    /// Returns a request for the last message under a subject. The leader of the stream answers it.
    pub(super) fn get(&self, subject: &str) -> ApiRequest {
        plain(self.address.bucket.stream_api("MSG.GET"), serde_json::json!({ "last_by_subj": subject }).to_string())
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
        let (liveness, liveness_sequence) = read_liveness(liveness, &clock, now)?;
        // A record that was deleted by hand leaves an empty message. A write replaces it like a record.
        let filled = value.as_ref().filter(|value| !value.payload.is_empty());
        let invalid =
            |why| RequestError::Invalid(no_record(key, &format!(" in bucket '{}'", self.address.bucket.name), &why));
        let stored = filled.map(|value| Record::decode(key, &value.payload).map_err(invalid)).transpose()?;
        let offset = filled.and_then(|value| clock_offset(&value.headers, &clock, now));
        let stored = stored.map(|stored| offset.map(|offset| converted(&stored, offset)).unwrap_or(stored));
        let version = Version {
            sequence: value.map_or(0, |value| value.sequence),
            liveness: liveness_sequence,
            stream: info.is_old_cluster().then_some(info.state.last_seq),
            clock,
        };
        Ok(Snapshot { is_converted: offset.is_some(), ..Snapshot::new(key, stored, liveness, now, version) })
    }
}

/// Returns the timestamp of the clock's last message, from the replies to [`NatsBackend::tick_request`] and to a request for that
/// message.
///
/// Returns `None` if the message was read before the server had stored the new one.
fn time_after_tick(replies: &[Vec<u8>]) -> Result<Option<Timestamp>, RequestError> {
    let [written, clock] = replies else { return Ok(None) };
    if written.is_empty() {
        return Ok(None);
    }
    let written = parse_write_reply(written)?;
    Ok(Value::parse(clock)?.filter(|clock| clock.sequence >= written.seq).map(|clock| clock.stored_at))
}
