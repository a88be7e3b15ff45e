//! The steps of a run, which holds one or several keys while a command runs.
//!
//! [`perform`] lists the steps. `dlock guard` and `dlock cron` use some of them, too.

pub(crate) mod advice;
mod all_keys;
pub(crate) mod dry_run;
mod finish;
mod job;
mod job_messages;
pub(crate) mod lease;
pub(crate) mod lints;
pub(crate) mod outage;
mod overlap;
mod plan;
mod pool;
mod program;
mod report;
mod side_lease;
mod steps;

pub(crate) use self::plan::Plan;
pub(crate) use self::program::{Search, check as check_program};
pub(crate) use self::report::{RunReport, check_file as check_report_file, with_report};
pub(crate) use self::steps::{Run, Supervision, perform};
