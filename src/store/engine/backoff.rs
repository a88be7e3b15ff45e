//! The pauses between the tries of a change.

use std::time::Duration;

use crate::os::clock::{self, BootInstant, jitter};

/// A random pause whose limit doubles with each lost race, so that hundreds of clients leave each other time.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Backoff {
    /// The limit after the first loss.
    pub(in crate::store) first: Duration,
    /// The limit after many losses.
    pub(in crate::store) longest: Duration,
}

impl Backoff {
    /// The backoff of compare-and-swap, where only one of all simultaneous writes succeeds.
    pub(in crate::store) const SWAP: Self = Self { first: Duration::from_millis(2), longest: Duration::from_secs(2) };

    /// The backoff of row locks. The server puts changes in order, so races are rare.
    pub(super) const ROW_LOCK: Self = Self { first: Duration::from_millis(4), longest: Duration::from_millis(64) };

    /// Sleeps after a loss that follows `losses` others, but not after `until`. Counts the loss, and returns the pause.
    pub(in crate::store) fn sleep(self, losses: &mut u32, until: BootInstant) -> Duration {
        let limit = self.first.saturating_mul(1 << (*losses).min(16)).min(self.longest);
        let pause = jitter(limit).min(until.left());
        clock::sleep(pause);
        *losses = losses.saturating_add(1);
        pause
    }
}

/// The pause before the next try.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) enum Delay {
    /// This time. A client with [`precedence`](super::precedence) does not back off.
    Exactly(Duration),
    Backoff(Backoff),
    /// A backoff after which the change ends if the pause was longer than the second value. Its caller may have given up.
    BackoffUpTo(Backoff, Duration),
}

impl Delay {
    pub(in crate::store) const NONE: Self = Self::Exactly(Duration::ZERO);

    /// The pause after a transaction has collided with another one.
    pub(in crate::store) const AFTER_COLLISION: Self = Self::Backoff(Backoff::ROW_LOCK);

    /// Sleeps, but not after `until`. Returns whether another try may follow.
    pub(super) fn sleep(self, losses: &mut u32, until: BootInstant) -> bool {
        let is_wanted = match self {
            Self::Exactly(pause) => {
                clock::sleep(pause.min(until.left()));
                true
            }
            Self::Backoff(backoff) => {
                backoff.sleep(losses, until);
                true
            }
            Self::BackoffUpTo(backoff, longest) => backoff.sleep(losses, until) <= longest,
        };
        is_wanted && !until.left().is_zero()
    }
}
