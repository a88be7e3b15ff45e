//! The requests and answers of etcd, in the JSON of its gateway (etcd, `rpc.proto`). Bytes are in base64, and 64-bit numbers
//! are text.

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::store::net::into_text;

/// A request to the gateway.
#[derive(Clone, Debug)]
pub(in crate::store) struct Request {
    pub(in crate::store) path: &'static str,
    pub(in crate::store) body: Value,
}

/// The header of every answer.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Header {
    #[serde(deserialize_with = "number")]
    pub(in crate::store) revision: i64,
    #[serde(deserialize_with = "unsigned")]
    pub(in crate::store) cluster_id: u64,
    #[serde(deserialize_with = "unsigned")]
    pub(in crate::store) member_id: u64,
    #[serde(deserialize_with = "unsigned")]
    pub(in crate::store) raft_term: u64,
}

/// An etcd key with its value.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Kv {
    #[serde(deserialize_with = "text")]
    pub(in crate::store) key: String,
    #[serde(deserialize_with = "text")]
    pub(in crate::store) value: String,
    #[serde(deserialize_with = "number")]
    pub(in crate::store) mod_revision: i64,
    #[serde(deserialize_with = "number")]
    pub(in crate::store) lease: i64,
}

/// The answer to a range request.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Range {
    pub(in crate::store) header: Header,
    pub(in crate::store) kvs: Vec<Kv>,
    pub(in crate::store) more: bool,
}

/// The answer to a transaction.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Txn {
    pub(in crate::store) header: Header,
    pub(in crate::store) succeeded: bool,
    pub(in crate::store) responses: Vec<OperationResult>,
}

/// The result of one operation in a transaction.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::store) struct OperationResult {
    pub(in crate::store) response_range: Range,
}

/// The remaining time of an etcd lease.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::store) struct LeaseTtl {
    /// In whole seconds; zero or less if the lease has ended.
    #[serde(rename = "TTL", deserialize_with = "number")]
    pub(in crate::store) ttl: i64,
    /// The duration that the lease was granted for, in seconds.
    #[serde(rename = "grantedTTL", deserialize_with = "number")]
    pub(in crate::store) granted: i64,
}

/// A message in a stream of answers.
#[derive(Clone, Debug, Deserialize)]
pub(in crate::store) struct Streamed<T> {
    pub(in crate::store) result: Option<T>,
    pub(in crate::store) error: Option<Value>,
}

/// A message of a watch.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::store) struct WatchMessage {
    pub(in crate::store) header: Header,
    pub(in crate::store) canceled: bool,
    pub(in crate::store) created: bool,
    pub(in crate::store) cancel_reason: String,
    #[serde(deserialize_with = "number")]
    pub(in crate::store) compact_revision: i64,
    pub(in crate::store) events: Vec<Event>,
}

/// A change of an etcd key.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Event {
    /// Empty if the key was written.
    r#type: String,
    pub(in crate::store) kv: Kv,
}

impl Event {
    /// Returns whether the key was deleted, or has ended with its lease.
    pub(in crate::store) fn is_delete(&self) -> bool {
        self.r#type == "DELETE"
    }
}

/// A refusal by the server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::store) struct Refusal {
    /// The status code of gRPC.
    pub(in crate::store) code: i64,
    pub(in crate::store) message: String,
}

/// Returns a transaction that applies all operations in `success` if `compare` is true, and reads a range of keys if
/// not.
pub(in crate::store) fn txn(compare: &Value, success: &[Value], (from, end): (&str, &str)) -> Request {
    let read = json!({ "request_range": range(from, end).body });
    Request { path: "/v3/kv/txn", body: json!({ "compare": [compare], "success": success, "failure": [read] }) }
}

/// Returns a transaction that applies one operation, either always or if `compare` is true.
pub(in crate::store) fn conditional(compare: Option<&Value>, operation: &Value) -> Request {
    let compare: Vec<&Value> = compare.into_iter().collect();
    Request { path: "/v3/kv/txn", body: json!({ "compare": compare, "success": [operation] }) }
}

/// Returns the condition that a key was last written at `revision`, or that it does not exist if that is 0.
pub(in crate::store) fn revision_is(key: &str, revision: i64) -> Value {
    json!({ "key": encode(key), "target": "MOD", "result": "EQUAL", "mod_revision": revision.to_string() })
}

/// Returns the operation that writes a key, and attaches it to a lease if there is one.
pub(in crate::store) fn put(key: &str, value: &[u8], lease: Option<i64>) -> Value {
    let lease = lease.unwrap_or_default().to_string();
    json!({ "request_put": { "key": encode(key), "value": BASE64_STANDARD.encode(value), "lease": lease } })
}

pub(in crate::store) fn delete(key: &str) -> Value {
    json!({ "request_delete_range": { "key": encode(key) } })
}

/// Returns the operation that deletes all keys from `from` up to `end`.
pub(in crate::store) fn delete_all(from: &str, end: &str) -> Value {
    json!({ "request_delete_range": { "key": encode(from), "range_end": encode(end) } })
}

/// Returns a request for all keys from `from` up to `end`, with their values.
pub(in crate::store) fn range(from: &str, end: &str) -> Request {
    Request { path: "/v3/kv/range", body: json!({ "key": encode(from), "range_end": encode(end) }) }
}

/// Returns a request for the names of at most `limit` keys from `from` up to `end`.
pub(in crate::store) fn names_in(from: &str, end: &str, limit: u32) -> Request {
    let body = json!({ "key": encode(from), "range_end": encode(end), "keys_only": true, "limit": limit.to_string() });
    Request { path: "/v3/kv/range", body }
}

/// Returns a request for at most `limit` keys from `from` up to `end`, with their values.
pub(in crate::store) fn first(from: &str, end: &str, limit: u32) -> Request {
    let body = json!({ "key": encode(from), "range_end": encode(end), "limit": limit.to_string() });
    Request { path: "/v3/kv/range", body }
}

/// Returns a request for a key as it was at `revision`.
pub(in crate::store) fn range_at(key: &str, revision: i64) -> Request {
    Request { path: "/v3/kv/range", body: json!({ "key": encode(key), "revision": revision.to_string() }) }
}

/// Returns a request that creates a lease with this id.
pub(in crate::store) fn grant(id: i64, seconds: u64) -> Request {
    Request { path: "/v3/lease/grant", body: json!({ "ID": id.to_string(), "TTL": seconds.to_string() }) }
}

/// Returns a request that ends a lease and deletes the keys that are attached to it.
pub(in crate::store) fn revoke(id: i64) -> Request {
    Request { path: "/v3/lease/revoke", body: json!({ "ID": id.to_string() }) }
}

/// Returns a request that renews a lease. The answer is a stream.
pub(in crate::store) fn keep_alive(id: i64) -> Request {
    Request { path: "/v3/lease/keepalive", body: json!({ "ID": id.to_string() }) }
}

/// Returns a request for the remaining time of a lease.
pub(in crate::store) fn time_to_live(id: i64) -> Request {
    Request { path: "/v3/lease/timetolive", body: json!({ "ID": id.to_string() }) }
}

/// Returns a request to watch a key, or all keys up to `end`.
///
/// The watch starts at `revision`, or at the current one if that is 0. With `deletes_only` it does not report writes.
pub(in crate::store) fn watch(key: &str, end: Option<&str>, revision: i64, deletes_only: bool) -> Value {
    let mut create = json!({ "key": encode(key), "start_revision": revision.to_string() });
    if let Some(end) = end {
        create["range_end"] = encode(end).into();
    }
    if deletes_only {
        create["filters"] = json!(["NOPUT"]);
    }
    json!({ "create_request": create })
}

fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Reads a number that the gateway sends as a number or as text.
struct NumberOrText<T>(PhantomData<T>);

impl<T: FromStr<Err: fmt::Display> + TryFrom<u64> + TryFrom<i64>> Visitor<'_> for NumberOrText<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a number")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        T::try_from(number).map_err(|_| E::invalid_value(Unexpected::Unsigned(number), &self))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        T::try_from(number).map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))
    }
}

fn number<'de, D: Deserializer<'de>>(from: D) -> Result<i64, D::Error> {
    from.deserialize_any(NumberOrText(PhantomData))
}

fn unsigned<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    from.deserialize_any(NumberOrText(PhantomData))
}

/// Decodes base64. Invalid UTF-8, which dlock never writes, is replaced.
fn text<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let encoded = String::deserialize(from)?;
    let bytes = BASE64_STANDARD.decode(encoded).map_err(serde::de::Error::custom)?;
    Ok(into_text(bytes))
}

#[cfg(test)]
mod tests {
    use super::{LeaseTtl, Range, Refusal, Streamed, WatchMessage};

    #[test]
    fn answers_are_read_as_the_gateway_writes_them() {
        let text = r#"{"header":{"member_id":"13668033151171901709","revision":"203","raft_term":"2"},
            "kvs":[{"key":"YQ==","mod_revision":"7","value":"Yg==","lease":"77"}],"count":"1"}"#;
        let range: Range = serde_json::from_str(text).expect("an answer");
        let kv = &range.kvs[0];
        assert_eq!((range.header.revision, range.header.raft_term, range.more), (203, 2, false));
        assert_eq!((&*kv.key, &*kv.value, kv.mod_revision, kv.lease), ("a", "b", 7, 77));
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
    }
}
