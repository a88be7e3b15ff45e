//! Finds the scheduled times of a job that had no success.

use std::iter;
use std::ops::Range;

use super::open_times::OpenTimes;
use super::{Calendar, JobState};
use crate::model::{Event, MissedTimes, Occurrence, Period, Periods, Timestamp, Unit};

/// How many of the times that a run has passed over are computed. Each step back takes a search.
const MAX_PASSED_OVER: usize = 100;

/// The scheduled times of a job without a success. Times before its first known attempt are left out: the job may be newer.
pub(crate) struct Missed {
    open: OpenTimes,
    /// The end of the open times that are missed.
    open_end: Timestamp,
    /// The spans in which no time of the present schedule had a success, and which a later run has ended.
    gaps: Vec<Range<Timestamp>>,
}

impl Missed {
    /// Returns the times that no success has followed yet, or `None` if the key has no schedule. This reads no events.
    pub(super) fn since_last_success(job: JobState) -> Option<Self> {
        let open = OpenTimes::stored(job)?;
        Some(Self { open_end: end_of_missed(job, &open), open, gaps: Vec::new() })
    }

    /// Adds the gaps between the successes in the events, if their first times are `confirmed` as missed.
    pub(super) fn with_gaps(mut self, job: JobState, confirmed: impl Fn(Timestamp) -> bool) -> Self {
        let calendar = &self.open.calendar;
        self.gaps = closed_gaps(job, calendar);
        self.gaps.retain(|gap| calendar.times_in(gap.clone()).next().is_some_and(&confirmed));
        self
    }

    /// Returns the number of missed times in a span, but at most `limit`.
    pub(crate) fn count_in(&self, span: Range<Timestamp>, limit: u64) -> u64 {
        let times = iter::successors(self.first_from(span.start), |time| self.first_from(time.moved(1)));
        (0..limit).zip(times).take_while(|(_, time)| *time < span.end).count() as u64
    }

    /// Returns the first missed time that is not before `from`.
    pub(crate) fn first_from(&self, from: Timestamp) -> Option<Timestamp> {
        let first_in = |gap: &Range<Timestamp>| self.open.calendar.times_in(from.max(gap.start)..gap.end).next();
        self.gaps.iter().filter_map(first_in).chain(self.open.times_in(from..self.open_end).next()).min()
    }
}

impl MissedTimes {
    pub(super) fn get(&self, period: Period) -> u64 {
        self.periods.get(period).parse().unwrap_or_default()
    }
}

/// Returns the stored numbers of missed times, with the `open` times before `end`, which a run passes over.
pub(super) fn count(job: JobState, open: &OpenTimes, end: Timestamp) -> Option<MissedTimes> {
    let stored = job.starts().and_then(|starts| starts.missed_times.clone());
    if end <= open.first {
        return stored;
    }
    let mut missed = stored.unwrap_or_else(|| MissedTimes { until: open.first, periods: Periods::new(end, "") });
    for period in Unit::ALL.into_iter().flat_map(|unit| unit.last(unit.kept(), end)) {
        let count = open.times_in(period.start().max(missed.until)..period.span().end.min(end)).count() as u64;
        if count > 0 {
            missed.periods.set(period, &missed.get(period).saturating_add(count).to_string(), "");
        }
    }
    missed.until = missed.until.max(end);
    Some(missed)
}

/// Returns the spans without a success that a later run has ended. Those of another schedule are left out.
fn closed_gaps(job: JobState, calendar: &Calendar) -> Vec<Range<Timestamp>> {
    let occurrence = |end: &Event| end.ending.as_ref()?.details().occurrence;
    let is_own = |run: &Occurrence| calendar.times_in(run.time..run.next.moved(1)).take(3).eq([run.time, run.next]);
    let ends = || job.record.events.iter().filter(|event| event.ends_attempt());
    let mut successes: Vec<Occurrence> = ends().filter(|end| end.is_success()).filter_map(occurrence).collect();
    successes.retain(|done| !job.is_far_ahead(done.time));
    successes.sort_by_key(|done| done.time);
    let mut gaps = Vec::new();
    // Without the success before it, only the last start knows how many times it has passed over.
    if let Some(starts) = job.starts()
        && starts.neighbours().is_none_or(|neighbours| is_own(&neighbours.occurrence))
        && job.schedule().is_some_and(|schedule| schedule.earlier.is_none())
        && successes.iter().all(|done| done.time >= starts.time)
    {
        let earlier = iter::successors(Some(starts.time), |time| Some(calendar.occurrence_at(time.moved(-1))?.time));
        let count = usize::try_from(starts.passed_over).unwrap_or(usize::MAX).min(MAX_PASSED_OVER);
        gaps.extend(earlier.take(count + 1).last().map(|first| first..starts.time));
    }
    // The holder of a lease that has expired could not note its time.
    let first = ends().next().and_then(|end| occurrence(end).or_else(|| calendar.occurrence_at(end.began())));
    let mut open = first.filter(is_own).map(|first| first.time);
    for done in successes {
        let done = Some(done).filter(is_own);
        gaps.extend(open.zip(done).map(|(start, done)| start..done.time));
        open = done.map(|done| done.next);
    }
    gaps
}

/// Returns the end of the open times that count as missed. The latest one may still have its grace, and so may a running attempt.
fn end_of_missed(job: JobState, open: &OpenTimes) -> Timestamp {
    if open.first > job.now {
        return open.first;
    }
    let running = job.running_attempt().and(job.open_starts()).map(|starts| open.end_before(starts.time));
    let mut undecided = running.into_iter().chain([open.latest(job.now)]);
    undecided.find(|time| !job.has_missed(*time)).unwrap_or(job.now.moved(1))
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
