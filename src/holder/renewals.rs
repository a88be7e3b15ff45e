//! Renews a lease once, with as many attempts as its time allows, and decides when the next renewal is due.
//!
//! This needs no thread and no event loop, so the simulation runs it, too.

use std::time::Duration;

use super::attempts::{Attempts, first_timeout};
use super::{MAX_BACKOFF, backoff, backoff_after_refusals};
use crate::clock::{self, BootInstant, Deadline, jitter};
use crate::event::NOT_IN_TIME;
use crate::message_code::log_info;
use crate::model::{Key, LevelId, Renewed};
use crate::store::{Store, StoreError};

/// The minimum timeout of a renewal. The error of a request that was cut short says nothing about the store.
const MIN_TIMEOUT: Duration = Duration::from_millis(50);

/// Why a lease has ended against the will of its holder.
#[derive(Debug)]
pub(crate) enum Loss {
    Revoked,
    /// The lease is gone or counts as lost, for this reason.
    Lost(String),
}

/// The renewals of one level.
pub(crate) struct Renewals {
    ttl: Duration,
    /// The time between two renewals.
    interval: Duration,
    /// The time that a command has to end.
    kill_after: Duration,
    deadline: Deadline,
    /// How long the store took for the last two renewals, or for the grant. The latest comes last.
    durations: [Duration; 2],
}

impl Renewals {
    /// Plans the renewals of a level whose grant has arrived at the time `granted`.
    pub(crate) fn new(
        ttl: Duration,
        interval: Duration,
        kill_after: Duration,
        deadline: Deadline,
        granted: BootInstant,
    ) -> Self {
        let took = granted.since(deadline.moment().before(ttl));
        Self { ttl, interval, kill_after, deadline, durations: [Duration::ZERO, took] }
    }

    fn last_renewal(&self) -> BootInstant {
        self.deadline.moment().before(self.ttl)
    }

    /// Returns how long the store took for the last request.
    pub(super) const fn latency(&self) -> Duration {
        self.durations[1]
    }

    /// Returns how long the store takes at least. One slow answer is no sign of an overload.
    fn steady_latency(&self) -> Duration {
        self.durations[0].min(self.durations[1])
    }

    /// Returns when the next renewal is due.
    ///
    /// It is later on a slow store. So many holders ask an overloaded store less often, and those that began together spread
    /// out. The delay leaves at least half of the time for attempts, and more than the store took.
    pub(crate) fn due(&self) -> BootInstant {
        let took = self.steady_latency();
        let spare = (self.interval * 2).saturating_sub(took.saturating_mul(3) / 2);
        let relief = took.saturating_add(jitter(took)).min(self.interval / 2).min(spare);
        self.last_renewal().after(self.interval + relief)
    }

    /// Renews the level. Returns its new deadline, or the loss at the time when the command must be stopped.
    pub(crate) fn renew(&mut self, store: &dyn Store, key: &Key, level: LevelId) -> Result<Deadline, Loss> {
        let began = BootInstant::now();
        let stop_at = self.deadline.moment().before(self.kill_after);
        if stop_at <= began {
            return Err(Loss::Lost(NOT_IN_TIME.into()));
        }
        // To give up on an overloaded store would add to its load.
        let patience = self.steady_latency().saturating_mul(8).min(stop_at.left() / 2);
        let mut attempts = Attempts::new(first_timeout(self.ttl).max(patience));
        let mut refusals = 0;
        loop {
            clock::sleep(attempts.delay(store.retry_after(), stop_at.left()));
            let (sent, timeout) = (BootInstant::now(), attempts.timeout(stop_at.left()));
            let error = match store.renew(key, level, self.ttl, timeout) {
                Ok(Renewed::Until(_)) => {
                    self.durations = [self.latency(), BootInstant::now().since(began)];
                    self.deadline = Deadline::of_lease(sent, self.ttl);
                    return Ok(self.deadline);
                }
                Ok(Renewed::Revoked) => return Err(Loss::Revoked),
                Ok(Renewed::NotYours) => {
                    return Err(Loss::Lost(format!("{} no longer has this lease", store.describe())));
                }
                Err(error) => error,
            };
            if stop_at.left() < if refusals > 1 { MAX_BACKOFF } else { MIN_TIMEOUT } {
                clock::sleep(stop_at.left());
                return Err(Loss::Lost(self.explain(&error)));
            }
            log_info!(RenewalFailed, "cannot renew '{key}': {error}; trying again");
            refusals = if error.is_temporary() { 0 } else { refusals + 1 };
            // An attempt that has timed out has left the store alone long enough.
            if !attempts.note_failure(BootInstant::now().since(sent), timeout) {
                backoff(backoff_after_refusals(refusals).min(self.interval / 2).min(stop_at.left() / 2));
            }
        }
    }

    /// Returns why the lease counts as lost.
    fn explain(&self, error: &StoreError) -> String {
        let silent = BootInstant::now().since(self.last_renewal());
        // Milliseconds matter only for short times.
        let millis = if silent < Duration::from_secs(10) { silent.subsec_millis() } else { 0 };
        let silent = humantime::format_duration(Duration::new(silent.as_secs(), millis * 1_000_000));
        format!("its lease of {} was not renewed for {silent}: {error}", humantime::format_duration(self.ttl))
    }
}
