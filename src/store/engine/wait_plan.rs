//! Plans how long a client may sleep, from the record alone.

use std::time::Duration;

use super::notify::WATCHERS;
use crate::model::{Holder, LevelId, LevelState, Mode, Record, Timestamp};
use crate::store::WaitFor;

/// A waiter renews its sign of life when this much time is left, which is enough for a second try.
const SIGN_MARGIN: Duration = Duration::from_secs(8);

/// The other waiters act on the end of a lease this much later, in case the first ones are dead.
const OVERDUE_DELAY: Duration = Duration::from_millis(1500);

/// The limits of a sleep.
pub(in crate::store) struct WaitPlan {
    /// The latest end of the sleep, by the server's clock.
    instant: Option<Timestamp>,
    /// Whether this process is one of those that watch for that instant.
    pub(in crate::store) watches: bool,
    /// When the waiter's sign of life ends.
    pub(super) signed: Option<Timestamp>,
    /// Whether the caller leaves time to other waiters that may take the key at the same time.
    pub(in crate::store) yields: Yields,
}

/// Whether a waiter leaves time to those ahead of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Yields {
    Never,
    /// It does so once it is offered the key.
    WhenOffered,
    /// It was offered the key, and does so now.
    Now,
}

impl WaitPlan {
    /// Returns the level whose sign of life must be renewed now.
    pub(super) fn due(&self, watch: &WaitFor, now: Timestamp) -> Option<LevelId> {
        match watch {
            WaitFor::Turn(me) => self.signed.filter(|signed| signed.since(now) <= SIGN_MARGIN).map(|_| *me),
            WaitFor::Hold(_) | WaitFor::Ends(_) => None,
        }
    }

    /// Returns how long to sleep at most, if the server's clock shows `now`. Returns `None` if there is no limit.
    ///
    /// The sleep ends when a sign of life must be renewed. With `must_watch` it also ends at the instant of this plan.
    pub(super) fn pause(&self, now: Timestamp, must_watch: bool) -> Option<Duration> {
        let sign = self.signed.map(|signed| signed.since(now).saturating_sub(SIGN_MARGIN));
        let instant = self.instant.filter(|_| must_watch || self.yields == Yields::Now);
        sign.into_iter().chain(instant.map(|instant| instant.since(now))).min()
    }
}

/// Returns how long to sleep according to the stored record. Returns `None` if it is time to act.
///
/// A waiter that was offered the key leaves time to those ahead of it for `yield_time`, unless it is one of the first.
pub(super) fn plan(stored: &Record, now: Timestamp, watch: &WaitFor, yield_time: Duration) -> Option<WaitPlan> {
    let record = stored.clone().seen(&now);
    match watch {
        WaitFor::Turn(me) => {
            let LevelState::Waiting(index) = record.standing(*me) else { return None };
            let waiter = &record.queue[index];
            let watches = index < WATCHERS;
            if let Some(offered_at) = waiter.offered_at {
                let turn = offered_at.after(yield_time);
                return (!watches && turn > now).then_some(WaitPlan {
                    instant: Some(turn),
                    watches,
                    signed: waiter.until,
                    yields: Yields::Now,
                });
            }
            let yields = if watches || waiter.mode == Mode::Exclusive || yield_time.is_zero() {
                Yields::Never
            } else {
                Yields::WhenOffered
            };
            // An operation must first remove the ended lease from the record. Until then the key is not offered to
            // anyone else.
            let delay = if watches { Duration::ZERO } else { OVERDUE_DELAY };
            let end = stored.next_end();
            if end.is_some_and(|end| end.after(delay) <= now) {
                return None;
            }
            Some(WaitPlan { instant: end.map(|end| end.after(delay)), watches, signed: waiter.until, yields })
        }
        WaitFor::Hold(me) => {
            let holds = record.standing(*me) == LevelState::Holding { revoked: false };
            holds.then_some(WaitPlan { instant: None, watches: true, signed: None, yields: Yields::Never })
        }
        WaitFor::Ends(leases) => {
            let left = record.holders.iter().filter(|hold| leases.contains(&hold.lease));
            let ends: Vec<Option<Timestamp>> = left.map(Holder::ends_at).collect();
            (!ends.is_empty()).then(|| WaitPlan {
                instant: ends.into_iter().flatten().min().map(|end| end.after(record.grace)),
                watches: true,
                signed: None,
                yields: Yields::Never,
            })
        }
    }
}
