//! The scheduler of `dlock cron`: it runs the jobs of a crontab, each on one of the hosts that have the file.
//!
//! The loop in [`main_loop`] has one thread and never uses the store, so nothing can block it. It has four kinds of children:
//!
//! - A [`probe`] reads the records of the jobs that need a look or a poll, over one connection, and stores new schedules.
//! - A [`job_process`] is a `dlock run --schedule` for one job that the probe has found due. It needs no loop once its command runs.
//! - An [`alarm_process`] runs the command of `DLOCK_ALARM` or `DLOCK_RECOVERY` once.
//! - The process of the [`reporter`] tells the store that the loop is alive, and counts the hosts of `DLOCK_HOSTS`.

pub(crate) mod add_names;
mod advice;
mod alarm_process;
mod alarm_text;
mod alarms;
pub(crate) mod by_hand;
pub(crate) mod dry_run;
pub(crate) mod file;
mod fork;
mod job_output;
pub(crate) mod job_process;
mod jobs;
pub(crate) mod main_loop;
mod notification;
mod outage;
mod pace;
mod probe;
mod probes;
mod reader;
mod reload;
mod reporter;
mod runs;
mod state;
pub(crate) mod test_alarm;
mod user_column;
