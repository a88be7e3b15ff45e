//! The alarms and recoveries that hosts have sent for a job. Marks in its record keep them, so the hosts agree without a leader.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Alarm, JobState, Success};
use crate::model::{Fence, MAX_AHEAD, Mark, MarkName, Timestamp};

/// The shortest time between two alarms for a job.
const QUIET: Duration = Duration::from_secs(3600);

/// The time until the first reminder, and between further ones.
const FIRST_REMINDER: Duration = Duration::from_hours(24);
const FURTHER_REMINDER: Duration = Duration::from_hours(7 * 24);

/// The fence that an alarm without a failure leaves. It is below each real one.
const NO_FAILURE: Fence = Fence(1);

/// The last messages for a job. Each field only rises, and is zero by default; see [`MarkName`].
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sent {
    pub(super) at: Timestamp,
    pub(super) time: Timestamp,
    failure: Fence,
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

    /// Returns whether the last alarm has yet to get its recovery.
    pub(super) fn is_open(self) -> bool {
        self.at > self.closed
    }

    /// Returns whether the job had a recovery command at an alarm that is still open.
    pub(super) fn is_promised(self) -> bool {
        self.promised > self.closed
    }

    /// Returns the change for an alarm that is about no scheduled time.
    pub(super) fn of_alarm_at(now: Timestamp, is_reminder: bool) -> Self {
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
        job.success().filter(|success| success.occurrence.time >= self.time || success.end.at > self.at)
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
    ///
    /// An alarm whose command has failed is also needed after a success. Otherwise a broken mail server could hide a failure.
    pub(crate) fn is_needed(self, job: JobState, is_retry: bool) -> bool {
        match self {
            Self::Alarm(alarm) => {
                let is_current = job.is_overdue() && alarm.is_unstarted == job.is_unstarted();
                let is_true = is_current || is_retry && self.has_succeeded(job);
                is_true && !job.is_dismissed(alarm.time) && !self.is_among(Sent::of(job))
            }
            Self::Recovery(_) => !job.is_overdue() && !self.is_among(Sent::of(job)),
        }
    }

    /// Returns whether the job has succeeded for the time of the alarm, or for a later one.
    pub(crate) fn has_succeeded(self, job: JobState) -> bool {
        job.success().is_some_and(|success| success.occurrence.time >= self.time())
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
