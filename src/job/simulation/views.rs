//! Checks that the views of a job count the times that it has really missed, whichever schedule they belong to.

use std::collections::BTreeSet;
use std::iter;

use super::fleet::{Attempt, Log};
use super::month::Month;
use super::properties::{has_success, needed_times};
use super::times::{HOUR, MAX_SKEW};
use crate::job::{self, JobState};
use crate::model::{Period, Timestamp, Unit};

/// Returns the start of a day whose missed times a view gets wrong.
pub(super) fn wrong_day(month: &Month, log: &Log) -> Option<Timestamp> {
    let surely_missed = surely_missed(month, log);
    log.looks.iter().find_map(|(now, record)| {
        let shown = job::Month::of(JobState::of(record, *now));
        let exact = shown.exactly_missed()?;
        let drawn: BTreeSet<_> =
            iter::successors(exact.first_from(Timestamp::default()), |time| exact.first_from(time.just_after()))
                .collect();
        let possibly_missed = possibly_missed(month, log, *now);
        if let Some(time) = drawn.difference(&possibly_missed).next() {
            return Some(*time);
        }
        // The last times may have their grace, or wait for the end of a long attempt.
        let settled = now.before(HOUR * 3);
        let is_wrong = |day: &Period| {
            let least = surely_missed.range(day.span()).filter(|time| **time < settled).count();
            let range = least.max(drawn.range(day.span()).count())..=possibly_missed.range(day.span()).count();
            !usize::try_from(shown.missed(*day, u64::MAX)).is_ok_and(|count| range.contains(&count))
        };
        Unit::Day.last(Unit::Day.kept(), *now).find(is_wrong).map(Period::start)
    })
}

/// Returns the times without a success, except those that the change of the schedule may have excused.
fn surely_missed(month: &Month, log: &Log) -> BTreeSet<Timestamp> {
    let transition = month.transition();
    let attempts = || log.attempts.iter();
    let last_old = attempts().rfind(|attempt| attempt.started < transition.start).map(|attempt| attempt.time);
    // The first attempt after the change may be a retry, for a time that the change has moved back.
    let is_new = |attempt: &&Attempt| attempt.started > transition.end && Some(attempt.time) >= last_old;
    let first_new = attempts().find(is_new).map(|attempt| attempt.time);
    let change = last_old.unwrap_or_default()..=first_new.unwrap_or(month.span.end);
    needed_times(month, log)
        .into_iter()
        .filter(|time| !change.contains(time) && !has_success(month, log, *time))
        .collect()
}

/// Returns the times that have had no success until `now`, of a schedule that the store may have had then.
fn possibly_missed(month: &Month, log: &Log, now: Timestamp) -> BTreeSet<Timestamp> {
    let new_since = log.known_since[1].unwrap_or(Timestamp::from_micros(u64::MAX));
    let first_new = month.new.times.iter().rfind(|time| **time <= new_since.after(MAX_SKEW)).copied();
    let changed_at = log.changed_at.unwrap_or(now).after(MAX_SKEW);
    let old = month.old.times.iter().filter(|time| **time <= changed_at);
    let new = month.new.times.iter().filter(|time| Some(**time) >= first_new);
    let is_done = |time: Timestamp| {
        log.attempts.iter().any(|attempt| attempt.time == time && attempt.succeeded.is_some_and(|end| end < now))
    };
    old.chain(new).copied().filter(|time| *time <= now && !is_done(*time)).collect()
}
