//! Decides what each column in the timeline of a key shows.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use super::axis::Axis;
use super::holds::{HoldHistory, Past};
use crate::job::{JobState, Missed, Month};
use crate::model::{Counts, EventKind, Period, Record, RunResult, Timestamp, Unit};
use crate::view::picture::Activity;

/// The shortest wait that counts. Each request takes some time.
const MIN_WAIT: Duration = Duration::from_secs(1);

impl Activity {
    /// Returns how a hold has ended, or that it goes on. An unused one is idle.
    pub(super) fn of(hold: &HoldHistory) -> Self {
        if hold.is_pause() {
            return Self::Paused;
        }
        let Some(end) = hold.end() else {
            return match hold.hold {
                Some(holder) if !holder.is_cooling() => Self::Running,
                _ if hold.was_revoked() => Self::Lost,
                _ => Self::Held,
            };
        };
        match end.result() {
            Some(RunResult::Ok) => Self::Succeeded,
            Some(RunResult::Failed) => Self::Failed,
            Some(RunResult::Lost) => Self::Lost,
            // The run gave the key back without starting its command.
            None if end.kind == EventKind::Released => Self::Idle,
            Some(RunResult::Held) | None => Self::Held,
        }
    }
}

/// Returns the times in which runs have waited for the key and got it.
pub(super) fn past_waits<'a>(past: &'a Past) -> impl Iterator<Item = RangeInclusive<Timestamp>> + 'a {
    past.holds.values().filter_map(|hold| {
        let granted = hold.since()?;
        let waited = hold.waited().filter(|waited| *waited >= MIN_WAIT)?;
        Some(granted.before(waited)..=granted)
    })
}

/// What has happened to a key, as far as a timeline shows it. It takes a fraction of the memory of the record.
pub(super) struct Track {
    /// When the record was read. What has lasted until then goes on.
    read_at: Timestamp,
    has_events: bool,
    /// What the holds are drawn on: idle times, earlier runs, waits and refusals.
    background: Box<[(Span, Activity)]>,
    holds: Box<[Hold]>,
    missed: Option<Box<Missed>>,
    /// The times of which the store may not know all runs.
    partial: Box<[(Span, Activity)]>,
}

type Span = RangeInclusive<Timestamp>;

struct Hold {
    span: Span,
    activity: Activity,
    /// The end of the `--min-hold` after it.
    cooled_at: Option<Timestamp>,
}

impl Track {
    pub(super) fn of(past: &Past, missed: Option<Missed>, earlier: &Earlier) -> Self {
        let (record, now) = (past.record, past.job.now);
        // Unlocks and pauses stay longer than other events, so they say nothing about the time after them.
        let oldest = record.events.iter().map(|event| event.at).min();
        let mut background = join(earlier, |slice| Some(Activity::of_period(slice.counts, slice.missed)));
        background.extend(oldest.map(|oldest| (oldest..=now, Activity::Idle)));
        let waits = past_waits(past).chain(record.queue.iter().map(|waiter| waiter.asked_at..=now));
        background.extend(waits.map(|wait| (wait, Activity::Waiting)));
        let setbacks = past.refused.iter().filter(|run| run.is_setback());
        background.extend(setbacks.map(|run| (run.at..=run.at, Activity::Refused)));
        let hold = |hold: &HoldHistory| {
            let until = hold.until(now);
            let cooled_at = hold.cooled_at(now).filter(|_| !hold.is_pause());
            Hold { span: hold.since().unwrap_or(until)..=until, activity: Activity::of(hold), cooled_at }
        };
        Self {
            read_at: now,
            has_events: oldest.is_some(),
            background: background.into(),
            holds: past.holds.values().map(hold).collect(),
            missed: missed.map(Box::new),
            partial: join(earlier, |slice| slice.counts.is_partial.then_some(Activity::Unknown)).into(),
        }
    }

    /// Returns what each column shows.
    pub(super) fn columns(&self, axis: &Axis, now: Timestamp) -> Vec<Activity> {
        let touched = |span: &Span| {
            let end = if *span.end() == self.read_at { now } else { *span.end() };
            axis.touched(&(*span.start()..=end))
        };
        let mut columns = vec![Activity::Unknown; axis.columns];
        for (span, activity) in &self.background {
            paint(&mut columns[touched(span)], *activity);
        }
        let below = columns.clone();
        for Hold { span, activity, cooled_at } in &self.holds {
            let held = touched(span);
            let went_well = matches!(activity, Activity::Held | Activity::Succeeded | Activity::Running);
            for column in held.clone() {
                let is_edge = column == held.start || *activity == Activity::Running && column + 1 == held.end;
                let is_covered = match below[column] {
                    // Another holder may have failed in that time.
                    Activity::Unknown => self.has_events,
                    Activity::Waiting | Activity::Refused => !is_edge,
                    _ => false,
                };
                if !went_well || !is_covered {
                    paint(&mut columns[column..=column], *activity);
                }
            }
            if let Some(cooled_at) = cooled_at {
                paint(&mut columns[touched(&(*span.end()..=*cooled_at))], Activity::Cooling);
            }
        }
        let mut next = 0;
        while let Some(missed) = self.missed.as_ref().filter(|_| next < axis.columns)
            && let Some(time) = missed.first_from(axis.start_of(next))
        {
            let column = axis.column(time);
            paint(&mut columns[column..=column], Activity::Missed);
            next = column + 1;
        }
        // A run that the store does not know may have failed.
        for column in self.partial.iter().flat_map(|(span, _)| touched(span)) {
            if matches!(columns[column], Activity::Idle | Activity::Held | Activity::Succeeded) {
                columns[column] = Activity::Unknown;
            }
        }
        columns
    }
}

/// Returns the times of the slices that have an activity. Neighbours with the same one become one span.
fn join(earlier: &Earlier, activity_of: impl Fn(&Slice) -> Option<Activity>) -> Vec<(Span, Activity)> {
    let mut spans: Vec<(Span, Activity)> = Vec::new();
    for slice in &earlier.0 {
        let Some(activity) = activity_of(slice) else { continue };
        let before = spans.pop_if(|(span, other)| *other == activity && span.end().just_after() == slice.span.start);
        let start = before.map_or(slice.span.start, |(span, _)| *span.start());
        spans.push((start..=slice.span.end.just_before(), activity));
    }
    spans
}

fn paint(columns: &mut [Activity], activity: Activity) {
    for column in columns {
        *column = activity.max(*column);
    }
}

// The past of a key that its events do not tell. The store has only its numbers for each hour or day.

/// An hour or a day, without what the events or its hours tell more exactly.
pub(super) struct Slice {
    pub(super) span: Range<Timestamp>,
    pub(super) counts: Counts,
    /// The number of scheduled times without a success.
    pub(super) missed: u64,
}

/// The slices of a key. They do not overlap.
pub(super) struct Earlier(pub(super) Vec<Slice>);

impl Earlier {
    /// Returns what the month of a key adds to its events, and to the missed times that are known `exactly`.
    pub(super) fn of(job: JobState, exactly: Option<&Missed>) -> Self {
        let JobState { record, now, .. } = job;
        let month = Month::of(job);
        let mut slices = hours_and_days(record, &month, exactly, now);
        let counted_since = month.counts_since().unwrap_or(now);
        let first_day = slices[0].span.start;
        if record.history_is_cut_at().is_some() && counted_since < first_day {
            slices.push(Slice { span: counted_since..first_day, counts: Counts::UNKNOWN, missed: 0 });
        }
        let oldest_event = record.events.iter().map(|event| event.at).min().unwrap_or(now);
        for Slice { span, counts, missed } in &mut slices {
            // The events do not tell the missed times of an earlier schedule.
            if *missed == 0 {
                span.end = span.end.min(oldest_event.just_after());
            }
            // The store knows nothing of the time before the first run. But that may have had a clock that was ahead.
            if !counts.is_partial && *missed == 0 && (counts.is_empty() || counted_since < span.end) {
                span.start = span.start.max(counted_since.just_after());
            }
        }
        slices.retain(|slice| !slice.span.is_empty());
        Self(slices)
    }

    fn since(&self, start: Timestamp) -> impl Iterator<Item = &Slice> {
        self.0.iter().filter(move |slice| slice.span.end > start)
    }

    pub(super) fn total_since(&self, start: Timestamp) -> Counts {
        self.since(start).fold(Counts::default(), |total, slice| total.combine(slice.counts, u64::saturating_add))
    }

    /// Returns the start of the first slice with a missed time.
    pub(super) fn first_miss_since(&self, start: Timestamp) -> Option<Timestamp> {
        self.since(start).filter(|slice| slice.missed > 0).map(|slice| slice.span.start).min()
    }
}

/// Returns the days of a month up to its first hour, and then its hours.
fn hours_and_days(record: &Record, month: &Month, exactly: Option<&Missed>, now: Timestamp) -> Vec<Slice> {
    let slice = |period: Period| {
        let span = period.span();
        let counts = month.counts(period).combine(record.counts_in_events(&span), u64::saturating_sub);
        let stored = month.missed(period, 0);
        let missed = stored - exactly.map_or(0, |missed| missed.count_in(span.clone(), stored));
        Slice { span, counts, missed }
    };
    let [hours, mut days] = Unit::ALL.map(|unit| unit.last(unit.kept(), now).map(slice).collect::<Vec<_>>());
    for day in &mut days {
        for hour in hours.iter().filter(|hour| day.span.contains(&hour.span.start)) {
            day.counts = day.counts.combine(hour.counts, u64::saturating_sub);
            day.missed = day.missed.saturating_sub(hour.missed);
        }
        day.span.end = day.span.end.min(hours[0].span.start);
    }
    days.extend(hours);
    days
}
