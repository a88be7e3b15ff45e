//! Decides when the holder for a job of a crontab leaves its connections to the commands that start with it.
//!
//! A holder without a connection loses its lease if the server stays full. So it leaves only during such a rush, and comes back soon.

use std::time::Duration;

/// For how long after the start of its command a holder may leave. Its first watch falls into that time.
pub(super) const RUSH: Duration = Duration::from_secs(2);

/// The longest time until a holder that has left asks whether it may come back.
pub(super) const MAX_ABSENCE: Duration = Duration::from_secs(10);

/// dlock may always have so many connections.
const FEW: u64 = 8;

/// The connections that stay free for the heartbeats of the holders that have not come back.
const RESERVE: u64 = 4;

/// The connections of a busy server, by its tightest limit.
#[derive(Clone, Copy)]
pub(in crate::store) struct Headroom {
    pub(in crate::store) of_dlock: u64,
    pub(in crate::store) free: u64,
}

impl Headroom {
    /// Returns whether the server would be full if the command of each holder logged in, too.
    pub(super) const fn is_tight(self) -> bool {
        self.of_dlock > FEW && self.of_dlock * 2 > self.free
    }

    pub(super) const fn has_room_to_return(self) -> bool {
        self.free > RESERVE
    }
}
