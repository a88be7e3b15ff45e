//! A lease that this process holds: its heartbeat, the lease of its owner, and its end.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fmt, io};

use super::heartbeat::{Heartbeat, LeaseState};
use super::limits::{Haste, RELEASE_TIMEOUT, RequestLimits};
use super::release::release_until;
use super::request::send_briefly;
use crate::codes::{log_info, log_warn};
use crate::events::event_loop::EventSender;
use crate::events::joint_deadline::LeaseNumber;
use crate::model::{CommandExit, Fence, Grant, Holder, Key, LeaseId, LevelId, Released, Renewed};
use crate::os::clock::{self, BootInstant, Deadline};
use crate::os::mutex::lock;
use crate::os::{forced_exit, signal};
use crate::store::retry::MAX_BACKOFF;
use crate::store::{Cx, Store, StoreError};

/// A lease that this process holds.
pub struct Lease {
    pub(super) store: Arc<dyn Store>,
    pub(super) key: Key,
    pub(super) id: LeaseId,
    pub(super) level: LevelId,
    /// Identifies the lease in events.
    pub(super) number: LeaseNumber,
    pub(super) ttl: Duration,
    /// The ttl from which the time limits of other requests than renewals follow.
    pub(super) request_ttl: Duration,
    pub(super) grant: Grant,
    pub(super) slot: Option<u32>,
    pub(super) deadline: Option<Deadline>,
    pub(super) state: Arc<LeaseState>,
    pub(super) owner_renewal: Option<OwnerRenewal>,
}

/// Returns a new random lease id.
///
/// # Errors
/// If the operating system provides no random bytes.
pub fn new_lease_id() -> io::Result<LeaseId> {
    let mut bytes = [0; 16];
    clock::fill_random(&mut bytes)?;
    Ok(LeaseId::new(bytes))
}

impl Lease {
    /// Returns the key that the lease holds.
    #[must_use]
    pub const fn key(&self) -> &Key {
        &self.key
    }

    /// Returns the store of the lease.
    pub(crate) const fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// Returns the id of the lease.
    #[must_use]
    pub const fn id(&self) -> LeaseId {
        self.id
    }

    /// Returns the id of the level that this process holds.
    #[must_use]
    pub const fn level(&self) -> LevelId {
        self.level
    }

    /// Returns whether this process has begun the lease, and not entered that of an enclosing run.
    pub(super) fn is_new(&self) -> bool {
        self.level == self.id
    }

    /// Returns the fencing token of the lease.
    #[must_use]
    pub const fn fence(&self) -> Fence {
        self.grant.fence
    }

    /// Returns the number of its slot, or `None` if an enclosing run of an older version has taken it.
    pub(crate) const fn slot(&self) -> Option<u32> {
        self.slot
    }

    /// Returns the time after which the lease expires unless it is renewed.
    #[must_use]
    pub const fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Returns the time until which the lease is safe to use. Returns `None` if the lease does not expire by time.
    #[must_use]
    pub const fn deadline(&self) -> Option<Deadline> {
        self.deadline
    }

    /// Returns the file descriptor that shows the store that the command is alive. The guardian keeps it open.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot create it.
    pub fn sign_of_life(&self) -> Result<Option<OwnedFd>, StoreError> {
        self.store.connections().sign_of_life(self.level)
    }

    /// Starts a thread that keeps the lease and reports its loss or revocation to `events`.
    ///
    /// If the store expires leases by time, the thread renews the lease. A lease that cannot be renewed
    /// counts as lost `kill_after` before its deadline.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn keep(&self, kill_after: Duration, events: EventSender) -> io::Result<()> {
        self.heartbeat(kill_after, events).start()
    }

    pub(super) fn heartbeat(&self, kill_after: Duration, events: EventSender) -> Arc<Heartbeat> {
        Arc::new(Heartbeat {
            store: Arc::clone(&self.store),
            key: self.key.clone(),
            lease: self.id,
            number: self.number,
            level: self.level,
            ttl: self.ttl,
            deadline: self.deadline,
            held_since: BootInstant::now(),
            kill_after,
            state: Arc::clone(&self.state),
            events,
        })
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("key", &self.key)
            .field("id", &self.id)
            .field("grant", &self.grant)
            .finish_non_exhaustive()
    }
}

// Ends a lease of this process: stops its heartbeat, and chooses the time limits of its release.

impl Lease {
    /// Releases the lease, and ends the sessions with its store.
    ///
    /// # Errors
    /// [`StoreError`] if that fails for 2 seconds, or for three tenths of the ttl if the store is busy. With a success
    /// that `--once-per` needs, it is tried for the whole ttl.
    pub fn release(self, ending: Option<&CommandExit>) -> Result<Released, StoreError> {
        let released = self.end(ending, false);
        self.store.connections().close();
        released
    }

    /// Releases the lease, with less time if the store `has_failed` to release another one.
    pub(super) fn end(&self, ending: Option<&CommandExit>, has_failed: bool) -> Result<Released, StoreError> {
        let began = BootInstant::now();
        let haste = self.haste(ending, has_failed);
        if matches!(haste, Haste::None | Haste::Stopped) {
            self.renew_for_owner(haste.ttl(self.request_ttl));
        }
        self.state.is_ending.store(true, Ordering::Relaxed);
        let pauses_seen = !self.grant.may_be_paused;
        let ending = ending.map(|ending| CommandExit { pauses_seen, ..ending.clone() });
        let limits = if ending.as_ref().is_some_and(CommandExit::must_be_recorded) {
            self.await_renewal(RequestLimits::of_success(self.request_ttl, self.time_left()));
            RequestLimits::of_success(self.request_ttl, self.time_left())
        } else {
            let whole_time = RequestLimits::of_release(self.request_ttl, haste, Duration::ZERO);
            if haste == Haste::None && self.await_renewal(whole_time) {
                whole_time
            } else {
                RequestLimits::of_release(self.request_ttl, haste, BootInstant::now().since(began))
            }
        };
        release_until(&self.store, &self.key, self.level, ending.as_ref(), limits)
    }

    fn haste(&self, ending: Option<&CommandExit>, has_failed: bool) -> Haste {
        if has_failed {
            Haste::AfterFailure
        } else if self.state.is_lost.load(Ordering::Relaxed) {
            Haste::Lost
        } else if ending.is_some_and(|ending| ending.stopped) {
            Haste::Stopped
        } else {
            Haste::None
        }
    }

    /// Returns how long the lease lasts at least, or `None` if it does not expire by time.
    fn time_left(&self) -> Option<Duration> {
        let deadline = lock(&self.state.renewed_until).or(self.deadline)?;
        Some(deadline.moment().left())
    }

    /// Waits for a renewal that is on its way, for a part of the time of the release. Returns `false` if it has no answer.
    ///
    /// On a slow store, the release would lose a race against it, or need a new connection.
    fn await_renewal(&self, release: RequestLimits) -> bool {
        let until = BootInstant::now().after(release.silent.min(forced_exit::time_left()) / 4 * 3);
        let is_answered = self.state.await_renewal(release.overdue, until);
        if !is_answered {
            self.store.connections().reconnect_elsewhere();
        }
        is_answered
    }
}

// Renews the lease of an owner, which another process has acquired.
//
// A run inside it has a level of its own, which alone protects its command. It renews that of the owner for the next step.

/// The renewal of an owner's level. It ends when this is dropped.
pub(super) struct OwnerRenewal {
    ttl: Duration,
    _stop: mpsc::Sender<()>,
}

impl Lease {
    /// Renews the lease of an owner by `ttl`, and returns it as one of this process. Returns `None` if it has ended.
    pub(super) fn take_over(
        store: &Arc<dyn Store>,
        key: &Key,
        holder: &Holder,
        ttl: Duration,
        timeout: Duration,
    ) -> Result<Option<Self>, StoreError> {
        let (id, sent) = (holder.lease, BootInstant::now());
        let Renewed::Until(_) = store.renew(Cx::within(timeout), key, id, ttl)?.result else { return Ok(None) };
        Ok(Some(Self {
            store: Arc::clone(store),
            key: key.clone(),
            id,
            level: id,
            number: LeaseNumber::unique(),
            ttl,
            request_ttl: ttl,
            grant: Grant { fence: holder.fence, depth: 1, waited: Duration::ZERO, may_be_paused: true },
            slot: holder.slot,
            deadline: Some(Deadline::of_lease(sent, ttl)),
            state: Arc::default(),
            owner_renewal: None,
        }))
    }

    /// Renews the level of the owner by `ttl` from now on, until this level is released.
    pub(crate) fn keep_owner_alive(&mut self, ttl: Duration) -> io::Result<()> {
        let (store, key, id) = (Arc::clone(&self.store), self.key.clone(), self.id);
        let (stop, stopped) = mpsc::channel();
        let keep = move || loop {
            let pause = match renew(&store, &key, id, ttl, ttl) {
                Ok(Renewed::Until(_)) => ttl / 4,
                // The owner has released the lease, or the heartbeat of the run reports its loss.
                Ok(Renewed::Revoked | Renewed::NotYours) => return,
                Err(error) => {
                    log_info!(Retry, "cannot renew '{key}' for its owner: {error}; trying again");
                    (ttl / 8).min(store.connections().retry_after().max(MAX_BACKOFF * 10))
                }
            };
            if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        };
        signal::spawn("owner", keep)?;
        self.owner_renewal = Some(OwnerRenewal { ttl, _stop: stop });
        Ok(())
    }

    /// Gives the owner its whole ttl for the next step, if this level is inside its lease.
    ///
    /// The request has the time limits of a lease with `own_ttl`.
    pub(super) fn renew_for_owner(&self, own_ttl: Duration) {
        let Some(OwnerRenewal { ttl, .. }) = self.owner_renewal else { return };
        if let Err(error) = renew(&self.store, &self.key, self.id, ttl, own_ttl) {
            log_warn!(NotReleased, "cannot renew '{}' for its owner: {error}", self.key);
        }
    }
}

/// Renews the level of an owner by `ttl`, with the time limits of a lease with `own_ttl`.
fn renew(
    store: &Arc<dyn Store>,
    key: &Key,
    level: LevelId,
    ttl: Duration,
    own_ttl: Duration,
) -> Result<Renewed, StoreError> {
    let key = key.clone();
    send_briefly(store, own_ttl, RELEASE_TIMEOUT, move |store, cx| Ok(store.renew(cx, &key, level, ttl)?.result))
}
