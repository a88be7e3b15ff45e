//! The order in which clients that hold a key, or may take it now, change a record that is written by compare-and-swap.
//!
//! All other clients leave them time. But up to 16 readers may take a key at once, and any number may release it. If all of
//! them wrote at once, only one write would succeed, and most waiters would lose their offers. So only the first
//! [`WATCHERS`](super::notify::WATCHERS) waiters take the key at once. The others wait until one of those has taken it, or for [`YIELD_TIME`].

use std::time::Duration;

use crate::model::{LevelId, LevelState, Record};
use crate::os::clock::jitter;

/// How long a waiter that was offered the key leaves time to those ahead of it. They may be dead.
///
/// This leaves it enough time to take the key before its offer ends.
pub(in crate::store) const YIELD_TIME: Duration = Duration::from_millis(500);

/// The longest time that one change is assumed to take.
const MAX_STEP: Duration = Duration::from_millis(30);

/// The largest number of changes by other clients that a client leaves time for.
const MAX_OTHERS: usize = 16;

/// Returns how long `me` pauses before it repeats a change that took this long, because others were faster. This has
/// happened `losses` times before.
///
/// Returns `None` if `me` neither holds the key nor was offered it.
pub(in crate::store) fn pause(me: Option<LevelId>, record: &Record, took: Duration, losses: u32) -> Option<Duration> {
    let others = match record.standing(me?) {
        // It is not known how many of the other holders release the key at the same time.
        LevelState::Holding { .. } => (record.holders.len() - 1).min(2 << losses.min(8)),
        LevelState::Waiting(position) if record.queue[position].offered_at.is_some() => position,
        LevelState::Waiting(_) | LevelState::Gone => return None,
    };
    let changes = u32::try_from(others.min(MAX_OTHERS)).unwrap_or_default();
    Some(jitter(took.min(MAX_STEP) * changes))
}
