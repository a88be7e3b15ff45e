//! Finds a failure that needs an alarm although its job is not overdue.
//!
//! A job may fail and succeed again between two polls, and a command may fail after it has run on. The last results in the record
//! show both. Only `--alarm-after`, a dismissal and the limit of one alarm an hour excuse such a failure.

use std::time::Duration;

use super::alarm::Circumstances;
use super::{Alarm, JobState, Reason};
use crate::model::{Event, EventKind, Mark, MarkName, Timestamp};

/// By how much the clocks of a fleet usually differ at most.
const SKEW: Duration = Duration::from_secs(3);

/// Failures without a success between them.
struct Series<'a, 'b> {
    failures: &'b [&'a Event],
    success: Option<&'a Event>,
}

impl Circumstances<'_> {
    /// Returns the alarm for the last such failure, and that failure. Leaves out those that a success has ended before `since`.
    pub(super) fn untold(self, job: JobState<'_>, since: Timestamp) -> Option<(Alarm, &Event)> {
        let earliest = self.sent.next_alarm(true);
        if self.is_paused || job.now < earliest {
            return None;
        }
        let results = job.results();
        for part in results.split_inclusive(|end| end.is_success()).rev() {
            let success = part.last().copied().filter(|end| end.is_success());
            let series = Series { failures: &part[..part.len() - usize::from(success.is_some())], success };
            let end = success.map_or(job.now, |success| success.at);
            if end < earliest.max(since) {
                return None;
            }
            let open = series.failures.iter().filter(|failure| !job.is_dismissed(self.time_of(job, failure)));
            let Some(due) = open.clone().map(|failure| self.time_of(job, failure)).min() else { continue };
            // The first failures of the oldest series may have left the record.
            let marked =
                failing_since(job).filter(|time| part[0].fence == results[0].fence && !job.is_dismissed(*time));
            let due = marked.map_or(due, |marked| marked.min(due));
            if end.since(due) < self.rule.after {
                continue;
            }
            for failure in open.rev().copied().filter(|failure| !self.has_told_of(failure)) {
                if let Some(reason) = self.why_final(job, &series, failure) {
                    return Some((self.alarm_about(job, failure, due, reason), failure));
                }
            }
        }
        None
    }

    /// Returns the mark for the beginning of the last series, if `--alarm-after` needs one.
    ///
    /// Under `--overlap` a job is not due after its failure, and its record has only a few results.
    pub(super) fn mark_of_series(self, job: JobState) -> Option<Mark> {
        if self.rule.after.is_zero() || !job.record.overlaps() {
            return None;
        }
        let results = job.results();
        let is_open = |end: &&&Event| !end.is_success() && !job.is_dismissed(self.time_of(job, end));
        let last = results.iter().rposition(|end| is_open(&end))?;
        let first = results[..last].iter().rposition(|end| !is_open(&end)).map_or(0, |before| before + 1);
        if first == 0 && failing_since(job).is_some_and(|time| !job.is_dismissed(time)) {
            return None;
        }
        let mark = MarkName::FailingSince.at(self.time_of(job, results[first]).micros());
        (!job.record.has_reached(&mark)).then_some(mark)
    }

    /// Returns the scheduled time of an attempt.
    fn time_of(self, job: JobState, end: &Event) -> Timestamp {
        if let Some(named) = end.occurrence().or(end.info.runs_on.as_ref().map(|run| run.occurrence)) {
            return named.time;
        }
        // The host has died, and only its start tells the time. Its clock may have been ahead of that of the store.
        let earlier = job.record.events.iter().filter(|other| other.fence < end.fence && other.is_success());
        let done = earlier.filter_map(|success| Some(success.occurrence()?.next)).max();
        let latest = self.timetable.calendar.occurrence_at(end.began().after(SKEW)).map(|latest| latest.time);
        latest.max(done).unwrap_or(end.began())
    }

    fn has_told_of(self, failure: &Event) -> bool {
        // Commands that run on do not end in the order of their fences.
        let has_fence = match failure.info.runs_on {
            Some(_) => failure.fence == self.sent.failure,
            None => failure.fence <= self.sent.failure,
        };
        has_fence || failure.at <= self.sent.at
    }

    /// Returns why a `failure` had made its job overdue before the next success, or `None` if it had not.
    fn why_final(self, job: JobState, series: &Series, failure: &Event) -> Option<Reason> {
        if failure.info.runs_on.is_some() {
            return Some(Reason::RanOn);
        }
        let time = self.time_of(job, failure);
        // Without a later success, the state of the job tells of the failure.
        let next = series.success.or(job.success().map(|success| success.end))?;
        if next.fence < failure.fence || self.time_of(job, next) <= time {
            return None;
        }
        let limits = self.timetable.limits;
        let attempts = series.failures.iter().filter(|other| self.time_of(job, other) == time).count();
        if limits.are_used_up(attempts.try_into().unwrap_or(u32::MAX)) {
            Some(Reason::Attempts)
        } else if limits.is_closed(time, next.began()) {
            Some(Reason::Window)
        } else {
            (next.began().since(time) > job.grace).then_some(Reason::Grace)
        }
    }

    fn alarm_about(self, job: JobState, failure: &Event, due: Timestamp, reason: Reason) -> Alarm {
        Alarm {
            time: self.time_of(job, failure),
            due,
            reason,
            failure: Some(failure.fence),
            is_expired: failure.kind == EventKind::Expired,
            is_unstarted: false,
            is_reminder: false,
            is_past: true,
            previous: self.sent,
        }
    }
}

fn failing_since(job: JobState) -> Option<Timestamp> {
    job.record.rank_of(MarkName::FailingSince).filter(|_| job.record.overlaps()).map(Timestamp::from_micros)
}
