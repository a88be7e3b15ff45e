//! Selects keys, reads their records, and describes them to people and programs.

pub(super) mod default_store;
pub(super) mod follow;
pub(super) mod host_groups;
pub(super) mod job_state;
pub(super) mod json;
pub(super) mod key_filter;
pub(super) mod lost_times;
pub(super) mod many_keys;
pub(super) mod messages;
pub(super) mod paused_keys;
pub(super) mod picture;
pub(super) mod scan;
pub(super) mod similar_key;
pub(super) mod waiting_holders;
