//! What a store offers to the rest of dlock, and what a backend has to provide.

pub(super) mod connections;
pub(crate) mod diagnosis;
pub(super) mod error;
pub(super) mod examination;
pub(super) mod listing;
pub(super) mod observer;
pub(super) mod own_level;
pub(crate) mod parallel;
pub(super) mod record_backend;
pub(super) mod record_store;
pub(crate) mod retry;
pub(super) mod store;
