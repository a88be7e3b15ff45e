//! Generates the schedules of a month, and lists their times.

use std::iter;
use std::ops::Range;
use std::time::Duration;

use super::dice::Dice;
use crate::job::{Calendar, Expression, Zone};
use crate::model::Timestamp;

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const HOUR: Duration = Duration::from_secs(3600);
pub(super) const DAY: Duration = Duration::from_hours(24);

/// How far the clock of a host may be from that of the store.
pub(super) const MAX_SKEW: Duration = Duration::from_secs(2);

/// The start of 2027.
pub(super) const EPOCH: Timestamp = Timestamp::from_micros(1_798_761_600_000_000);

/// The most times of one schedule in a month. The month of a more frequent job is cut short on both sides of the change.
const MAX_TIMES: usize = 24;

/// The zones as rules, which need no files.
pub(super) const ZONES: [&str; 4] = ["UTC", "UTC", EUROPE, "JST-9"];

/// A zone with summer time.
pub(super) const EUROPE: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

/// A schedule, with its times in and around the month.
pub(super) struct Times {
    pub(super) calendar: Calendar,
    pub(super) times: Vec<Timestamp>,
}

impl Times {
    pub(super) fn of(calendar: Calendar, span: &Range<Timestamp>) -> Self {
        let first = calendar.occurrence_at(span.start).map(|first| first.time);
        let mut times: Vec<_> = Vec::new();
        for time in iter::successors(first, |time| calendar.next_after(*time)) {
            times.push(time);
            if time > span.end {
                break;
            }
        }
        Self { calendar, times }
    }

    /// Returns the latest time that is not after `moment`.
    pub(super) fn latest(&self, moment: Timestamp) -> Timestamp {
        self.times[self.times.partition_point(|time| *time <= moment) - 1]
    }

    /// Returns the first time after `moment`.
    pub(super) fn next(&self, moment: Timestamp) -> Timestamp {
        self.times[self.times.partition_point(|time| *time <= moment)]
    }

    pub(super) fn has(&self, time: Timestamp) -> bool {
        self.times.binary_search(&time).is_ok()
    }
}

/// Returns the old and the new schedule. Half of the changes only move the times.
pub(super) fn calendars(dice: &mut Dice) -> (Calendar, Calendar) {
    let old_form = dice.below(FORMS);
    let new_form = if dice.one_in(2) { old_form } else { dice.below(FORMS) };
    let old_zone = dice.pick(&ZONES);
    let new_zone = if dice.one_in(8) { dice.pick(&ZONES) } else { old_zone };
    (calendar(&expression(dice, old_form), old_zone), calendar(&expression(dice, new_form), new_zone))
}

pub(super) fn calendar(expression: &str, zone: &str) -> Calendar {
    Calendar::new(Expression::parse(expression).expect("it is valid"), Zone::named_or_rule(zone).expect("it is valid"))
}

/// The number of forms that [`expression`] knows.
const FORMS: u32 = 11;

/// Returns an expression of this form. Few values are likely, so that two expressions often share times.
fn expression(dice: &mut Dice, form: u32) -> String {
    let minute = dice.pick(&[0, 0, 0, 0, 30, 7]);
    let mut hour = || if dice.one_in(3) { dice.below(24) } else { dice.pick(&[3, 3, 6, 18]) };
    let hours = [hour(), hour()];
    let [hour, other_hour] = hours;
    let day = 1 + dice.below(28);
    let weekday = dice.below(7);
    match form {
        0 => "0,30 * * * *".into(),
        1 => format!("{minute} * * * *"),
        2 => format!("{minute} */{} * * *", dice.pick(&[2, 5, 6])),
        3 => format!("{minute} {hour},{other_hour} * * *"),
        4 | 5 => format!("{minute} {hour} * * *"),
        6 => format!("{minute} {hour} * * MON-FRI"),
        7 => format!("{minute} {hour} * * {weekday}"),
        8 => format!("{minute} {hour} * * {weekday},{}", dice.below(7)),
        9 => format!("{minute} {hour} {day},{} * *", 1 + dice.below(28)),
        _ => format!("{minute} {hour} {day} * *"),
    }
}

/// Returns `longest`, or the time in which a schedule has [`MAX_TIMES`] if that is shorter.
pub(super) fn extent(calendar: &Calendar, from: Timestamp, longest: Duration) -> Duration {
    let times = iter::successors(Some(from), |time| calendar.next_after(*time));
    times.take_while(|time| time.since(from) < longest).nth(MAX_TIMES).map_or(longest, |last| last.since(from))
}

/// Returns the start of the first minute after `now`. The properties use no code of the agenda.
pub(super) fn next_minute(now: Timestamp) -> Timestamp {
    Timestamp::from_micros((now.micros() + 1).next_multiple_of(MINUTE.as_secs() * 1_000_000))
}
