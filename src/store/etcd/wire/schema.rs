//! The methods of etcd that dlock uses, and the fields of their messages that matter to it (etcd, `rpc.proto` and
//! `kv.proto`).

use serde_json::Value;

use super::protobuf::Type::{Bytes, Flag, Many, Message, Named, Signed, Text, Unsigned};
use super::protobuf::{Field, decode, encode};

/// A method of etcd.
pub(in crate::store) struct Method {
    /// Its path in the JSON gateway.
    path: &'static str,
    /// Its path in gRPC.
    pub(in crate::store) grpc_path: &'static str,
    request: &'static [Field],
    answer: &'static [Field],
}

const HEADER: &[Field] =
    &[(1, "cluster_id", Unsigned), (2, "member_id", Unsigned), (3, "revision", Signed), (4, "raft_term", Unsigned)];

const KV: &[Field] = &[(1, "key", Bytes), (3, "mod_revision", Signed), (5, "value", Bytes), (6, "lease", Signed)];

const RANGE: &[Field] = &[
    (1, "key", Bytes),
    (2, "range_end", Bytes),
    (3, "limit", Signed),
    (4, "revision", Signed),
    (8, "keys_only", Flag),
];

const RANGE_ANSWER: &[Field] = &[(1, "header", Message(HEADER)), (2, "kvs", Many(&Message(KV))), (3, "more", Flag)];

const OPERATION: &[Field] = &[
    (1, "request_range", Message(RANGE)),
    (2, "request_put", Message(&[(1, "key", Bytes), (2, "value", Bytes), (3, "lease", Signed)])),
    (3, "request_delete_range", Message(&[(1, "key", Bytes), (2, "range_end", Bytes)])),
];

const COMPARE: &[Field] = &[
    (1, "result", Named(&["EQUAL"])),
    (2, "target", Named(&["VERSION", "CREATE", "MOD"])),
    (3, "key", Bytes),
    (6, "mod_revision", Signed),
];

const WATCH: &[Field] = &[
    (1, "key", Bytes),
    (2, "range_end", Bytes),
    (3, "start_revision", Signed),
    (5, "filters", Many(&Named(&["NOPUT"]))),
];

const WATCH_ANSWER: &[Field] = &[
    (1, "header", Message(HEADER)),
    (3, "created", Flag),
    (4, "canceled", Flag),
    (5, "compact_revision", Signed),
    (6, "cancel_reason", Text),
    (11, "events", Many(&Message(&[(1, "type", Named(&["PUT", "DELETE"])), (2, "kv", Message(KV))]))),
];

const LEASE: &[Field] = &[(1, "ID", Signed)];

const LEASE_ANSWER: &[Field] = &[(3, "TTL", Signed), (4, "grantedTTL", Signed)];

const STATUS_ANSWER: &[Field] =
    &[(1, "header", Message(HEADER)), (2, "version", Text), (3, "dbSize", Signed), (4, "leader", Unsigned)];

const METHODS: &[Method] = &[
    Method { path: "/v3/kv/range", grpc_path: "/etcdserverpb.KV/Range", request: RANGE, answer: RANGE_ANSWER },
    Method {
        path: "/v3/kv/txn",
        grpc_path: "/etcdserverpb.KV/Txn",
        request: &[
            (1, "compare", Many(&Message(COMPARE))),
            (2, "success", Many(&Message(OPERATION))),
            (3, "failure", Many(&Message(OPERATION))),
        ],
        answer: &[
            (1, "header", Message(HEADER)),
            (2, "succeeded", Flag),
            (3, "responses", Many(&Message(&[(1, "response_range", Message(RANGE_ANSWER))]))),
        ],
    },
    Method {
        path: "/v3/watch",
        grpc_path: "/etcdserverpb.Watch/Watch",
        request: &[(1, "create_request", Message(WATCH))],
        answer: WATCH_ANSWER,
    },
    Method {
        path: "/v3/lease/grant",
        grpc_path: "/etcdserverpb.Lease/LeaseGrant",
        request: &[(1, "TTL", Signed), (2, "ID", Signed)],
        answer: &[],
    },
    Method { path: "/v3/lease/revoke", grpc_path: "/etcdserverpb.Lease/LeaseRevoke", request: LEASE, answer: &[] },
    Method {
        path: "/v3/lease/keepalive",
        grpc_path: "/etcdserverpb.Lease/LeaseKeepAlive",
        request: LEASE,
        answer: LEASE_ANSWER,
    },
    Method {
        path: "/v3/lease/timetolive",
        grpc_path: "/etcdserverpb.Lease/LeaseTimeToLive",
        request: LEASE,
        answer: LEASE_ANSWER,
    },
    Method {
        path: "/v3/auth/authenticate",
        grpc_path: "/etcdserverpb.Auth/Authenticate",
        request: &[(1, "name", Text), (2, "password", Text)],
        answer: &[(2, "token", Text)],
    },
    Method {
        path: "/v3/maintenance/status",
        grpc_path: "/etcdserverpb.Maintenance/Status",
        request: &[],
        answer: STATUS_ANSWER,
    },
    Method {
        path: "/v3/maintenance/alarm",
        grpc_path: "/etcdserverpb.Maintenance/Alarm",
        request: &[(1, "action", Named(&["GET"]))],
        answer: &[(2, "alarms", Many(&Message(&[(2, "alarm", Named(&["NONE", "NOSPACE", "CORRUPT"]))])))],
    },
    Method {
        path: "/v3/cluster/member/list",
        grpc_path: "/etcdserverpb.Cluster/MemberList",
        request: &[],
        answer: &[(2, "members", Many(&Message(&[(1, "ID", Unsigned), (2, "name", Text)])))],
    },
];

impl Method {
    /// Returns the method with this path in the gateway.
    pub(in crate::store) fn at(path: &str) -> Option<&'static Self> {
        METHODS.iter().find(|method| method.path == path)
    }

    /// Returns whether the answer is a stream of messages.
    pub(in crate::store) fn is_streamed(&self) -> bool {
        ["/v3/watch", "/v3/lease/keepalive"].contains(&self.path)
    }

    pub(in crate::store) fn grants_lease(&self) -> bool {
        self.path == "/v3/lease/grant"
    }

    pub(in crate::store) fn encode(&self, request: &Value) -> Vec<u8> {
        encode(self.request, request)
    }

    /// Decodes an answer. Returns `None` if it is malformed.
    pub(in crate::store) fn decode(&self, answer: &[u8]) -> Option<Value> {
        decode(self.answer, answer)
    }
}
