//! Decides when the holder for a job of a crontab leaves its connections to the commands that start with it.
//!
//! A holder without a connection loses its lease if the server stays full. So it gives up its last one only at the start of its
//! command, and comes back soon.

use std::time::Duration;

use super::Waits;
use super::backend::Failure;
use crate::os::clock::BootInstant;
use crate::store::lock;

/// For how long after the start of its command a holder expects further commands to start. Its first watch falls into that time.
const RUSH: Duration = Duration::from_secs(2);

/// The longest time until a holder that has made way asks whether it may come back.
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

/// How the holder of this process makes way.
#[derive(Clone, Copy)]
pub(super) struct Yielding {
    /// When its command has started.
    began: BootInstant,
    /// Whether it connects only for its heartbeats. Otherwise it may only do without its watch, and keeps one connection.
    has_left: bool,
}

impl Headroom {
    /// Returns whether the server would be full if the command of each holder logged in, too.
    const fn is_tight(self) -> bool {
        self.of_dlock > FEW && self.of_dlock * 2 > self.free
    }

    const fn has_room_to_return(self) -> bool {
        self.free > RESERVE
    }
}

/// Closes the connections of a holder whose command has just started, if the server is nearly full.
pub(in crate::store) fn make_way<S: Waits>(server: &S, until: BootInstant) {
    let began = BootInstant::now();
    // Without an answer, the holder keeps its connection.
    let has_left = server.headroom(until).is_ok_and(|headroom| headroom.is_some_and(Headroom::is_tight));
    *lock(&server.client().yielding) = Some(Yielding { began, has_left });
    if has_left {
        server.client().idle.clear();
    }
}

/// Returns whether a holder does without its next watch. A holder that has left closes its connections again.
pub(super) fn skips_watch<S: Waits>(server: &S, until: BootInstant) -> Result<bool, Failure<S>> {
    let client = server.client();
    let Some(Yielding { began, has_left }) = *lock(&client.yielding) else { return Ok(false) };
    let skips = if BootInstant::now().since(began) < RUSH {
        has_left || server.headroom(until)?.is_some_and(Headroom::is_tight)
    } else {
        server.headroom(until)?.is_some_and(|headroom| !headroom.has_room_to_return())
    };
    if !skips {
        *lock(&client.yielding) = None;
    } else if has_left {
        client.idle.clear();
    }
    Ok(skips)
}
