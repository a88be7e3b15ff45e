//! Decides what each column in the timeline of a key shows.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::Past;
use super::axis::Axis;
use super::earlier::{Earlier, Slice};
use super::holds::HoldHistory;
use crate::job::Missed;
use crate::model::{EventKind, RunResult, Timestamp};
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
