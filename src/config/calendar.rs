//! Computes the times of a schedule: an expression of crontab(5) in a time zone.
//!
//! `croner` parses the expression and finds the matching times of a clock on the wall. This module maps them to points
//! in time. When the clock is changed:
//!
//! - The times that it skips count as one time, at the moment of the change.
//! - A time that it repeats counts at its first occurrence.
//! - A schedule with `*` for the hour follows the clock as it is, so that it has the same times in every real hour.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::civil::{Date, DateTime};
use jiff::{SignedDuration, Timestamp as Instant};

use super::time_zone::Zone;
use crate::model::{MAX_SHIFT, Occurrence, Schedule, Timestamp};

/// The words of `--once-per`, each with the expression for the start of its period.
pub(super) const PERIODS: [(&str, &str); 6] = [
    ("minute", "* * * * *"),
    ("hour", "0 * * * *"),
    ("day", "0 0 * * *"),
    ("week", "0 0 * * MON"),
    ("month", "0 0 1 * *"),
    ("year", "0 0 1 1 *"),
];

/// A field of an expression.
struct Field {
    name: &'static str,
    values: &'static str,
    /// The longest step that means something.
    max_step: u32,
}

const FIELDS: [Field; 5] = [
    Field { name: "minute", values: "0-59", max_step: 60 },
    Field { name: "hour", values: "0-23", max_step: 24 },
    Field { name: "day of the month", values: "1-31", max_step: 31 },
    Field { name: "month", values: "1-12 or JAN-DEC", max_step: 12 },
    Field { name: "weekday", values: "0-7 or SUN-SAT", max_step: 7 },
];

/// The longest expression in bytes. Lists of all values of all fields are shorter.
const MAX_LENGTH: usize = 500;

const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// A parsed expression of crontab(5).
#[derive(Clone, Debug)]
pub(crate) struct Expression {
    text: String,
    cron: Cron,
    is_every_hour: bool,
}

impl Expression {
    /// Parses an expression. The error names the invalid field.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_LENGTH {
            return Err(format!("the schedule is longer than {MAX_LENGTH} bytes; use ranges and steps"));
        }
        let fields: Vec<&str> = text.split_whitespace().collect();
        let text = fields.join(" ");
        for (Field { name, max_step, .. }, field) in FIELDS.iter().zip(&fields) {
            let mut steps = field.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok());
            if steps.any(|step| step > *max_step) {
                return Err(format!(
                    "invalid {name} '{field}' in the schedule '{text}'; use a step of at most {max_step}"
                ));
            }
        }
        let is_open = |index: usize| fields.get(index).is_some_and(|field| field.starts_with('*'));
        // For cron, a day field that begins with '*' is not given, even if it has a step.
        let cron = parser(is_open(2) || is_open(4)).parse(&text).map_err(|_| syntax_error(&text, &fields))?;
        let is_every_hour = (is_open(1) || fields.len() == 1) && cron.pattern.hours.values().len() == 24;
        let expression = Self { text, cron, is_every_hour };
        if expression.first_from(DateTime::default()).is_none() {
            let text = expression.text;
            return Err(format!("the schedule '{text}' never occurs; check the day of the month and the month"));
        }
        Ok(expression)
    }

    /// Returns the first matching time of the wall clock that is not before `start`.
    fn first_from(&self, start: DateTime) -> Option<DateTime> {
        self.cron.find_next_occurrence(&start, true).ok()
    }

    /// Returns whether both expressions have the same times of the day, and the same days in the four years from `start`.
    fn equals(&self, other: &Self, start: Date) -> bool {
        let times = |of: &Self| (of.cron.pattern.minutes.values(), of.cron.pattern.hours.values(), of.is_every_hour);
        let next_day = |of: &Self, day: Date| of.first_from(day.into()).map(DateTime::date);
        let mut days = start.series(jiff::Span::new().days(1)).take(4 * 366);
        self.text == other.text
            || times(self) == times(other) && days.all(|day| next_day(self, day) == next_day(other, day))
    }
}

fn parser(needs_both_days: bool) -> CronParser {
    let builder = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
    builder.sloppy_ranges(true).dom_and_dow(needs_both_days).build()
}

/// Returns why an expression is invalid.
fn syntax_error(text: &str, fields: &[&str]) -> String {
    if text.starts_with('@') {
        return format!("unknown schedule '{text}'; use @hourly, @daily, @weekly, @monthly, @yearly or five fields");
    }
    let is_invalid = |index: &usize| {
        let mut alone = ["*"; FIELDS.len()];
        alone[*index] = fields[*index];
        parser(false).parse(&alone.join(" ")).is_err()
    };
    match (0..FIELDS.len()).find(|index| fields.len() == FIELDS.len() && is_invalid(index)) {
        Some(index) => {
            let (Field { name, values, .. }, field) = (&FIELDS[index], fields[index]);
            format!(
                "invalid {name} '{field}' in the schedule '{text}'; use '*' or {values}, with lists, rising ranges \
                 and steps"
            )
        }
        None => format!(
            "the schedule '{text}' needs five fields, not {}: minute, hour, day of the month, month and weekday, as in \
             '0 3 * * *'",
            fields.len()
        ),
    }
}

/// The times of a schedule.
#[derive(Clone, Debug)]
pub(crate) struct Calendar {
    expression: Expression,
    zone: Zone,
}

impl Calendar {
    pub(super) const fn new(expression: Expression, zone: Zone) -> Self {
        Self { expression, zone }
    }

    /// Returns the calendar of a stored schedule, or `None` if only a newer version understands its expression.
    pub(crate) fn of(stored: &Schedule) -> Option<Self> {
        let zone = Zone::named_or_rule(&stored.zone).or_else(|| Zone::fixed(&stored.zone, stored.utc_offset))?;
        Some(Self::new(Expression::parse(&stored.expression).ok()?, zone))
    }

    /// Returns the expression as the user wrote it.
    pub(crate) fn expression(&self) -> &str {
        &self.expression.text
    }

    /// Returns the name of the zone.
    pub(crate) fn zone(&self) -> &str {
        &self.zone.name
    }

    /// Returns the latest scheduled time that is not after `now`, and the one after it.
    ///
    /// Returns `None` if `now` is before the first such time since 1970, or after the last one that can be computed.
    pub(crate) fn occurrence_at(&self, now: Timestamp) -> Option<Occurrence> {
        let next = self.next_after(now)?;
        // The result is the first second from which the next time is the same as from now.
        let second = |second: u64| Timestamp::from_micros(second * 1_000_000);
        let (mut before, mut since) = (0, now.micros() / 1_000_000);
        while since - before > 1 {
            let middle = before.midpoint(since);
            if self.next_after(second(middle))? == next { since = middle } else { before = middle }
        }
        let time = second(since);
        (self.next_after(second(before))? == time && time <= now).then_some(Occurrence { time, next })
    }

    /// Returns the time for which a run counts, if it was for the `time` of this schedule or of another one.
    ///
    /// That is the next time of this schedule, if it is near and no earlier one is nearer. Otherwise it is `time` itself,
    /// which covers all earlier times anyway.
    pub(crate) fn counts_for(&self, time: Timestamp) -> Timestamp {
        let Some(next) = self.next_after(time.moved(-1)) else { return time };
        let distance = next.since(time);
        let is_nearest = self.next_after(time.before(distance)).is_none_or(|other| other >= next);
        if distance <= MAX_SHIFT && is_nearest { next } else { time }
    }

    /// Returns the first scheduled time after `time`.
    pub(crate) fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        let rules = &self.zone.rules;
        // The last second that is ruled out.
        let mut after = instant(time)?;
        let found = loop {
            let offset = rules.to_offset(after);
            let wall = self.expression.first_from(offset.to_datetime(after.checked_add(SECOND).ok()?))?;
            let candidate = offset.to_timestamp(wall).ok()?;
            let Some(change) = rules.following(after).next().filter(|change| change.timestamp() <= candidate) else {
                if self.counts(candidate) {
                    break candidate;
                }
                after = candidate;
                continue;
            };
            after = change.timestamp();
            let resumed = change.offset().to_datetime(after);
            let is_skipped = wall < resumed && !self.expression.is_every_hour;
            if is_skipped || self.expression.first_from(resumed) == Some(resumed) && self.counts(after) {
                break after;
            }
        };
        Some(Timestamp::from_micros(found.as_microsecond().try_into().ok()?))
    }

    /// Returns whether a matching time of the wall clock counts at this moment. A repeated one counts only once.
    fn counts(&self, moment: Instant) -> bool {
        let rules = &self.zone.rules;
        let first = rules.to_ambiguous_timestamp(rules.to_datetime(moment)).earlier();
        self.expression.is_every_hour || first.is_ok_and(|first| first == moment)
    }

    /// Returns the offset of the zone from UTC at `time`, in seconds.
    pub(crate) fn utc_offset(&self, time: Timestamp) -> i32 {
        self.zone.rules.to_offset(instant(time).unwrap_or(Instant::MAX)).seconds()
    }

    /// Formats a time as RFC 3339 with the offset of the zone, say `2026-12-26T03:00:00+01:00`.
    pub(crate) fn format(&self, time: Timestamp) -> String {
        let time = instant(time).unwrap_or(Instant::MAX);
        time.display_with_offset(self.zone.rules.to_offset(time)).to_string()
    }

    /// Returns whether a stored schedule has the same times, although it may be written in another way.
    pub(crate) fn equals(&self, stored: &Schedule) -> bool {
        let Some(since) = instant(stored.at) else { return false };
        let rules = &self.zone.rules;
        let has_same_offsets = |other: Zone| {
            let mut hours = since.series(jiff::Span::new().hours(1)).take(366 * 24);
            hours.all(|hour| rules.to_offset(hour) == other.rules.to_offset(hour))
        };
        let is_same_zone = self.utc_offset(stored.at) == stored.utc_offset
            && (stored.zone == self.zone.name || Zone::named_or_rule(&stored.zone).is_none_or(has_same_offsets));
        let start = rules.to_datetime(since).date();
        is_same_zone && Expression::parse(&stored.expression).is_ok_and(|other| self.expression.equals(&other, start))
    }
}

/// Converts a timestamp, without the fraction of its second.
fn instant(time: Timestamp) -> Option<Instant> {
    Instant::from_second((time.micros() / 1_000_000).try_into().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::RangeInclusive;

    use jiff::civil::DateTime;
    use jiff::{SignedDuration, Timestamp as Instant};
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed, TestRunner};

    use super::{Calendar, Expression, Zone};
    use crate::model::{Schedule, Timestamp};

    /// Zones with changes of an hour, of half an hour, of two hours, at midnight, of a whole day, and with none.
    const ZONES: [&str; 8] = [
        "Europe/Berlin",
        "America/New_York",
        "Australia/Lord_Howe",
        "Antarctica/Troll",
        "America/Havana",
        "America/Santiago",
        "Pacific/Apia",
        "Asia/Kathmandu",
    ];

    const MINUTE: SignedDuration = SignedDuration::from_mins(1);

    fn calendar(expression: &str, zone: &str) -> Calendar {
        Calendar::new(Expression::parse(expression).expect("valid"), Zone::named(zone).expect("tzdata is installed"))
    }

    fn stamp(time: Instant) -> Timestamp {
        Timestamp::from_micros(time.as_microsecond().unsigned_abs())
    }

    /// The text of a field, and the values that it stands for.
    type Field = (String, BTreeSet<i8>);

    fn field(range: RangeInclusive<i8>, likely: RangeInclusive<i8>) -> impl Strategy<Value = Field> {
        let (all, value) = (range.clone(), prop_oneof![range.clone(), likely]);
        let part = (value.clone(), value, 1..8_usize, 0..3).prop_map(|(one, other, step, kind)| {
            let (from, to) = (one.min(other), one.max(other));
            match kind {
                0 => (one.to_string(), BTreeSet::from([one])),
                1 => (format!("{from}-{to}"), (from..=to).collect()),
                _ => (format!("{from}-{to}/{step}"), (from..=to).step_by(step).collect()),
            }
        });
        let list = prop::collection::vec(part, 1..4).prop_map(|parts: Vec<Field>| {
            let texts: Vec<&str> = parts.iter().map(|(text, _)| &**text).collect();
            (texts.join(","), parts.iter().flat_map(|(_, values)| values).copied().collect())
        });
        let stepped = (2..6_usize).prop_map(move |step| (format!("*/{step}"), all.clone().step_by(step).collect()));
        prop_oneof![3 => Just(("*".into(), range.collect())), 1 => stepped, 3 => list]
    }

    fn matches([minutes, hours, days, months, weekdays]: &[Field; 5], wall: DateTime) -> bool {
        let weekday = wall.weekday().to_sunday_zero_offset();
        let is_weekday = weekdays.1.contains(&weekday) || weekday == 0 && weekdays.1.contains(&7);
        let is_day = days.1.contains(&wall.day());
        let has_both = !days.0.starts_with('*') && !weekdays.0.starts_with('*');
        minutes.1.contains(&wall.minute())
            && hours.1.contains(&wall.hour())
            && months.1.contains(&wall.month())
            && if has_both { is_day || is_weekday } else { is_day && is_weekday }
    }

    /// Returns the times at which a daemon that looks at the wall clock once a minute would start the job.
    fn search(fields: &[Field; 5], zone: &Zone, start: Instant, minutes: usize) -> Vec<Timestamp> {
        let mut highest = zone.rules.to_datetime(start);
        let is_due = |time: &Instant| {
            let wall = zone.rules.to_datetime(*time);
            let mut is_due = false;
            while highest < wall {
                highest += MINUTE;
                is_due |= matches(fields, highest);
            }
            if fields[1].0 == "*" { matches(fields, wall) } else { is_due }
        };
        start.series(jiff::Span::new().minutes(1)).skip(1).take(minutes).filter(is_due).map(stamp).collect()
    }

    #[test]
    fn the_times_are_those_of_a_search_minute_by_minute() {
        let months = prop_oneof![3 => Just(("*".to_owned(), (1..=12).collect())), 1 => field(1..=12, 3..=4)];
        let fields = (field(0..=59, 0..=1), field(0..=23, 0..=3), field(1..=31, 25..=31), months, field(0..=7, 6..=7));
        let cases = (fields, prop::sample::select(&ZONES[..]), 0..20_usize, 0..4 * 1440 * 60_i64);
        let rng_seed = RngSeed::Fixed(harness::seed());
        let config = Config { cases: 400, rng_seed, failure_persistence: None, ..Config::default() };
        let result = TestRunner::new(config).run(&cases, |(fields, name, change, second)| {
            let fields: [Field; 5] = fields.into();
            let text = fields.each_ref().map(|(text, _)| &**text).join(" ");
            let Ok(expression) = Expression::parse(&text) else { return Err(TestCaseError::reject(text)) };
            let zone = Zone::named(name).expect("tzdata is installed");
            let since: Instant = "2010-01-01T00:00Z".parse().expect("a time");
            // Some zone files have a change without an effect in 2038, at an odd second.
            let changes = zone
                .rules
                .following(since)
                .take(change + 1)
                .filter(|change| change.timestamp().as_second() % 60 == 0)
                .last();
            let start = changes.map_or(since, |change| change.timestamp()) - SignedDuration::from_hours(48);
            let expected = search(&fields, &zone, start, 4 * 1440);
            let calendar = Calendar::new(expression, zone);
            let end = stamp(start + SignedDuration::from_hours(96));
            let times = std::iter::successors(Some(stamp(start)), |time| calendar.next_after(*time)).skip(1);
            prop_assert_eq!(&times.take_while(|time| *time <= end).collect::<Vec<_>>(), &expected, "{}", text);
            for now in [stamp(start + SignedDuration::from_secs(second)), stamp(start + MINUTE * 48 * 60)] {
                let found = calendar.occurrence_at(now).expect("it has occurred since 1970");
                let latest = expected.iter().rfind(|time| **time <= now);
                prop_assert!(latest.map_or(found.time <= stamp(start), |latest| found.time == *latest), "{}", text);
            }
            Ok(())
        });
        result.unwrap_or_else(|error| panic!("{error}"));
    }

    #[test]
    fn names_and_rare_days_are_found() {
        for (expression, now, latest, next) in [
            ("30 2 * * *", "2027-03-28T12:00Z", "2027-03-28T03:00:00+02:00", "2027-03-29T02:30:00+02:00"),
            ("30 2 * * *", "2027-10-31T01:45Z", "2027-10-31T02:30:00+02:00", "2027-11-01T02:30:00+01:00"),
            ("@hourly", "2027-10-31T00:45Z", "2027-10-31T02:00:00+02:00", "2027-10-31T02:00:00+01:00"),
            ("0 0 29 feb *", "2027-01-01T00:00Z", "2024-02-29T00:00:00+01:00", "2028-02-29T00:00:00+01:00"),
            ("0 9 13 * Fri", "2027-01-12T00:00Z", "2027-01-08T09:00:00+01:00", "2027-01-13T09:00:00+01:00"),
            ("0 0 * * sat-sun", "2027-01-04T00:00Z", "2027-01-03T00:00:00+01:00", "2027-01-09T00:00:00+01:00"),
            ("@weekly", "2027-01-04T00:00Z", "2027-01-03T00:00:00+01:00", "2027-01-10T00:00:00+01:00"),
            ("0 0 L * *", "2027-03-01T00:00Z", "2027-02-28T00:00:00+01:00", "2027-03-31T00:00:00+02:00"),
        ] {
            let calendar = calendar(expression, "Europe/Berlin");
            let found = calendar.occurrence_at(stamp(now.parse().expect("a time"))).expect("it occurs");
            assert_eq!([found.time, found.next].map(|time| calendar.format(time)), [latest, next], "{expression}");
        }
    }

    #[test]
    fn a_time_of_another_schedule_counts_for_the_nearest_one_within_twelve_hours() {
        let at = |time: &str| stamp(format!("2027-01-{time}Z").parse().expect("a time"));
        for (expression, time, counted) in [
            ("0 4 * * *", "04T04:00", "04T04:00"),
            ("0 4 * * *", "04T03:00", "04T04:00"),
            ("0 4 * * *", "04T15:59", "04T15:59"),
            ("0 4 * * *", "04T16:00", "05T04:00"),
            ("0 4 * * TUE", "04T15:59", "04T15:59"),
            ("0 * * * *", "04T03:20", "04T03:20"),
            ("0 * * * *", "04T03:40", "04T04:00"),
        ] {
            assert_eq!(calendar(expression, "UTC").counts_for(at(time)), at(counted), "{expression} {time}");
        }
    }

    #[test]
    fn schedules_with_the_same_times_are_equal_however_they_are_written() {
        let at = stamp("2027-01-04T00:00Z".parse().expect("a time"));
        let is_equal = |own: [&str; 2], [expression, zone]: [&str; 2], utc_offset| {
            let (expression, zone, host) = (expression.into(), zone.into(), String::new());
            let (limits, unknown) = Default::default();
            let stored = Schedule { expression, zone, utc_offset, due: at, at, host, limits, unknown };
            calendar(own[0], own[1]).equals(&stored)
        };
        assert!(is_equal(["@daily", "UTC"], ["0 0 * * *", "Etc/UTC"], 0));
        assert!(is_equal(["0 0 * * 7", "Europe/Berlin"], ["0 0 * * SUN", "local time"], 3600));
        assert!(!is_equal(["0 0 * * *", "Europe/Berlin"], ["0 0 * * *", "local time"], 0));
        assert!(!is_equal(["0 0 * * *", "Europe/London"], ["0 0 * * *", "UTC"], 0));
        assert!(!is_equal(["0 0 * * *", "UTC"], ["0 0 1-30 * *", "UTC"], 0));
        assert!(!is_equal(["0 0 * * *", "UTC"], ["0 1 * * *", "UTC"], 0));
    }
}
