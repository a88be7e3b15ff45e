//! The answers of etcd, with the fields that dlock reads (etcd, `rpc.proto` and `kv.proto`).

use std::borrow::Cow;

use prost::{Enumeration, Message};
use serde::Deserialize;

use super::json::{bytes, name, number};

/// An answer that only tells that the request has succeeded.
#[derive(Message, Deserialize)]
pub(in crate::store) struct Done {}

/// The header of every answer.
#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Header {
    #[prost(uint64, tag = 1)]
    #[serde(with = "number")]
    pub(in crate::store) cluster_id: u64,
    #[prost(uint64, tag = 2)]
    #[serde(with = "number")]
    pub(in crate::store) member_id: u64,
    #[prost(int64, tag = 3)]
    #[serde(with = "number")]
    pub(in crate::store) revision: i64,
    #[prost(uint64, tag = 4)]
    #[serde(with = "number")]
    pub(in crate::store) raft_term: u64,
}

/// An etcd key with its value.
#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Kv {
    #[prost(bytes, tag = 1)]
    #[serde(with = "bytes")]
    key: Vec<u8>,
    #[prost(int64, tag = 3)]
    #[serde(with = "number")]
    pub(in crate::store) mod_revision: i64,
    #[prost(bytes, tag = 5)]
    #[serde(with = "bytes")]
    value: Vec<u8>,
    #[prost(int64, tag = 6)]
    #[serde(with = "number")]
    pub(in crate::store) lease: i64,
}

impl Kv {
    pub(in crate::store) fn key(&self) -> Cow<'_, str> {
        text(&self.key)
    }

    pub(in crate::store) fn value(&self) -> Cow<'_, str> {
        text(&self.value)
    }
}

/// Converts bytes to text. Invalid UTF-8, which dlock never writes, is replaced.
fn text(bytes: &[u8]) -> Cow<'_, str> {
    // For a long record, the strict conversion is much faster.
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// The answer to a range request.
#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Range {
    #[prost(message, required, tag = 1)]
    pub(in crate::store) header: Header,
    #[prost(message, repeated, tag = 2)]
    pub(in crate::store) kvs: Vec<Kv>,
    #[prost(bool, tag = 3)]
    pub(in crate::store) more: bool,
}

/// The answer to a transaction.
#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Txn {
    #[prost(message, required, tag = 1)]
    pub(in crate::store) header: Header,
    #[prost(bool, tag = 2)]
    pub(in crate::store) succeeded: bool,
    #[prost(message, repeated, tag = 3)]
    pub(in crate::store) responses: Vec<OperationResult>,
}

/// The result of one operation in a transaction.
#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct OperationResult {
    #[prost(message, required, tag = 1)]
    pub(in crate::store) response_range: Range,
}

/// The remaining time of an etcd lease.
#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct LeaseTtl {
    /// In whole seconds; zero or less if the lease has ended.
    #[prost(int64, tag = 3)]
    #[serde(rename = "TTL", with = "number")]
    pub(in crate::store) ttl: i64,
    /// The duration that the lease was granted for, in seconds.
    #[prost(int64, tag = 4)]
    #[serde(rename = "grantedTTL", with = "number")]
    pub(in crate::store) granted: i64,
}

/// A message of a watch.
#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct WatchMessage {
    #[prost(message, required, tag = 1)]
    pub(in crate::store) header: Header,
    #[prost(bool, tag = 3)]
    pub(in crate::store) created: bool,
    #[prost(bool, tag = 4)]
    pub(in crate::store) canceled: bool,
    #[prost(int64, tag = 5)]
    #[serde(with = "number")]
    pub(in crate::store) compact_revision: i64,
    #[prost(string, tag = 6)]
    pub(in crate::store) cancel_reason: String,
    #[prost(message, repeated, tag = 11)]
    pub(in crate::store) events: Vec<Event>,
}

/// A change of an etcd key.
#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Event {
    #[prost(enumeration = "EventType", tag = 1)]
    #[serde(rename = "type", deserialize_with = "name::<EventType, _>")]
    kind: i32,
    #[prost(message, required, tag = 2)]
    pub(in crate::store) kv: Kv,
}

#[derive(Clone, Copy, Debug, PartialEq, Enumeration, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum EventType {
    Put = 0,
    Delete = 1,
}

impl Event {
    /// Returns whether the key was deleted, or has ended with its lease.
    pub(in crate::store) fn is_delete(&self) -> bool {
        self.kind() == EventType::Delete
    }
}

/// The answer to a login.
#[derive(Message, Deserialize)]
#[prost(skip_debug)]
pub(in crate::store) struct Token {
    #[prost(string, tag = 2)]
    pub(in crate::store) token: String,
}

/// The state of one member.
#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Status {
    #[prost(string, optional, tag = 2)]
    pub(in crate::store) version: Option<String>,
    /// In bytes.
    #[prost(int64, tag = 3)]
    #[serde(rename = "dbSize", with = "number")]
    pub(in crate::store) db_size: i64,
    #[prost(uint64, tag = 4)]
    #[serde(with = "number")]
    pub(in crate::store) leader: u64,
}

#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Members {
    #[prost(message, repeated, tag = 2)]
    pub(in crate::store) members: Vec<Member>,
}

#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Member {
    #[prost(uint64, tag = 1)]
    #[serde(rename = "ID", with = "number")]
    pub(in crate::store) id: u64,
    /// Empty until the member has started.
    #[prost(string, tag = 2)]
    pub(in crate::store) name: String,
}

#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Alarms {
    #[prost(message, repeated, tag = 2)]
    pub(in crate::store) alarms: Vec<Alarm>,
}

#[derive(Message, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Alarm {
    #[prost(enumeration = "AlarmType", tag = 2)]
    #[serde(deserialize_with = "name::<AlarmType, _>")]
    alarm: i32,
}

#[derive(Clone, Copy, Debug, Enumeration, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum AlarmType {
    None = 0,
    NoSpace = 1,
    Corrupt = 2,
    #[serde(other)]
    Unknown = -1,
}

impl Alarm {
    /// Returns the name that etcd has for the alarm, or `None` if none is raised.
    pub(in crate::store) fn name(&self) -> Option<&'static str> {
        match AlarmType::try_from(self.alarm) {
            Ok(AlarmType::None) => None,
            Ok(AlarmType::NoSpace) => Some("NOSPACE"),
            Ok(AlarmType::Corrupt) => Some("CORRUPT"),
            Ok(AlarmType::Unknown) | Err(_) => Some("UNKNOWN"),
        }
    }
}

/// A refusal by the server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Refusal {
    /// The status code of gRPC. In a stream, the gateway of etcd 3.4 and 3.5 has another name for it.
    #[serde(alias = "grpc_code")]
    pub(in crate::store) code: i64,
    pub(in crate::store) message: String,
}

/// A message in a stream of the gateway.
#[derive(Deserialize)]
pub(super) struct Streamed<T> {
    pub(super) result: Option<T>,
    pub(super) error: Option<Refusal>,
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::{LeaseTtl, Range, Refusal, Streamed, WatchMessage};

    #[test]
    fn answers_are_read_as_the_gateway_writes_them() {
        let text = r#"{"header":{"member_id":"13668033151171901709","revision":"203","raft_term":"2"},
            "kvs":[{"key":"YQ==","mod_revision":"7","value":"Yg==","lease":"77"}],"count":"1"}"#;
        let range: Range = serde_json::from_str(text).expect("an answer");
        let kv = &range.kvs[0];
        assert_eq!((range.header.revision, range.header.raft_term, range.more), (203, 2, false));
        assert_eq!((&*kv.key(), &*kv.value(), kv.mod_revision, kv.lease), ("a", "b", 7, 77));
        let streamed: Streamed<LeaseTtl> = serde_json::from_str(r#"{"result":{"ID":"78"}}"#).expect("an answer");
        assert_eq!(streamed.result.map(|lease| lease.ttl), Some(0), "of a lease that has ended");
        let lease: LeaseTtl = serde_json::from_str(r#"{"ID":"78","TTL":"-1"}"#).expect("an answer");
        assert_eq!(lease.ttl, -1);
        let text =
            r#"{"result":{"events":[{"type":"DELETE","kv":{"key":"YQ==","mod_revision":"9"}},{"kv":{"key":"Yg=="}}]}}"#;
        let message: Streamed<WatchMessage> = serde_json::from_str(text).expect("an answer");
        let events = message.result.expect("a result").events;
        assert_eq!(events.iter().map(super::Event::is_delete).collect::<Vec<_>>(), [true, false]);
        let text =
            r#"{"error":"etcdserver: lease already exists","message":"etcdserver: lease already exists","code":9}"#;
        assert_eq!(serde_json::from_str::<Refusal>(text).expect("a refusal").code, 9);
        let text = r#"{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: no leader"}}"#;
        let message: Streamed<WatchMessage> = serde_json::from_str(text).expect("an answer");
        assert_eq!(message.error.map(|refusal| refusal.code), Some(14));
    }

    #[test]
    fn a_key_that_is_no_text_does_not_spoil_an_answer() {
        let bytes = [0x12, 6, 0x0a, 2, b'a', 0xff, 0x18, 7];
        let range = Range::decode(&bytes[..]).expect("an answer");
        assert_eq!((&*range.kvs[0].key(), range.kvs[0].mod_revision), ("a\u{fffd}", 7));
    }
}
