//! Names the kinds of events in a month with loops. The test fails if the generator no longer produces one of them.

use std::collections::BTreeSet;
use std::time::Duration;

use super::loop_journal::{Attempt, Log, Stint};
use super::loop_month::{Change, Month};
use super::times::{HOUR, MINUTE, SECOND};
use crate::job::Reason;

/// The kinds that the loops note in their log.
const NOTED: [&str; 8] = [
    "loss in an outage",
    "loss without an outage",
    "look in an outage",
    "pause",
    "plain holder",
    "passed turn",
    "noticed loss",
    "schedule of a poll",
];

/// Returns whether a month has had a kind of event.
type Test = fn(&Month, &Log) -> bool;

/// The kinds that follow from a month and its log.
const DERIVED: [(&str, Test); 30] = [
    ("one loop", |month, _| month.is_broken.len() == 1),
    ("five loops", |month, _| month.is_broken.len() - usize::from(month.ordinary.is_some()) == 5),
    ("stop during an attempt", |month, log| interrupts_attempt(month, log, Change::Stop)),
    ("death during an attempt", |month, log| interrupts_attempt(month, log, Change::Die)),
    ("start under a new name", |_, log| starts(log, |_, stint| !stint.name.ends_with("-0"))),
    ("start for a time before the load", |_, log| {
        starts(log, |attempt, stint| stint.load.is_some() && attempt.time < stint.loaded_at)
    }),
    ("old schedule after the new one", |_, log| {
        log.contacts.windows(2).any(|pair| log.stints[pair[0].stint].schedule > log.stints[pair[1].stint].schedule)
    }),
    ("second edit", |_, log| starts(log, |_, stint| stint.schedule == 2)),
    ("new zone", |month, _| month.schedules[0].calendar.zone() != month.schedules[1].calendar.zone()),
    ("new limits", |month, log| starts(log, |_, stint| stint.limits != month.limits[0])),
    ("skew", |_, log| starts(log, |_, stint| stint.ahead != 0)),
    ("step forwards by hours", |_, log| steps(log, 1, HOUR, Duration::MAX)),
    ("step backwards by hours", |_, log| steps(log, -1, HOUR, Duration::MAX)),
    ("step forwards by seconds", |_, log| steps(log, 1, SECOND, MINUTE)),
    ("step backwards by seconds", |_, log| steps(log, -1, SECOND, MINUTE)),
    ("summer time", |month, log| {
        month.schedules.iter().enumerate().any(|(index, times)| {
            let own = log.attempts.iter().filter(|attempt| log.stints[attempt.stint].schedule == index);
            own.map(|attempt| times.calendar.utc_offset(attempt.time)).collect::<BTreeSet<_>>().len() > 1
        })
    }),
    ("broken host", |month, log| starts(log, |_, stint| month.is_broken[stint.host])),
    ("retry", |_, log| log.attempts.windows(2).any(|pair| pair[0].time == pair[1].time && !pair[0].is_success)),
    ("long job", |_, log| starts(log, |attempt, _| attempt.held.end.since(attempt.held.start) > HOUR / 2)),
    ("job beyond its next time", |month, log| {
        starts(log, |attempt, stint| attempt.held.end > month.schedules[stint.schedule].next(attempt.time))
    }),
    ("job of each minute", |month, log| runs_by(month, log, "* * * * *")),
    ("job of each five minutes", |month, log| runs_by(month, log, "*/5 * * * *")),
    ("ordinary line", |_, log| starts(log, |_, stint| stint.load.is_none())),
    ("overdue job", |_, log| !log.overdue.is_empty()),
    ("alarm after the last attempt", |_, log| log.alarms.iter().any(|alarm| alarm.alarm.reason == Reason::Attempts)),
    ("alarm after the window", |_, log| log.alarms.iter().any(|alarm| alarm.alarm.reason == Reason::Window)),
    ("alarm after the grace", |_, log| log.alarms.iter().any(|alarm| alarm.alarm.reason == Reason::Grace)),
    ("alarm during an attempt", |_, log| log.alarms.iter().any(|alarm| alarm.alarm.reason == Reason::Running)),
    ("reminder", |_, log| log.alarms.iter().any(|alarm| alarm.alarm.is_reminder)),
    ("recovery", |_, log| !log.recoveries.is_empty()),
];

/// Returns the kinds that a month lacks.
pub(super) fn missing(month: &Month, log: &Log) -> BTreeSet<&'static str> {
    let derived = DERIVED.into_iter().filter(|(_, has)| !has(month, log)).map(|(kind, _)| kind);
    NOTED.into_iter().filter(|kind| !log.kinds.contains(kind)).chain(derived).collect()
}

fn starts(log: &Log, matches: impl Fn(&Attempt, &Stint) -> bool) -> bool {
    log.attempts.iter().any(|attempt| matches(attempt, &log.stints[attempt.stint]))
}

fn runs_by(month: &Month, log: &Log, expression: &str) -> bool {
    starts(log, |_, stint| month.schedules[stint.schedule].calendar.expression() == expression)
}

fn interrupts_attempt(month: &Month, log: &Log, change: Change) -> bool {
    let mut incidents = month.incidents.iter().filter(|incident| incident.change == change);
    incidents.any(|incident| {
        starts(log, |attempt, stint| stint.host == incident.host && attempt.held.contains(&incident.at))
    })
}

/// Returns whether the clock of a running loop has made a step with this `sign`, of a size between `least` and `most`.
fn steps(log: &Log, sign: i64, least: Duration, most: Duration) -> bool {
    log.stints.iter().any(|stint| {
        let Some(first) = stint.load else { return false };
        let step = stint.ahead - log.stints[first].ahead;
        step.signum() == sign && (least..most).contains(&Duration::from_micros(step.unsigned_abs()))
    })
}
