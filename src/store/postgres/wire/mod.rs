//! The protocol of PostgreSQL and the login. Nothing here knows about locks.

mod auth;
pub(super) mod backlog;
pub(super) mod connection;
pub(super) mod hosts;
pub(super) mod libpq;
mod scram;
pub(super) mod security;
