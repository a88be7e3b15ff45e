//! Computes the schedule that a run stores. It tells `dlock overdue` and later runs since when the job is due.

use super::{Calendar, Check, JobState, OnBusy, Timetable};
use crate::model::{EarlierSchedule, Occurrence, Schedule, Timestamp};

/// Returns the schedule to store. It is the stored one unless something has changed, so that most runs write nothing.
///
/// `latest` is the latest scheduled time at `present`.
pub(super) fn schedule(check: Check, timetable: &Timetable, latest: Occurrence, present: Timestamp) -> Schedule {
    let first = timetable.limits.first_possible(latest, present);
    let known = known_due(check.job(), latest, present);
    with_times(check, timetable, Times { known, first, present })
}

/// Returns the schedule to store for a loop that has only just got it, or a run with a wrong clock.
///
/// A past time is due only if the record says so already.
pub(super) fn schedule_from_now_on(check: Check, timetable: &Timetable, present: Timestamp) -> Option<Schedule> {
    let job = check.job();
    // A trial by hand does not show that the job was meant to run.
    let is_known = job.schedule().is_some_and(|stored| !stored.is_by_hand());
    let known = job.due().filter(|due| is_known && *due <= present.max(job.now));
    let first = timetable.calendar.next_after(present)?;
    let mut schedule = with_times(check, timetable, Times { known, first, present });
    // The earlier schedule may stem from a change before this one. The times of this schedule still count only from now on.
    let is_changed = job.schedule().is_some_and(|stored| !timetable.calendar.equals(stored));
    if is_changed && let Some(earlier) = &mut schedule.earlier {
        earlier.until = earlier.until.max(present);
    }
    Some(schedule)
}

/// The times that decide since when a job is due.
#[derive(Clone, Copy)]
struct Times {
    /// The time at which the job was due according to the record, unless that is still to come.
    known: Option<Timestamp>,
    /// The first time of the line that counts even if the record does not know it.
    first: Timestamp,
    present: Timestamp,
}

fn with_times(check: Check, timetable: &Timetable, times: Times) -> Schedule {
    let Timetable { calendar, limits } = timetable;
    let job = check.job();
    let due = due(job, calendar, times);
    // A line that does not wait is a pasted line of a crontab.
    let is_pasted = check.line.is_catch_up || check.line.is_typed && check.line.on_busy == OnBusy::GiveUp;
    let is_by_hand = is_pasted && job.schedule().is_none_or(Schedule::is_by_hand);
    if let Some(stored) = job.schedule()
        && stored.is_by_hand() == is_by_hand
        && stored.due == due
        && job.due() == Some(due)
        && stored.limits == *limits
        && !job.is_far_ahead(stored.at)
        && calendar.equals(stored)
    {
        return stored.clone();
    }
    Schedule {
        expression: calendar.expression().into(),
        zone: calendar.zone().into(),
        utc_offset: calendar.utc_offset(job.now),
        due,
        at: job.now,
        host: check.line.info.host.clone(),
        by_hand_at: is_by_hand.then_some(job.now),
        earlier: earlier(job, timetable, due, times.first.min(times.present)),
        limits: *limits,
        unknown: job.schedule().map(|stored| stored.unknown.clone()).unwrap_or_default(),
    }
}

/// Returns the schedule before that of the `timetable`, whose times count from `until` on.
fn earlier(job: JobState, timetable: &Timetable, due: Timestamp, until: Timestamp) -> Option<Box<EarlierSchedule>> {
    let stored = job.schedule()?;
    let is_still_needed = stored.earlier.as_ref().is_some_and(|earlier| earlier.has_open_time(due));
    if is_still_needed || timetable.calendar.equals(stored) {
        return stored.earlier.clone();
    }
    let Schedule { expression, zone, utc_offset, .. } = stored.clone();
    let last = Calendar::of(stored)?.occurrence_at(job.now)?;
    // If the new schedule has missed no time, the line may have been changed long ago, and cron starts it only now.
    let is_excused = |old_due: Timestamp| old_due != due && due >= until;
    let first = job.due().filter(|old_due| !is_excused(*old_due)).unwrap_or(last.next);
    Some(Box::new(EarlierSchedule { expression, zone, utc_offset, first, last, until }))
}

/// Returns the oldest time without a success.
///
/// A time does not count if the store knew neither it nor an earlier one while it could still have had a run.
fn due(job: JobState, calendar: &Calendar, Times { known, first, .. }: Times) -> Timestamp {
    let after_success = job.success().and_then(|success| calendar.next_after(calendar.counts_for(success.occurrence)));
    let not_before = after_success.unwrap_or_default();
    // A change of the schedule only excuses a failure if the success covers the new time that is nearest to it.
    if let Some(failed) = known
        && job.open_starts().is_some()
        && calendar.nearest(failed) >= not_before
    {
        return failed;
    }
    // A job that has missed a time of the new schedule as well has no excuse. It stays due since the time that it really had.
    if not_before < first { known.map_or(first, |known| known.min(first)) } else { not_before }
}

/// Returns the time at which the job was due according to the record, unless that is still to come.
fn known_due(job: JobState, latest: Occurrence, present: Timestamp) -> Option<Timestamp> {
    let known = job.due()?;
    if known <= present.max(job.now) {
        return Some(known);
    }
    // That may be a time of an earlier schedule, which this one has moved into the past.
    let is_nearest = known.since(latest.time) < latest.next.since(known);
    is_nearest.then_some(latest.time)
}
