//! Values of the bucket: the records of keys, and the liveness of their waiters.
//!
//! The headers of a value name the clock that its timestamps refer to.

use std::collections::HashMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::json;

use super::error::{ApiError, RequestError};
use super::schema;
use crate::model::{Key, LevelId, Record, RecordError, Timestamp};

/// Headers of a value: the leader whose clock its timestamps refer to, and the time of that clock when the value was
/// written, in microseconds.
const CLOCK_HEADER: &str = "Dlock-Clock";
const TIME_HEADER: &str = "Dlock-Now";

/// A stored message.
pub(super) struct Value {
    pub(super) sequence: u64,
    /// The leader's time when it stored the message.
    pub(super) stored_at: Timestamp,
    pub(super) headers: String,
    pub(super) payload: Vec<u8>,
}

/// A record as it was read, with the server's time.
pub(super) struct Snapshot {
    /// The sequence number of the message that holds the record, or zero if there is none.
    pub(super) sequence: u64,
    /// The sequence number of the last message in the stream. It is only set if a write must compare the whole stream.
    pub(super) stream_sequence: Option<u64>,
    /// The stored record, or `None` if the key has none.
    pub(super) stored: Option<Record>,
    pub(super) current: Record,
    pub(super) liveness: Liveness,
    /// Whether the timestamps were converted from the clock of another leader.
    pub(super) is_converted: bool,
    pub(super) now: Timestamp,
    pub(super) clock: String,
}

/// The liveness of the waiters for a key.
#[derive(Clone, Debug, Default)]
pub(super) struct Liveness {
    pub(super) expiries: HashMap<LevelId, Timestamp>,
    pub(super) sequence: u64,
}

impl Value {
    /// Parses the reply to a request for a message.
    ///
    /// Returns `None` if the message does not exist.
    pub(super) fn parse(reply: &[u8]) -> Result<Option<Self>, RequestError> {
        #[derive(Deserialize)]
        struct GetReply {
            error: Option<ApiError>,
            message: Option<Message>,
        }
        #[derive(Deserialize)]
        struct Message {
            seq: u64,
            time: String,
            #[serde(default)]
            hdrs: String,
            #[serde(default)]
            data: String,
        }
        let reply: GetReply = serde_json::from_slice(reply).map_err(|_| RequestError::Protocol)?;
        let message = match (reply.error, reply.message) {
            // Another client may be creating the bucket at this moment.
            (Some(error), _) if error.is_missing_message() || error.is_missing_stream() => return Ok(None),
            (Some(error), _) => return Err(error.into()),
            (None, message) => message.ok_or(RequestError::Protocol)?,
        };
        let bytes = |text: &str| BASE64_STANDARD.decode(text).map_err(|_| RequestError::Protocol);
        Ok(Some(Self {
            sequence: message.seq,
            stored_at: schema::parse_time(&message.time).ok_or(RequestError::Protocol)?,
            headers: String::from_utf8_lossy(&bytes(&message.hdrs)?).into_owned(),
            payload: bytes(&message.data)?,
        }))
    }

    pub(super) fn record(&self, key: &Key) -> Result<Record, RecordError> {
        Record::decode(key, &self.payload)
    }
}

impl Snapshot {
    /// Returns the record as an operation would find it, or `None` if the key has none.
    pub(super) fn into_record(self) -> Option<Record> {
        let now = self.now;
        self.stored.is_some().then(|| self.current.seen(&now))
    }

    /// Returns the headers of a write that replaces the message with this `sequence` number.
    ///
    /// The server refuses the write if the subject has changed since. With a `stream_sequence` it refuses the write if
    /// any subject of the stream has changed.
    pub(super) fn swap_headers(&self, stream: &str, sequence: u64, stream_sequence: Option<u64>) -> String {
        let last = stream_sequence.map_or_else(String::new, |last| format!("Nats-Expected-Last-Sequence: {last}\r\n"));
        format!(
            "NATS/1.0\r\nNats-Expected-Stream: {stream}\r\nNats-Expected-Last-Subject-Sequence: {sequence}\r\n{last}\
             {CLOCK_HEADER}: {}\r\n{TIME_HEADER}: {}\r\n\r\n",
            self.clock,
            self.now.micros()
        )
    }
}

impl Liveness {
    /// Reads the liveness of waiters from a message, and converts it to this `clock`.
    pub(super) fn read(value: Option<&Value>, clock: &str, now: Timestamp) -> Self {
        let Some(value) = value else { return Self::default() };
        let offset = clock_offset(&value.headers, clock, now).unwrap_or_default();
        let expiries: HashMap<String, serde_json::Value> = serde_json::from_slice(&value.payload).unwrap_or_default();
        // Skip a malformed entry, so that it does not hide those of other waiters.
        let entry = |(lease, until): (String, serde_json::Value)| {
            Some((LevelId::parse(&lease).ok()?, Timestamp::from_micros(until.as_u64()?).moved(offset)))
        };
        Self { expiries: expiries.into_iter().filter_map(entry).collect(), sequence: value.sequence }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let expiries: HashMap<String, u64> =
            self.expiries.iter().map(|(level, until)| (level.secret(), until.micros())).collect();
        json!(expiries).to_string().into_bytes()
    }

    /// Returns the entries that apply to the waiters in this record.
    ///
    /// An entry does not apply if the waiter has left the queue, or if its expiry in the record was set to an earlier
    /// time.
    pub(super) fn applicable(&self, record: &Record) -> HashMap<LevelId, Timestamp> {
        let applies = |lease: &LevelId, until: &Timestamp| {
            let waiter = record.queue.iter().find(|waiter| waiter.lease == *lease);
            waiter.and_then(|waiter| waiter.until).is_some_and(|own| own >= *until)
        };
        self.expiries
            .iter()
            .filter(|(lease, until)| applies(lease, until))
            .map(|(lease, until)| (*lease, *until))
            .collect()
    }

    /// Returns whether some entries do not apply to this record any more.
    pub(super) fn is_outdated_for(&self, record: &Record) -> bool {
        self.applicable(record).len() < self.expiries.len()
    }
}

/// Returns by how many microseconds the timestamps of a value must be moved if they refer to another clock than
/// `clock`.
///
/// Moved timestamps look as if the value had been written `now`. Returns `None` if the value refers to `clock`, or
/// names no clock.
pub(super) fn clock_offset(headers: &str, clock: &str, now: Timestamp) -> Option<i64> {
    let header = |name: &str| {
        let lines = headers.lines().filter_map(|line| line.split_once(':'));
        lines.filter(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim()).next()
    };
    let then: u64 = header(TIME_HEADER)?.parse().ok()?;
    (header(CLOCK_HEADER)? != clock).then(|| now.micros().wrapping_sub(then).cast_signed())
}

/// Returns a record of another leader with its timestamps moved by `offset`, the result of [`clock_offset`].
///
/// Pauses and minimum hold times keep their ends, or they would begin anew with each read until the record is written.
/// They only move if the clock of this leader is provably behind.
pub(super) fn converted(stored: &Record, offset: i64) -> Record {
    let mut record = stored.clone().moved(offset);
    for (holder, stored) in record.holders.iter_mut().zip(&stored.holders).filter(|_| offset > 0) {
        if holder.is_cooling() {
            holder.clone_from(stored);
        } else {
            holder.hold_until = stored.hold_until;
        }
    }
    record
}

#[cfg(test)]
mod tests {
    use super::clock_offset;
    use crate::model::Timestamp;

    #[test]
    fn timestamps_of_another_leader_are_moved_as_if_no_time_had_passed() {
        let headers = "NATS/1.0\r\nDlock-Clock: n1\r\nDlock-Now: 1000\r\n\r\n";
        assert_eq!(clock_offset(headers, "n1", Timestamp::from_micros(5000)), None);
        assert_eq!(clock_offset(headers, "n2", Timestamp::from_micros(5000)), Some(4000));
        assert_eq!(clock_offset(headers, "n2", Timestamp::from_micros(400)), Some(-600));
        assert_eq!(clock_offset("", "n2", Timestamp::from_micros(400)), None, "written by hand");
    }
}
