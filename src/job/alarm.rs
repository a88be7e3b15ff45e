//! When a job gets an alarm: it is overdue, nothing holds the alarm back, and the last alarm is old enough.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::sent::Sent;
use super::{JobState, Timetable};
use crate::model::{Fence, Timestamp};

/// How long a run may take to start after its time, and to end after its `--max-run`.
pub(crate) const MARGIN: Duration = Duration::from_secs(30);

/// What the crontab says about the alarm of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AlarmRule {
    /// How long after its scheduled time the job may take to succeed.
    pub(crate) grace: Duration,
    /// How old its oldest time without a success must be.
    pub(crate) after: Duration,
    pub(crate) has_recovery: bool,
}

/// An alarm for an overdue job.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Alarm {
    /// The time that has used up its attempts, or else the time at which the job was due.
    pub(crate) time: Timestamp,
    pub(crate) due: Timestamp,
    pub(crate) reason: Reason,
    /// The last failed attempt since the job was due.
    pub(crate) failure: Option<Fence>,
    /// Whether the job has had no attempt since it was due.
    pub(crate) is_unstarted: bool,
    /// Whether nothing has happened since the `previous` alarm.
    pub(crate) is_reminder: bool,
    pub(super) previous: Sent,
}

/// Why a job is overdue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reason {
    Attempts,
    Window,
    Grace,
    /// Its attempt still runs.
    Running,
}

/// What a loop knows about a job besides its record.
#[derive(Clone, Copy)]
pub(super) struct Circumstances<'a> {
    pub(super) timetable: &'a Timetable,
    pub(super) rule: AlarmRule,
    pub(super) sent: Sent,
    /// Whether a pause keeps the line out.
    pub(super) is_paused: bool,
    /// Since when the loop has watched the job without a break.
    pub(super) watched_since: Timestamp,
}

impl Circumstances<'_> {
    /// Returns the alarm that the job needs now.
    pub(super) fn alarm(self, job: JobState) -> Option<Alarm> {
        let due = job.due()?;
        let failure = job.due_failure().map(|end| end.fence);
        let has_news = self.sent.is_news(due, failure);
        if job.now < self.sent.next_alarm(has_news) || !job.is_overdue() || self.holds_back(job, due) {
            return None;
        }
        if !has_news && self.expects_news(job) {
            return None;
        }
        let (time, reason) = reason(job, due);
        let is_unstarted = job.is_unstarted();
        Some(Alarm { time, due, reason, failure, is_unstarted, is_reminder: !has_news, previous: self.sent })
    }

    /// Returns whether an attempt is about to start, or runs within its grace or its `--max-run`.
    ///
    /// The first reminder of a daily job would come just then, and delay the alarm for a new failure by an hour.
    fn expects_news(self, job: JobState) -> bool {
        let Some(holder) = job.running_attempt() else {
            let latest = self.timetable.calendar.occurrence_at(job.now);
            return latest.is_some_and(|latest| job.now.since(latest.time) < MARGIN / 2);
        };
        let max_run = job.limited_attempt().map_or_default(|(_, max_run)| max_run.saturating_add(MARGIN));
        job.now.since(holder.granted_at) <= job.grace.max(max_run)
    }

    fn holds_back(self, job: JobState, due: Timestamp) -> bool {
        // A window may be shorter than the skew of the clocks, so a job that has not failed gets the margin.
        let least_age = if job.due_failure().is_some() { self.rule.after } else { self.rule.after.max(MARGIN) };
        self.is_paused
            || job.now.since(due) < least_age
            || is_within_max_run(job, due)
            || self.may_make_up_for_break(job, due)
    }

    /// Returns whether the job was due before the loop began to watch it, and may yet succeed within a grace from then.
    fn may_make_up_for_break(self, job: JobState, due: Timestamp) -> bool {
        if due > self.watched_since || job.due_failure().is_some() {
            return false;
        }
        let end = self.watched_since.after(job.grace);
        // The grace of an attempt counts from its start. So no restart hides a hung job, and a late start gets its time.
        if let Some(holder) = job.running_attempt() {
            return holder.granted_at <= end && job.now.since(holder.granted_at) <= job.grace;
        }
        let Timetable { calendar, limits } = self.timetable;
        let next_start = calendar.occurrence_at(job.now).map(|latest| limits.first_possible(latest, job.now));
        job.now <= end && next_start.is_some_and(|start| start <= end)
    }
}

/// Returns whether an attempt runs within its `--max-run`, and the job was not overdue when it started.
fn is_within_max_run(job: JobState, due: Timestamp) -> bool {
    let Some((holder, max_run)) = job.limited_attempt() else { return false };
    let was_overdue = job.was_beyond_limits(due) || holder.granted_at.since(due) > job.grace;
    !was_overdue && job.now <= holder.granted_at.after(max_run).after(MARGIN)
}

/// Returns the scheduled time that an alarm names, and why that time has no success.
fn reason(job: JobState, due: Timestamp) -> (Timestamp, Reason) {
    let limits = job.schedule().map_or_default(|schedule| schedule.limits);
    if job.running_attempt().is_some() {
        (due, Reason::Running)
    } else if let Some(starts) = job.due_starts().filter(|starts| limits.are_used_up(starts.count)) {
        (starts.time.max(due), Reason::Attempts)
    } else if limits.is_closed(due, job.now) {
        (due, Reason::Window)
    } else if job.now.since(due) > job.grace {
        (due, Reason::Grace)
    } else {
        // The attempts were used up before the job has started for a later time.
        (due, Reason::Attempts)
    }
}
