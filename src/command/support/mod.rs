//! What several subcommands share.

pub(super) mod acquire;
mod acquire_all;
pub(super) mod enclosing_run;
pub(super) mod follow;
pub(super) mod job;
pub(super) mod job_state;
pub(super) mod json;
pub(super) mod key_filter;
pub(super) mod messages;
pub(super) mod paused_keys;
pub(super) mod report;
pub(super) mod run_command;
mod schedule;
pub(super) mod script_lease;
pub(super) mod wait_progress;
