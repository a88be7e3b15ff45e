//! Which scheduled times of a job still need a success.
//!
//! `registration.rs` has decided what a change of the schedule means, so a [`Backlog`] needs no earlier schedule.

use std::iter;
use std::ops::Range;

use super::{Calendar, JobState, Success};
use crate::model::{EarlierSchedule, Occurrence, Schedule, Starts, Timestamp};

/// The times that need a success: the `first` one, and each time of the stored schedule `from` a time on.
///
/// Both are the same, unless the job has had no success since before its line was changed or added again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Backlog {
    pub(super) first: Timestamp,
    pub(super) from: Timestamp,
}

impl Backlog {
    pub(super) const fn since(time: Timestamp) -> Self {
        Self { first: time, from: time }
    }

    /// Returns the backlog at the moment at which this version has computed a `schedule`.
    pub(super) fn of_new(schedule: &Schedule) -> Self {
        Self { first: schedule.due, from: schedule.counts_from().unwrap_or(schedule.due) }
    }

    /// Returns whether a `time` of the stored schedule needs a success.
    pub(super) fn has(self, time: Timestamp) -> bool {
        time == self.first || time >= self.from
    }
}

impl JobState<'_> {
    /// Returns the oldest scheduled time that needs a success. It may be still to come.
    ///
    /// The times that have passed during the last success need none if a further time comes within the grace after its
    /// end. So a job may be slower than its schedule.
    ///
    /// Returns `None` if the key has no schedule, or if all that is known of it comes from a clock that was far ahead.
    pub(crate) fn due(self) -> Option<Timestamp> {
        let first = self.first_undismissed()?;
        let ended = self.record.scheduled_success.as_ref().map(|end| end.at);
        let Some(ended) = ended.filter(|ended| first <= *ended && self.success().is_some()) else { return Some(first) };
        let next = self.schedule().and_then(Calendar::of).and_then(|calendar| calendar.next_after(ended));
        let Some(next) = next.filter(|next| next.since(ended) <= self.grace) else { return Some(first) };
        // Such a time may get a start after all. Its failure counts.
        match self.due_starts() {
            Some(starts) if self.last_failure().is_some() => Some(starts.time.clamp(first, next)),
            _ => Some(next),
        }
    }

    /// Returns the oldest scheduled time that has no success, and is not dismissed.
    pub(crate) fn first_undismissed(self) -> Option<Timestamp> {
        let Backlog { first, from } = self.backlog()?;
        let Some(dismissed) = self.dismissed_until().filter(|until| *until >= first) else { return Some(first) };
        Calendar::of(self.schedule()?)?.first_from(from.max(dismissed.just_after()))
    }

    /// Returns the oldest scheduled time without a success, also if it is dismissed.
    pub(super) fn first_open(self) -> Option<Timestamp> {
        Some(self.backlog()?.first)
    }

    /// Returns the stored backlog, without the times that a success has settled since.
    pub(super) fn backlog(self) -> Option<Backlog> {
        let schedule = self.schedule()?;
        if self.is_far_ahead(schedule.at) {
            return self.due_despite_wrong_clock(schedule).map(Backlog::since);
        }
        let Some(from) = schedule.counts_from() else { return Some(self.legacy_backlog(schedule)) };
        let stored = Backlog { first: schedule.due, from };
        let Some(Success { end, occurrence: done }) = self.success() else { return Some(stored) };
        if done.time >= from {
            return Some(Backlog::since(done.next));
        }
        // Any success after a change settles the old schedule. The next time of that run may be an old time, too.
        if done.time >= schedule.due || end.at > schedule.at {
            return Some(Backlog::since(from));
        }
        Some(stored)
    }

    /// Returns when the job is due, if a clock that was far ahead has dated its `schedule`.
    fn due_despite_wrong_clock(self, schedule: &Schedule) -> Option<Timestamp> {
        match self.success() {
            Some(success) => Some(success.occurrence.next),
            None if schedule.due <= self.now => Some(schedule.due),
            None => None,
        }
    }
}

/// The scheduled times from the oldest one without a success on, also across a change of the schedule.
///
/// A run counts the times that it passes over in this list, and the loop, the alarm and all views find the missed times in it.
pub(super) struct OpenTimes {
    /// The oldest time. It is before `due` if a change has ended the alarm for it.
    pub(super) first: Timestamp,
    /// The first time of the backlog, and that of the last attempt. Both may belong to a schedule that the record has lost.
    due: Timestamp,
    tried: Option<Timestamp>,
    /// The earlier schedule, and the span in which the job has missed its times.
    old: Option<(Calendar, Range<Timestamp>)>,
    /// The last time that was due under an earlier schedule, and the time to which the change has moved it. They count as one,
    /// unless the moved time has had an attempt.
    last_old: Timestamp,
    moved_to: Timestamp,
    /// The calendar of the times from `new_since` on.
    calendar: Calendar,
    new_since: Timestamp,
}

impl OpenTimes {
    /// Returns the times of a `backlog`, with those that the job has missed under its `earlier` schedule.
    pub(super) fn new(job: JobState, calendar: Calendar, backlog: Backlog, earlier: Option<&EarlierSchedule>) -> Self {
        let Backlog { first: due, from } = backlog;
        let last_old = match earlier {
            Some(earlier) if earlier.has_open_time(due) => earlier.last,
            _ => Occurrence { time: due, next: after(job, due) },
        };
        let mut moved_to = calendar.counts_for(last_old);
        // The old time cannot stand for the new time if only the old time is dismissed.
        if job.is_dismissed(last_old.time) && !job.is_dismissed(moved_to) {
            moved_to = last_old.time;
        }
        let old = earlier.and_then(|earlier| missed_under(job, earlier));
        Self {
            first: old.as_ref().map_or(due, |(_, span)| span.start.min(due)),
            due,
            tried: job.open_starts().map(|starts| starts.time).filter(|time| *time > last_old.time),
            old,
            last_old: last_old.time,
            moved_to,
            calendar,
            new_since: moved_to.just_after().max(from),
        }
    }

    /// Returns the times according to the stored schedule, or `None` if there is none.
    pub(super) fn stored(job: JobState) -> Option<Self> {
        let schedule = job.schedule()?;
        Some(Self::new(job, Calendar::of(schedule)?, job.backlog()?, schedule.earlier.as_deref()))
    }

    /// Returns the times in a span, oldest first.
    pub(super) fn times_in(&self, span: Range<Timestamp>) -> impl Iterator<Item = Timestamp> {
        iter::successors(self.first_in(span.clone()), move |time| self.first_in(time.just_after()..span.end))
    }

    fn first_in(&self, span: Range<Timestamp>) -> Option<Timestamp> {
        let old =
            self.old.as_ref().and_then(|(calendar, old)| calendar.times_in(span.start.max(old.start)..old.end).next());
        let new = self.calendar.times_in(span.start.max(self.new_since)..span.end).next();
        [Some(self.due), self.tried, old, new].into_iter().flatten().filter(|time| span.contains(time)).min()
    }

    /// Returns the latest time that is not after `now`. If the job is not due yet, returns when it will be.
    pub(super) fn latest(&self, now: Timestamp) -> Timestamp {
        let old = self.old.as_ref().map(|(_, span)| span.end.just_before());
        let new = self.calendar.occurrence_at(now).map(|latest| latest.time).filter(|time| *time >= self.new_since);
        [self.tried, old, new].into_iter().flatten().filter(|time| *time <= now).fold(self.last_old, Timestamp::max)
    }

    /// Returns the end of the times that a run for the scheduled `time` passes over. It does not pass over its own old time.
    pub(super) fn end_before(&self, time: Timestamp) -> Timestamp {
        if time <= self.moved_to { time.min(self.last_old) } else { time }
    }
}

/// Returns an `earlier` schedule with the span of its missed times after the last success, or `None` if it has no such time.
pub(super) fn missed_under(job: JobState, earlier: &EarlierSchedule) -> Option<(Calendar, Range<Timestamp>)> {
    let last = earlier.last.time;
    let success = job.success().map(|success| success.occurrence);
    if earlier.first > last || success.is_some_and(|run| run.time >= last) || job.is_far_ahead(last) {
        return None;
    }
    let calendar = Calendar::of_earlier(earlier)?;
    let settled = success.map_or_default(|run| calendar.counts_for(run));
    let first = calendar.times_in(earlier.first.max(settled.just_after())..last.just_after()).next()?;
    Some((calendar, first..last.just_after()))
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
        for (until, times) in [(14, &[0, 10, 14, 15][..]), (59, &[0, 10, 11, 12, 13, 14, 15])] {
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
