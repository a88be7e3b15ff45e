//! The promises of `dlock cron`. They are checked against the lists of times, and use none of the rules of a job.
//!
//! An era is the span between two losses of the store's data. A host judges times by its own clock, as cron does.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::ops::Range;
use std::time::Duration;

use super::loop_alarm_properties;
use super::loop_journal::{self, Attempt, Contact, Log, Stint};
use super::loop_month::Month;
use super::times::{MINUTE, Times, next_minute};
use crate::model::Timestamp;

/// How long a loop may take for a start: two random delays, and five seconds for a turn that no host takes.
const PROMPT: Duration = Duration::from_secs(8);

/// How far a host's clock may be ahead. Beyond that, the host must start nothing for a time that the store has not reached.
const MAX_AHEAD: Duration = Duration::from_mins(5);

/// A month and its log.
#[derive(Clone, Copy)]
pub(super) struct Past<'a> {
    pub(super) month: &'a Month,
    pub(super) log: &'a Log,
}

/// Returns a moment at which a promise is broken, if there is one.
pub(super) type Property = fn(Past) -> Option<Timestamp>;

/// Checks all promises. The error describes the first one that the month has broken.
pub(super) fn check(month: &Month, log: &Log) -> Result<(), String> {
    let properties: [(&str, Property); 11] = [
        ("a time starts after its success", start_after_success),
        ("a time has too many starts", start_beyond_attempts),
        ("a start is outside its window", start_outside_window),
        ("a time does not start", lost_time),
        ("a time starts that no line had before it came", surprise),
        ("the job is overdue without a time that lacks a success", falsely_overdue),
        ("a loop repeats a time that the store has lost", repeat_after_loss),
        ("a retry is too early", early_retry),
        ("a retry does not come", missing_retry),
        ("a retry is on the host of the failure", retry_on_same_host),
        ("a loop looks at a job that is done", needless_look),
    ];
    for (fault, find) in properties.into_iter().chain(loop_alarm_properties::ALL) {
        if let Some(moment) = find(Past { month, log }) {
            return Err(format!("{}: {fault}\n{month}{}", loop_journal::format(moment), log.describe(month, moment)));
        }
    }
    Ok(())
}

impl<'a> Past<'a> {
    fn times(self, stint: &Stint) -> &'a Times {
        &self.month.schedules[stint.schedule]
    }

    fn stint(self, index: usize) -> &'a Stint {
        &self.log.stints[index]
    }

    pub(super) fn loops(self) -> impl Iterator<Item = &'a Stint> {
        self.log.stints.iter().filter(|stint| stint.load.is_some())
    }

    /// Returns the attempts that have started in the era of `moment`, up to that moment.
    pub(super) fn attempts_until(self, moment: Timestamp) -> &'a [Attempt] {
        let attempts = &self.log.attempts;
        let era = self.month.era(moment);
        let first = attempts.partition_point(|attempt| self.month.era(attempt.held.start) < era);
        &attempts[first..attempts.partition_point(|attempt| attempt.held.start <= moment)]
    }

    /// Returns the contacts in the era of `moment` up to that moment, newest first.
    fn contacts_until(self, moment: Timestamp) -> impl Iterator<Item = &'a Contact> {
        let era = self.month.era(moment);
        let end = self.log.contacts.partition_point(|contact| contact.at <= moment);
        self.log.contacts[..end].iter().rev().take_while(move |contact| self.month.era(contact.at) == era)
    }

    /// Returns the earlier attempts for the same time in the same era.
    pub(super) fn predecessors(self, attempt: &Attempt) -> impl DoubleEndedIterator<Item = &'a Attempt> {
        self.attempts_until(attempt.held.start)
            .iter()
            .filter(|other| other.time == attempt.time && other.held != attempt.held)
    }

    /// Returns whether an attempt is for this time of a schedule, for a later time, or for the time that an edit has moved there.
    fn counts_for(self, attempt: &Attempt, times: &Times, time: Timestamp) -> bool {
        if attempt.time >= time {
            return true;
        }
        let twice = time.since(attempt.time) * 2;
        twice <= time.since(times.latest(time.just_before()))
            && twice < times.next(time).since(time)
            && twice < self.times(self.stint(attempt.stint)).next(attempt.time).since(attempt.time)
    }

    /// Returns the number of an attempt. Attempts for a time that an edit has moved count, too.
    pub(super) fn used_attempts(self, attempt: &Attempt) -> usize {
        self.last_series(self.attempts_until(attempt.held.start)).map_or(0, |(_, count)| count)
    }

    /// Returns the attempt for the latest time among the last first attempt and its retries, and their number.
    pub(super) fn last_series(self, attempts: &[Attempt]) -> Option<(&Attempt, usize)> {
        attempts.iter().map(|attempt| (attempt, 1)).reduce(|(latest, count), (next, _)| {
            if latest.is_success || !self.counts_for(latest, self.times(self.stint(next.stint)), next.time) {
                return (next, 1);
            }
            (if next.time > latest.time { next } else { latest }, count + 1)
        })
    }

    /// Returns whether the store is up and keeps its data throughout a `span`, and only attempts hold the key.
    fn is_quiet(self, span: &Range<Timestamp>) -> bool {
        !self.month.is_down(span)
            && self.month.era(span.start) == self.month.era(span.end)
            && !self.log.blocked.iter().any(|blocked| overlaps(blocked, span))
    }

    /// Returns whether the host of a stint is up throughout a `span`, and its line allows a start for this `time`.
    fn may_start(self, stint: &Stint, time: Timestamp, span: &Range<Timestamp>) -> bool {
        let [first, last] = [span.start, span.end].map(|moment| moment.moved(stint.ahead));
        stint.span.start <= span.start
            && span.end < stint.span.end
            && [first, last].iter().all(|own| self.times(stint).latest(*own) == time)
            && last.since(time) <= window(stint)
            && time.since(span.start) <= MAX_AHEAD
    }

    /// Returns whether the store has had the schedule of a stint from before `time` until `moment`, and no other schedule.
    fn is_stored(self, stint: &Stint, time: Timestamp, moment: Timestamp) -> bool {
        let same =
            self.contacts_until(moment).take_while(|contact| self.stint(contact.stint).schedule == stint.schedule);
        // The loop looks for a past time only when it loads the line. So the store must have the schedule before that.
        let end = time.min(self.stint(stint.load.expect("it is a loop")).span.start);
        same.into_iter().any(|contact| !contact.asks && contact.at < end && contact.time < time)
    }

    /// Returns whether the store has lost an attempt that counts for this time. A loop that has seen it must give up.
    fn has_lost(self, stint: &Stint, time: Timestamp, moment: Timestamp) -> bool {
        let era = self.month.era(moment);
        let mut lost = self.log.attempts.iter().take_while(|attempt| self.month.era(attempt.held.start) < era);
        lost.any(|attempt| self.counts_for(attempt, self.times(stint), time))
    }
}

pub(super) fn overlaps(one: &Range<Timestamp>, other: &Range<Timestamp>) -> bool {
    one.start <= other.end && other.start <= one.end
}

pub(super) fn window(stint: &Stint) -> Duration {
    stint.limits.start_within_ms.map_or(Duration::MAX, Duration::from_millis)
}

pub(super) fn attempts(stint: &Stint) -> usize {
    stint.limits.attempts.expect("each line has a limit") as usize
}

/// Returns the start of the first attempt that breaks a promise.
fn first_attempt(past: Past, is_wrong: impl Fn(&Attempt) -> bool) -> Option<Timestamp> {
    past.log.attempts.iter().find(|attempt| is_wrong(attempt)).map(|attempt| attempt.held.start)
}

fn start_after_success(past: Past) -> Option<Timestamp> {
    first_attempt(past, |attempt| past.predecessors(attempt).any(|earlier| earlier.is_success))
}

fn start_beyond_attempts(past: Past) -> Option<Timestamp> {
    first_attempt(past, |attempt| past.predecessors(attempt).count() >= attempts(past.stint(attempt.stint)))
}

fn start_outside_window(past: Past) -> Option<Timestamp> {
    first_attempt(past, |attempt| {
        let stint = past.stint(attempt.stint);
        past.times(stint).latest(attempt.own_start) != attempt.time
            || attempt.own_start.since(attempt.time) > window(stint)
    })
}

/// Finds a minute in the window of a time without an attempt, at which a loop could have started the job.
fn lost_time(past: Past) -> Option<Timestamp> {
    past.loops().find_map(|stint| {
        let times = past.times(stint);
        let own = stint.span.start.moved(stint.ahead)..stint.span.end.moved(stint.ahead);
        let first = times.latest(own.start);
        let mut own_times = times.times.iter().copied().filter(|time| (first..own.end).contains(time));
        own_times.find_map(|time| missed_minute(past, stint, time))
    })
}

fn missed_minute(past: Past, stint: &Stint, time: Timestamp) -> Option<Timestamp> {
    let times = past.times(stint);
    let first = next_minute(stint.span.start.moved(stint.ahead).just_before()).max(time);
    let end = times.next(time).min(time.after(window(stint))).min(stint.span.end.moved(stint.ahead));
    for minute in iter::successors(Some(first), |minute| Some(minute.after(MINUTE))).take_while(|minute| *minute < end)
    {
        let moment = minute.moved(-stint.ahead);
        let span = moment..moment.after(PROMPT);
        let attempts = past.attempts_until(span.end);
        // The loop looks at the start of the span, and its run at the end. Another host may run between them.
        let successes =
            [past.attempts_until(moment), attempts].map(|runs| runs.iter().rfind(|attempt| attempt.is_success));
        let mut last_runs =
            successes.into_iter().chain([past.last_series(attempts).map(|(latest, _)| latest)]).flatten();
        if last_runs.any(|attempt| past.counts_for(attempt, times, time)) || past.has_lost(stint, time, span.end) {
            return None;
        }
        let is_free = past.is_quiet(&span) && !attempts.iter().any(|attempt| overlaps(&attempt.held, &span));
        if is_free && past.may_start(stint, time, &span) {
            let is_known = stint.loaded_at < time || past.is_stored(stint, time, span.end);
            return is_known.then_some(moment);
        }
    }
    None
}

/// Returns whether a contact shows that the job is meant to run at this `time`.
///
/// An ordinary line cannot know when it was installed. So it stands for its latest time, as it does without loops.
/// So does a stray run: its look has found the time due in a record that the store has lost since.
fn vouches_for(past: Past, contact: &Contact, time: Timestamp) -> bool {
    let stint = past.stint(contact.stint);
    let is_early = stint.loaded_at < time || contact.at < time;
    let is_latest = time == contact.time || time == past.times(stint).latest(contact.at);
    past.times(stint).has(time) && (is_early || is_latest && (stint.load.is_none() || contact.is_stray))
}

/// Finds a start for a time that the store has not learned from a line that had it in advance.
fn surprise(past: Past) -> Option<Timestamp> {
    first_attempt(past, |attempt| {
        !past.contacts_until(attempt.held.start).any(|contact| vouches_for(past, contact, attempt.time))
    })
}

fn falsely_overdue(past: Past) -> Option<Timestamp> {
    past.log.overdue.iter().map(|overdue| overdue.span.start).find(|alarm| {
        let is_success = |attempt: &&Attempt| attempt.is_success && attempt.held.end <= *alarm;
        let success = past.attempts_until(*alarm).iter().rfind(is_success);
        let mut until = *alarm;
        !past.contacts_until(*alarm).any(|contact| {
            // The store has the schedule of a contact until the next contact, also if all loops are down.
            let times = past.times(past.stint(contact.stint));
            let candidates = [times.latest(until), contact.time, times.next(contact.time)];
            let last = until.max(contact.time).max(times.next(contact.time).min(contact.at)).min(*alarm);
            until = contact.at;
            let is_done = |time| success.is_some_and(|success| past.counts_for(success, times, time));
            candidates.into_iter().any(|time| time <= last && vouches_for(past, contact, time) && !is_done(time))
        })
    })
}

/// Finds a start by a loop that has seen an attempt for that time, and then a record without it.
fn repeat_after_loss(past: Past) -> Option<Timestamp> {
    first_attempt(past, |attempt| {
        let Attempt { time, ref held, .. } = *attempt;
        let load = past.stint(attempt.stint).load;
        if load.is_none() || past.month.era(held.start) == 0 {
            return false;
        }
        let is_own = |stint| past.stint(stint).load == load;
        let shows_attempt = |contact: &Contact| contact.started == Some(time) || contact.succeeded == Some(time);
        let contacts = past.log.contacts.iter().take_while(|contact| contact.at < held.start);
        let mut contacts = contacts.filter(|contact| is_own(contact.stint) && contact.time == time);
        let seen = contacts.clone().find(|contact| shows_attempt(contact)).map(|contact| contact.at);
        let started =
            past.log.attempts.iter().find(|own| is_own(own.stint) && own.time == time).map(|own| own.held.start);
        let since = seen.into_iter().chain(started).min().unwrap_or(held.start);
        contacts.any(|contact| contact.is_look && contact.at > since && contact.started.is_none())
    })
}

/// Finds a retry of a loop that is too early. The ordinary line has no `--retry-after`.
fn early_retry(past: Past) -> Option<Timestamp> {
    first_attempt(past, |attempt| {
        let Some(failure) = past.predecessors(attempt).next_back() else { return false };
        past.stint(attempt.stint).load.is_some() && attempt.held.start < failure.held.end.after(past.month.retry_after)
    })
}

/// Returns the loops that are up throughout a `span`, and may make the next attempt after a `failure`.
fn successors<'a>(past: Past<'a>, failure: &Attempt, span: &Range<Timestamp>) -> impl Iterator<Item = &'a Stint> {
    let time = failure.time;
    let runs = past.attempts_until(failure.held.start);
    past.loops().filter(move |stint| {
        // Each loop judges by its own schedule which success counts for a time.
        let is_done = |run: &Attempt| run.is_success && past.counts_for(run, past.times(stint), time);
        past.may_start(stint, time, span)
            && past.used_attempts(failure) < attempts(stint)
            && !runs.iter().any(is_done)
            && !past.has_lost(stint, time, span.end)
            && (stint.loaded_at < time || past.is_stored(stint, time, span.end))
    })
}

fn missing_retry(past: Past) -> Option<Timestamp> {
    past.log.attempts.iter().filter(|attempt| !attempt.is_success).find_map(|failure| {
        let earliest = failure.held.end.after(past.month.retry_after);
        let span = earliest..earliest.after(MINUTE + PROMPT);
        if past.month.era(failure.held.start) != past.month.era(span.end) || !past.is_quiet(&span) {
            return None;
        }
        let is_last = past.attempts_until(span.end).last()?.held == failure.held;
        (is_last && successors(past, failure, &span).next().is_some()).then_some(span.end)
    })
}

fn retry_on_same_host(past: Past) -> Option<Timestamp> {
    first_attempt(past, |retry| {
        let Some(failure) = past.predecessors(retry).next_back() else { return false };
        let stint = past.stint(retry.stint);
        let span = failure.held.start..retry.held.start.after(PROMPT);
        if stint.load.is_none() || stint.name != past.stint(failure.stint).name || !past.is_quiet(&span) {
            return false;
        }
        // The record has the limits of only one host. If they allow no retry, a run cannot know that other hosts may retry.
        let mut writers = past.contacts_until(retry.held.start).take_while(|contact| contact.at >= span.start);
        let allows_retry = |writer: &Stint| {
            past.used_attempts(failure) < attempts(writer) && retry.own_start.since(retry.time) <= window(writer)
        };
        if !writers.all(|writer| allows_retry(past.stint(writer.stint))) {
            return false;
        }
        // A loop that an error or a pause has kept out sends no request until its next minute. A quicker retry misses it.
        let last_minute = retry.held.start.before(MINUTE + PROMPT)..retry.held.start;
        let has_error = |host| past.log.errors.iter().any(|(at, other)| *other == host && last_minute.contains(at));
        let is_resting = |host| past.month.retry_after < MINUTE && (has_error(host) || !past.is_quiet(&last_minute));
        successors(past, failure, &span).any(|other| other.host != stint.host && !is_resting(other.host))
    })
}

/// Finds a look after the loop has learned of the success, without an edit, a step of the clock or an error in between.
fn needless_look(past: Past) -> Option<Timestamp> {
    let successes = past.log.attempts.iter().filter(|attempt| attempt.is_success);
    let mut done: BTreeMap<_, _> =
        successes.rev().map(|success| ((success.stint, success.time), success.held.start)).collect();
    let mut errors: BTreeSet<_> =
        past.log.errors.iter().chain(&past.log.repeated_looks).map(|(moment, host)| (*host, *moment)).collect();
    // An edit is complete only when the last run of the old schedule has ended. That run may store its schedule again.
    let runs = past.log.contacts.iter().filter(|contact| !contact.is_look).map(|contact| (contact.stint, contact.at));
    for (old, end) in runs.chain(past.log.attempts.iter().map(|attempt| (attempt.stint, attempt.held.end))) {
        let Stint { host, schedule, .. } = *past.stint(old);
        if past.loops().any(|new| new.host == host && new.schedule != schedule && new.span.contains(&end)) {
            errors.insert((host, end));
        }
    }
    for contact in &past.log.contacts {
        let key = (contact.stint, contact.time);
        let host = past.stint(contact.stint).host;
        if let Some(since) = done.get(&key).filter(|since| contact.is_look && **since < contact.at)
            && errors.range((host, *since)..=(host, contact.at)).next().is_none()
        {
            return Some(contact.at);
        }
        if contact.succeeded >= Some(contact.time) {
            done.insert(key, contact.at);
        }
    }
    None
}
