//! The rules of a job, which has to succeed once for each time of a schedule, or once within a period.
//!
//! Nothing here reads a clock, uses a store or prints. There are six questions:
//!
//! - [`Check::decide`] tells a run whether it starts the command, and what it has to write and to print.
//! - [`Agenda`] tells the loop of `dlock cron` when to start such a run.
//! - [`Poller`] tells that loop when to read a record, and when to send an alarm or a recovery.
//! - [`JobState`] tells how a job stands: when it is due, how its last attempt has ended, and whether it is overdue.
//! - [`Month`] tells how its runs have ended in each of the last hours and days.
//! - [`HostGroup`] tells which hosts run a crontab, and [`Shortage`] when too few of them are an alarm.

mod agenda;
mod alarm;
mod backlog;
mod calendar;
mod change;
mod check;
mod decision;
mod expression;
mod finding;
mod hosts;
mod legacy;
mod look;
mod missed;
mod month;
mod namesake;
mod poll;
pub(crate) mod programs;
mod registration;
mod rules;
mod silence;
#[cfg(test)]
pub(crate) mod simulation;
mod state;
mod turn;
mod untold;
mod warnings;
mod zone_choice;

pub(crate) use self::agenda::Agenda;
pub(crate) use self::alarm::{Alarm, AlarmRule, MARGIN, Message, Reason, Sent, Sequel};
pub(crate) use self::calendar::{Calendar, Zone};
pub(crate) use self::check::{Check, Clocks, EmptiedFile, Line, Memory, OnBusy, Rule, Source, Stage, Timetable};
pub(crate) use self::decision::{Cause, Decision, Late, Problem, Replacement, Start, Verdict, Warning, Writes};
pub(crate) use self::expression::{Expression, is_jenkins_hash};
pub(crate) use self::finding::Finding;
pub(crate) use self::hosts::{
    Headcount, HostEntry, HostGroup, HostState, HostsMessage, HostsMessageKind, SHORTAGE_GRACE, Shortage,
};
pub(crate) use self::look::{Look, Notice};
pub(crate) use self::missed::Missed;
pub(crate) use self::month::Month;
pub(crate) use self::poll::{Poll, Polled, Poller, Repairs};
pub(crate) use self::rules::{MAX_PASSED_OVER, spares_since_at_further_key};
pub(crate) use self::silence::SilentLoop;
pub(crate) use self::state::{Attempt, GRACE, JobState, Standing, Success};
pub(crate) use self::zone_choice::ZoneChoice;
