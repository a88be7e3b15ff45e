//! The requests to etcd, with the fields that dlock sets (etcd, `rpc.proto`).
//!
//! Each message can be encoded as protobuf for gRPC, and as JSON for the gateway. etcd declares keys as bytes, which
//! protobuf encodes like the text that they are here.

use std::marker::PhantomData;

use prost::{Message, Oneof};
use serde::Serialize;

use super::answer::{Alarms, Done, LeaseTtl, Members, Range, Status, Token, Txn};
use super::json::{bytes, number};

/// A method of etcd.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::store) struct Method {
    /// The path in the gateway, after `/v3/`.
    pub(super) gateway: &'static str,
    /// The path in gRPC, after `/etcdserverpb.`.
    pub(super) grpc: &'static str,
}

const RANGE: Method = Method { gateway: "kv/range", grpc: "KV/Range" };
const TXN: Method = Method { gateway: "kv/txn", grpc: "KV/Txn" };
pub(super) const WATCH: Method = Method { gateway: "watch", grpc: "Watch/Watch" };
pub(super) const GRANT: Method = Method { gateway: "lease/grant", grpc: "Lease/LeaseGrant" };
const REVOKE: Method = Method { gateway: "lease/revoke", grpc: "Lease/LeaseRevoke" };
const KEEP_ALIVE: Method = Method { gateway: "lease/keepalive", grpc: "Lease/LeaseKeepAlive" };
const TIME_TO_LIVE: Method = Method { gateway: "lease/timetolive", grpc: "Lease/LeaseTimeToLive" };
const AUTHENTICATE: Method = Method { gateway: "auth/authenticate", grpc: "Auth/Authenticate" };
const STATUS: Method = Method { gateway: "maintenance/status", grpc: "Maintenance/Status" };
const ALARM: Method = Method { gateway: "maintenance/alarm", grpc: "Maintenance/Alarm" };
const MEMBER_LIST: Method = Method { gateway: "cluster/member/list", grpc: "Cluster/MemberList" };

impl Method {
    /// Returns whether the answer is a stream of messages.
    pub(super) fn is_streamed(self) -> bool {
        self == WATCH || self == KEEP_ALIVE
    }
}

/// A message in a request.
pub(super) trait Body {
    fn to_protobuf(&self) -> Vec<u8>;
    fn to_json(&self) -> serde_json::Result<String>;
}

impl<T: Message + Serialize> Body for T {
    fn to_protobuf(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }
}

/// A method with its message: what a transport needs to know of a request.
pub(in crate::store) struct Call {
    pub(super) method: Method,
    pub(super) body: Box<dyn Body>,
}

/// A request whose answer is an `A`.
pub(in crate::store) struct Rpc<A> {
    pub(super) call: Call,
    answer: PhantomData<A>,
}

impl<A> Rpc<A> {
    /// Returns the same request for a caller that only needs to know whether it has failed.
    pub(in crate::store) fn without_answer(self) -> Rpc<Done> {
        Rpc { call: self.call, answer: PhantomData }
    }
}

fn request<A>(method: Method, body: impl Body + 'static) -> Rpc<A> {
    Rpc { call: Call { method, body: Box::new(body) }, answer: PhantomData }
}

#[derive(Message, Serialize)]
struct Empty {}

#[derive(Clone, Message, Serialize)]
struct RangeRequest {
    #[prost(string, tag = 1)]
    #[serde(with = "bytes")]
    key: String,
    #[prost(string, tag = 2)]
    #[serde(with = "bytes")]
    range_end: String,
    #[prost(uint32, tag = 3)]
    limit: u32,
    #[prost(int64, tag = 4)]
    #[serde(with = "number")]
    revision: i64,
    #[prost(bool, tag = 8)]
    keys_only: bool,
}

fn keys(from: &str, end: &str) -> RangeRequest {
    RangeRequest { key: from.into(), range_end: end.into(), ..RangeRequest::default() }
}

/// Returns a request for all keys from `from` up to `end`, with their values.
pub(in crate::store) fn range(from: &str, end: &str) -> Rpc<Range> {
    request(RANGE, keys(from, end))
}

/// Returns a request for the names of at most `limit` keys from `from` up to `end`.
pub(in crate::store) fn names_in(from: &str, end: &str, limit: u32) -> Rpc<Range> {
    request(RANGE, RangeRequest { limit, keys_only: true, ..keys(from, end) })
}

/// Returns a request for at most `limit` keys from `from` up to `end`, with their values.
pub(in crate::store) fn first(from: &str, end: &str, limit: u32) -> Rpc<Range> {
    request(RANGE, RangeRequest { limit, ..keys(from, end) })
}

/// Returns a request for a key as it was at `revision`.
pub(in crate::store) fn range_at(key: &str, revision: i64) -> Rpc<Range> {
    request(RANGE, RangeRequest { revision, ..keys(key, "") })
}

/// The condition of a transaction. Its operator is the default one, `EQUAL`.
#[derive(Clone, Message, Serialize)]
pub(in crate::store) struct Compare {
    #[prost(int32, tag = 2)]
    target: i32,
    #[prost(string, tag = 3)]
    #[serde(with = "bytes")]
    key: String,
    #[prost(oneof = "Expected", tags = "6, 8")]
    #[serde(flatten)]
    expected: Option<Expected>,
}

#[derive(Clone, Oneof, Serialize)]
#[serde(rename_all = "snake_case")]
enum Expected {
    #[prost(int64, tag = 6)]
    #[serde(with = "number")]
    ModRevision(i64),
    #[prost(int64, tag = 8)]
    #[serde(with = "number")]
    Lease(i64),
}

/// Returns the condition that a key was last written at `revision`, or that it does not exist if that is 0.
pub(in crate::store) fn revision_is(key: &str, revision: i64) -> Compare {
    const MOD: i32 = 2;
    Compare { target: MOD, key: key.into(), expected: Some(Expected::ModRevision(revision)) }
}

/// Returns the condition that a key is attached to this lease.
pub(in crate::store) fn lease_is(key: &str, lease: i64) -> Compare {
    const LEASE: i32 = 4;
    Compare { target: LEASE, key: key.into(), expected: Some(Expected::Lease(lease)) }
}

/// An operation in a transaction.
#[derive(Clone, Message, Serialize)]
pub(in crate::store) struct Operation {
    #[prost(oneof = "OperationKind", tags = "1, 2, 3")]
    #[serde(flatten)]
    kind: Option<OperationKind>,
}

#[derive(Clone, Oneof, Serialize)]
enum OperationKind {
    #[prost(message, tag = 1)]
    #[serde(rename = "request_range")]
    Range(RangeRequest),
    #[prost(message, tag = 2)]
    #[serde(rename = "request_put")]
    Put(PutRequest),
    #[prost(message, tag = 3)]
    #[serde(rename = "request_delete_range")]
    Delete(DeleteRangeRequest),
}

#[derive(Clone, Message, Serialize)]
struct PutRequest {
    #[prost(string, tag = 1)]
    #[serde(with = "bytes")]
    key: String,
    #[prost(bytes, tag = 2)]
    #[serde(with = "bytes")]
    value: Vec<u8>,
    #[prost(int64, tag = 3)]
    #[serde(with = "number")]
    lease: i64,
}

#[derive(Clone, Message, Serialize)]
struct DeleteRangeRequest {
    #[prost(string, tag = 1)]
    #[serde(with = "bytes")]
    key: String,
    #[prost(string, tag = 2)]
    #[serde(with = "bytes")]
    range_end: String,
}

/// Returns the operation that reads all keys from `from` up to `end`.
pub(in crate::store) fn read_all(from: &str, end: &str) -> Operation {
    Operation { kind: Some(OperationKind::Range(keys(from, end))) }
}

/// Returns the operation that writes a key, and attaches it to a lease if there is one.
pub(in crate::store) fn put(key: &str, value: &[u8], lease: Option<i64>) -> Operation {
    let put = PutRequest { key: key.into(), value: value.into(), lease: lease.unwrap_or_default() };
    Operation { kind: Some(OperationKind::Put(put)) }
}

pub(in crate::store) fn delete(key: &str) -> Operation {
    delete_all(key, "")
}

/// Returns the operation that deletes all keys from `from` up to `end`.
pub(in crate::store) fn delete_all(from: &str, end: &str) -> Operation {
    Operation { kind: Some(OperationKind::Delete(DeleteRangeRequest { key: from.into(), range_end: end.into() })) }
}

#[derive(Message, Serialize)]
struct TxnRequest {
    #[prost(message, repeated, tag = 1)]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = 2)]
    success: Vec<Operation>,
    #[prost(message, repeated, tag = 3)]
    failure: Vec<Operation>,
}

/// Returns a transaction that applies all operations in `success` if `compare` is true, and `failure` if not.
pub(in crate::store) fn txn(compare: Compare, success: Vec<Operation>, failure: Operation) -> Rpc<Txn> {
    request(TXN, TxnRequest { compare: vec![compare], success, failure: vec![failure] })
}

/// Returns a transaction that applies one operation, either always or if `compare` is true.
pub(in crate::store) fn conditional(compare: Option<Compare>, operation: Operation) -> Rpc<Txn> {
    request(TXN, TxnRequest { compare: Vec::from_iter(compare), success: vec![operation], failure: Vec::new() })
}

#[derive(Message, Serialize)]
#[serde(rename_all = "UPPERCASE")]
struct LeaseGrantRequest {
    #[prost(uint64, tag = 1)]
    ttl: u64,
    #[prost(int64, tag = 2)]
    #[serde(with = "number")]
    id: i64,
}

#[derive(Message, Serialize)]
struct LeaseRequest {
    #[prost(int64, tag = 1)]
    #[serde(rename = "ID", with = "number")]
    id: i64,
}

/// Returns a request that creates a lease with this id.
pub(in crate::store) fn grant(id: i64, seconds: u64) -> Rpc<Done> {
    request(GRANT, LeaseGrantRequest { ttl: seconds, id })
}

/// Returns a request that ends a lease and deletes the keys that are attached to it.
pub(in crate::store) fn revoke(id: i64) -> Rpc<Done> {
    request(REVOKE, LeaseRequest { id })
}

/// Returns a request that renews a lease.
pub(in crate::store) fn keep_alive(id: i64) -> Rpc<LeaseTtl> {
    request(KEEP_ALIVE, LeaseRequest { id })
}

/// Returns a request for the remaining time of a lease.
pub(in crate::store) fn time_to_live(id: i64) -> Rpc<LeaseTtl> {
    request(TIME_TO_LIVE, LeaseRequest { id })
}

/// The message that starts a watch.
#[derive(Message, Serialize)]
pub(in crate::store) struct Watch {
    #[prost(message, required, tag = 1)]
    create_request: WatchCreateRequest,
}

#[derive(Message, Serialize)]
struct WatchCreateRequest {
    #[prost(string, tag = 1)]
    #[serde(with = "bytes")]
    key: String,
    #[prost(string, tag = 2)]
    #[serde(with = "bytes")]
    range_end: String,
    #[prost(int64, tag = 3)]
    #[serde(with = "number")]
    start_revision: i64,
    #[prost(int32, repeated, tag = 5)]
    filters: Vec<i32>,
}

/// Returns the message that starts to watch a key, or all keys up to `end`.
///
/// The watch starts at `revision`, or at the current one if that is 0. With `deletes_only` it does not report writes.
pub(in crate::store) fn watch(key: &str, end: Option<&str>, revision: i64, deletes_only: bool) -> Watch {
    const NOPUT: i32 = 0;
    let (range_end, filters) = (end.unwrap_or_default().into(), Vec::from_iter(deletes_only.then_some(NOPUT)));
    Watch { create_request: WatchCreateRequest { key: key.into(), range_end, start_revision: revision, filters } }
}

#[derive(Message, Serialize)]
#[prost(skip_debug)]
struct AuthenticateRequest {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(string, tag = 2)]
    password: String,
}

pub(super) fn authenticate(user: &str, password: &str) -> Rpc<Token> {
    request(AUTHENTICATE, AuthenticateRequest { name: user.into(), password: password.into() })
}

pub(in crate::store) fn status() -> Rpc<Status> {
    request(STATUS, Empty {})
}

/// Returns a request for the alarms that are raised. `GET` is the default action of this method.
pub(in crate::store) fn alarms() -> Rpc<Alarms> {
    request(ALARM, Empty {})
}

pub(in crate::store) fn members() -> Rpc<Members> {
    request(MEMBER_LIST, Empty {})
}

#[cfg(test)]
mod tests {
    use super::{conditional, grant, put, revision_is};

    #[test]
    fn a_request_has_the_fields_of_etcd() {
        assert_eq!(grant(300, 24).call.body.to_protobuf(), [0x08, 24, 0x10, 0xac, 0x02]);
        let txn = conditional(Some(revision_is("a", 0)), put("a", b"", None)).call.body;
        assert_eq!(txn.to_protobuf(), [0x0a, 7, 0x10, 2, 0x1a, 1, b'a', 0x30, 0, 0x12, 5, 0x12, 3, 0x0a, 1, b'a']);
        let json = concat!(
            r#"{"compare":[{"target":2,"key":"YQ==","mod_revision":"0"}],"#,
            r#""success":[{"request_put":{"key":"YQ==","value":"","lease":"0"}}],"failure":[]}"#
        );
        assert_eq!(txn.to_json().expect("JSON"), json);
    }
}
