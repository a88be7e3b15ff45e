//! The promises of a job. They are checked against the lists of its times, and use none of its rules.

use std::collections::BTreeSet;
use std::time::Duration;

use super::fleet::{Attempt, Log};
use super::month::Month;
use super::times::{HOUR, MINUTE, Times};
use super::views;
use crate::model::Timestamp;

/// Returns a scheduled time for which a promise is broken, if there is one.
type Property = fn(&Month, &Log) -> Option<Timestamp>;

/// Checks all promises. The error describes the first one that the month has broken.
pub(super) fn check(month: &Month, log: &Log) -> Result<(), String> {
    let properties: [(&str, Property); 10] = [
        ("has two successes", second_success),
        ("has too many starts", start_beyond_attempts),
        ("has a start outside its window", start_outside_window),
        ("is in both schedules, and is skipped for the runs of an earlier time", skipped_time),
        ("has a success, although the job has only moved there", repeated_run),
        ("has no success, and nothing has reported that", unreported_time),
        ("has no success, although the job has only a hiccup or one broken host", lost_time),
        ("has an alarm, although the job has succeeded for its latest time", false_alarm),
        ("has a run that its dry run has not predicted", |_, log| log.surprise),
        ("is missed only in a view, or is missing there", views::wrong_day),
    ];
    for (fault, find) in properties {
        if let Some(time) = find(month, log) {
            return Err(format!("{} {fault}\n{month}{}", month.format(time), log.describe(month, time)));
        }
    }
    Ok(())
}

fn successes(log: &Log) -> impl Iterator<Item = &Attempt> {
    log.attempts.iter().filter(|attempt| attempt.succeeded.is_some())
}

fn second_success(_: &Month, log: &Log) -> Option<Timestamp> {
    let mut seen = BTreeSet::new();
    successes(log).map(|success| success.time).find(|time| !seen.insert(*time))
}

fn start_beyond_attempts(month: &Month, log: &Log) -> Option<Timestamp> {
    let limit = month.limits.attempts? as usize;
    let count = |time| log.attempts.iter().filter(|attempt| attempt.time == time).count();
    log.attempts.iter().map(|attempt| attempt.time).find(|time| count(*time) > limit)
}

fn start_outside_window(month: &Month, log: &Log) -> Option<Timestamp> {
    let window = month.limits.start_within().unwrap_or(Duration::MAX);
    let is_outside = |attempt: &&Attempt| !(attempt.time..=attempt.time.after(window)).contains(&attempt.started);
    log.attempts.iter().find(is_outside).map(|attempt| attempt.time)
}

fn skipped_time(month: &Month, log: &Log) -> Option<Timestamp> {
    for omission in log.omissions.iter().filter(|omission| month.old.has(omission.time) && month.new.has(omission.time))
    {
        let mut own_or_later = log.attempts[..omission.after].iter().filter(|attempt| attempt.time >= omission.time);
        if !own_or_later.any(|attempt| attempt.succeeded.is_some() || !omission.is_done) {
            return Some(omission.time);
        }
    }
    None
}

/// Finds two successes that are nearer than half the shortest gap of either schedule.
fn repeated_run(month: &Month, log: &Log) -> Option<Timestamp> {
    let shortest = |schedule: &Times| {
        // The list may be too short to show the gaps around its ends.
        let first = schedule.calendar.occurrence_at(schedule.times[0].just_before()).map(|first| first.time);
        let last = schedule.times.last().and_then(|last| schedule.calendar.next_after(*last));
        let times: Vec<_> = first.iter().chain(&schedule.times).chain(&last).collect();
        times.windows(2).map(|pair| pair[1].since(*pair[0])).min()
    };
    let near = shortest(&month.old)?.min(shortest(&month.new)?) / 2;
    let times: Vec<_> = successes(log).map(|success| success.time).collect();
    times.windows(2).find(|pair| pair[1].distance(pair[0]) < near).map(|pair| pair[1])
}

/// Returns the times that need a success: those of both schedules, and those of one while all hosts have it.
pub(super) fn needed_times(month: &Month, log: &Log) -> BTreeSet<Timestamp> {
    let [old_since, new_since] = log.known_since.map(|since| since.unwrap_or(month.span.end));
    let transition = month.transition();
    // The alarm has its grace before the change.
    let is_old = |time: Timestamp| time.after(HOUR + MINUTE) < transition.start || month.new.has(time);
    let old = month.old.times.iter().filter(|time| **time > old_since && is_old(**time));
    let new = month.new.times.iter().filter(|time| **time > new_since.max(transition.end.after(HOUR)));
    old.chain(new).copied().filter(|time| time.after(HOUR) < month.span.end).collect()
}

/// Returns whether a time has a success. One of the old schedule may stand for it, if the old schedule lacks that time.
pub(super) fn has_success(month: &Month, log: &Log, time: Timestamp) -> bool {
    let stands_for = |own: &Times, other: &Times, success: Timestamp| {
        let is_between = |between: &Timestamp| success.min(time) <= *between && *between <= success.max(time);
        // A run stands for no time that is nearer to the next one of its own schedule.
        let next = other.calendar.next_after(success).unwrap_or(success);
        time.since(success) * 2 < next.since(success)
            && own.times.iter().filter(|own| is_between(own)).eq([&time])
            && other.times.iter().filter(|other| is_between(other)).eq([&success])
    };
    let Month { old, new, .. } = month;
    successes(log)
        .any(|success| success.time == time || stands_for(new, old, success.time) || stands_for(old, new, success.time))
}

fn times_without_success(month: &Month, log: &Log) -> impl Iterator<Item = Timestamp> {
    let exact: BTreeSet<_> = successes(log).map(|success| success.time).collect();
    needed_times(month, log).into_iter().filter(move |time| !exact.contains(time) && !has_success(month, log, *time))
}

fn unreported_time(month: &Month, log: &Log) -> Option<Timestamp> {
    times_without_success(month, log).find(|time| {
        // If the time has passed during a success, the job may be overdue only since the time after that.
        let is_outlasted = successes(log).any(|success| success.time < *time && Some(*time) <= success.succeeded);
        let is_alarmed = log.alarms.iter().any(|(moment, due)| (due <= time || is_outlasted) && time <= moment);
        let reports =
            |attempt: &Attempt| attempt.missed_since.is_some_and(|since| since <= *time && *time < attempt.time);
        !is_alarmed && !log.attempts.iter().any(reports)
    })
}

fn lost_time(month: &Month, log: &Log) -> Option<Timestamp> {
    if month.is_calm { times_without_success(month, log).next() } else { None }
}

fn false_alarm(month: &Month, log: &Log) -> Option<Timestamp> {
    let latest = |schedule: &Times, moment| schedule.times.iter().rfind(|time| **time <= moment).copied();
    let is_false = |moment: &Timestamp| {
        // The clock of a host may be ahead, and the lists end soon after the month.
        let present = moment.after(MINUTE);
        let latest = latest(&month.old, present).max(latest(&month.new, present));
        let is_done = |success: &Attempt| Some(success.time) == latest && success.succeeded < Some(*moment);
        present < month.span.end && successes(log).any(is_done)
    };
    log.alarms.iter().map(|(moment, _)| *moment).find(is_false)
}
