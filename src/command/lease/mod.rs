//! The main path of dlock: acquires keys, runs a command under them, and releases them. It begins in [`run_command`].

pub(super) mod acquire;
mod acquire_all;
pub(super) mod confirm;
pub(super) mod emptied_file;
pub(super) mod enclosing_run;
pub(super) mod job;
mod job_messages;
pub(super) mod obstacle;
pub(super) mod pool;
pub(super) mod replace;
pub(super) mod report;
pub(super) mod run_command;
pub(super) mod script_lease;
mod start_error;
pub(super) mod wait_progress;
