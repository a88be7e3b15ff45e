//! What dlock needs from the operating system: time, processes, signals, streams and files.

pub(crate) mod c_library;
pub(crate) mod channel;
pub mod clock;
pub(crate) mod enclosing_runs;
pub(crate) mod forced_exit;
pub(crate) mod handlers;
pub(crate) mod mutex;
pub mod process;
pub(crate) mod progress;
pub(crate) mod run_output;
pub mod signal;
#[cfg(test)]
pub(crate) mod simulated_time;
pub mod stdio;
pub mod sys;
pub(crate) mod tasks;
mod time_source;
pub(crate) mod timer;
pub mod user_file;
pub(crate) mod zone_files;
