//! The protocol of NATS and the login. Nothing here knows about locks.

mod auth;
pub(super) mod connection;
pub(super) mod nkey;
