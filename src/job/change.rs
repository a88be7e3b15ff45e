//! For which time a run counts after a change of the schedule or the zone.
//!
//! A success or an attempt covers all times up to its own. It also counts for the next time of the new schedule, if the change
//! has only moved its time there.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::{Calendar, Zone};
use crate::model::{Neighbours, Occurrence, Schedule, Starts, Timestamp};

/// How far a change may move a time whose neighbours are unknown, because version 0.4.0 has stored it.
const MAX_SHIFT: Duration = Duration::from_secs(12 * 3600);

/// Returns whether a `run` of one schedule counts for a `later` time of another one.
fn is_moved(run: Occurrence, later: Neighbours) -> bool {
    let Occurrence { time, next } = later.occurrence;
    let distance = time.since(run.time);
    let is_nearest = distance * 2 <= time.since(later.previous);
    // Otherwise the run of a Sunday would count for Monday in `MON-FRI`.
    let is_near = distance * 2 < next.since(time);
    is_nearest && is_near && is_in_first_half(run, time)
}

/// Returns whether a `later` time is nearer to a `run` than to the next time of the run's own schedule.
///
/// Otherwise the run of a monthly job would count for the end of the year, if it becomes a yearly job in December.
fn is_in_first_half(run: Occurrence, later: Timestamp) -> bool {
    later.since(run.time) * 2 < run.next.since(run.time)
}

/// Returns whether a `run` covers or counts for a `time` of any schedule. The `starts` may know the neighbours of that time.
pub(super) fn covers(run: Occurrence, time: Timestamp, starts: Option<&Starts>) -> bool {
    if time <= run.time {
        return true;
    }
    match starts.and_then(Starts::neighbours) {
        Some(later) if later.occurrence.time == time => is_moved(run, later),
        _ => is_in_first_half(run, time) && time.since(run.time) <= MAX_SHIFT,
    }
}

/// Returns when a job is due after a successful `run`, if the `schedule` was stored in the `span` of that run.
///
/// Returns `None` if the next time of the run itself holds. Both ends of the span count, because a store's clock may be coarse.
pub(super) fn next_after_change(
    run: Occurrence,
    span: RangeInclusive<Timestamp>,
    schedule: &Schedule,
) -> Option<Timestamp> {
    if !span.contains(&schedule.at) || schedule.at >= run.next {
        return None;
    }
    // If this host lacks the zone, the calendar is an hour off after a change of the clocks.
    Zone::named_or_rule(&schedule.zone)?;
    let calendar = Calendar::of(schedule)?;
    let first_possible = schedule.limits.first_possible(calendar.occurrence_at(schedule.at)?, schedule.at);
    // For `dlock cron`, a time from before the change does not count even within its window.
    let first_counted = schedule.earlier.as_ref().and_then(|earlier| calendar.next_after(earlier.until.just_before()));
    Some(calendar.next_after(calendar.counts_for(run))?.max(first_possible).max(first_counted.unwrap_or_default()))
}

impl Calendar {
    /// Returns the latest time that a `run` of this schedule or of another one covers or counts for.
    pub(super) fn counts_for(&self, run: Occurrence) -> Timestamp {
        match self.next_new_time(run.time) {
            Some(later) if is_moved(run, later) => later.occurrence.time,
            _ => run.time,
        }
    }

    /// Returns the latest time that the `starts` of this schedule or of another one cover or count for.
    pub(super) fn starts_count_for(&self, starts: &Starts) -> Timestamp {
        if let Some(neighbours) = starts.neighbours() {
            return self.counts_for(neighbours.occurrence);
        }
        let nearest = self.nearest(starts.time);
        if nearest.since(starts.time) <= MAX_SHIFT { nearest.max(starts.time) } else { starts.time }
    }

    /// Returns the time of this schedule that is nearest to `time`. Of two such times it returns the later one.
    pub(super) fn nearest(&self, time: Timestamp) -> Timestamp {
        let Some(Neighbours { previous, occurrence }) = self.next_new_time(time) else { return time };
        if occurrence.time.since(time) <= time.since(previous) { occurrence.time } else { previous }
    }

    /// Returns the first time of this schedule after `time`, or `None` if this schedule has `time` itself.
    fn next_new_time(&self, time: Timestamp) -> Option<Neighbours> {
        let first = self.next_after(time.just_before()).filter(|first| *first > time)?;
        Some(self.neighbours(Occurrence { time: first, next: self.next_after(first)? }))
    }

    /// Returns a time of this schedule between its neighbours.
    pub(super) fn neighbours(&self, occurrence: Occurrence) -> Neighbours {
        let previous = self.occurrence_at(occurrence.time.just_before());
        Neighbours { previous: previous.map(|previous| previous.time).unwrap_or_default(), occurrence }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::next_after_change;
    use crate::job::{Calendar, Expression, Zone};
    use crate::model::Timestamp;

    fn calendar(expression: &str) -> Calendar {
        Calendar::new(Expression::parse(expression).expect("valid"), Zone::named("UTC").expect("it needs no file"))
    }

    /// Returns a time in March 2027, whose first day is a Monday.
    fn at(time: &str) -> Timestamp {
        let time: jiff::Timestamp = format!("2027-03-{time}Z").parse().expect("a time");
        Timestamp::from_micros(time.as_microsecond().unsigned_abs())
    }

    #[test]
    fn a_run_counts_for_the_next_new_time_only_if_that_is_its_own_time_moved() {
        for (old, time, new, counted) in [
            ("0 3 * * *", "04T03:00", "0 3 * * *", "04T03:00"),
            ("0 3 * * *", "04T03:00", "0 4 * * *", "04T04:00"),
            ("0 4 * * *", "04T04:00", "0 3 * * *", "04T04:00"),
            ("1 15 * * *", "04T15:01", "0 3 * * *", "05T03:00"),
            ("0 15 * * *", "04T15:00", "0 3 * * *", "04T15:00"),
            ("0 7 * * *", "04T07:00", "0 6,8 * * *", "04T08:00"),
            ("0 3 1 * *", "01T03:00", "0 3 10 * *", "10T03:00"),
            ("0 3 1 * *", "01T03:00", "0 3 20 * *", "01T03:00"),
            ("0 6,18 * * *", "04T18:00", "0 6 * * *", "04T18:00"),
            ("0 * * * *", "04T02:00", "0 3 * * *", "04T02:00"),
            ("0 3 * * *", "07T03:00", "0 3 * * MON-FRI", "07T03:00"),
            ("0 3 * * SUN", "07T03:00", "0 3 * * MON-FRI", "07T03:00"),
            ("0 3 * * SUN", "07T03:00", "0 3 * * MON", "08T03:00"),
            ("0 3 * * TUE", "02T03:00", "0 3 * * MON,FRI", "02T03:00"),
            ("0 3 1 * *", "01T03:00", "0 3 31 3 *", "01T03:00"),
            ("0 3 1 * *", "01T03:00", "0 3 10 3 *", "10T03:00"),
            ("0 3 * * SUN", "07T03:00", "0 3 13 * *", "07T03:00"),
            ("0 3 * * *", "09T03:00", "0 2 10 * *", "09T03:00"),
        ] {
            let run = calendar(old).occurrence_at(at(time)).expect("it occurs");
            assert_eq!((run.time, calendar(new).counts_for(run)), (at(time), at(counted)), "'{old}' to '{new}'");
        }
    }

    #[test]
    fn a_change_in_the_first_or_the_last_moment_of_a_run_is_a_change_during_that_run() {
        let run = calendar("*/5 * * * *").occurrence_at(at("04T00:45")).expect("it occurs");
        let (start, end) = (at("04T00:45:01"), at("04T00:47"));
        for (expression, next) in [("*/15 * * * *", "04T01:00"), ("*/5 * * * *", "04T00:50")] {
            for moment in [start, end] {
                let stored = json!({
                    "expression": expression, "zone": "UTC", "utc_offset": 0, "due": run.time, "at": moment, "host": "b",
                });
                let schedule = serde_json::from_value(stored).expect("this is a schedule");
                assert_eq!(next_after_change(run, start..=end, &schedule).unwrap_or(run.next), at(next));
            }
        }
    }

    #[test]
    fn an_attempt_of_version_0_4_0_counts_for_twelve_hours_whatever_neighbours_it_has_kept() {
        let monthly = calendar("0 3 1,3 * *");
        let earlier = monthly.neighbours(monthly.occurrence_at(at("01T03:00")).expect("it occurs"));
        for between in [None, Some(earlier)] {
            let stored = json!({ "time": at("03T03:00"), "between": between, "count": 1, "fence": 1, "passed_over": 0, "missed": 0 });
            let starts = serde_json::from_value(stored).expect("these are starts");
            assert_eq!(calendar("0 15 3 * *").starts_count_for(&starts), at("03T15:00"));
            assert_eq!(calendar("1 15 3 * *").starts_count_for(&starts), at("03T03:00"));
        }
    }
}
