//! Finds the scheduled times of a job that had no success.

use std::iter;
use std::ops::Range;

use super::{Calendar, GRACE, JobState};
use crate::model::{Event, MissedTimes, Occurrence, Period, Periods, Timestamp, Unit};

/// How many of the times that a run has passed over are computed. Each step back takes a search.
const MAX_PASSED_OVER: usize = 100;

/// The scheduled times of a job without a success. Times before its first known attempt are left out: the job may be newer.
pub(crate) struct Missed {
    calendar: Calendar,
    /// The spans in which no scheduled time had a success.
    gaps: Vec<Range<Timestamp>>,
    /// The oldest time that is still open, if it is missed. It may be one of an earlier schedule.
    due: Option<Timestamp>,
}

impl Missed {
    /// Returns `None` if the key has no schedule.
    pub(crate) fn of(job: JobState) -> Option<Self> {
        let mut missed = Self::since_last_success(job)?;
        missed.gaps.extend(closed_gaps(job, &missed.calendar));
        Some(missed)
    }

    /// Returns only the times that no success has followed yet. This reads no events.
    pub(super) fn since_last_success(job: JobState) -> Option<Self> {
        let calendar = Calendar::of(job.schedule()?)?;
        let open = job.due().map(|due| due..end_of_open_gap(job, &calendar, due)).filter(|gap| !gap.is_empty());
        Some(Self { calendar, gaps: open.clone().into_iter().collect(), due: open.map(|gap| gap.start) })
    }

    /// Returns the number of missed times in a span, but at most `limit`.
    pub(crate) fn count_in(&self, span: Range<Timestamp>, limit: u64) -> u64 {
        let times = iter::successors(self.first_from(span.start), |time| self.first_from(time.moved(1)));
        (0..limit).zip(times).take_while(|(_, time)| *time < span.end).count() as u64
    }

    /// Returns the first missed time that is not before `from`.
    pub(crate) fn first_from(&self, from: Timestamp) -> Option<Timestamp> {
        let first_in = |gap: &Range<Timestamp>| {
            self.calendar.next_after(from.max(gap.start).moved(-1)).filter(|time| *time < gap.end)
        };
        let later = self.gaps.iter().filter(|gap| gap.end > from);
        later.filter_map(first_in).chain(self.due.filter(|due| *due >= from)).min()
    }
}

impl MissedTimes {
    pub(super) fn get(&self, period: Period) -> u64 {
        self.periods.get(period).parse().unwrap_or_default()
    }
}

/// Returns the stored numbers of missed times, with those that a run passes over.
///
/// The start of the `gap` is such a time, although it may be one of an earlier schedule.
pub(super) fn count(job: JobState, calendar: &Calendar, gap: Range<Timestamp>) -> Option<MissedTimes> {
    let stored = job.starts().and_then(|starts| starts.missed_times.clone());
    if gap.is_empty() {
        return stored;
    }
    let mut missed = stored.unwrap_or_else(|| MissedTimes { until: gap.start, periods: Periods::new(gap.end, "") });
    for period in Unit::ALL.into_iter().flat_map(|unit| unit.last(unit.kept(), gap.end)) {
        let new = period.start().max(missed.until)..period.span().end.min(gap.end);
        let later = calendar.times_in(new.start.max(gap.start.moved(1))..new.end).count() as u64;
        let count = later + u64::from(new.contains(&gap.start));
        if count > 0 {
            missed.periods.set(period, &missed.get(period).saturating_add(count).to_string(), "");
        }
    }
    missed.until = missed.until.max(gap.end);
    Some(missed)
}

/// Returns the spans without a success that a later run has ended.
fn closed_gaps(job: JobState, calendar: &Calendar) -> Vec<Range<Timestamp>> {
    let occurrence = |end: &Event| end.ending.as_ref()?.details().occurrence;
    let ends = || job.record.events.iter().filter(|event| event.ends_attempt());
    let mut successes: Vec<Occurrence> = ends().filter(|end| end.is_success()).filter_map(occurrence).collect();
    successes.retain(|done| !job.is_far_ahead(done.time));
    successes.sort_by_key(|done| done.time);
    // The holder of a lease that has expired could not note its time.
    let time_of = |end: &Event| Some(occurrence(end).or_else(|| calendar.occurrence_at(end.began()))?.time);
    let mut gaps = Vec::new();
    // Without the success before it, only the last start knows how many times it has passed over.
    if let Some(starts) = job.starts()
        && successes.iter().all(|done| done.time >= starts.time)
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
fn end_of_open_gap(job: JobState, calendar: &Calendar, due: Timestamp) -> Timestamp {
    if due > job.now {
        return due;
    }
    let latest = calendar.occurrence_at(job.now).map_or(due, |latest| latest.time.max(due));
    let is_missed = if latest == due {
        job.is_overdue(GRACE)
    } else {
        job.now.since(latest) > GRACE && job.running_attempt().is_none()
    };
    if is_missed { latest.moved(1) } else { latest }
}

impl JobState<'_> {
    /// Returns the oldest time without a success and the next scheduled time, if the window allows no start before that.
    pub(crate) fn missed_window(self) -> Option<Range<Timestamp>> {
        let schedule = self.schedule()?;
        let due = self.due().filter(|due| *due <= self.now)?;
        let latest = Calendar::of(schedule)?.occurrence_at(self.now)?;
        schedule.limits.is_closed(latest.time, self.now).then_some(due..latest.next)
    }
}
