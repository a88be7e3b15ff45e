//! What a store offers to the rest of dlock.

pub(super) mod connections;
pub(super) mod context;
pub mod diagnosis;
pub(super) mod edit;
pub(super) mod error;
pub(super) mod listing;
pub(super) mod observer;
pub(crate) mod parallel;
pub(crate) mod retry;
pub(super) mod store;
