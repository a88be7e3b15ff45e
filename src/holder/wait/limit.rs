//! The time limit of `-w`, which all waits of a run share.

use std::time::Duration;

use crate::holder::limits::RELEASE_TIMEOUT;
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::retry::REQUEST_TIMEOUT;

/// The timeout of the first try, during which dlock does not react to signals.
pub(super) const FIRST_TIMEOUT: Duration = Duration::from_millis(800);

/// How long a pending try may still take after a signal. A grant counts for as long after the end of `-w`.
pub(super) const GRACE: Duration = Duration::from_millis(250);

/// How long dlock may take to leave the queue and to learn who holds the key, counted from the end of `-w`.
pub(super) const LEAVE_TIME: Duration = Duration::from_millis(850);

/// The time limits of an acquire request.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The time to wait for a busy key. `None` waits forever, zero does not wait.
    pub wait: Option<Duration>,
    /// The time to retry an unreachable store.
    pub store: Duration,
    /// The most time for a release that records a success. Other releases get a part of it.
    pub release: Duration,
}

/// The time that a run has for all its waits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitLimit {
    pub(super) timeouts: Timeouts,
    /// The end of `-w`.
    pub(super) until: Option<BootInstant>,
    /// Whether the store has made the run wait. Until then `-w` does not apply: a slow store still gets to grant a free key.
    pub(super) has_waited: bool,
    /// Whether it has done so without finding a key busy.
    pub(super) is_only_crowded: bool,
    /// The longest time that the store has taken for an answer, if it is slow.
    pub(super) slow_answer: Option<Duration>,
    /// When a run that has given up has to be done with the store.
    leave_by: Option<BootInstant>,
}

impl WaitLimit {
    pub(crate) fn new(timeouts: Timeouts, now: BootInstant) -> Self {
        Self {
            timeouts,
            until: timeouts.wait.map(|wait| now.after(wait)),
            has_waited: false,
            is_only_crowded: false,
            slow_answer: None,
            leave_by: None,
        }
    }

    /// Returns the limit for a further wait, after one that has given up because another key was lost.
    pub(super) const fn renewed(self) -> Self {
        Self { leave_by: None, ..self }
    }

    /// Moves the end of `-w`, because the run spends this `time` on something else than a busy key.
    pub(crate) fn extend(&mut self, time: Duration) {
        self.until = self.until.map(|until| until.after(time));
    }

    /// Returns whether the run waits for a busy key at all.
    pub(super) fn waits(&self) -> bool {
        self.timeouts.wait != Some(Duration::ZERO)
    }

    pub(super) fn is_shorter_than_store_timeout(&self) -> bool {
        self.timeouts.wait.is_some_and(|wait| wait < self.timeouts.store)
    }

    pub(crate) const fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// Returns the end of `-w`, if it applies.
    pub(super) fn end(&self) -> Option<BootInstant> {
        self.until.filter(|_| self.has_waited)
    }

    pub(super) fn note_latency(&mut self, took: Duration) {
        if took > GRACE {
            self.slow_answer = self.slow_answer.max(Some(took));
        }
    }

    /// Returns by when the first read of a wait has to end. Only its error shows that a pooler has no free session.
    pub(super) fn end_of_first_read(&self, now: BootInstant) -> Option<BootInstant> {
        let until = self.until.filter(|_| self.waits())?;
        Some(until.max(now.after(FIRST_TIMEOUT)))
    }

    /// Returns whether it is too late to start a command, although the keys were granted in time.
    pub(crate) fn is_missed(&self, now: BootInstant) -> bool {
        self.end().is_some_and(|end| end.after(GRACE * 2) < now)
    }

    /// Returns whether `-w` is over, and the store's answer of the time `answered` is too old to show that the store is alive.
    pub(super) fn needs_fresh_answer(&self, answered: BootInstant, now: BootInstant) -> bool {
        let Some(end) = self.end() else { return false };
        // A slower store could not answer again before the run has to leave.
        let has_time = self.slow_answer.unwrap_or_default() <= GRACE * 2;
        has_time && end <= now && end.since(answered) > REQUEST_TIMEOUT
    }

    /// Notes that the run gives up, and that its last try is over at the time `done`.
    ///
    /// If the store `is_fast`, it needs more than a moment only after a lost request. That is worth another one, because a
    /// waiter that stays in the queue delays the others.
    pub(super) fn begin_to_leave(&mut self, done: BootInstant, is_fast: bool) {
        let late = self.until.map_or(Duration::ZERO, |until| done.since(until)).min(GRACE);
        let end = if is_fast { done.after(RELEASE_TIMEOUT) } else { done.before(late).after(LEAVE_TIME) };
        self.leave_by = self.waits().then_some(end);
    }

    /// Returns how long a run that has given up may still use the store.
    pub(super) fn spare_time(&self) -> Duration {
        self.leave_by.map_or(Duration::MAX, BootInstant::left)
    }

    /// Returns the context of the last requests of a run. If it has given up, they fail when it has to be done with the store.
    pub(crate) fn last_requests(&self) -> Cx<'static> {
        Cx::by(self.leave_by)
    }
}

/// The highest value of that limit.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(2);
