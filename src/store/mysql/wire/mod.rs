//! The protocol of MySQL and the login. Nothing here knows about locks.

pub(super) mod auth;
pub(super) mod connection;
pub(super) mod login_method;
pub(super) mod packet;
pub(super) mod security;
pub(super) mod session;
pub(super) mod ssl_mode;
