//! When a job gets an alarm, a reminder or a recovery.
//!
//! It gets an alarm if it is overdue, nothing holds the alarm back, and the last alarm is old enough. A later success does not
//! drop that alarm: `untold.rs` finds the failures that no poll has seen in time.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{JobState, Success, Timetable};
use crate::model::{Fence, MAX_AHEAD, Mark, MarkName, Timestamp};

/// How long a run may take to start after its time, and to end after its `--max-run`.
pub(crate) const MARGIN: Duration = Duration::from_secs(30);

/// The shortest time between two alarms for a job.
const QUIET: Duration = Duration::from_secs(3600);

/// The time until the first reminder, and between further ones.
const FIRST_REMINDER: Duration = Duration::from_hours(24);
const FURTHER_REMINDER: Duration = Duration::from_hours(7 * 24);

/// The fence that an alarm without a failure leaves. It is below each real one.
const NO_FAILURE: Fence = Fence(1);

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
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Alarm {
    /// The time that has used up its attempts, or else the time at which the job was due.
    pub(crate) time: Timestamp,
    pub(crate) due: Timestamp,
    pub(crate) reason: Reason,
    /// The last failed attempt since the job was due.
    pub(crate) failure: Option<Fence>,
    /// Whether that attempt has expired, so that its success may still arrive.
    pub(crate) is_expired: bool,
    /// Whether the job has had no attempt since it was due.
    pub(crate) is_unstarted: bool,
    /// Whether nothing has happened since the `previous` alarm.
    pub(crate) is_reminder: bool,
    /// Whether it tells of a failure by which the job is not overdue any more, or never was.
    pub(crate) is_past: bool,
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
    /// Its command has failed after it had run on.
    RanOn,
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
        // A run may die after it has got the key, and before it has recorded its start.
        let is_unstarted = job.is_unstarted() && failure.is_none();
        let is_expired = job.may_have_succeeded();
        Some(Alarm {
            time,
            due,
            reason,
            failure,
            is_expired,
            is_unstarted,
            is_reminder: !has_news,
            is_past: false,
            previous: self.sent,
        })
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

/// The last alarms and recoveries for a job. Marks in its record keep them, so the hosts agree without a leader.
///
/// Each field only rises, and is zero by default; see [`MarkName`].
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sent {
    pub(super) at: Timestamp,
    pub(super) time: Timestamp,
    pub(super) failure: Fence,
    reminded: Timestamp,
    promised: Timestamp,
    closed: Timestamp,
}

/// What a loop has to send for a job.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    Alarm(Alarm),
    /// The end of the last of these alarms.
    Recovery(Sent),
}

/// Whether a recovery follows an alarm.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sequel {
    Promised,
    /// The job has no recovery command yet.
    Possible,
    /// The job has shared its alarm with other jobs.
    Never,
}

impl Sent {
    pub(super) fn of(job: JobState) -> Self {
        let moment = |name| Timestamp::from_micros(job.record.rank_of(name).unwrap_or_default());
        let at = moment(MarkName::AlarmAt);
        let failure = job.record.rank_of(MarkName::AlarmAfter).map(Fence).or_else(|| job.failure_before_alarm(at));
        let stored = Self {
            at,
            time: moment(MarkName::AlarmFor),
            failure: failure.unwrap_or_default(),
            reminded: moment(MarkName::Reminded),
            promised: moment(MarkName::RecoveryPromised),
            closed: moment(MarkName::AlarmClosed),
        };
        stored.merge(Self::default(), job.now)
    }

    /// Returns the later value of each field. A moment from a clock that was far ahead of `now` must not silence the job.
    pub(super) fn merge(self, other: Self, now: Timestamp) -> Self {
        let later = |one: Timestamp, other: Timestamp| {
            [one, other].into_iter().filter(|moment| moment.since(now) <= MAX_AHEAD).max().unwrap_or_default()
        };
        Self {
            at: later(self.at, other.at),
            time: later(self.time, other.time),
            failure: self.failure.max(other.failure),
            reminded: later(self.reminded, other.reminded),
            promised: later(self.promised, other.promised),
            closed: later(self.closed, other.closed),
        }
    }

    /// Returns the marks in the order in which to raise them. If only some are stored, the alarm may come again after an hour.
    pub(crate) fn marks(self) -> impl Iterator<Item = Mark> {
        let marks = [
            MarkName::AlarmClosed.at(self.closed.micros()),
            MarkName::AlarmAt.at(self.at.micros()),
            MarkName::AlarmFor.at(self.time.micros()),
            MarkName::AlarmAfter.at(self.failure.0),
            MarkName::Reminded.at(self.reminded.micros()),
            MarkName::RecoveryPromised.at(self.promised.micros()),
        ];
        marks.into_iter().filter(|mark| mark.rank > 0)
    }

    /// Returns whether the job is `due` for a later time than at the last alarm, or has had a further `failure`.
    pub(super) fn is_news(self, due: Timestamp, failure: Option<Fence>) -> bool {
        due > self.time || failure > Some(self.failure)
    }

    /// Returns from when on the job may get its next alarm.
    pub(super) fn next_alarm(self, has_news: bool) -> Timestamp {
        let wait = match (has_news, self.reminded >= self.at) {
            (true, _) => QUIET,
            (false, false) => FIRST_REMINDER,
            (false, true) => FURTHER_REMINDER,
        };
        self.at.after(wait)
    }

    /// Returns whether the last alarm has come after this moment.
    pub(crate) fn is_after(self, moment: Timestamp) -> bool {
        self.at > moment
    }

    /// Returns whether the last alarm has yet to get its recovery.
    pub(super) fn is_open(self) -> bool {
        self.at > self.closed
    }

    /// Returns whether the job had a recovery command at an alarm that is still open.
    pub(super) fn is_promised(self) -> bool {
        self.promised > self.closed
    }

    /// Returns the change for an alarm that is about no scheduled time.
    pub(crate) fn of_alarm_at(now: Timestamp, is_reminder: bool) -> Self {
        Self { at: now, reminded: if is_reminder { now } else { Timestamp::default() }, ..Self::default() }
    }

    /// Returns the change by which the last alarm needs no recovery any more.
    pub(super) fn closing(self, now: Timestamp) -> Self {
        Self { closed: now.max(self.at), ..Self::default() }
    }

    /// Returns whether a success or a dismissal has ended the last alarm.
    pub(super) fn is_over(self, job: JobState) -> bool {
        self.success(job).is_some() || job.is_dismissed(self.time)
    }

    /// Returns the last success, if it has followed the last alarm or makes up for its time.
    pub(crate) fn success(self, job: JobState<'_>) -> Option<Success<'_>> {
        job.finished_success().filter(|success| success.occurrence.time >= self.time || success.end.at > self.at)
    }
}

impl Alarm {
    /// Returns whether the alarm is still worth its message. A success for a later time does not undo a failure.
    fn holds(self, job: JobState) -> bool {
        if let Some(fence) = self.failure {
            // The holder of an expired lease may only have lost its store.
            let has_succeeded = job.results().iter().any(|end| end.fence == fence && end.is_success());
            if has_succeeded || job.record.side_lease_of(fence).is_some() && self.reason == Reason::RanOn {
                return false;
            }
        }
        if self.is_past || job.success().is_some_and(|success| success.occurrence.time >= self.time) {
            return !self.is_reminder;
        }
        // A first failure gets an alarm that says more.
        job.is_overdue() && !(self.is_unstarted && job.due_failure().is_some())
    }
}

impl Message {
    /// Returns the scheduled time of the alarm.
    pub(crate) const fn time(self) -> Timestamp {
        match self {
            Self::Alarm(Alarm { time, .. }) | Self::Recovery(Sent { time, .. }) => time,
        }
    }

    /// Returns whether no host has sent the message since the poll, and the `job` still calls for it.
    pub(crate) fn is_needed(self, job: JobState) -> bool {
        match self {
            Self::Alarm(alarm) => alarm.holds(job) && !job.is_dismissed(alarm.time) && !self.is_among(Sent::of(job)),
            Self::Recovery(_) => !job.is_overdue() && !self.is_among(Sent::of(job)),
        }
    }

    /// Returns whether the job has succeeded for the time of the alarm, or for a later one.
    pub(crate) fn has_succeeded(self, job: JobState) -> bool {
        job.finished_success().is_some_and(|success| success.occurrence.time >= self.time())
    }

    pub(super) fn is_among(self, sent: Sent) -> bool {
        match self {
            Self::Alarm(alarm) => sent.at > alarm.previous.at,
            Self::Recovery(alarms) => sent.closed >= alarms.at,
        }
    }

    /// Returns the change that tells that the message was sent `now`.
    pub(crate) fn sent(self, now: Timestamp, sequel: Sequel) -> Sent {
        let alarm = match self {
            Self::Alarm(alarm) => alarm,
            Self::Recovery(alarms) => return alarms.closing(now),
        };
        let now_if = |condition: bool| if condition { now } else { Timestamp::default() };
        Sent {
            at: now,
            time: alarm.time,
            failure: alarm.failure.unwrap_or(NO_FAILURE),
            reminded: now_if(alarm.is_reminder),
            promised: now_if(sequel == Sequel::Promised),
            // An earlier alarm of this job alone keeps its recovery.
            closed: now_if(sequel == Sequel::Never && !alarm.previous.is_open()),
        }
    }
}
