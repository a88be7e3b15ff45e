//! What several verbs share to acquire, find and release a lease.

pub(crate) mod acquire;
pub(crate) mod enclosing;
pub(crate) mod late_release;
pub(crate) mod prepare;
pub(crate) mod replace;
pub(crate) mod script_lease;
pub(crate) mod stop;
pub(crate) mod turn;
pub(crate) mod wait_progress;
