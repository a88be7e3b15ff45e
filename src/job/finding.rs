//! What a look or a run tells the loop of `dlock cron`: the last attempt for a scheduled time, and when to look again.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Cause, Check, Clocks, Decision, Rule, Verdict};
use crate::model::{Fence, HostTime, Limits, Occurrence, RefusedRun, Timestamp};

const MINUTE: Duration = Duration::from_secs(60);

/// The shortest time between two looks at an attempt of another host. It is well within a [`HeadStart`].
const SHORTEST_INTERVAL: Duration = Duration::from_secs(2);

/// The usual [`HeadStart`].
const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// The head starts if another host has failed since. That host waits, too, and must come last.
///
/// They differ by more than the random delay of a start.
const WAIT_AFTER_PASSED_TURN: Duration = Duration::from_secs(3);
const SHORTEST_WAIT: Duration = Duration::from_secs(2);

/// What a look or a run has found out about a scheduled time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(crate) occurrence: Occurrence,
    /// The fence of the last attempt or success for that time.
    pub(super) attempt: Option<Fence>,
    /// This is `None` if the time is settled.
    pub(super) next_look: Option<HostTime>,
    /// The limits of the line, if they have settled the time.
    pub(super) settled_by: Option<Limits>,
    /// The time of the store. The finding of an attempt has none, because it may arrive hours later.
    pub(super) store_time: Option<Timestamp>,
    /// What the record should have had, and has lost.
    pub(super) lost: Option<Seen>,
    pub(super) head_start: Option<HeadStart>,
    /// The time that a small move leaves out.
    pub(super) left_out: Option<Timestamp>,
    /// Whether the loop had the line at the scheduled time, so that it has seen each attempt for that time.
    pub(crate) was_watched: bool,
}

/// An attempt or a success for a scheduled time. The order of the fields decides which of two the loop keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Seen {
    pub(super) time: Timestamp,
    /// Whether the loop has found it gone. A later attempt of another host does not undo that.
    pub(super) is_lost: bool,
    pub(super) fence: Fence,
}

impl Finding {
    const fn new(occurrence: Occurrence, store_time: Timestamp) -> Self {
        Self {
            occurrence,
            attempt: None,
            next_look: None,
            settled_by: None,
            store_time: Some(store_time),
            lost: None,
            head_start: None,
            left_out: None,
            was_watched: false,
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
            // The run of a host with another schedule may replace the success that has only moved to this time.
            Verdict::Skipped(Cause::Done { success, .. })
                if success.occurrence.time < time && job.running_attempt().is_some() =>
            {
                Some(interval_during_attempt(check))
            }
            Verdict::Skipped(_) => None,
            _ if is_over => None,
            _ => Some(interval(check, time, attempt)),
        };
        let next_look = wait.map(|wait| now.after(wait).min(now.next_minute()));
        let settled_by = (is_over && success.is_none()).then_some(limits);
        Some(Self { attempt, next_look, settled_by, ..Self::new(occurrence, job.now) })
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

    /// Returns the finding of a run that has passed its turn in this `check`. It continues the head start of its `look`.
    pub(crate) fn passed(self, look: Option<Self>, check: Check) -> Self {
        let begun = look.and_then(|look| look.head_start?.continued(self, check.clocks));
        let head_start = begun.unwrap_or_else(|| HeadStart::begin(check, self, true));
        // If the attempt of the other host fails too, this host has to ask before the next one may start.
        let next_look = head_start.until.min(check.clocks.host.after(interval_during_attempt(check)));
        Self { head_start: Some(head_start), next_look: Some(next_look), ..self }
    }

    /// Returns the finding of a run that has recorded an attempt with this `fence`. It holds unless the attempt fails.
    pub(crate) const fn started(self, fence: Fence) -> Self {
        Self { attempt: Some(fence), next_look: None, store_time: None, ..self }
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

/// How long a loop at which a job has failed waits before a start, so that another host gets the job. That host may be gone.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct HeadStart {
    /// The scheduled time of that start, and the attempt that it follows.
    time: Timestamp,
    attempt: Option<Fence>,
    /// The end of the wait. The store's clock decides, so that a step of the host's clock does not change the order of the hosts.
    end: Timestamp,
    pub(super) until: HostTime,
}

impl HeadStart {
    /// Begins the wait for the start that a `finding` allows.
    pub(super) fn begin(check: Check, finding: Finding, passes_turn: bool) -> Self {
        let wait = match (has_other_failed(check), passes_turn) {
            (false, _) => LONGEST_WAIT,
            (true, true) => WAIT_AFTER_PASSED_TURN,
            (true, false) => SHORTEST_WAIT,
        };
        let Clocks { host, store, .. } = check.clocks;
        Self {
            time: finding.occurrence.time,
            attempt: finding.attempt,
            end: store.after(wait),
            until: host.after(wait),
        }
    }

    /// Returns whether no attempt has followed this wait, and no other host asks for the job. `time` is the latest one.
    ///
    /// Another job may have taken a key meanwhile, or the window was too short. After a further wait, that would happen again.
    pub(super) fn was_in_vain(self, check: Check, time: Timestamp) -> bool {
        // The clock was set back.
        if time < self.time {
            return false;
        }
        if let Some(starts) = check.job().starts()
            && starts.time >= self.time
            && Some(starts.fence) != self.attempt
        {
            return false;
        }
        // A host that has failed, too, has lost the last time by its own wait. This host then has to go first.
        let since = if has_other_failed(check) { time } else { self.time };
        let is_of_other_host = |run: &RefusedRun| run.info.is_scheduled && run.info.host != check.line.info.host;
        !check.record.refused_runs().iter().any(|run| run.at >= since && is_of_other_host(run))
    }

    /// Returns the wait as it stands now, or `None` if the start of this `finding` needs a new wait.
    pub(super) fn continued(self, finding: Finding, clocks: Clocks) -> Option<Self> {
        if self.time != finding.occurrence.time || self.attempt != finding.attempt {
            return None;
        }
        let left = self.end.since(clocks.store).saturating_sub(clocks.grain);
        // A longer rest means that the store's clock was set back.
        if !left.is_zero() && left <= LONGEST_WAIT {
            return Some(Self { until: clocks.host.after(left), ..self });
        }
        // If the job was kept out, all hosts ask anew in the next minute.
        (clocks.host < self.until.next_minute()).then(|| Self { until: self.until.min(clocks.host), ..self })
    }
}

/// Returns whether the last attempt has failed on another host.
fn has_other_failed(check: Check) -> bool {
    check.job().last_failure().is_some_and(|end| end.info.host != check.line.info.host)
}
