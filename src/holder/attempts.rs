//! Decides how much time each attempt of a renewal or a release gets, and when it is sent.

use std::time::Duration;

/// The longest first attempt. After so long, a dead connection is more likely than a slow store.
const MAX_FIRST: Duration = Duration::from_secs(15);

/// The attempts of one request of a holder.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempts {
    first: Duration,
    next: Duration,
}

/// Returns the timeout of the first attempt for a lease with this `ttl`: a fifth of it, and a margin.
///
/// A shorter one would make a slow store fail. Its next attempt would need a new connection, and a late write of the first one
/// could make it lose its own race.
pub(crate) fn first_timeout(ttl: Duration) -> Duration {
    MAX_FIRST.min(ttl / 100 * 23)
}

impl Attempts {
    pub(super) const fn new(first: Duration) -> Self {
        Self { first, next: first }
    }

    /// Returns the time that is kept for a last attempt, which may find the server that has taken over.
    fn reserve(&self) -> Duration {
        self.first / 4
    }

    /// Returns the timeout of the next attempt, if so much time is `left` for all.
    pub(super) fn timeout(&self, left: Duration) -> Duration {
        let without_reserve = left.saturating_sub(self.reserve());
        if without_reserve < self.first { left } else { self.next.min(without_reserve) }
    }

    /// Notes a failed attempt that `took` this much of its `timeout`. Returns whether it has timed out.
    pub(super) fn note_failure(&mut self, took: Duration, timeout: Duration) -> bool {
        // A store that has to look for its server gives that step only half of the time.
        let has_timed_out = took >= timeout / 20 * 9;
        if has_timed_out {
            self.next = self.next.saturating_mul(2);
        }
        has_timed_out
    }

    /// Returns how long to obey a server that wants no request for `retry_after`, if so much time is `left`.
    pub(super) fn delay(&self, retry_after: Duration, left: Duration) -> Duration {
        if retry_after <= left.saturating_sub(self.reserve()) { retry_after } else { left.saturating_sub(self.first) }
    }
}
