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
    /// The same for the earlier schedule.
    earlier: Option<(Calendar, Vec<Range<Timestamp>>)>,
}

impl Missed {
    /// Returns the times that no success has followed yet, or `None` if the key has no schedule. This reads no events.
    pub(super) fn since_last_success(job: JobState) -> Option<Self> {
        let open = OpenTimes::stored(job)?;
        Some(Self { open_end: end_of_missed(job, &open), open, gaps: Vec::new(), earlier: None })
    }

    /// Adds the gaps between the successes in the events, if their first times are `confirmed` as missed.
    pub(super) fn with_gaps(mut self, job: JobState, confirmed: impl Fn(Timestamp) -> bool) -> Self {
        let retain = |mut gaps: Vec<Range<Timestamp>>, calendar: &Calendar| {
            gaps.retain(|gap| calendar.times_in(gap.clone()).next().is_some_and(&confirmed));
            gaps
        };
        self.gaps = retain(closed_gaps(job, &self.open.calendar), &self.open.calendar);
        if let Some(earlier) = job.schedule().and_then(|schedule| schedule.earlier.as_deref())
            && let Some(calendar) = Calendar::of_earlier(earlier)
        {
            let mut gaps = gaps_between_successes(job, &calendar);
            // Only the events tell whether a host with the old line has succeeded after the change.
            if job.record.history_is_cut_at().is_none_or(|oldest| oldest <= earlier.first) {
                let old_success = successes(job).into_iter().rfind(|done| calendar.has(*done));
                let first = old_success.map_or(earlier.first, |done| done.next.max(earlier.first));
                // The first run of the new schedule may have made up for the last old time.
                let last = earlier.last.time;
                gaps.extend([first..last, last.max(first)..last.moved(1)]);
            }
            gaps.retain(|gap| gap.start < self.open.first);
            let gaps = retain(gaps, &calendar);
            self.earlier = Some((calendar, gaps));
        }
        self
    }

    /// Returns the number of missed times in a span, but at most `limit`.
    pub(crate) fn count_in(&self, span: Range<Timestamp>, limit: u64) -> u64 {
        let times = iter::successors(self.first_from(span.start), |time| self.first_from(time.moved(1)));
        (0..limit).zip(times).take_while(|(_, time)| *time < span.end).count() as u64
    }

    /// Returns the first missed time that is not before `from`.
    pub(crate) fn first_from(&self, from: Timestamp) -> Option<Timestamp> {
        let first_in = |calendar: &Calendar, gaps: &[Range<Timestamp>]| {
            gaps.iter().filter_map(|gap| calendar.times_in(from.max(gap.start)..gap.end).next()).min()
        };
        let old = self.earlier.as_ref().and_then(|(calendar, gaps)| first_in(calendar, gaps));
        let open = self.open.times_in(from..self.open_end).next();
        [old, first_in(&self.open.calendar, &self.gaps), open].into_iter().flatten().min()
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
    let mut gaps = gaps_between_successes(job, calendar);
    // Without a success of this schedule before it, only the last start knows how many times it has passed over.
    if let Some(starts) = job.starts()
        && starts.neighbours().is_none_or(|neighbours| calendar.has(neighbours.occurrence))
        && successes(job).iter().all(|done| done.time >= starts.time || !calendar.has(*done))
    {
        let changed = job.schedule().and_then(|schedule| Some(schedule.earlier.as_ref()?.until));
        let times = iter::successors(Some(starts.time), |time| Some(calendar.occurrence_at(time.moved(-1))?.time));
        let count = usize::try_from(starts.passed_over).unwrap_or(usize::MAX).min(MAX_PASSED_OVER);
        gaps.extend(times.take(count + 1).last().max(changed).map(|first| first..starts.time));
    }
    gaps
}

/// Returns the spans between the successes in the events, if both of their ends belong to this `calendar`.
fn gaps_between_successes(job: JobState, calendar: &Calendar) -> Vec<Range<Timestamp>> {
    // The holder of a lease that has expired could not note its time.
    let first = job.record.events.iter().find(|event| event.ends_attempt());
    let first = first.and_then(|end| occurrence_of(end).or_else(|| calendar.occurrence_at(end.began())));
    let mut open = first.filter(|first| calendar.has(*first)).map(|first| first.time);
    let mut gaps = Vec::new();
    for done in successes(job) {
        let done = Some(done).filter(|done| calendar.has(*done));
        gaps.extend(open.zip(done).map(|(start, done)| start..done.time));
        open = done.map(|done| done.next);
    }
    gaps
}

/// Returns the scheduled times of the successes in the events, oldest first.
fn successes(job: JobState) -> Vec<Occurrence> {
    let ends = job.record.events.iter().filter(|event| event.ends_attempt() && event.is_success());
    let mut successes: Vec<Occurrence> = ends.filter_map(occurrence_of).collect();
    successes.retain(|done| !job.is_far_ahead(done.time));
    successes.sort_by_key(|done| done.time);
    successes
}

fn occurrence_of(end: &Event) -> Option<Occurrence> {
    end.ending.as_ref()?.details().occurrence
}

/// Returns the end of the open times that count as missed.
fn end_of_missed(job: JobState, open: &OpenTimes) -> Timestamp {
    if open.first > job.now {
        return open.first;
    }
    // A running attempt may still succeed for its time, although later times have come.
    if let Some(starts) = job.open_starts().filter(|_| job.running_attempt().is_some()) {
        let time = open.end_before(starts.time);
        if !job.has_missed(time) {
            return time;
        }
    }
    let latest = open.latest(job.now);
    if job.has_missed(latest) { latest.moved(1) } else { latest }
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
