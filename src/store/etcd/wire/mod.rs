//! The protocol of etcd and the login. Nothing here knows about locks.

pub(super) mod answer;
pub(super) mod api;
pub(super) mod auth;
pub(super) mod connection;
pub(super) mod gateway;
pub(super) mod grpc;
pub(super) mod hpack;
pub(super) mod http2;
mod json;
pub(super) mod transport;
