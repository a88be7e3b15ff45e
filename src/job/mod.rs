//! The rules of a job, which has to succeed once for each time of a schedule, or once within a period.
//!
//! Nothing here reads a clock, uses a store or prints. [`JobState`] tells from a record and the time how a job stands.

mod calendar;
mod expression;
mod missed;
mod state;
mod zone;

use std::time::Duration;

pub(crate) use self::calendar::Calendar;
pub(crate) use self::expression::Expression;
pub(crate) use self::missed::Missed;
pub(crate) use self::state::{Attempt, GRACE, JobState, MAX_AHEAD, Success};
pub(crate) use self::zone::Zone;

/// How far a change of the schedule or the zone may move a scheduled time. Further apart, two times are two runs.
pub(crate) const MAX_SHIFT: Duration = Duration::from_secs(12 * 3600);
