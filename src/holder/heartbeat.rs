//! Renews a lease in a thread of its own, and reports when the lease is lost or revoked.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use std::{io, mem, thread};

use super::renewals::{Loss, Renewals, heartbeat_interval};
use super::retry::backoff;
use crate::codes::{log_info, log_warn};
use crate::events::event::Event;
use crate::events::event_loop::EventSender;
use crate::events::joint_deadline::LeaseNumber;
use crate::model::{HostTime, Key, LeaseId, LevelId, LevelState, Mark, OwnerInfo, Timestamp, next_span};
use crate::os::clock::{self, BootInstant, Deadline};
use crate::os::mutex::lock;
use crate::os::sys;
use crate::store::retry::{MAX_BACKOFF, REQUEST_TIMEOUT};
use crate::store::{Cx, Edit, ErrorKind, Store, WaitFor};

/// The delay before dlock watches the store for an unlock. Shorter commands do not need that connection.
const WATCH_DELAY: Duration = Duration::from_millis(500);

/// What a lease and its heartbeat tell each other.
#[derive(Default)]
pub(super) struct LeaseState {
    /// Whether this process gives up the lease now. The store reports that like an unlock.
    pub(super) is_ending: AtomicBool,
    pub(super) is_lost: AtomicBool,
    /// The deadline after the last renewal.
    pub(super) renewed_until: Mutex<Option<Deadline>>,
    /// When the renewal began that is on its way.
    renewing_since: Mutex<Option<BootInstant>>,
    renewal_ended: Condvar,
}

impl LeaseState {
    /// Waits until no renewal is on its way, but not after `until`, or once it is older than `overdue`.
    ///
    /// Returns `false` if there was one without an answer.
    pub(super) fn await_renewal(&self, overdue: Duration, until: BootInstant) -> bool {
        let before = *lock(&self.renewed_until);
        let renewing_since = lock(&self.renewing_since);
        let Some(since) = *renewing_since else { return true };
        let left = since.after(overdue).min(until).left();
        drop(self.renewal_ended.wait_timeout_while(renewing_since, left, |since| since.is_some()));
        *lock(&self.renewed_until) != before
    }
}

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
    pub(super) kill_after: Duration,
    pub(super) state: Arc<LeaseState>,
    pub(super) events: EventSender,
}

/// The last watches that the store has refused. Each of them may have been a login with an old password.
#[derive(Default)]
struct WatchRefusals {
    count: u32,
    /// The number of heartbeats that go without a watch. It doubles with each refusal.
    skips: u32,
    /// Whether the last watch has lost its connection at once.
    was_cut: bool,
}

impl WatchRefusals {
    const fn add(&mut self) {
        self.skips = 2_u32.saturating_pow(self.count) - 1;
        self.count += 1;
    }

    /// Returns whether this heartbeat goes without a watch, and counts it.
    const fn skips_watch(&mut self) -> bool {
        let skips = self.skips;
        self.skips = skips.saturating_sub(1);
        skips > 0
    }
}

impl Heartbeat {
    /// Returns when the thread has something to do for the first time.
    pub(super) fn begins_at(&self) -> BootInstant {
        let watch = self.held_since.after(WATCH_DELAY);
        let interval = heartbeat_interval(self.ttl, self.kill_after);
        self.deadline.map_or(watch, |deadline| deadline.asked(self.ttl).after(interval).min(watch))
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
        if self.deadline.is_some_and(|deadline| deadline.moment().left() < self.kill_after + MAX_BACKOFF) {
            self.send_lost(why);
            return None;
        }
        log_info!(RenewalFailed, "'{}': {why}; trying again", self.key);
        Some(BootInstant::now().after(MAX_BACKOFF / 2))
    }

    /// Watches the lease until it is lost. This is for stores that see by themselves whether the holder is alive.
    fn watch(&self) {
        thread::sleep(self.held_since.after(WATCH_DELAY).left());
        let mut has_warned = false;
        let mut mark_due = next_span(host_time().reading().before(BootInstant::now().since(self.held_since)));
        loop {
            let woken =
                self.store.wait(&self.key, &WaitFor::Hold(self.level), Some(mark_due.since(host_time().reading())));
            if self.state.is_ending.load(Ordering::Relaxed) {
                return;
            }
            let record = woken.and_then(|()| self.store.inspect_head(&self.key));
            match record.map(|record| record.map_or(LevelState::Gone, |record| record.standing(self.level))) {
                Ok(LevelState::Holding { revoked: false }) => {
                    let now = host_time().reading();
                    if now >= mark_due {
                        self.mark_alive(now);
                    }
                    mark_due = next_span(now);
                }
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

    /// Notes that the holder is alive. That only dates its death in the history, so an error does not end the lease.
    fn mark_alive(&self, now: Timestamp) {
        if let Err(error) = self.store.edit(Cx::within(REQUEST_TIMEOUT), &self.key, &Edit::mark(Mark::alive_at(now))) {
            log_info!(NotNotified, "cannot note that the holder of '{}' is alive: {error}", self.key);
        }
    }

    /// Renews the lease until it is lost or its release begins.
    fn renew(&self, deadline: Deadline) {
        let mut renewals = Renewals::new(self.ttl, self.kill_after, deadline, self.held_since);
        let mut refusals = WatchRefusals::default();
        loop {
            self.sleep(renewals.due(), renewals.latency(), &mut refusals);
            *lock(&self.state.renewing_since) = Some(BootInstant::now());
            let renewed = renewals.renew(&self.store, &self.key, self.level, &self.state.is_ending);
            if let Ok(deadline) = renewed {
                *lock(&self.state.renewed_until) = Some(deadline);
            }
            *lock(&self.state.renewing_since) = None;
            self.state.renewal_ended.notify_all();
            match renewed {
                Ok(deadline) => self.events.send(Event::Renewed(self.number, deadline)),
                Err(Loss::Released) => return,
                Err(Loss::Revoked) => return self.send_revoked(),
                Err(Loss::Lost(reason)) => return self.send_lost(reason),
            }
        }
    }

    /// Waits until `next`, or until the store reports a change of the lease. The last request has taken `latency`.
    ///
    /// A store that closes the connection may have restarted without its data. So this returns early then, and the next
    /// renewal shows whether the lease still exists. If each watch fails at once, only the first one causes such a renewal.
    fn sleep(&self, next: BootInstant, latency: Duration, refusals: &mut WatchRefusals) {
        thread::sleep(self.held_since.after(WATCH_DELAY).left().min(next.left()));
        // A shorter wait is not worth a connection. On a slow store, it would time out and cost the one for renewals. But one
        // of many holders waits in order to close that one, or the slow ones would fill the server.
        let is_in_crowd = self.store.connections().has_many_holders();
        let least = if is_in_crowd { Duration::ZERO } else { latency.saturating_mul(4) };
        if next.left() < least.max(WATCH_DELAY / 10) || refusals.skips_watch() {
            return thread::sleep(next.left());
        }
        let watched_since = BootInstant::now();
        match self.store.wait(&self.key, &WaitFor::Hold(self.level), Some(next.left())) {
            Err(error) if error.is_temporary() && BootInstant::now().since(watched_since) > WATCH_DELAY => {
                refusals.was_cut = false;
            }
            Err(error) if error.kind == ErrorKind::Unreachable && !mem::replace(&mut refusals.was_cut, true) => {
                thread::sleep(WATCH_DELAY.min(next.left()));
            }
            Err(error) => {
                if !error.is_temporary() {
                    refusals.add();
                }
                thread::sleep(next.left());
            }
            Ok(()) => *refusals = WatchRefusals::default(),
        }
    }

    fn send_lost(&self, reason: String) {
        self.state.is_lost.store(true, Ordering::Relaxed);
        self.events.send(Event::Lost(self.number, reason));
    }

    fn send_revoked(&self) {
        let describe = |by: &OwnerInfo| {
            if by.terms.replace {
                format!("{}, which has replaced this holder", by.with_note())
            } else {
                by.with_note()
            }
        };
        // The lease is revoked either way. The record only adds who did it, so ignore errors.
        let record = self.store.inspect_head(&self.key).ok().flatten();
        let by = record.and_then(|record| record.unlocked_by(self.lease).map(describe));
        self.events.send(Event::Revoked(self.number, by));
    }
}

/// Returns the time by the clock of this host.
pub(crate) fn host_time() -> HostTime {
    HostTime::default().after(clock::wall_clock())
}
