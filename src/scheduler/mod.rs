//! The scheduler of `dlock cron`: it runs the jobs of a crontab, each on one of the hosts that have the file.
//!
//! The [`machine`] decides what the loop does, and [`main_loop`] carries that out. The loop has one thread and never uses the
//! store, so nothing can block it. It has four kinds of [`children`]:
//!
//! - A [`probe`] reads the records of the jobs that need a look or a poll, over one connection, and stores new schedules.
//! - A [`job_process`] is a `dlock run --schedule` for one job that the probe has found due. It needs no loop once its command runs.
//! - An [`alarm_process`] runs the command of `DLOCK_ALARM` or `DLOCK_RECOVERY` once.
//! - A [`report_process`] tells the store that the loop is alive, and finds the hosts that are not.

pub(crate) mod add_names;
mod advice;
mod alarm_process;
mod alarm_text;
pub(crate) mod by_hand;
mod children;
pub(crate) mod dry_run;
mod fault;
pub(crate) mod file;
mod fork;
mod inspection;
mod job_output;
pub(crate) mod job_process;
mod jobs;
mod machine;
pub(crate) mod main_loop;
mod moment;
mod notification;
mod probe;
mod reader;
mod reload;
mod report_process;
#[cfg(test)]
mod simulation;
pub(crate) mod test_alarm;
mod user_column;
