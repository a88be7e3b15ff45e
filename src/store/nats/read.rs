//! Lists the keys, and reads records together with the time of the stream's leader.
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
//!
//! # New buckets
//! A single server of version 2.9.10 crashes on a request for a message of a bucket that it is still creating. Clients that
//! start at once on a new store would cause that. So on single servers before 2.10, each connection checks that the bucket is
//! complete before it reads. The check goes along with the login, so a bucket in use costs no further round trip.
//!
//! If a user deletes the bucket, the next read on each open connection comes without a check.

use serde_json::json;

use super::error::{RequestError, ServerError};
use super::schema::{self, StreamInfo};
use super::value::{Snapshot, Value, Version, clock_offset, converted, parse_write_reply, read_liveness};
use super::wire::connection::{ApiRequest, Connection, ServerInfo, plain};
use super::{NatsBackend, address};
use crate::codes::log_warn_if_new;
use crate::model::{Key, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::api::error::no_record;
use crate::store::engine::Read;
use crate::store::{Cx, Page};

/// The number of subjects by which a page overlaps the last one.
const OVERLAP: usize = 1000;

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
    fn tick_request(&self) -> ApiRequest {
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

    /// Returns the request for the state of the bucket, or `None` if reads on this server need no check.
    pub(super) fn creation_check(&self, server: &ServerInfo) -> Option<ApiRequest> {
        server.is_old_and_single().then(|| schema::info_request(&self.address))
    }

    /// Receives the reply to the [`Self::creation_check`] of a login. If it is an error, the next read asks again and reports it.
    pub(super) fn finish_login(&self, connection: &mut Connection, until: BootInstant) -> Result<(), RequestError> {
        if let Some(reply) = connection.first_reply(until)? {
            let info = schema::parse_info(&reply, &self.address);
            connection.bucket_is_complete = matches!(info, Ok(Some(info)) if info.state.last_seq > 0);
        }
        Ok(())
    }

    /// Returns whether the bucket may be read. If not, it is missing or still being created.
    ///
    /// To find out, this may write a message. The server answers writes only after it has set up the bucket.
    fn may_read_bucket(&self, connection: &mut Connection, until: BootInstant) -> Result<bool, RequestError> {
        if connection.bucket_is_complete {
            return Ok(true);
        }
        let Some(check) = self.creation_check(&connection.info) else { return Ok(true) };
        let exists = |info: &[u8]| matches!(schema::parse_info(info, &self.address), Ok(Some(_)));
        let replies = connection.request_with(&[check], &[self.tick_request()], exists, until)?;
        let Some(info) = schema::parse_info(&replies[0], &self.address)? else { return Ok(false) };
        connection.bucket_is_complete = info.state.last_seq > 0 || !replies[1].is_empty();
        Ok(connection.bucket_is_complete)
    }

    /// Returns a page of the keys. `from` has the offset at which the last page has ended, and its last subject.
    ///
    /// The server sorts the subjects, and returns up to 100,000 from an offset on. A deletion moves all later subjects forward.
    /// So a page has to begin with a subject that the last one had, or else some may be missing between the two.
    pub(super) fn list_subjects(
        &self,
        cx: Cx,
        connection: &mut Connection,
        from: Option<&str>,
    ) -> Result<Page, RequestError> {
        let (end, last) = from.and_then(|from| from.split_once(' ')).unwrap_or_default();
        let mut offset: usize = end.parse().unwrap_or_default();
        let (bucket, prefix) = (&self.address.bucket, self.address.bucket.records());
        let info = loop {
            offset = offset.saturating_sub(OVERLAP);
            let request = json!({ "subjects_filter": format!("{prefix}>"), "offset": offset }).to_string();
            let request = plain(bucket.stream_api("INFO"), request);
            let reply = &connection.request(&[request], self.end_of_read(cx.end()))?[0];
            let info = schema::parse_info(reply, &self.address)?.unwrap_or_default();
            if offset == 0 || info.state.subjects.keys().next().is_some_and(|first| first.as_str() <= last) {
                break info;
            }
        };
        let subjects = info.state.subjects;
        let end = offset + subjects.len();
        let next = subjects.keys().next_back().filter(|_| end < info.total).map(|last| format!("{end} {last}"));
        let mut keys = Vec::new();
        for subject in subjects.into_keys().filter(|subject| subject.as_str() > last) {
            match subject.strip_prefix(&prefix).and_then(address::decode_key) {
                Some(key) => keys.push(key),
                None => log_warn_if_new!(ForeignEntry, "'{subject}' in bucket '{}' is not a valid key", bucket.name),
            }
        }
        Ok(Page::new(keys, next))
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
