//! Values of the bucket, and the conditional writes of them: the records of keys, and the liveness of their waiters.
//!
//! The headers of a value name the clock that its timestamps refer to.

use std::collections::HashMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::json;

use super::error::{ApiError, RequestError, ServerError};
use super::schema;
use super::wire::connection::{ApiRequest, Connection};
use crate::model::{Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::engine::{self, Liveness, parse_liveness};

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

/// What a write of a record has to find unchanged.
#[derive(Clone)]
pub(in crate::store) struct Version {
    /// The sequence number of the message that holds the record, or zero if there is none.
    pub(super) sequence: u64,
    /// The same for the liveness of its waiters.
    pub(super) liveness: u64,
    /// The sequence number of the last message in the stream. It is only set if a write must compare the whole stream.
    pub(super) stream: Option<u64>,
    /// The leader whose clock the timestamps refer to.
    pub(super) clock: String,
}

pub(super) type Snapshot = engine::Snapshot<Version>;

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
}

/// Returns the headers of a write that is based on a snapshot, and replaces the message with this `sequence` number.
///
/// The server refuses the write if the subject has changed since. With a `stream_sequence` it refuses the write if any
/// subject of the stream has changed.
pub(super) fn swap_headers(snapshot: &Snapshot, stream: &str, sequence: u64, stream_sequence: Option<u64>) -> String {
    let last = stream_sequence.map_or_else(String::new, |last| format!("Nats-Expected-Last-Sequence: {last}\r\n"));
    format!(
        "NATS/1.0\r\nNats-Expected-Stream: {stream}\r\nNats-Expected-Last-Subject-Sequence: {sequence}\r\n{last}\
         {CLOCK_HEADER}: {}\r\n{TIME_HEADER}: {}\r\n\r\n",
        snapshot.version.clock,
        snapshot.now.micros()
    )
}

/// Parses the liveness of waiters, and converts it to this `clock`. Returns the sequence number of its message, too.
pub(super) fn read_liveness(reply: &[u8], clock: &str, now: Timestamp) -> Result<(Liveness, u64), RequestError> {
    let Some(value) = Value::parse(reply)? else { return Ok(Default::default()) };
    let offset = clock_offset(&value.headers, clock, now).unwrap_or_default();
    let expiries = parse_liveness(&value.payload).into_iter().map(|(level, until)| (level, until.moved(offset)));
    Ok((expiries.collect(), value.sequence))
}

pub(super) fn encode_liveness(liveness: &Liveness) -> Vec<u8> {
    let expiries: HashMap<String, u64> =
        liveness.iter().map(|(level, until)| (level.secret(), until.micros())).collect();
    json!(expiries).to_string().into_bytes()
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

/// The reply to a write.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct WriteReply {
    error: Option<ApiError>,
    pub(super) seq: u64,
}

/// Sends a conditional write, and returns the sequence number of the new message.
///
/// Returns `None` if another client has written in the meantime.
pub(super) fn swap(
    connection: &mut Connection,
    request: ApiRequest,
    until: BootInstant,
) -> Result<Option<u64>, RequestError> {
    parse_swap_reply(&connection.request(&[request], until)?[0])
}

/// Parses the reply to a conditional write; see [`swap`].
pub(super) fn parse_swap_reply(reply: &[u8]) -> Result<Option<u64>, RequestError> {
    match parse_write_reply(reply) {
        Err(RequestError::Server(ServerError::Refused(error))) if error.is_lost_swap() => Ok(None),
        written => written.map(|reply| Some(reply.seq)),
    }
}

/// Parses the reply to a write.
pub(super) fn parse_write_reply(reply: &[u8]) -> Result<WriteReply, RequestError> {
    let mut written: WriteReply = serde_json::from_slice(reply).map_err(|_| RequestError::Protocol)?;
    match written.error.take() {
        Some(error) => Err(error.into()),
        None => Ok(written),
    }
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
