//! The protocol of MySQL and the login. Nothing here knows about locks.

pub(super) mod auth;
pub(super) mod connection;
pub(super) mod security;
pub(super) mod session;
