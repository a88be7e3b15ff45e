//! Shared by the backends that send notifications: whom to notify of a change, and how long a waiter may sleep.

use std::time::Duration;

use crate::clock::BootInstant;
use crate::model::{Holder, LevelId, LevelState, Mode, Record, Timestamp, WAITER_TTL};
use crate::store::WaitFor;

/// The number of waiters at the head of a queue that watch for the ends of leases.
pub(in crate::store) const WATCHERS: usize = 2;

/// A waiter renews its sign of life when this much time is left, which is enough for a second try.
const SIGN_MARGIN: Duration = Duration::from_secs(8);

/// The other waiters act on the end of a lease this much later, in case the first ones are dead.
const OVERDUE_DELAY: Duration = Duration::from_millis(1500);

/// The notification for a waiter that may take the key, and for a holder that was asked to release it or has lost it.
pub(in crate::store) const ACT: &str = "act";

/// The notification for a waiter that must read the record again, because it has to watch for another instant.
pub(in crate::store) const LOOK: &str = "look";

/// The limits of a sleep.
pub(in crate::store) struct WaitPlan {
    /// The latest end of the sleep, by the server's clock.
    pub(in crate::store) instant: Option<Timestamp>,
    /// Whether this process is one of those that watch for that instant.
    pub(in crate::store) watches: bool,
    /// When the waiter's sign of life ends.
    pub(in crate::store) signed: Option<Timestamp>,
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
    pub(in crate::store) fn due(&self, watch: &WaitFor, now: Timestamp) -> Option<LevelId> {
        match watch {
            WaitFor::Turn(me) => self.signed.filter(|signed| signed.since(now) <= SIGN_MARGIN).map(|_| *me),
            WaitFor::Hold(_) | WaitFor::Ends(_) => None,
        }
    }

    /// Returns until when to sleep.
    ///
    /// The server's clock showed `now` at the local time `read_at`. The sleep ends when a sign of life must be renewed,
    /// when `poll_interval` has passed, or when the whole wait ends at `until`. With `must_watch` it also ends at the
    /// instant of this plan.
    pub(in crate::store) fn wake(
        &self,
        (now, read_at): (Timestamp, BootInstant),
        must_watch: bool,
        poll_interval: Option<Duration>,
        until: Option<BootInstant>,
    ) -> BootInstant {
        let sign = self.signed.map(|signed| signed.since(now).saturating_sub(SIGN_MARGIN));
        let must_watch = must_watch || self.yields == Yields::Now;
        let instant = self.instant.filter(|_| must_watch).map(|instant| instant.since(now));
        let spans = [sign, instant, poll_interval].into_iter().flatten();
        spans.map(|span| read_at.after(span)).chain(until).min().unwrap_or_else(|| read_at.after(WAITER_TTL))
    }
}

/// Returns when the wait ends, and how long a request may take meanwhile.
pub(in crate::store) fn limits(
    watch: &WaitFor,
    timeout: Option<Duration>,
    request_timeout: Duration,
) -> (Option<BootInstant>, Duration) {
    let until = timeout.map(|timeout| BootInstant::now().after(timeout));
    // A holder has to send heartbeats, so its requests must not outlast the wait.
    let limit = until.filter(|_| matches!(watch, WaitFor::Hold(_))).map_or(request_timeout, BootInstant::left);
    (until, limit)
}

/// Returns how long to sleep according to the stored record. Returns `None` if it is time to act.
///
/// A waiter that was offered the key leaves time to those ahead of it for `patience`, unless it is one of the first.
pub(in crate::store) fn plan(stored: &Record, now: Timestamp, watch: &WaitFor, patience: Duration) -> Option<WaitPlan> {
    let record = stored.clone().seen(&now);
    match watch {
        WaitFor::Turn(me) => {
            let LevelState::Waiting(index) = record.standing(*me) else { return None };
            let waiter = &record.queue[index];
            let watches = index < WATCHERS;
            if let Some(offered_at) = waiter.offered_at {
                let turn = offered_at.after(patience);
                return (!watches && turn > now).then_some(WaitPlan {
                    instant: Some(turn),
                    watches,
                    signed: waiter.until,
                    yields: Yields::Now,
                });
            }
            let yields = if watches || waiter.mode == Mode::Exclusive || patience.is_zero() {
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
                instant: ends.into_iter().flatten().min(),
                watches: true,
                signed: None,
                yields: Yields::Never,
            })
        }
    }
}

/// Returns the levels to notify of a change, each with [`ACT`] or [`LOOK`]. The caller's level `me` is left out.
///
/// Returns `None` if the change only extends leases and signs of life.
pub(in crate::store) fn notifications(
    before: &Record,
    after: &Record,
    me: Option<LevelId>,
) -> Option<Vec<(LevelId, &'static str)>> {
    if !after.differs_from(before) {
        return None;
    }
    let mut notifications = Vec::new();
    let ends_sooner = ends_sooner(before, after);
    for (index, waiter) in after.queue.iter().enumerate() {
        let old_index = before.queue.iter().position(|other| other.lease == waiter.lease);
        let was_offered = old_index.is_some_and(|old_index| before.queue[old_index].offered_at.is_some());
        if waiter.offered_at.is_some() && !was_offered {
            notifications.push((waiter.lease, ACT));
        } else if index < WATCHERS && (ends_sooner || old_index.is_some_and(|old_index| old_index >= WATCHERS)) {
            notifications.push((waiter.lease, LOOK));
        }
    }
    for hold in &before.holders {
        let left = after.hold(hold.lease);
        let has_changed = left.is_none_or(|left| left.revoked && !hold.revoked);
        let levels = hold.levels.iter().filter(|level| {
            has_changed || left.is_some_and(|left| left.levels.iter().all(|other| other.id != level.id))
        });
        notifications.extend(levels.map(|level| (level.id, ACT)));
    }
    notifications.retain(|(level, _)| Some(*level) != me);
    Some(notifications)
}

/// Returns whether something in a record expires sooner than before, so that the waiters at the head of the queue must know.
pub(in crate::store) fn ends_sooner(before: &Record, after: &Record) -> bool {
    after.next_end() < before.next_end()
}

/// Returns when to read the record again, or `None` if the time of the wait is over.
///
/// If the liveness of a waiter is about to expire, `renew` stores its new expiry first. The `clocks` are the server's
/// time and the local time at which it was read. Usually only the waiters at the head of a queue wake at the times that
/// the record names. The others do so when they read it for the first time (`is_first`). `poll` is the longest sleep
/// without a notification.
pub(in crate::store) fn next_wake<E>(
    mut plan: WaitPlan,
    watch: &WaitFor,
    clocks: (Timestamp, BootInstant),
    is_first: bool,
    (poll, until): (Option<Duration>, Option<BootInstant>),
    renew: impl FnOnce(LevelId, Timestamp) -> Result<(), E>,
) -> Result<Option<BootInstant>, E> {
    if until.is_some_and(|until| until.left().is_zero()) {
        return Ok(None);
    }
    if let Some(level) = plan.due(watch, clocks.0) {
        let expires_at = clocks.0.after(WAITER_TTL);
        renew(level, expires_at)?;
        plan.signed = Some(expires_at);
    }
    Ok(Some(plan.wake(clocks, plan.watches || is_first, poll, until)))
}
