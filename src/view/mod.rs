//! Selects keys, reads their records, and describes them to people and programs.

pub(crate) mod follow;
pub(crate) mod history;
pub(crate) mod host_groups;
pub(crate) mod hosts;
pub(crate) mod job_state;
pub(crate) mod jobs;
pub(crate) mod json;
pub(crate) mod key_filter;
pub(crate) mod lease_end;
pub(crate) mod lost_times;
pub(crate) mod many_keys;
pub(crate) mod messages;
pub(crate) mod metrics;
pub(crate) mod paused_keys;
pub(crate) mod picture;
pub(crate) mod scan;
pub(crate) mod similar_key;
pub(crate) mod status;
pub(crate) mod waiting_holders;
