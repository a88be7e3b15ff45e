//! The promises of `DLOCK_ALARM`. They are checked against the log, and use none of the rules of the alarm.

use std::ops::Range;
use std::time::Duration;

use super::loop_journal::{Alarm, Attempt, Stint};
use super::loop_properties::{Past, Property, attempts, overlaps, window};
use super::times::{HOUR, MINUTE, SECOND};
use crate::job::Reason;
use crate::model::Timestamp;

/// How long before a pause a time may be, and still count as paused.
const MARGIN: Duration = Duration::from_secs(30);

pub(super) const ALL: [(&str, Property); 5] = [
    ("a job has failed for good without an alarm", silent_failure),
    ("a job is overdue without an alarm", silent_overdue),
    ("an alarm has no reason", false_alarm),
    ("an alarm comes while the job is not overdue and has not failed", unlisted_alarm),
    ("an alarm is repeated", repeated_alarm),
];

/// Returns whether a loop that has had this scheduled `time` lives throughout a `span`, and the store works and keeps its data.
fn is_watched(past: Past, time: Timestamp, span: &Range<Timestamp>) -> bool {
    let lives = |host| {
        let mut stints = past.loops().filter(|stint| stint.host == host);
        let Some(first) = stints.find(|stint| stint.span.contains(&span.start)) else { return false };
        let end = stints.fold(first.span.end, |end, stint| if stint.span.start == end { stint.span.end } else { end });
        span.end < end && first.loaded_at < time && past.month.schedules[first.schedule].has(time)
    };
    let lead = span.start.before(MINUTE)..span.end;
    !past.month.is_down(&lead)
        && past.month.era(lead.start) == past.month.era(span.end)
        && (0..past.month.is_broken.len()).any(lives)
}

/// Finds the end of the minute in which a `time` that has been without hope `since` a moment should have had its alarm.
///
/// Within an hour after the last alarm, that minute comes later, and only if the job has not succeeded by then.
fn missing_alarm(past: Past, time: Timestamp, since: Timestamp) -> Option<Timestamp> {
    let alarms = &past.log.alarms;
    let (earlier, later) = alarms.split_at(alarms.partition_point(|alarm| alarm.at < since));
    let moment = earlier.last().map_or(since, |last| last.at.after(HOUR).max(since));
    let deadline = moment.after(MINUTE + SECOND);
    if earlier.last().is_some_and(|last| last.time >= time) || later.first().is_some_and(|next| next.at <= deadline) {
        return None;
    }
    if past.log.attempts.iter().any(|run| run.is_success && (since..moment).contains(&run.held.end)) {
        return None;
    }
    // After a loss of data, a loop gives up the time. An ordinary line may still run for it.
    let span = time.before(MARGIN)..deadline;
    if past.month.era(span.start) != past.month.era(span.end)
        || past.log.noticed_losses.iter().any(|at| span.contains(at))
    {
        return None;
    }
    // A host with another schedule or other limits may store those, and the job is then no longer overdue.
    let contacts = past.log.contacts.iter().filter(|contact| span.contains(&contact.at));
    let stints: Vec<&Stint> = contacts.map(|contact| &past.log.stints[contact.stint]).collect();
    let is_same = |stint: &&Stint| (stint.schedule, stint.limits) == (stints[0].schedule, stints[0].limits);
    let is_kept = stints.iter().all(|stint| is_same(stint) && past.month.schedules[stint.schedule].has(time));
    (is_kept && is_watched(past, time, &(since.just_before()..deadline))).then_some(deadline)
}

fn silent_failure(past: Past) -> Option<Timestamp> {
    let most = past.log.stints.iter().map(attempts).max()?;
    let is_last = |run: &&Attempt| !run.is_success && past.predecessors(run).count() + 1 >= most;
    let is_kept = |run: &&Attempt| past.month.era(run.held.start) == past.month.era(run.held.end);
    past.log.attempts.iter().filter(is_last).filter(is_kept).find_map(|run| missing_alarm(past, run.time, run.held.end))
}

/// Returns whether a time has passed during a pause, or during an attempt for an earlier time.
fn is_excused(past: Past, time: Timestamp) -> bool {
    past.log.pauses.iter().any(|pause| overlaps(pause, &(time..time.after(MARGIN))))
        || past.log.attempts.iter().any(|run| run.time < time && time <= run.held.end)
}

fn silent_overdue(past: Past) -> Option<Timestamp> {
    past.log.overdue.iter().find_map(|(since, due)| {
        let deadline = missing_alarm(past, *due, *since)?;
        let has_attempt = past.log.attempts.iter().any(|run| overlaps(&run.held, &(*since..deadline)));
        (!has_attempt && !is_excused(past, *due)).then_some(deadline)
    })
}

/// Finds an alarm for a time that has succeeded, that may still succeed in time, or that is excused.
fn false_alarm(past: Past) -> Option<Timestamp> {
    let shortest_window = past.log.stints.iter().map(window).min()?;
    let fewest_attempts = past.log.stints.iter().map(attempts).min()?;
    let is_false = |alarm: &&Alarm| {
        let age = alarm.at.since(alarm.time);
        let later = past.log.attempts[alarm.after..].iter().take_while(|run| run.held.start == alarm.at).count();
        let runs = past.attempts_until(alarm.at);
        let runs = &runs[..runs.len() - later];
        // No attempt follows for a time once a later one has started.
        let is_replaced = alarm.was_listed && runs.last().is_some_and(|run| run.time > alarm.time);
        let is_late = is_replaced || age >= shortest_window.min(past.month.grace);
        let own: Vec<_> = runs.iter().filter(|run| run.time == alarm.time).collect();
        match own.last() {
            Some(run) if run.held.end > alarm.at => age < past.month.grace,
            Some(run) => {
                // A host with another schedule may have made the last retries.
                let series = past.last_series(runs).filter(|(latest, _)| latest.time == run.time);
                let used = series.map_or_else(|| past.used_attempts(run), |(_, count)| count);
                run.is_success || !is_late && used < fewest_attempts
            }
            None => {
                // The record does not tell for long for which time a run was that has died.
                let is_during = |run: &Attempt| {
                    run.time < alarm.time
                        && run.held.contains(&alarm.time)
                        && (run.is_success || run.held.start.after(MARGIN) <= alarm.time)
                };
                let is_paused = past.log.pauses.iter().any(|pause| {
                    pause.contains(&alarm.time) && past.month.era(pause.start) == past.month.era(alarm.at)
                });
                !is_late || is_paused || runs.iter().any(is_during)
            }
        }
    };
    past.log.alarms.iter().find(is_false).map(|alarm| alarm.at)
}

/// An attempt that hangs raises the alarm even if a new schedule no longer has its time.
fn unlisted_alarm(past: Past) -> Option<Timestamp> {
    let has_failed = |alarm: &Alarm| {
        past.attempts_until(alarm.at)
            .iter()
            .any(|run| run.time == alarm.time && !run.is_success && run.held.end <= alarm.at)
    };
    past.log
        .alarms
        .iter()
        .find(|alarm| !alarm.was_listed && !has_failed(alarm) && alarm.reason != Reason::Running)
        .map(|alarm| alarm.at)
}

fn repeated_alarm(past: Past) -> Option<Timestamp> {
    past.log.alarms.windows(2).find_map(|pair| {
        let is_repeated = pair[1].time <= pair[0].time || pair[1].at.since(pair[0].at) < HOUR;
        (is_repeated && past.month.era(pair[0].at) == past.month.era(pair[1].at)).then_some(pair[1].at)
    })
}
