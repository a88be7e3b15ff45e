//! Finds the scheduled times of a job that call for an alarm, and tells from when on they do.
//!
//! These are the times for which `dlock overdue` lists the job, without those that have passed during a pause or an attempt.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::JobState;
use super::open_times::OpenTimes;
use crate::model::{Event, EventKind, Fence, Limits, Record, Timestamp};

/// How long a run may take to start after its time, and to end after its `--max-run`.
const MARGIN: Duration = Duration::from_secs(30);

const END_OF_TIME: Timestamp = Timestamp::from_micros(u64::MAX);

/// A scheduled time without a success.
#[derive(Clone, Copy)]
pub(crate) struct Fault<'a> {
    pub(crate) time: Timestamp,
    pub(crate) reason: Reason,
    /// From when on it calls for an alarm. If that is still to come, a run may prevent it.
    pub(super) since: Timestamp,
    /// The end of the last failed attempt since that time.
    pub(crate) failure: Option<&'a Event>,
    /// When the job has succeeded for a later time.
    pub(super) ended: Option<Timestamp>,
}

/// Why a time calls for an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reason {
    Attempts,
    Window,
    Grace,
    /// Its attempt still runs.
    Running,
}

/// A job with a schedule, and its last attempts.
pub(super) struct Faults<'a> {
    job: JobState<'a>,
    limits: Limits,
    grace: Duration,
    open: OpenTimes,
    due: Timestamp,
    /// The ends of the attempts, oldest first.
    ends: Vec<End<'a>>,
    last_failure: Option<&'a Event>,
    /// The scheduled time of the attempt that runs, and the moment by which `--max-run` has ended it.
    running: Option<(Timestamp, Option<Timestamp>)>,
    /// The spans in which a scheduled time needs no attempt.
    excuses: Vec<RangeInclusive<Timestamp>>,
}

/// The start of an attempt.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Started {
    fence: Fence,
    pub(super) time: Timestamp,
    number: u32,
}

/// The end of an attempt.
struct End<'a> {
    event: &'a Event,
    /// Its scheduled time, and its number for that time.
    time: Timestamp,
    number: u32,
}

impl<'a> Faults<'a> {
    /// Returns `None` if the key has no schedule. `dead` has the last starts that the caller has seen whose runs have died.
    pub(super) fn new(
        job: JobState<'a>,
        grace: Duration,
        dead: [Option<Started>; 2],
        mut excuses: Vec<RangeInclusive<Timestamp>>,
    ) -> Option<Self> {
        let open = OpenTimes::stored(job)?;
        let limits = job.schedule()?.limits;
        let ends = End::all(job, dead, &mut excuses);
        let running = job.running_attempt().and_then(|holder| {
            let starts = job.open_starts().filter(|starts| starts.fence == holder.fence)?;
            let max_run = starts.max_run_ms.map(Duration::from_millis);
            // An attempt whose own time is dismissed needs an alarm once it keeps the next time out.
            let time = if job.is_dismissed(starts.time) { job.due()? } else { starts.time };
            Some((time, max_run.map(|max_run| holder.granted_at.after(max_run).after(MARGIN))))
        });
        excuses.extend(running.map(|(time, _)| time.just_after()..=job.now));
        Some(Self {
            job,
            limits,
            grace: grace.max(MARGIN),
            open,
            due: job.due()?,
            ends,
            last_failure: job.last_failure(),
            running,
            excuses,
        })
    }

    /// Returns faults for times after `reported`. Of a row of times without an attempt, these are the first and the last.
    pub(super) fn after(&self, reported: Timestamp) -> impl Iterator<Item = Fault<'a>> {
        let first = self.first_after(self.excused_until(reported));
        let delay = self.window().map_or(self.grace, |window| window.min(self.grace));
        let last = self.open.latest(self.job.now.before(delay));
        let tried = self
            .ends
            .iter()
            .filter(|end| !end.event.is_success())
            .map(|end| end.time)
            .chain(self.running.map(|(time, _)| time));
        tried.chain(first).chain([last]).filter(move |time| *time > reported).filter_map(|time| self.fault(time))
    }

    /// Returns the end of the row of times after `reported` that are excused and had no attempt.
    pub(super) fn excused_until(&self, reported: Timestamp) -> Timestamp {
        let tried = self.ends.iter().map(|end| end.time).chain(self.running.map(|(time, _)| time));
        let limit = tried.filter(|time| *time > reported && *time >= self.due).min().unwrap_or(END_OF_TIME);
        let mut until = reported;
        while let Some(end) =
            self.first_after(until).filter(|time| *time < limit).and_then(|time| self.end_of_excuse(time))
        {
            until = end.min(limit.just_before());
        }
        until
    }

    /// Returns the first time after this one that no success has followed.
    pub(super) fn first_after(&self, time: Timestamp) -> Option<Timestamp> {
        self.open.times_in(self.due.max(time.just_after())..END_OF_TIME).next()
    }

    /// Returns whether an attempt for a time after `reported` runs, or may start by a clock that shows `now`.
    pub(super) fn may_fail(&self, reported: Timestamp, now: Timestamp) -> bool {
        let latest = self.open.latest(now);
        let may_start = latest <= now && !self.limits.is_closed(latest, self.job.now);
        self.running.is_some_and(|(time, _)| time > reported) || latest > reported && may_start
    }

    fn window(&self) -> Option<Duration> {
        self.limits.start_within().map(|window| window.max(MARGIN))
    }

    fn end_of_excuse(&self, time: Timestamp) -> Option<Timestamp> {
        self.excuses.iter().filter(|span| span.contains(&time)).map(|span| *span.end()).max()
    }

    fn fault(&self, time: Timestamp) -> Option<Fault<'a>> {
        let excuse = self.end_of_excuse(time);
        let end_of_grace = excuse.unwrap_or(time).after(self.grace);
        if let Some((_, stopped)) = self.running.filter(|(running, _)| *running == time) {
            let since = end_of_grace.max(stopped.unwrap_or_default()).just_after();
            return Some(Fault { time, reason: Reason::Running, since, failure: None, ended: None });
        }
        let (since, reason) = match self.window().map(|window| time.after(window)) {
            Some(closed) if closed <= end_of_grace => (closed, Reason::Window),
            _ => (end_of_grace, Reason::Grace),
        };
        let since = since.just_after();
        let failure = self.last_failure.filter(|end| end.at >= time);
        let mut fault = Fault { time, reason, since, failure, ended: None };
        // After a move to an earlier time, the last start may be a retry for that time.
        let is_retried = self
            .ends
            .last()
            .is_some_and(|end| end.time == time && Some(end.event.fence) == self.job.last_started_fence());
        let starts = self.job.open_starts().filter(|starts| self.due <= time && time < starts.time && !is_retried);
        match (starts.map(|starts| starts.was_overdue), failure) {
            // Only the last start has its number in the record. It also tells whether the job was overdue before.
            (Some(true), Some(end)) if end.at < since => (fault.since, fault.reason) = (end.at, Reason::Attempts),
            (Some(false), _) if self.running.is_some() => {
                fault.since = since.max(self.due.after(self.grace).just_after());
            }
            _ => {}
        }
        let Some(index) = self.ends.iter().rposition(|end| end.time == time) else {
            // A running attempt makes up for the times before it, unless the job has been failing.
            let is_made_up = self.running.is_some() && failure.is_none();
            return (time >= self.due && excuse.is_none() && !is_made_up).then_some(fault);
        };
        let End { event: end, number, .. } = self.ends[index];
        if self.ends.iter().any(|end| end.time == time && end.event.is_success()) {
            return None;
        }
        if time < self.due {
            fault.ended = Some(self.ends[index..].iter().find(|end| end.event.is_success())?.event.at);
        }
        fault.failure = failure.filter(|_| fault.ended.is_none()).or(Some(end));
        fault.since = fault.since.max(end.at);
        if self.limits.are_used_up(number) {
            (fault.since, fault.reason) = (end.at, Reason::Attempts);
        }
        Some(fault)
    }
}

impl Started {
    pub(super) fn last(job: JobState) -> Option<Self> {
        job.starts().map(|starts| Self { fence: starts.fence, time: starts.time, number: starts.count })
    }

    /// Returns whether the run has died. The end of such a run names no time, and the record keeps only the last start.
    pub(super) fn has_died(self, record: &Record) -> bool {
        let mut ends = record.events.iter().chain(record.attempt.as_deref());
        ends.any(|end| end.fence == self.fence && end.ending.is_none() && end.ends_attempt())
    }
}

impl<'a> End<'a> {
    /// Returns the ends of the attempts whose times are known, oldest first. Adds the spans of all attempts to the `excuses`.
    fn all(job: JobState<'a>, dead: [Option<Started>; 2], excuses: &mut Vec<RangeInclusive<Timestamp>>) -> Vec<Self> {
        let record = job.record;
        let mut by_fence = BTreeMap::new();
        let kept = [&record.scheduled_success, &record.attempt].into_iter().filter_map(Option::as_deref);
        for event in record.events.iter().filter(|event| event.ends_attempt()).chain(kept) {
            by_fence.entry(event.fence).or_insert(event);
        }
        let mut ends: Vec<Self> = Vec::new();
        for event in by_fence.into_values() {
            let started =
                Started::last(job).into_iter().chain(dead.into_iter().flatten()).find(|it| it.fence == event.fence);
            let occurrence = event.ending.as_ref().and_then(|ending| ending.details().occurrence);
            let Some(time) = occurrence.map(|occurrence| occurrence.time).or(started.map(|it| it.time)) else {
                // If the clock of its host was ahead, the run has begun just before its own time.
                excuses.push(event.began().after(MARGIN)..=event.at);
                continue;
            };
            if !job.is_far_ahead(time) {
                excuses.push(time.just_after()..=event.at);
                let before = ends.last().filter(|end| end.time == time).map_or(0, |end| end.number);
                ends.push(Self { event, time, number: started.map_or(before.saturating_add(1), |it| it.number) });
            }
        }
        ends
    }
}

/// Returns the spans in which a pause has kept scheduled runs out, up to `now`.
pub(super) fn pauses(record: &Record, now: Timestamp) -> Vec<RangeInclusive<Timestamp>> {
    // The fence of a pause is its beginning.
    let start = |fence: Fence| Timestamp::from_micros(fence.0).before(MARGIN);
    let mut spans: Vec<_> = record.pauses().map(|pause| start(pause.fence)..=now).collect();
    for (index, pause) in record.interventions.iter().enumerate().filter(|(_, event)| event.kind == EventKind::Paused) {
        let change = record.interventions[index + 1..].iter().find(|event| event.lease == pause.lease);
        let planned = pause.at.after(Duration::from_micros(pause.micros));
        spans.push(start(pause.fence)..=change.map_or(planned, |change| change.at).min(now));
    }
    spans
}
