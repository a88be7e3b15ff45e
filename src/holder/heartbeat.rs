//! Renews a lease in a thread of its own, and reports when the lease is lost or revoked.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, mem, thread};

use super::{MAX_BACKOFF, backoff, backoff_after_refusals};
use crate::clock::{BootInstant, Deadline, jitter};
use crate::event::{Event, NOT_IN_TIME};
use crate::event_loop::EventSender;
use crate::joint_deadline::LeaseNumber;
use crate::message_code::{log_info, log_warn};
use crate::model::{Key, LeaseId, LevelId, LevelState, OwnerInfo, Renewed};
use crate::store::{Store, WaitFor};
use crate::sys;

/// The delay before dlock watches the store for an unlock. Shorter commands do not need that connection.
const WATCH_DELAY: Duration = Duration::from_millis(500);

/// The minimum timeout of a renewal.
///
/// If less time is left, dlock makes no further attempt. The error of a request that was cut short says nothing about
/// the store.
const MIN_TIMEOUT: Duration = Duration::from_millis(50);

/// The work of the thread that keeps a lease.
pub(super) struct Heartbeat {
    pub(super) store: Arc<dyn Store>,
    pub(super) key: Key,
    pub(super) lease: LeaseId,
    pub(super) number: LeaseNumber,
    pub(super) level: LevelId,
    pub(super) ttl: Duration,
    /// The end of the lease, if it has to be renewed.
    pub(super) deadline: Option<Deadline>,
    pub(super) held_since: BootInstant,
    /// The time between two renewals.
    pub(super) interval: Duration,
    pub(super) kill_after: Duration,
    /// Whether this process gives up the lease now. The store reports that like an unlock.
    pub(super) is_ending: Arc<AtomicBool>,
    pub(super) events: EventSender,
}

impl Heartbeat {
    /// Returns when the thread has something to do for the first time.
    pub(super) fn begins_at(&self) -> BootInstant {
        let watch = self.held_since.after(WATCH_DELAY);
        self.deadline.map_or(watch, |deadline| deadline.moment().before(self.ttl).after(self.interval).min(watch))
    }

    /// Starts the thread.
    pub(super) fn start(self: Arc<Self>) -> io::Result<()> {
        let run = move || match self.deadline {
            Some(deadline) => self.renew(deadline),
            None => self.watch(),
        };
        thread::Builder::new().name("heartbeat".into()).spawn(run).map(drop)
    }

    /// Starts the thread. If the operating system refuses that, this returns when to try again.
    ///
    /// Once there is no time left for that, the lease counts as lost.
    pub(super) fn start_or_retry(self: &Arc<Self>) -> Option<BootInstant> {
        let error = Arc::clone(self).start().err()?;
        let why = format!("cannot start a thread to renew it: {}", sys::words(&error));
        if self.deadline.is_some_and(|deadline| self.stop_at(deadline).left() < MAX_BACKOFF) {
            self.send_lost(why);
            return None;
        }
        log_info!(RenewalFailed, "'{}': {why}; trying again", self.key);
        Some(BootInstant::now().after(MAX_BACKOFF / 2))
    }

    /// Returns when the command must be stopped if the lease has not been renewed.
    fn stop_at(&self, deadline: Deadline) -> BootInstant {
        deadline.moment().before(self.kill_after)
    }

    /// Watches the lease until it is lost. This is for stores that see by themselves whether the holder is alive.
    fn watch(&self) {
        thread::sleep(self.held_since.after(WATCH_DELAY).left());
        let mut has_warned = false;
        loop {
            let woken = self.store.await_change(&self.key, &WaitFor::Hold(self.level), None);
            if self.is_ending.load(Ordering::Relaxed) {
                return;
            }
            let record = woken.and_then(|()| self.store.inspect_head(&self.key));
            match record.map(|record| record.map_or(LevelState::Gone, |record| record.standing(self.level))) {
                Ok(LevelState::Holding { revoked: false }) => {}
                Ok(LevelState::Holding { revoked: true }) => return self.send_revoked(),
                Ok(_) => {
                    let store = self.store.describe();
                    let reason = format!("{store} no longer has this lease: it was unlocked by force, or deleted");
                    return self.send_lost(reason);
                }
                // After an error the state of the lease is unknown. That does not mean that it is lost.
                Err(error) => {
                    // A temporary error only delays the news.
                    if !error.is_temporary() && !mem::replace(&mut has_warned, true) {
                        log_warn!(RenewalFailed, "cannot watch '{}' for an unlock: {error}; trying again", self.key);
                    }
                    backoff(MAX_BACKOFF);
                }
            }
        }
    }

    /// Renews the lease until it is lost.
    fn renew(&self, mut deadline: Deadline) {
        let stop_at = |deadline| self.stop_at(deadline);
        let mut last_renewal = deadline.moment().before(self.ttl);
        let (mut failed, mut refused) = (0, 0);
        // When the first attempt of a renewal began, and how long the store took for the last two renewals or the grant.
        let (mut began, mut durations) = (last_renewal, [Duration::ZERO, self.held_since.since(last_renewal)]);
        loop {
            // One slow answer is no sign of an overload.
            let took = durations[0].min(durations[1]);
            if failed == 0 {
                self.sleep(last_renewal.after(self.interval + self.relief(took)));
                began = BootInstant::now();
                if stop_at(deadline).left().is_zero() {
                    return self.send_lost(NOT_IN_TIME.into());
                }
            }
            let sent = BootInstant::now();
            let timeout = self.timeout(failed, took, stop_at(deadline).left());
            match self.store.renew(&self.key, self.level, self.ttl, timeout) {
                Ok(Renewed::Until(_)) => {
                    (failed, refused) = (0, 0);
                    (last_renewal, durations) = (sent, [durations[1], BootInstant::now().since(began)]);
                    deadline = Deadline::of_lease(sent, self.ttl);
                    self.events.send(Event::Renewed(self.number, deadline));
                }
                Ok(Renewed::Revoked) => return self.send_revoked(),
                Ok(Renewed::NotYours) => {
                    let store = self.store.describe();
                    return self.send_lost(format!("{store} no longer has this lease"));
                }
                Err(error) if stop_at(deadline).left() < if refused > 1 { MAX_BACKOFF } else { MIN_TIMEOUT } => {
                    thread::sleep(stop_at(deadline).left());
                    let silent = BootInstant::now().since(last_renewal);
                    // Milliseconds matter only for short times.
                    let silent = if silent < Duration::from_secs(10) {
                        Duration::from_millis(u64::try_from(silent.as_millis()).unwrap_or(u64::MAX))
                    } else {
                        Duration::from_secs(silent.as_secs())
                    };
                    let (silent, ttl) = (humantime::format_duration(silent), humantime::format_duration(self.ttl));
                    return self.send_lost(format!("its lease of {ttl} was not renewed for {silent}: {error}"));
                }
                Err(error) => {
                    log_info!(RenewalFailed, "cannot renew '{}': {error}; trying again", self.key);
                    failed += 1;
                    refused = if error.is_temporary() { 0 } else { refused + 1 };
                    backoff(backoff_after_refusals(refused).min(self.interval / 2).min(stop_at(deadline).left() / 2));
                }
            }
        }
    }

    /// Waits until `next`, or until the store reports a change of the lease.
    ///
    /// A store that closes the connection may have restarted without its data. If the connection was open for a while,
    /// this returns at once, so that the next renewal shows whether the lease still exists.
    fn sleep(&self, next: BootInstant) {
        thread::sleep(self.held_since.after(WATCH_DELAY).left().min(next.left()));
        // A shorter wait is not worth a connection.
        if next.left() < WATCH_DELAY / 10 {
            return thread::sleep(next.left());
        }
        let watched_since = BootInstant::now();
        match self.store.await_change(&self.key, &WaitFor::Hold(self.level), Some(next.left())) {
            Err(error) if error.is_temporary() && BootInstant::now().since(watched_since) > WATCH_DELAY => {}
            Err(_) => thread::sleep(next.left()),
            // Until the lease is released, it still has to be renewed in time.
            Ok(()) if self.is_ending.load(Ordering::Relaxed) => thread::sleep(next.left()),
            Ok(()) => {}
        }
    }

    /// Returns how much later than usual to renew if the store `took` this long for each of the last requests.
    ///
    /// So many holders ask an overloaded store less often, and those that began together spread out. The delay leaves at least
    /// half of the time for attempts, and more than the store took.
    fn relief(&self, took: Duration) -> Duration {
        let spare = (self.interval * 2).saturating_sub(took.saturating_mul(3) / 2);
        took.saturating_add(jitter(took)).min(self.interval / 2).min(spare)
    }

    /// Returns the timeout of a renewal after `failed` failed attempts, with so much time `left`.
    ///
    /// It is a third of the interval, so that several attempts fit in. If that is less than a second, it doubles with
    /// each failure up to one second, because the store may be far away. A store that `took` long for the last requests
    /// gets up to half of the time: to give up on it would add to its load.
    fn timeout(&self, failed: u32, took: Duration, left: Duration) -> Duration {
        let third = self.interval / 3;
        let usual = third.saturating_mul(2_u32.saturating_pow(failed)).min(third.max(Duration::from_secs(1)));
        usual.max(took.saturating_mul(8).min(left / 2)).min(left)
    }

    fn send_lost(&self, reason: String) {
        self.events.send(Event::Lost(self.number, reason));
    }

    fn send_revoked(&self) {
        // The lease is revoked either way. The record only adds who did it, so ignore errors.
        let record = self.store.inspect_head(&self.key).ok().flatten();
        let by = record.and_then(|record| record.unlocked_by(self.lease).map(OwnerInfo::with_note));
        self.events.send(Event::Revoked(self.number, by));
    }
}
