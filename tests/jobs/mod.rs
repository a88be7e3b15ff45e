//! Jobs that run once in a period, or on a schedule.

mod clock_steps;
pub(crate) mod crontab;
mod once_per;
pub(crate) mod schedule;
