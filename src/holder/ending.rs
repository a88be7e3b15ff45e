//! Ends a lease of this process: stops its heartbeat, and chooses the time limits of its release.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::limits::{Haste, RequestLimits};
use super::{Lease, release_until};
use crate::model::{CommandExit, Released};
use crate::os::clock::BootInstant;
use crate::os::forced_exit;
use crate::os::mutex::lock;
use crate::store::StoreError;

impl Lease {
    /// Releases the lease, and ends the sessions with its store.
    ///
    /// # Errors
    /// [`StoreError`] if that fails for 2 seconds, or for three tenths of the ttl if the store is busy. With a success
    /// that `--once-per` needs, it is tried for the whole ttl.
    pub fn release(self, ending: Option<&CommandExit>) -> Result<Released, StoreError> {
        let released = self.end(ending, false);
        self.store.connections().close();
        released
    }

    /// Releases the lease, with less patience if the store `has_failed` to release another one.
    pub(super) fn end(&self, ending: Option<&CommandExit>, has_failed: bool) -> Result<Released, StoreError> {
        let began = BootInstant::now();
        let haste = self.haste(ending, has_failed);
        if matches!(haste, Haste::None | Haste::Stopped) {
            self.renew_for_owner(haste.ttl(self.ttl));
        }
        self.state.is_ending.store(true, Ordering::Relaxed);
        let pauses_seen = !self.grant.may_be_paused;
        let ending = ending.map(|ending| CommandExit { pauses_seen, ..ending.clone() });
        let limits = if ending.as_ref().is_some_and(CommandExit::must_be_recorded) {
            self.await_renewal(RequestLimits::of_success(self.ttl, self.time_left()));
            RequestLimits::of_success(self.ttl, self.time_left())
        } else {
            let whole_time = RequestLimits::of_release(self.ttl, haste, Duration::ZERO);
            if haste == Haste::None && self.await_renewal(whole_time) {
                whole_time
            } else {
                RequestLimits::of_release(self.ttl, haste, BootInstant::now().since(began))
            }
        };
        release_until(&self.store, &self.key, self.level, ending.as_ref(), limits)
    }

    fn haste(&self, ending: Option<&CommandExit>, has_failed: bool) -> Haste {
        if has_failed {
            Haste::AfterFailure
        } else if self.state.is_lost.load(Ordering::Relaxed) {
            Haste::Lost
        } else if ending.is_some_and(|ending| ending.stopped) {
            Haste::Stopped
        } else {
            Haste::None
        }
    }

    /// Returns how long the lease lasts at least, or `None` if it does not expire by time.
    fn time_left(&self) -> Option<Duration> {
        let deadline = lock(&self.state.renewed_until).or(self.deadline)?;
        Some(deadline.moment().left())
    }

    /// Waits for a renewal that is on its way, for a part of the time of the release. Returns `false` if it has no answer.
    ///
    /// On a slow store, the release would lose a race against it, or need a new connection.
    fn await_renewal(&self, release: RequestLimits) -> bool {
        let until = BootInstant::now().after(release.silent.min(forced_exit::time_left()) / 4 * 3);
        let is_answered = self.state.await_renewal(release.overdue, until);
        if !is_answered {
            self.store.connections().reconnect_elsewhere();
        }
        is_answered
    }
}
