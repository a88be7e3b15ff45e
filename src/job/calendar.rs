//! Computes the times of a schedule: an expression of crontab(5) in a time zone.
//!
//! An [`Expression`] has the times of a clock on the wall. This module maps them to points in time. When the clock is changed:
//!
//! - The times that it skips count as one time, at the moment of the change.
//! - A time that it repeats counts at its first occurrence.
//! - A schedule with `*` for the hour follows the clock as it is, so that it has the same times in every real hour.

use std::iter;
use std::ops::Range;
use std::sync::OnceLock;
use std::time::Duration;

use jiff::tz::{self, TimeZone};
use jiff::{SignedDuration, Timestamp as Instant};
use serde::{Deserialize, Serialize};

use super::Expression;
use crate::model::{EarlierSchedule, Occurrence, Schedule, Timestamp};

/// Tells whether the file of the zone with a name may be read.
static MAY_READ: OnceLock<fn(&str) -> bool> = OnceLock::new();

const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// A time zone with the name that users see.
///
/// Do not compare `rules` with `==`. That links a table of all zones, whose 1,200 relocations slow down each start of dlock.
///
/// A message has only its name, and the receiver loads the rules.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Zone {
    pub(crate) name: String,
    pub(crate) rules: TimeZone,
}

impl Zone {
    /// Makes each zone that does not pass this check unknown. A stored schedule can name any zone.
    pub(crate) fn check_files_with(may_read: fn(&str) -> bool) {
        MAY_READ.get_or_init(|| may_read);
    }

    /// Returns the zone with this name, or `None` if this machine does not have it.
    pub(crate) fn named(name: &str) -> Option<Self> {
        // UTC needs no file.
        let is_utc = ["UTC", "Etc/UTC"].iter().any(|utc| utc.eq_ignore_ascii_case(name));
        if !is_utc && MAY_READ.get().is_some_and(|may_read| !may_read(name)) {
            return None;
        }
        let rules =
            if is_utc { TimeZone::UTC } else { TimeZone::get(name).ok().filter(|rules| !rules.is_unknown())? };
        Some(Self { name: rules.iana_name().unwrap_or(name).to_owned(), rules })
    }

    /// Returns the zone with this name, or that of a rule as in `TZ`, such as `JST-9`.
    pub(crate) fn named_or_rule(name: &str) -> Option<Self> {
        Self::named(name).or_else(|| Some(Self { name: name.into(), rules: TimeZone::posix(name).ok()? }))
    }

    /// Returns a zone that is always this many seconds ahead of UTC.
    fn fixed(name: &str, utc_offset: i32) -> Option<Self> {
        Some(Self { name: name.into(), rules: TimeZone::fixed(tz::Offset::from_seconds(utc_offset).ok()?) })
    }
}

impl TryFrom<String> for Zone {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        Self::named_or_rule(&name).ok_or(name)
    }
}

impl From<Zone> for String {
    fn from(zone: Zone) -> Self {
        zone.name
    }
}

/// The times of a schedule.
#[derive(Clone, Debug)]
pub(crate) struct Calendar {
    expression: Expression,
    zone: Zone,
}

impl Calendar {
    pub(crate) const fn new(expression: Expression, zone: Zone) -> Self {
        Self { expression, zone }
    }

    /// Returns the calendar of a stored schedule, or `None` if only a newer version understands its expression.
    pub(crate) fn of(stored: &Schedule) -> Option<Self> {
        Self::parse(&stored.expression, &stored.zone, stored.utc_offset)
    }

    pub(super) fn of_earlier(stored: &EarlierSchedule) -> Option<Self> {
        Self::parse(&stored.expression, &stored.zone, stored.utc_offset)
    }

    /// Parses a stored expression and zone. The offset stands in for a zone that this host does not know.
    fn parse(expression: &str, zone: &str, utc_offset: i32) -> Option<Self> {
        let zone = Zone::named_or_rule(zone).or_else(|| Zone::fixed(zone, utc_offset))?;
        Some(Self::new(Expression::parse(expression).ok()?, zone))
    }

    /// Returns this calendar with another expression or zone, as far as they are given.
    pub(crate) fn with(self, expression: Option<Expression>, zone: Option<Zone>) -> Self {
        Self::new(expression.unwrap_or(self.expression), zone.unwrap_or(self.zone))
    }

    /// Returns the expression as the user wrote it.
    pub(crate) fn expression(&self) -> &str {
        &self.expression.text
    }

    pub(crate) fn into_zone(self) -> Zone {
        self.zone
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
        let first_after = |moment| self.next_after(moment).filter(|time| *time <= now);
        // Go back until there is a scheduled time. With even gaps, the first step finds the latest one.
        let mut step = self.next_after(next).unwrap_or(next).since(next).max(Duration::from_secs(60));
        let mut time = loop {
            let from = now.before(step);
            if let Some(time) = first_after(from) {
                break time;
            }
            if from == Timestamp::default() {
                return None;
            }
            step *= 2;
        };
        // Many times may follow that one, so halve the span that is left.
        let mut end = now;
        while let Some(later) = first_after(time) {
            let middle = later.after(end.since(later) / 2);
            time = first_after(middle).unwrap_or_else(|| {
                end = middle;
                later
            });
        }
        Some(Occurrence { time, next })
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

    /// Returns the first scheduled time that is not before `time`.
    pub(super) fn first_from(&self, time: Timestamp) -> Option<Timestamp> {
        self.next_after(time.just_before())
    }

    /// Returns the last scheduled time before `time`.
    pub(super) fn last_before(&self, time: Timestamp) -> Option<Timestamp> {
        Some(self.occurrence_at(time.just_before())?.time)
    }

    /// Returns the scheduled times in a span.
    pub(crate) fn times_in(&self, span: Range<Timestamp>) -> impl Iterator<Item = Timestamp> {
        let first = if span.is_empty() { None } else { self.first_from(span.start) };
        iter::successors(first, |time| self.next_after(*time)).take_while(move |time| *time < span.end)
    }

    /// Returns whether both times of an occurrence follow each other in this schedule.
    pub(super) fn has(&self, Occurrence { time, next }: Occurrence) -> bool {
        self.times_in(time..next.just_after()).take(3).eq([time, next])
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

    /// Returns whether both have the same expression and zone, and the same times around `now`. The rules of a zone can change.
    pub(crate) fn is_identical(&self, other: &Self, now: Timestamp) -> bool {
        (self.expression(), self.zone()) == (other.expression(), other.zone())
            && self.occurrence_at(now) == other.occurrence_at(now)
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
        let has_same_times =
            || Expression::parse(&stored.expression).is_ok_and(|other| self.expression.equals(&other, start));
        is_same_zone && (stored.expression == self.expression.text || has_same_times())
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

    #[test]
    fn a_calendar_is_not_identical_once_new_rules_move_its_times() {
        let now = stamp("2025-03-01T12:00Z".parse().expect("a time"));
        let with = |text, name, offset| {
            Calendar::new(Expression::parse(text).expect("valid"), Zone::fixed(name, offset).expect("an offset"))
        };
        let loaded = with("0 3 * * *", "A", 0);
        let others = [("0 3 * * *", "A", 0), ("0 3 * * *", "A", 3600), ("0 3 * * *", "B", 0), ("0 3 * 1-6 *", "A", 0)];
        let results = others.map(|(text, name, offset)| loaded.is_identical(&with(text, name, offset), now));
        assert_eq!(results, [true, false, false, false]);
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
    fn schedules_with_the_same_times_are_equal_however_they_are_written() {
        let at = stamp("2027-01-04T00:00Z".parse().expect("a time"));
        let is_equal = |own: [&str; 2], [expression, zone]: [&str; 2], utc_offset| {
            let (expression, zone, host) = (expression.into(), zone.into(), String::new());
            let (limits, unknown) = Default::default();
            let stored = Schedule {
                expression,
                zone,
                utc_offset,
                due: at,
                from: None,
                at,
                host,
                by_hand_at: None,
                earlier: None,
                limits,
                crontab: None,
                unknown,
            };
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
