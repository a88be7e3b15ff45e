//! The scheduled times since the last success of a job, also across a change of its schedule.
//!
//! A run counts the times that it passes over in this list, and the loop, the alarm and all views find the missed times in it.

use std::ops::Range;

use super::backlog::Backlog;
use super::{Calendar, JobState};
use crate::model::{EarlierSchedule, Occurrence, Starts, Timestamp};

/// The scheduled times from the oldest one without a success on.
pub(super) struct OpenTimes {
    /// The oldest time. It may be one of an earlier schedule.
    pub(super) first: Timestamp,
    /// The calendar of the times after `first`, up to `last_old`.
    earlier: Option<Calendar>,
    /// The last time that may be one of an earlier schedule, and the time to which the change has moved it.
    last_old: Timestamp,
    moved_to: Timestamp,
    /// The time of the last attempt, if it belongs to neither calendar.
    tried: Option<Timestamp>,
    /// The calendar of the times from `new_since` on.
    calendar: Calendar,
    new_since: Timestamp,
}

impl OpenTimes {
    /// Returns the times of a `backlog`, with those that the job has missed under its `earlier` schedule.
    pub(super) fn new(job: JobState, calendar: Calendar, backlog: Backlog, earlier: Option<&EarlierSchedule>) -> Self {
        let Backlog { first: due, from } = backlog;
        let earlier = earlier.filter(|earlier| earlier.has_open_time(due));
        let last_old = earlier.map_or_else(|| Occurrence { time: due, next: after(job, due) }, |earlier| earlier.last);
        let mut moved_to = calendar.counts_for(last_old);
        // The old time cannot stand for the new time if only the old time is dismissed.
        if job.is_dismissed(last_old.time) && !job.is_dismissed(moved_to) {
            moved_to = last_old.time;
        }
        let new_since = moved_to.just_after().max(from);
        // An attempt that ran during the change may have succeeded since.
        let after_success = job.success().map(|success| success.occurrence.next).unwrap_or_default();
        Self {
            first: earlier.map_or(due, |earlier| earlier.first.max(after_success).min(due)),
            earlier: earlier.and_then(Calendar::of_earlier),
            last_old: last_old.time,
            moved_to,
            tried: job.open_starts().map(|starts| starts.time).filter(|time| moved_to < *time && *time < new_since),
            calendar,
            new_since,
        }
    }

    /// Returns the times according to the stored schedule, or `None` if there is none.
    pub(super) fn stored(job: JobState) -> Option<Self> {
        let schedule = job.schedule()?;
        Some(Self::new(job, Calendar::of(schedule)?, job.backlog()?, schedule.earlier.as_deref()))
    }

    /// Returns the times in a span, oldest first.
    pub(super) fn times_in(&self, span: Range<Timestamp>) -> impl Iterator<Item = Timestamp> {
        let old = span.start.max(self.first.just_after())..span.end.min(self.last_old.just_after());
        let old = self.earlier.iter().flat_map(move |earlier| earlier.times_in(old.clone()));
        let new = self.calendar.times_in(span.start.max(self.new_since)..span.end);
        let tried = self.tried.filter(|time| span.contains(time));
        span.contains(&self.first).then_some(self.first).into_iter().chain(old).chain(tried).chain(new)
    }

    /// Returns the latest time that is not after `now`.
    pub(super) fn latest(&self, now: Timestamp) -> Timestamp {
        let new = self.calendar.occurrence_at(now).filter(|latest| latest.time >= self.new_since);
        new.map(|latest| latest.time).or(self.tried).unwrap_or(self.last_old)
    }

    /// Returns the end of the times that a run for the scheduled `time` passes over. It does not pass over its own old time.
    pub(super) fn end_before(&self, time: Timestamp) -> Timestamp {
        if time <= self.moved_to { time.min(self.last_old) } else { time }
    }
}

/// Returns the time after `due` in the schedule of that time, as far as the starts tell.
fn after(job: JobState, due: Timestamp) -> Timestamp {
    let known = job.open_starts().and_then(Starts::neighbours).map(|neighbours| neighbours.occurrence);
    let mut times = known.into_iter().flat_map(|occurrence| [occurrence.time, occurrence.next]);
    times.find(|time| *time > due).unwrap_or(Timestamp::from_micros(u64::MAX))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::OpenTimes;
    use crate::job::JobState;
    use crate::model::{Key, Record, Timestamp};

    /// Returns a minute in the first hour of 2027.
    fn at(minute: u64) -> Timestamp {
        Timestamp::from_micros((1_798_761_600 + minute * 60) * 1_000_000)
    }

    #[test]
    fn new_times_count_from_the_last_of_two_changes_unless_a_wrong_clock_has_dated_it() {
        for (until, times) in [(14, &[10, 14, 15][..]), (59, &[10, 11, 12, 13, 14, 15])] {
            let earlier = json!({
                "expression": "*/15 * * * *", "zone": "UTC", "utc_offset": 0, "first": at(0), "until": at(until),
                "last": { "time": at(0), "next": at(15) },
            });
            let stored = json!({
                "expression": "* * * * *", "zone": "UTC", "utc_offset": 0, "due": at(10), "at": at(14), "host": "b",
                "earlier": earlier,
            });
            let mut record = Record::new(Key::parse("job").expect("a key"));
            record.set_schedule(&serde_json::from_value(stored).expect("this is a schedule"));
            let open = OpenTimes::stored(JobState::of(&record, at(15))).expect("it has a schedule");
            let expected: Vec<_> = times.iter().copied().map(at).collect();
            assert_eq!(open.times_in(at(0)..at(16)).collect::<Vec<_>>(), expected);
        }
    }
}
