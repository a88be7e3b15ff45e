//! Decides what each column in the timeline of a key shows.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::Past;
use super::axis::Axis;
use super::earlier::{Earlier, Slice};
use super::holds::HoldHistory;
use crate::command::view::picture::Activity;
use crate::job::Missed;
use crate::model::{EventKind, RunResult, Timestamp};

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

/// Returns what each column shows.
pub(super) fn columns(
    past: &Past,
    missed: Option<&Missed>,
    earlier: &Earlier,
    axis: &Axis,
    now: Timestamp,
) -> Vec<Activity> {
    let record = past.record;
    let mut columns = vec![Activity::Unknown; axis.columns];
    // Unlocks and pauses stay longer than other events, so they say nothing about the time after them.
    let oldest = record.events.iter().map(|event| event.at).min();
    if let Some(oldest) = oldest {
        paint(&mut columns[axis.touched(&(oldest..=now))], Activity::Idle);
    }
    let columns_of = |slice: &Slice| axis.touched(&(slice.span.start..=slice.span.end.moved(-1)));
    for slice in &earlier.0 {
        paint(&mut columns[columns_of(slice)], Activity::of_period(slice.counts, slice.missed));
    }
    for wait in past_waits(past).chain(record.queue.iter().map(|waiter| waiter.asked_at..=now)) {
        paint(&mut columns[axis.touched(&wait)], Activity::Waiting);
    }
    for run in past.refused.iter().filter(|run| run.is_setback()) {
        paint(&mut columns[axis.touched(&(run.at..=run.at))], Activity::Refused);
    }
    let below = columns.clone();
    for hold in past.holds.values() {
        let until = hold.until(now);
        let touched = axis.touched(&(hold.since().unwrap_or(until)..=until));
        let activity = Activity::of(hold);
        let went_well = matches!(activity, Activity::Held | Activity::Succeeded | Activity::Running);
        for column in touched.clone() {
            let is_edge = column == touched.start || activity == Activity::Running && column + 1 == touched.end;
            let is_covered = match below[column] {
                // Another holder may have failed in that time.
                Activity::Unknown => oldest.is_some(),
                Activity::Waiting | Activity::Refused => !is_edge,
                _ => false,
            };
            if !went_well || !is_covered {
                paint(&mut columns[column..=column], activity);
            }
        }
        if let Some(cooled) = hold.cooled_at(now).filter(|_| !hold.is_pause()) {
            paint(&mut columns[axis.touched(&(until..=cooled))], Activity::Cooling);
        }
    }
    let mut next = 0;
    while let Some(time) =
        missed.filter(|_| next < axis.columns).and_then(|missed| missed.first_from(axis.start_of(next)))
    {
        let column = axis.column(time);
        paint(&mut columns[column..=column], Activity::Missed);
        next = column + 1;
    }
    // A run that the store does not know may have failed.
    for column in earlier.0.iter().filter(|slice| slice.counts.is_partial).flat_map(columns_of) {
        if matches!(columns[column], Activity::Idle | Activity::Held | Activity::Succeeded) {
            columns[column] = Activity::Unknown;
        }
    }
    columns
}

fn paint(columns: &mut [Activity], activity: Activity) {
    for column in columns {
        *column = activity.max(*column);
    }
}
