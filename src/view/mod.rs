//! Selects keys, reads their records, and describes them to people and programs.

pub(crate) mod follow;
pub(crate) mod history;
pub(crate) mod hosts;
pub(crate) mod job_state;
pub(crate) mod jobs;
pub(crate) mod json;
pub(crate) mod key_filter;
pub(crate) mod lease_end;
pub(crate) mod messages;
pub(crate) mod metrics;
pub(crate) mod overdue;
pub(crate) mod picture;
pub(crate) mod scan;
pub(crate) mod status;
pub(crate) mod watch;
