//! Renews a lease once, with as many tries as its time allows, and decides when the next renewal is due.
//!
//! This needs no event loop, so the simulation runs it, too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::limits::{MAX_INTERVAL, RequestLimits};
use super::request::{RepeatedRequest, Reply};
use crate::events::event::NOT_IN_TIME;
use crate::model::{Key, LevelId, Renewed};
use crate::os::clock::{self, BootInstant, Deadline, jitter};
use crate::store::{Cx, Renewal, Store, StoreError};

/// The minimum time before the deadline of a lease at which dlock gives it up if it cannot be renewed.
///
/// dlock must stop the command before the guardian does: only dlock knows the reason.
const MIN_MARGIN: Duration = Duration::from_millis(100);

/// Returns the time between two renewals. A command needs `kill_after` to end.
pub(crate) fn heartbeat_interval(ttl: Duration, kill_after: Duration) -> Duration {
    longest_interval(ttl, kill_after).min(MAX_INTERVAL)
}

/// Returns the interval at which three renewals fit before the stop of the command, on clocks that differ in speed.
fn longest_interval(ttl: Duration, kill_after: Duration) -> Duration {
    let third = ttl.saturating_sub(kill_after) / 3;
    // With a `--kill-after` of hours, the margin for the clocks exceeds that third.
    third.saturating_sub(ttl.saturating_sub(clock::least_elsewhere(ttl)).min(third / 10))
}

/// Why a lease was not renewed.
#[derive(Debug)]
pub(crate) enum Loss {
    /// Its release has begun. A renewal could only defeat that write.
    Released,
    Revoked,
    /// The lease is gone or counts as lost, for this reason.
    Lost(String),
}

/// The renewals of one level.
pub(crate) struct Renewals {
    ttl: Duration,
    /// The time that a command has to end.
    kill_after: Duration,
    deadline: Deadline,
    /// How long the store took for the last two renewals, or for the grant. The latest comes last.
    durations: [Duration; 2],
    /// How long the store took for the last answer.
    answered_after: Duration,
    /// How long the store took at least for each of the last two renewals.
    usual_latency: Duration,
    /// Whether the last answer has only shown the write of an earlier try, so that a part of the ttl has passed.
    is_behind: bool,
}

impl Renewals {
    /// Plans the renewals of a level whose grant has arrived at the time `granted`.
    pub(crate) fn new(ttl: Duration, kill_after: Duration, deadline: Deadline, granted: BootInstant) -> Self {
        let took = granted.since(deadline.asked(ttl));
        Self {
            ttl,
            kill_after,
            deadline,
            durations: [Duration::ZERO, took],
            answered_after: Duration::ZERO,
            usual_latency: Duration::ZERO,
            is_behind: false,
        }
    }

    /// Returns how long the store took for the last request.
    pub(super) const fn latency(&self) -> Duration {
        self.durations[1]
    }

    /// Returns when the next renewal is due.
    ///
    /// It is later on a slow store. So many holders ask an overloaded store less often, and those that began together spread
    /// out. The delay leaves at least half of the time for tries, and more than the store took.
    pub(crate) fn due(&self) -> BootInstant {
        let (last, interval) = (self.deadline.asked(self.ttl), heartbeat_interval(self.ttl, self.kill_after));
        if self.is_behind {
            // After a hedge, that is usually at once. The pause keeps a holder without answers from flooding the record.
            return last.after(interval / 2);
        }
        let [before, latest] = self.durations;
        // One slow answer is no sign of an overload. But the next answer may be as slow, so it needs that time.
        let shorter = before.min(latest);
        let longest = longest_interval(self.ttl, self.kill_after);
        let spare = (longest * 2).saturating_sub(before.max(latest).saturating_mul(3) / 2);
        let relieved = interval.saturating_add(shorter).saturating_add(jitter(shorter));
        last.after(relieved.min(longest + spare.min(longest / 2)))
    }

    /// Renews the level. Returns its new deadline, or the loss at the time when the command must be stopped.
    ///
    /// Once the lease `is_ending`, no further try is sent.
    pub(crate) fn renew(
        &mut self,
        store: &Arc<dyn Store>,
        key: &Key,
        level: LevelId,
        is_ending: &AtomicBool,
    ) -> Result<Deadline, Loss> {
        let began = BootInstant::now();
        let stop_at = self.deadline.moment().before(self.kill_after.max(MIN_MARGIN.min(self.ttl / 10)));
        let is_ending = || is_ending.load(Ordering::Relaxed);
        if is_ending() {
            return Err(Loss::Released);
        }
        if stop_at <= began {
            return Err(Loss::Lost(NOT_IN_TIME.into()));
        }
        let deadline = &|| if is_ending() { began } else { stop_at };
        let (own_key, ttl) = (key.clone(), self.ttl);
        let try_once = move |store: &dyn Store, cx: Cx| store.renew(cx, &own_key, level, ttl);
        let limits = RequestLimits::of_renewal(ttl, self.answered_after, self.usual_latency);
        match (RepeatedRequest { store, limits, deadline, renews: Some(key) }).send(try_once) {
            Ok(Reply { answer: Renewal { result: Renewed::Until(_), counts_from }, sent, .. }) => {
                let now = BootInstant::now();
                self.usual_latency = now.since(sent.min(counts_from)).min(self.latency());
                self.durations = [self.latency(), now.since(began)];
                // The wait for a lost answer is no latency, unless the renewal before was slow, too.
                self.answered_after = now.since(sent).max(self.usual_latency);
                self.is_behind = counts_from < sent;
                self.deadline = Deadline::of_lease(counts_from, ttl);
                Ok(self.deadline)
            }
            _ if is_ending() => Err(Loss::Released),
            Ok(Reply { answer: Renewal { result: Renewed::Revoked, .. }, .. }) => Err(Loss::Revoked),
            Ok(Reply { answer: Renewal { result: Renewed::NotYours, .. }, .. }) => {
                Err(Loss::Lost(format!("{} no longer has this lease", store.describe())))
            }
            Err(error) => {
                clock::sleep(stop_at.left());
                Err(Loss::Lost(self.explain(&error)))
            }
        }
    }

    /// Returns why the lease counts as lost.
    fn explain(&self, error: &StoreError) -> String {
        let silent = BootInstant::now().since(self.deadline.asked(self.ttl));
        // Milliseconds matter only for short times.
        let millis = if silent < Duration::from_secs(10) { silent.subsec_millis() } else { 0 };
        let silent = humantime::format_duration(Duration::new(silent.as_secs(), millis * 1_000_000));
        format!("its lease of {} was not renewed for {silent}: {error}", humantime::format_duration(self.ttl))
    }
}
