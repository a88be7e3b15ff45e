//! The pause after a lost swap.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::clock::{BootInstant, jitter};

/// The shortest and the longest time that the pause after a first lost swap can take. It is as long as the write took.
const FIRST_PAUSE: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(50));

/// The longest pause after many lost swaps.
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// A client that asks for a key checks after a longer pause than this whether it still wants it.
const MAX_QUIET_PAUSE: Duration = Duration::from_millis(300);

/// Pauses at random after lost swaps, and longer after each further one, so that hundreds of clients leave each other time.
///
/// It is kept between requests: one that took too long is followed by another one, which continues with the longer pauses.
#[derive(Default)]
pub(super) struct Backoff {
    /// The number of swaps in a row that other clients have won.
    lost_swaps: AtomicU32,
}

impl Backoff {
    /// Starts with short pauses again.
    pub(super) fn reset(&self) {
        self.lost_swaps.store(0, Ordering::Relaxed);
    }

    /// Sleeps after a write that `took` this long, but not after `until`.
    ///
    /// Returns whether the caller may have given up meanwhile.
    pub(super) fn sleep(&self, took: Duration, until: BootInstant) -> bool {
        let losses = self.lost_swaps.fetch_add(1, Ordering::Relaxed);
        let longest = took.clamp(FIRST_PAUSE.0, FIRST_PAUSE.1).saturating_mul(1 << losses.min(16));
        let pause = jitter(longest.min(MAX_PAUSE)).min(until.left());
        std::thread::sleep(pause);
        pause > MAX_QUIET_PAUSE
    }
}
