//! The codes by which scripts and alerts know the messages of dlock.

pub mod message_code;
pub(crate) mod stable_ids;
