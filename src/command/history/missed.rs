//! Finds the scheduled times of a job that had no success.

use std::iter;
use std::ops::Range;
use std::time::Duration;

use crate::command::overdue::GRACE;
use crate::config::Calendar;
use crate::model::{Event, Occurrence, Record, Timestamp};

/// How many of the times that a run has passed over are computed. Each step back takes a search.
const MAX_PASSED_OVER: usize = 100;

/// The scheduled times of a job without a success. Times before its first known attempt are left out: the job may be newer.
pub(super) struct Missed {
    calendar: Calendar,
    /// The spans in which no scheduled time had a success.
    gaps: Vec<Range<Timestamp>>,
    /// The oldest time that is still open, if it is missed. It may be one of an earlier schedule.
    due: Option<Timestamp>,
}

impl Missed {
    /// Returns `None` if the key has no schedule.
    pub(super) fn of(record: &Record, now: Timestamp) -> Option<Self> {
        let calendar = Calendar::of(record.schedule.as_ref()?)?;
        let mut gaps = closed_gaps(record, &calendar, now);
        let open =
            record.due(now).map(|due| due..end_of_open_gap(record, &calendar, due, now)).filter(|gap| !gap.is_empty());
        gaps.extend(open.clone());
        Some(Self { calendar, gaps, due: open.map(|gap| gap.start) })
    }

    /// Returns the first missed time that is not before `from`.
    pub(super) fn first_from(&self, from: Timestamp) -> Option<Timestamp> {
        let first_in = |gap: &Range<Timestamp>| {
            self.calendar.next_after(from.max(gap.start).moved(-1)).filter(|time| *time < gap.end)
        };
        let later = self.gaps.iter().filter(|gap| gap.end > from);
        later.filter_map(first_in).chain(self.due.filter(|due| *due >= from)).min()
    }
}

/// Returns the spans without a success that a later run has ended.
fn closed_gaps(record: &Record, calendar: &Calendar, now: Timestamp) -> Vec<Range<Timestamp>> {
    let occurrence = |end: &Event| end.ending.as_ref()?.occurrence();
    let ends = || record.events.iter().filter(|event| event.ends_attempt());
    let mut successes: Vec<Occurrence> = ends().filter(|end| end.is_success()).filter_map(occurrence).collect();
    successes.retain(|done| !done.time.is_far_ahead_of(now));
    successes.sort_by_key(|done| done.time);
    // The holder of a lease that has expired could not note its time.
    let time_of = |end: &Event| {
        let began = end.at.before(Duration::from_micros(end.micros));
        occurrence(end).or_else(|| calendar.occurrence_at(began)).map(|occurrence| occurrence.time)
    };
    let mut gaps = Vec::new();
    // Without the success before it, only the last start knows how many times it has passed over.
    if let Some(starts) =
        record.valid_starts(now).filter(|starts| successes.iter().all(|done| done.time >= starts.time))
    {
        let earlier = iter::successors(Some(starts.time), |time| Some(calendar.occurrence_at(time.moved(-1))?.time));
        let count = usize::try_from(starts.passed_over).unwrap_or(usize::MAX).min(MAX_PASSED_OVER);
        gaps.extend(earlier.take(count + 1).last().map(|first| first..starts.time));
    }
    let mut open = ends().next().and_then(time_of);
    for done in successes {
        gaps.extend(open.map(|start| start..done.time));
        open = Some(done.next);
    }
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

/// Returns the end of the times from `due` on that count as missed. The latest one may still have its grace.
fn end_of_open_gap(record: &Record, calendar: &Calendar, due: Timestamp, now: Timestamp) -> Timestamp {
    if due > now {
        return due;
    }
    let latest = calendar.occurrence_at(now).map_or(due, |latest| latest.time.max(due));
    let is_missed = if latest == due {
        record.is_overdue(now, GRACE)
    } else {
        now.since(latest) > GRACE && record.running_attempt().is_none()
    };
    latest.moved(is_missed.into())
}
