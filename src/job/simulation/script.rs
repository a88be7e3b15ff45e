//! Plays given events on the record of one job, for the tests that are tables.

use super::times;
use crate::job::Calendar;
use crate::model::Timestamp;

pub(in crate::job) fn calendar(expression: &str) -> Calendar {
    times::calendar(expression, "UTC")
}

/// Returns a time such as `04T03:00` in March 2027, whose first day is a Monday.
pub(in crate::job) fn at(time: &str) -> Timestamp {
    let time: jiff::Timestamp = format!("2027-03-{time}Z").parse().expect("a time");
    Timestamp::from_micros(time.as_microsecond().unsigned_abs())
}
