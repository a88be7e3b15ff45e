//! What a look or a run tells the loop of `dlock cron`: the last attempt for a scheduled time, and when to look again.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Cause, Check, Clocks, Decision, Rule, Verdict};
use crate::model::{Fence, HostTime, Limits, Occurrence, Timestamp};

const MINUTE: Duration = Duration::from_secs(60);

/// How long a host that has failed waits for another host to start the job. That host may be gone.
const TURN: Duration = Duration::from_secs(5);

/// The shortest time between two looks at an attempt of another host. It is well within [`TURN`].
const SHORTEST_INTERVAL: Duration = Duration::from_secs(2);

/// What a look or a run has found out about a scheduled time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(super) occurrence: Occurrence,
    /// The fence of the last attempt or success for that time.
    pub(super) attempt: Option<Fence>,
    /// This is `None` if the time is settled.
    pub(super) next_look: Option<HostTime>,
    pub(super) store_time: Timestamp,
    /// How long the host waits if it passes its turn.
    pub(super) turn: Duration,
    /// What the record should have had, and has lost.
    pub(super) lost: Option<Seen>,
    pub(super) head_start: Option<HeadStart>,
    /// The time that a small move leaves out.
    pub(super) left_out: Option<Timestamp>,
}

/// An attempt or a success for a scheduled time. The order of the fields decides which of two the loop keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Seen {
    pub(super) time: Timestamp,
    /// Whether the loop has found it gone. A later attempt of another host does not undo that.
    pub(super) is_lost: bool,
    pub(super) fence: Fence,
}

/// The wait of a loop at which the job has failed, before one start.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct HeadStart {
    /// The scheduled time of that start, and the attempt that it follows.
    time: Timestamp,
    attempt: Option<Fence>,
    pub(super) until: HostTime,
}

impl HeadStart {
    pub(super) fn begin(check: Check, finding: Finding) -> Self {
        let until = check.clocks.host.after(staggered(check, TURN));
        Self { time: finding.occurrence.time, attempt: finding.attempt, until }
    }

    /// Returns whether this is the wait for the start that a `finding` allows. All hosts ask anew in each minute.
    pub(super) fn is_for(self, finding: Finding, now: HostTime) -> bool {
        self.time == finding.occurrence.time && self.attempt == finding.attempt && now < self.until.next_minute()
    }
}

impl Finding {
    const fn new(occurrence: Occurrence, store_time: Timestamp) -> Self {
        Self {
            occurrence,
            attempt: None,
            next_look: None,
            store_time,
            turn: TURN,
            lost: None,
            head_start: None,
            left_out: None,
        }
    }

    /// Returns what a `check` has found. Returns `None` if the run has no scheduled time.
    pub(crate) fn of(check: Check, decision: &Decision) -> Option<Self> {
        let Rule::Scheduled(timetable) = &check.line.rule else { return None };
        let limits = timetable.limits;
        let occurrence @ Occurrence { time, .. } = decision.occurrence?;
        let job = check.job();
        let now = check.clocks.host;
        let starts = job.starts().filter(|_| decision.coverage.starts >= Some(time));
        let success = job.success().filter(|_| decision.coverage.success >= Some(time));
        let attempt = starts.map(|starts| starts.fence).max(success.map(|success| success.end.fence));
        let count = starts.map_or(0, |starts| starts.count);
        let is_over = limits.are_used_up(count) || limits.is_closed(time, now.reading());
        let wait = match decision.verdict {
            Verdict::Skipped(Cause::JustFailed { left, .. }) => Some(left),
            Verdict::Skipped(_) => None,
            _ if is_over => None,
            _ => Some(interval(check, time, attempt)),
        };
        let next_look = wait.map(|wait| now.after(wait).min(now.next_minute()));
        // If the attempt of the other host fails too, this host has to ask before the next one may start.
        let turn = (check.line.retry_after.unwrap_or(MINUTE) * 2 / 3).clamp(SHORTEST_INTERVAL, TURN);
        Some(Self { attempt, next_look, turn: staggered(check, turn), ..Self::new(occurrence, job.now) })
    }

    /// Returns the finding of a host whose clock is far ahead. Its runs report that until the window closes.
    pub(super) fn of_wrong_clock(limits: Limits, latest: Occurrence, clocks: Clocks) -> Self {
        let is_closed = limits.is_closed(latest.time, clocks.host.reading());
        let next_look = if is_closed { None } else { Some(clocks.host.next_minute()) };
        Self { next_look, ..Self::new(latest, clocks.store) }
    }

    /// Returns a finding that demands a new look, if this one has an earlier time or attempt than the last `look`.
    ///
    /// The store has then lost the record, or the clock was set back. The run must neither start nor store its schedule, which would
    /// make a past time due.
    pub(crate) fn behind(self, look: Self, now: HostTime) -> Option<Self> {
        ((self.occurrence.time, self.attempt) < (look.occurrence.time, look.attempt)).then(|| self.failed(now))
    }

    /// Returns the finding of a run that has passed its turn `now`. The head start of its `look` counts as that wait.
    pub(crate) fn passed(self, look: Option<Self>, now: HostTime) -> Self {
        let mut next_look = now.after(self.turn);
        if let Some(head_start) = look.and_then(|look| look.head_start)
            && head_start.is_for(self, now)
        {
            next_look = next_look.min(head_start.until);
        }
        Self { next_look: Some(next_look), ..self }
    }

    /// Returns the finding of a run that has recorded an attempt with this `fence`. It holds unless the attempt fails.
    pub(crate) const fn started(self, fence: Fence) -> Self {
        Self { attempt: Some(fence), next_look: None, ..self }
    }

    /// Returns the finding of a run that has failed `now`. The record tells whether there will be another attempt.
    pub(crate) const fn failed(self, now: HostTime) -> Self {
        Self { next_look: Some(now), ..self }
    }
}

/// Returns how soon to look again at a `time` that may still start. `attempt` is the last one for that time.
fn interval(check: Check, time: Timestamp, attempt: Option<Fence>) -> Duration {
    let job = check.job();
    match (attempt, job.running_attempt()) {
        (None, None) => MINUTE,
        // A run that has the key may yet give it back without an attempt, because its loop is ending.
        (None, Some(run)) if Some(run.fence) > job.last_started_fence() => {
            check.clocks.host.reading().since(time).max(SHORTEST_INTERVAL)
        }
        _ => interval_during_attempt(check),
    }
}

/// Returns how often a loop looks at a running attempt, besides its look at the start of each minute.
///
/// The host has to learn of a failure before the next attempt may start, or it could not take its turn.
pub(super) fn interval_during_attempt(check: Check) -> Duration {
    check.line.retry_after.unwrap_or(MINUTE).max(SHORTEST_INTERVAL)
}

/// Shortens a `wait` if another host has had the last failure. That host waits, too, and has to ask last.
fn staggered(check: Check, wait: Duration) -> Duration {
    match check.job().last_failure() {
        Some(failure) if failure.info.host != check.line.info.host => wait * 3 / 5,
        _ => wait,
    }
}
