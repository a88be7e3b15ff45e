//! Finds the scheduled times of a job that had no success.

use std::iter;
use std::ops::Range;

use super::backlog::OpenTimes;
use super::{Calendar, JobState, Success};
use crate::model::{EarlierSchedule, Event, MissedTimes, Occurrence, Period, Periods, Timestamp, Unit};

/// How many of the times that a run has passed over are computed. Each step back takes a search.
const MAX_PASSED_OVER: usize = 100;

/// The scheduled times of a job without a success. Times before its first known attempt are left out: the job may be newer.
pub(crate) struct Missed {
    open: OpenTimes,
    /// The end of the open times that are missed.
    open_end: Timestamp,
    /// The times before the last success.
    gaps: Gaps,
    /// The spans for which only the number of missed times is known.
    inexact: Vec<Range<Timestamp>>,
}

/// The spans without a success that a later run has ended, for the present schedule and for the one before it.
#[derive(Default)]
pub(super) struct Gaps(Vec<(Calendar, Vec<Range<Timestamp>>)>);

impl Missed {
    /// Returns the times in the `gaps`, and those that no success has followed yet. Returns `None` if the key has no schedule.
    pub(super) fn new(job: JobState, gaps: Gaps) -> Option<Self> {
        let open = OpenTimes::stored(job)?;
        Some(Self { open_end: end_of_missed(job, &open), open, gaps, inexact: Vec::new() })
    }

    /// Returns the number of missed times in a span, but at most `limit`.
    pub(crate) fn count_in(&self, span: Range<Timestamp>, limit: u64) -> u64 {
        count_in(span, limit, |from| self.first_from(from))
    }

    /// Returns the first missed time that is not before `from`.
    pub(crate) fn first_from(&self, from: Timestamp) -> Option<Timestamp> {
        let first =
            self.gaps.first_from(from).into_iter().chain(self.open.times_in(from..self.open_end).next()).min()?;
        self.inexact.iter().find(|span| span.contains(&first)).map_or(Some(first), |span| self.first_from(span.end))
    }

    /// Leaves out times of a period until it has no more of them than the runs have `counted`.
    ///
    /// The record does not tell each schedule that the job has had, but each run has counted by its own one.
    pub(super) fn limit(&mut self, period: Period, counted: Option<&MissedTimes>) {
        let count = counted.map_or(0, |counted| counted.get(period));
        let mut span = period.span();
        self.gaps.limit(&span, count);
        span.end = span.end.min(counted.map_or_default(|counted| counted.until));
        if self.count_in(span.clone(), count.saturating_add(1)) > count {
            self.inexact.push(span);
        }
    }
}

impl Gaps {
    /// Finds the gaps in the events.
    pub(super) fn of(job: JobState) -> Self {
        let Some(present) = job.schedule().and_then(Calendar::of) else { return Self::default() };
        let earlier = earlier_of(job).and_then(|earlier| {
            let calendar = Calendar::of_earlier(earlier)?;
            let mut gaps = gaps_between_successes(job, &calendar);
            // A run of the present schedule may fit the earlier one by chance.
            for gap in &mut gaps {
                gap.end = gap.end.min(earlier.until.just_after());
            }
            gaps.extend(gaps_at_change(job, earlier, &calendar, &present));
            Some((calendar, gaps))
        });
        let mut gaps = gaps_between_successes(job, &present);
        gaps.extend(passed_over(job, &present));
        let mut all = Self(earlier.into_iter().chain([(present, gaps)]).collect());
        // A time that both schedules have may lie in a gap of one schedule, and have its success under the other.
        for done in successes(job) {
            all.remove(done.time);
        }
        all
    }

    fn remove(&mut self, time: Timestamp) {
        for (_, gaps) in &mut self.0 {
            let split =
                |gap: &Range<Timestamp>| [gap.start..gap.end.min(time), gap.start.max(time.just_after())..gap.end];
            *gaps = gaps.iter().flat_map(split).filter(|gap| !gap.is_empty()).collect();
        }
    }

    /// Removes the gaps that have times in a span, if they have more of them than the `counted` ones.
    fn limit(&mut self, span: &Range<Timestamp>, counted: u64) {
        if count_in(span.clone(), counted.saturating_add(1), |from| self.first_from(from)) <= counted {
            return;
        }
        for (calendar, gaps) in &mut self.0 {
            gaps.retain(|gap| calendar.times_in(gap.start.max(span.start)..gap.end.min(span.end)).next().is_none());
        }
    }

    fn first_from(&self, from: Timestamp) -> Option<Timestamp> {
        let all = self.0.iter().flat_map(|(calendar, gaps)| gaps.iter().map(move |gap| (calendar, gap)));
        all.filter_map(|(calendar, gap)| calendar.times_in(from.max(gap.start)..gap.end).next()).min()
    }
}

/// Counts the times in a span, up to `limit`. `first_from` returns the first time that is not before its argument.
fn count_in(span: Range<Timestamp>, limit: u64, first_from: impl Fn(Timestamp) -> Option<Timestamp>) -> u64 {
    let times = iter::successors(first_from(span.start), |time| first_from(time.just_after()));
    (0..limit).zip(times).take_while(|(_, time)| *time < span.end).count() as u64
}

impl MissedTimes {
    pub(super) fn get(&self, period: Period) -> u64 {
        self.periods.get(period).parse().unwrap_or_default()
    }
}

/// Returns the numbers of the missed times that runs have counted.
///
/// A host with another schedule may succeed for a time that was passed over. That makes up for a missed time of its hour.
pub(super) fn counted(job: JobState) -> Option<MissedTimes> {
    let starts = job.starts()?;
    let mut missed = starts.missed_times.clone()?;
    let time = match job.success() {
        Some(Success { end, occurrence }) if end.fence == starts.fence && occurrence.time < missed.until => {
            occurrence.time
        }
        _ => return Some(missed),
    };
    let kept = Unit::ALL.into_iter().flat_map(|unit| unit.last(unit.kept(), missed.until));
    let periods: Vec<Period> = kept.filter(|period| period.span().contains(&time)).collect();
    if periods.iter().all(|period| missed.get(*period) > 0) {
        for period in periods {
            missed.periods.set(period, &(missed.get(period) - 1).to_string(), "");
        }
    }
    Some(missed)
}

/// Returns the stored numbers of missed times, with the `open` times before `end`, which a run passes over.
pub(super) fn count(job: JobState, open: &OpenTimes, end: Timestamp) -> Option<MissedTimes> {
    let stored = counted(job);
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

/// Returns the span that the last start has passed over, unless the events have the success before it.
fn passed_over(job: JobState, calendar: &Calendar) -> Option<Range<Timestamp>> {
    let starts = job.starts().filter(|starts| starts.neighbours().is_none_or(|own| calendar.has(own.occurrence)))?;
    if successes(job).iter().any(|done| done.time < starts.time && calendar.has(*done)) {
        return None;
    }
    let changed = earlier_of(job).map(|earlier| earlier.until.max(calendar.counts_for(earlier.last).just_after()));
    let times = iter::successors(Some(starts.time), |time| calendar.last_before(*time));
    let count = usize::try_from(starts.passed_over).unwrap_or(usize::MAX).min(MAX_PASSED_OVER);
    times.take(count + 1).last().max(changed).map(|first| first..starts.time)
}

/// Returns the times of the `earlier` schedule that were open when the `present` one has replaced it.
fn gaps_at_change(
    job: JobState,
    earlier: &EarlierSchedule,
    calendar: &Calendar,
    present: &Calendar,
) -> Vec<Range<Timestamp>> {
    // Only the events tell whether a host with the old line has succeeded after the change.
    let is_cut = job.record.history_is_cut_at().is_some_and(|oldest| oldest > earlier.first);
    if is_cut || job.first_open().is_some_and(|due| earlier.has_open_time(due)) {
        return Vec::new();
    }
    let old_success = successes(job).into_iter().rfind(|done| calendar.has(*done));
    let first = old_success.map_or(earlier.first, |done| done.next.max(earlier.first));
    // The last old time is a gap of its own, because a run of the new schedule may have made up for it.
    let last = earlier.last.time;
    let end = if present.counts_for(earlier.last) > last { last } else { last.just_after() };
    vec![first..last, last.max(first)..end]
}

/// Returns the spans between the successes in the events, if both of their ends belong to this `calendar`.
fn gaps_between_successes(job: JobState, calendar: &Calendar) -> Vec<Range<Timestamp>> {
    let first = job.record.events.iter().find_map(Event::occurrence);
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
    let mut successes: Vec<Occurrence> = ends.filter_map(Event::occurrence).collect();
    successes.retain(|done| !job.is_far_ahead(done.time));
    successes.sort_by_key(|done| done.time);
    successes
}

fn earlier_of(job: JobState<'_>) -> Option<&EarlierSchedule> {
    job.schedule()?.earlier.as_deref()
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
    if job.has_missed(latest) { latest.just_after() } else { latest }
}

impl JobState<'_> {
    /// Returns whether a time that could get a start at this `moment` or later has had no success, and can get none now.
    pub(crate) fn has_lost_time_since(self, moment: Timestamp) -> bool {
        let lost_time = || {
            let limits = self.schedule()?.limits;
            let calendar = Calendar::of(self.schedule()?)?;
            let mut first = self.due()?.max(limits.first_possible(calendar.occurrence_at(moment)?, moment));
            if let Some(starts) = self.due_starts().filter(|starts| limits.are_used_up(starts.count)) {
                first = first.max(starts.time.just_after());
            }
            let time = calendar.first_from(first)?;
            (limits.is_closed(time, self.now) || calendar.next_after(time)? <= self.now).then_some(time)
        };
        self.running_attempt().is_none() && lost_time().is_some()
    }

    /// Returns the oldest time without a success and the next scheduled time, if the window allows no start before that.
    pub(crate) fn missed_window(self) -> Option<Range<Timestamp>> {
        let schedule = self.schedule()?;
        let due = self.due().filter(|due| *due <= self.now)?;
        let latest = Calendar::of(schedule)?.occurrence_at(self.now)?;
        schedule.limits.is_closed(latest.time, self.now).then_some(due..latest.next)
    }
}
