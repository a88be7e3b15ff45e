//! For which time a run counts after a change of the schedule or the zone.
//!
//! A success or an attempt covers all times up to its own. It also counts for the next time of the new schedule, if the change
//! has only moved its time there.

use std::time::Duration;

use super::{Calendar, JobState};
use crate::model::{Neighbours, Occurrence, Starts, Timestamp};

/// How far a change may move a time whose neighbours are unknown, because version 0.4.0 has stored it.
const MAX_SHIFT: Duration = Duration::from_hours(12);

/// The latest times that the last runs of a job count for, in the calendar of one line.
///
/// Each is the time of the run itself, or the time to which a change has moved it. A check computes this once.
#[derive(Clone, Copy, Default)]
pub(super) struct Coverage {
    pub(super) success: Option<Timestamp>,
    pub(super) starts: Option<Timestamp>,
    /// The same for the later one of these runs that had another schedule.
    pub(super) of_other_schedule: Option<Timestamp>,
}

impl Coverage {
    pub(super) fn of(job: JobState, calendar: &Calendar) -> Self {
        let mut coverage = Self::default();
        if let Some(run) = job.success().map(|success| success.occurrence) {
            coverage.success = Some(run.time);
            if !calendar.has(run) {
                coverage.success = Some(calendar.counts_for(run));
                coverage.of_other_schedule = coverage.success;
            }
        }
        if let Some(starts) = job.starts() {
            coverage.starts = Some(starts.time);
            // After a success only its own schedule decides. The first attempt may have had another one.
            if job.open_starts().is_some() && !starts.neighbours().is_some_and(|run| calendar.has(run.occurrence)) {
                coverage.starts = Some(calendar.starts_count_for(starts));
                coverage.of_other_schedule = coverage.of_other_schedule.max(coverage.starts);
            }
        }
        coverage
    }

    /// Returns the latest time that any run counts for.
    pub(super) fn latest(self) -> Option<Timestamp> {
        self.success.max(self.starts)
    }
}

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

impl Calendar {
    /// Returns the latest time that a `run` of this schedule or of another one covers or counts for.
    pub(super) fn counts_for(&self, run: Occurrence) -> Timestamp {
        match self.next_new_time(run.time) {
            Some(later) if is_moved(run, later) => later.occurrence.time,
            _ => run.time,
        }
    }

    /// Returns the latest time that the `starts` of this schedule or of another one cover or count for.
    fn starts_count_for(&self, starts: &Starts) -> Timestamp {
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
        let first = self.first_from(time).filter(|first| *first > time)?;
        Some(self.neighbours(Occurrence { time: first, next: self.next_after(first)? }))
    }

    /// Returns a time of this schedule between its neighbours.
    pub(super) fn neighbours(&self, occurrence: Occurrence) -> Neighbours {
        Neighbours { previous: self.last_before(occurrence.time).unwrap_or_default(), occurrence }
    }
}

impl<'a> JobState<'a> {
    /// Returns [`Self::starts`] unless the last start has succeeded, or a later run.
    pub(super) fn open_starts(self) -> Option<&'a Starts> {
        let starts = self.starts()?;
        let Some(success) = self.success() else { return Some(starts) };
        // A host with another schedule may have succeeded for an earlier time.
        let is_open = starts.fence > success.end.fence || !covers(success.occurrence, starts.time, Some(starts));
        is_open.then_some(starts)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::job::simulation::script::{at, calendar};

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
