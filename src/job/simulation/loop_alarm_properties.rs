//! The promises of `DLOCK_ALARM` and `DLOCK_RECOVERY`. They are checked against the log, and use none of the rules of the alarm.
//!
//! Only a step of the loop's clock and a loss of data excuse a missing alarm.

use std::ops::Range;
use std::time::Duration;

use super::loop_journal::{Attempt, Overdue, Raised, Stint};
use super::loop_properties::{Past, Property, overlaps, window};
use super::times::{DAY, HOUR, SECOND};
use crate::model::Timestamp;

/// How long a run may take to start after its time, and to end after its `--max-run`.
const MARGIN: Duration = Duration::from_secs(30);

/// How long a loop may take for a message about a job that it knows to be due, and about any other job.
const PROMPT: Duration = Duration::from_secs(61);
const IDLE: Duration = Duration::from_secs(6 * 60 + 1);

pub(super) const ALL: [(&str, Property); 6] = [
    ("a job is overdue without an alarm", missing_alarm),
    ("an alarm comes although the job has not been overdue", false_alarm),
    ("an alarm comes although something holds it back", unwanted_alarm),
    ("an alarm is repeated too early", early_alarm),
    ("a recovery is missing", missing_recovery),
    ("a recovery has no alarm, or no success or dismissal before it", false_recovery),
];

/// The life of one loop, without a step of its clock.
struct Life<'a> {
    span: Range<Timestamp>,
    stints: Vec<&'a Stint>,
}

fn lives(past: Past<'_>) -> Vec<Life<'_>> {
    let mut lives: Vec<Life> = Vec::new();
    for stint in past.loops() {
        let goes_on = |life: &&mut Life| {
            let last = life.stints[life.stints.len() - 1];
            (last.host, last.ahead, last.span.end) == (stint.host, stint.ahead, stint.span.start) && !stint.is_first
        };
        match lives.iter_mut().find(goes_on) {
            Some(life) => {
                life.span.end = stint.span.end;
                life.stints.push(stint);
            }
            None => lives.push(Life { span: stint.span.clone(), stints: vec![stint] }),
        }
    }
    lives
}

impl Life<'_> {
    /// Returns whether the loop lives throughout a `span`, and the store works and keeps its data.
    fn watches(&self, past: Past, span: &Range<Timestamp>) -> bool {
        // A loop tries a store that is down every 15 s. A step of its clock can delay one poll.
        self.span.start.after(if self.stints[0].is_first { Duration::ZERO } else { IDLE }) <= span.start
            && span.end < self.span.end
            && !past.month.is_down(&(span.start.before(MARGIN)..span.end))
            && past.month.era(span.start) == past.month.era(span.end)
    }

    /// Returns the span in which the loop has to send a message that is due at this `moment`.
    fn time_to_send(&self, past: Past, moment: Timestamp) -> Range<Timestamp> {
        let seen = past.log.seen.iter().rfind(|(at, host, _)| *host == self.stints[0].host && *at < moment);
        let knows = seen.and_then(|(.., due)| *due).is_some_and(|due| due <= moment);
        moment..moment.after(if knows { PROMPT } else { IDLE })
    }

    /// Returns the moments by which the loop has noticed its start, the end of an outage, and the end of a pause.
    fn breaks(&self, past: Past) -> Vec<Timestamp> {
        let start = self.span.start.after(if self.stints[0].is_first { Duration::ZERO } else { IDLE });
        let ends = past.month.outages.iter().chain(&past.log.pauses).map(|span| span.end.after(MARGIN));
        ends.filter(|end| *end > self.span.start).chain([start]).collect()
    }

    /// Returns whether the loop may wait at this `moment`, because it has not been watching when the job was `due`.
    fn may_wait(&self, past: Past, due: Timestamp, moment: Timestamp) -> bool {
        let grace = past.month.alarm.grace;
        let has_failed = |run: &Attempt| !run.is_success && run.time >= due && run.held.end < moment;
        let allows_start = |since: Timestamp| {
            let stint = self.stints.iter().find(|stint| stint.span.contains(&moment)).expect("the loop lives");
            let times = &past.month.schedules[stint.schedule];
            let is_open = since.before(MARGIN).since(times.latest(since)) <= window(stint);
            is_open || times.next(since) <= since.after(grace)
        };
        let is_recent = |since: &Timestamp| due <= *since && since.before(MARGIN) <= moment;
        let may_succeed = |since: Timestamp| match running(past, moment) {
            Some(run) => run.held.start <= since.after(grace) && moment <= run.held.start.after(grace),
            None => moment <= since.after(grace) && allows_start(since),
        };
        self.breaks(past).into_iter().filter(is_recent).any(may_succeed)
            && !past.attempts_until(moment).last().is_some_and(has_failed)
    }
}

fn running(past: Past<'_>, moment: Timestamp) -> Option<&Attempt> {
    past.attempts_until(moment).last().filter(|run| moment <= run.held.end)
}

/// Returns whether a pause, `--alarm-after` or an attempt within its `--max-run` holds an alarm back.
fn is_held_back(past: Past, overdue: &Overdue, moment: Timestamp) -> bool {
    let is_within_limit =
        |run: &Attempt| past.month.max_run.is_some_and(|limit| moment <= run.held.start.after(limit + MARGIN));
    past.log.pauses.iter().any(|pause| pause.contains(&moment))
        || awaits_result(past, moment)
        || moment.since(overdue.due) < past.month.alarm.after.max(MARGIN)
        || running(past, moment).is_some_and(|run| run.held.start <= overdue.span.start && is_within_limit(run))
}

/// Returns whether an attempt has ended since an alarm, up to this `moment`.
fn has_news(past: Past, alarm: &Raised, moment: Timestamp) -> bool {
    past.log.attempts.iter().rev().any(|run| alarm.at < run.held.end && run.held.end <= moment)
}

/// Returns whether only a reminder is due, and that waits for a young attempt.
fn awaits_result(past: Past, moment: Timestamp) -> bool {
    let limit = past.month.alarm.grace.max(past.month.max_run.unwrap_or_default() + MARGIN);
    past.log.alarms.iter().rfind(|alarm| alarm.at < moment).is_some_and(|last| !has_news(past, last, moment))
        && running(past, moment).is_some_and(|run| moment <= run.held.start.after(limit))
}

/// Returns from when on the next alarm is due, as it stands at this `moment`.
fn next_alarm(past: Past, moment: Timestamp) -> Timestamp {
    let Some(last) = past.log.alarms.iter().rfind(|alarm| alarm.at < moment) else { return Timestamp::default() };
    let is_kept = past.month.era(last.at) == past.month.era(moment);
    last.at.after(match (is_kept, has_news(past, last, moment), last.alarm.is_reminder) {
        (true, true, _) => HOUR,
        (true, false, false) => DAY,
        _ => DAY * 7,
    })
}

/// Returns the moments at which an alarm may become due.
fn turning_points(past: Past, life: &Life, overdue: &Overdue) -> Vec<Timestamp> {
    let month = past.month;
    let mut points = vec![overdue.span.start, overdue.due.after(month.alarm.after.max(MARGIN))];
    points.extend(past.log.alarms.iter().flat_map(|alarm| [HOUR, DAY, DAY * 7].map(|wait| alarm.at.after(wait))));
    points.extend(life.breaks(past).into_iter().flat_map(|since| [since, since.after(month.alarm.grace)]));
    let runs = past.log.attempts.iter().filter(|run| overlaps(&run.held, &overdue.span));
    points.extend(runs.flat_map(|run| [run.held.start.after(month.alarm.grace), run.held.end]));
    points.into_iter().map(Timestamp::just_after).filter(|point| overdue.span.contains(point)).collect()
}

fn missing_alarm(past: Past) -> Option<Timestamp> {
    let lives = lives(past);
    // A loop that has noticed a loss has sent an alarm about that.
    let is_lost =
        |overdue: &Overdue, moment| past.log.noticed_losses.iter().any(|at| (overdue.due..moment).contains(at));
    past.log.overdue.iter().find_map(|overdue| {
        lives.iter().filter(|life| overlaps(&life.span, &overdue.span)).find_map(|life| {
            let is_missing = |span: &Range<Timestamp>| {
                let mut moments =
                    (0..).map(|step| span.start.after(SECOND * 10 * step)).take_while(|at| *at < span.end);
                span.end < overdue.span.end
                    && life.watches(past, span)
                    && !past.log.alarms.iter().any(|alarm| alarm.at.after(SECOND) >= span.start && alarm.at <= span.end)
                    && !past.log.pauses.iter().any(|pause| overlaps(pause, span))
                    && !is_lost(overdue, span.end)
                    && !moments.any(|at| is_held_back(past, overdue, at) || life.may_wait(past, overdue.due, at))
            };
            let due =
                turning_points(past, life, overdue).into_iter().filter(|point| next_alarm(past, *point) <= *point);
            due.map(|point| life.time_to_send(past, point)).find(is_missing).map(|span| span.end)
        })
    })
}

fn false_alarm(past: Past) -> Option<Timestamp> {
    // A later success drops no alarm.
    let was_overdue = |raised: &Raised| {
        let span = raised.alarm.due.before(MARGIN)..raised.at;
        raised.was_overdue
            || raised.alarm.is_past && past.log.overdue.iter().any(|overdue| overlaps(&overdue.span, &span))
    };
    past.log.alarms.iter().find(|raised| !was_overdue(raised)).map(|raised| raised.at)
}

fn unwanted_alarm(past: Past) -> Option<Timestamp> {
    let is_unwanted = |Raised { at, alarm, .. }: &&Raised| {
        past.log.pauses.iter().any(|pause| pause.contains(at) && past.month.era(pause.start) == past.month.era(*at))
            || at.since(alarm.due) < past.month.alarm.after
    };
    past.log.alarms.iter().find(is_unwanted).map(|alarm| alarm.at)
}

fn early_alarm(past: Past) -> Option<Timestamp> {
    let is_early = |[last, next]: &[Raised; 2]| {
        // A change of the schedule may have ended the last alarm.
        let has_ended = next.alarm.due > last.alarm.time;
        let wait = match (has_ended || has_news(past, last, next.at), last.alarm.is_reminder) {
            (true, _) => HOUR,
            (false, false) => DAY,
            (false, true) => DAY * 7,
        };
        next.at < last.at.after(wait) && past.month.era(last.at) == past.month.era(next.at)
    };
    past.log.alarms.array_windows().find(|pair| is_early(pair)).map(|[_, next]| next.at)
}

fn missing_recovery(past: Past) -> Option<Timestamp> {
    let lives = lives(past);
    past.log.alarms.iter().find_map(|alarm| {
        let success = past.log.attempts.iter().find(|run| run.is_success && run.held.end > alarm.at)?.held.end;
        let is_missing = |life: &&Life| {
            let span = life.time_to_send(past, success);
            life.watches(past, &span)
                && past.month.era(alarm.at) == past.month.era(span.end)
                && !past.log.overdue.iter().any(|overdue| overlaps(&overdue.span, &(success.just_after()..span.end)))
                && !past.log.recoveries.iter().any(|at| (alarm.at..span.end).contains(at))
        };
        lives.iter().find(is_missing).map(|life| life.time_to_send(past, success).end)
    })
}

fn false_recovery(past: Past) -> Option<Timestamp> {
    let recoveries = &past.log.recoveries;
    let is_false = |(index, at): &(usize, &Timestamp)| {
        let Some(alarm) = past.log.alarms.iter().rfind(|alarm| alarm.at <= **at) else { return true };
        let has_success =
            |since| past.log.attempts.iter().any(|run| run.is_success && (since..=**at).contains(&run.held.end));
        let is_second = recoveries[..*index].last().is_some_and(|last| *last > alarm.at);
        // After a loss of data, each loop has only its own memory.
        let is_kept = past.month.era(**at) == 0;
        let start_of =
            |raised: &Raised| if raised.alarm.is_past { raised.alarm.time.before(MARGIN) } else { raised.at };
        if is_kept {
            return is_second || !has_success(start_of(alarm));
        }
        let since = start_of(&past.log.alarms[0]);
        !has_success(since) && !past.log.dismissals.iter().any(|dismissal| (since..=**at).contains(dismissal))
    };
    recoveries.iter().enumerate().find(is_false).map(|(_, at)| *at)
}
