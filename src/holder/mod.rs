//! Acquires, renews and releases a lease.

mod ending;
mod heartbeat;
mod lease_set;
mod limits;
mod owner_lease;
mod pause_watch;
pub mod pauses;
mod release;
pub(crate) mod renewals;
mod request;
mod tries;
pub(crate) mod wait;

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use nix::sys::signal::Signal;

use self::heartbeat::{Heartbeat, LeaseState};
pub use self::lease_set::LeaseSet;
use self::limits::RELEASE_TIMEOUT;
pub(crate) use self::limits::RequestLimits;
pub use self::release::release;
pub(crate) use self::release::release_until;
pub(crate) use self::request::send_briefly;
use self::wait::{Answer, Claim, Joining, TakenKey, WaitLimit};
use crate::events::event_loop::{EventLoop, EventSender};
use crate::events::joint_deadline::LeaseNumber;
use crate::model::{AcquireRequest, Fence, Grant, Holder, HostTime, Key, LeaseId, LevelId, Refusal};
use crate::os::clock::{self, BootInstant, Deadline};
pub use crate::store::retry::{MAX_BACKOFF, REQUEST_TIMEOUT};
use crate::store::{self, Store, StoreError};

/// Returns the time by the clock of this host.
pub(crate) fn host_time() -> HostTime {
    HostTime::default().after(clock::wall_clock())
}

/// The time limits of an acquire request.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The time to wait for a busy key. `None` waits forever, zero does not wait.
    pub wait: Option<Duration>,
    /// The time to retry an unreachable store.
    pub store: Duration,
}

/// The result of an acquire request.
pub enum Acquired {
    /// The key was granted.
    Lease(Lease),
    /// The key is busy. The fields are its holders and the number of waiters.
    Busy(Vec<Holder>, usize),
    /// The request was refused, and waiting would not help.
    Refused(Refusal),
    /// A signal ended the wait.
    Signal(Signal),
}

/// Progress that is shown while dlock waits for a key. It is dropped when the wait is over.
pub trait WaitProgress {
    /// Reacts to a signal: dlock is about to be stopped (SIGTSTP), continues after a stop (SIGCONT), or the size of the
    /// terminal has changed (SIGWINCH).
    fn hear(&mut self, signal: Signal);
}

/// Shows no progress.
impl WaitProgress for () {
    fn hear(&mut self, _: Signal) {}
}

/// A lease that this process holds.
pub struct Lease {
    store: Arc<dyn Store>,
    key: Key,
    id: LeaseId,
    level: LevelId,
    /// Identifies the lease in events.
    number: LeaseNumber,
    ttl: Duration,
    grant: Grant,
    slot: Option<u32>,
    deadline: Option<Deadline>,
    state: Arc<LeaseState>,
    owner_renewal: Option<owner_lease::OwnerRenewal>,
}

/// Requests `key` and waits in its queue until it is granted, a signal arrives or a timeout expires.
///
/// If the wait ends without a grant, the request is removed from the queue. `timeouts.wait` applies while the store
/// answers. An unreachable store is retried for `timeouts.store`. `start_wait` is called once the request is queued, and
/// returns `None` if the wait would never end.
///
/// The caller needs the key together with the leases in `held`. If one of them is lost, the wait ends like one that timed
/// out, and [`LeaseSet::lost`] returns its key. So it does if one of their keys is paused.
///
/// # Errors
/// [`StoreError`] if the store did not answer.
pub fn acquire(
    held: &mut LeaseSet,
    key: &Key,
    request: &AcquireRequest,
    timeouts: Timeouts,
    events: &mut EventLoop,
    start_wait: &dyn Fn() -> Option<Box<dyn WaitProgress>>,
) -> Result<Acquired, StoreError> {
    let claim = Claim::new(Arc::clone(held.store()), key.clone(), request.clone(), Joining::Never);
    let mut limit = WaitLimit::new(timeouts, BootInstant::now());
    Ok(match wait::wait(claim, limit, held, events, &|_, _| start_wait())?.conclude(&mut limit)? {
        Answer::Granted(lease) | Answer::Entered(lease, _) | Answer::Renewed(lease) => Acquired::Lease(lease),
        Answer::Busy(keys) => {
            let taken = TakenKey::find(&keys, key);
            Acquired::Busy(taken.holders, taken.waiting)
        }
        Answer::Refused(_, refusal) => Acquired::Refused(refusal),
        Answer::Obstructed(..) => Acquired::Refused(Refusal::Lost),
        Answer::Signal(signal) => Acquired::Signal(signal),
    })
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

/// Repeats `operation` while the store is unreachable, for at most `timeout`.
///
/// Lost races against other clients do not count, because the store answers then.
///
/// # Errors
/// The last [`StoreError`].
pub fn retry<T>(timeout: Duration, operation: impl FnMut() -> Result<T, StoreError>) -> Result<T, StoreError> {
    store::retry::retry(timeout, || Duration::ZERO, operation).map_err(|error| gave_up_on(error, timeout))
}

/// Does the same as [`retry`], and obeys `store` if it asks for a delay.
pub(crate) fn retry_on<T>(
    store: &dyn Store,
    timeout: Duration,
    operation: impl FnMut() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    store::retry::retry(timeout, || store.connections().retry_after(), operation)
        .map_err(|error| gave_up_on(error, timeout))
}

/// Notes in a temporary `error` that dlock gave up after `timeout`.
pub(crate) fn gave_up_on(error: StoreError, timeout: Duration) -> StoreError {
    if error.is_temporary() { timed_out(&error, timeout) } else { error }
}

/// Returns `error` with a note that dlock gave up after `timeout`.
#[must_use]
pub fn timed_out(error: &StoreError, timeout: Duration) -> StoreError {
    let message = format!("{error}; gave up after {}", humantime::format_duration(timeout));
    StoreError { message, ..error.clone() }
}

/// Sleeps between half of `max` and all of it. The time is random, so that many clients do not retry at once.
pub fn backoff(max: Duration) {
    clock::sleep(store::retry::backoff_time(max));
}

/// Returns the maximum delay after a store has refused this many requests in a row. It doubles each time.
///
/// Each try costs the server work, and servers block hosts and users that try too often.
fn backoff_after_refusals(refusals: u32) -> Duration {
    MAX_BACKOFF.saturating_mul(2_u32.saturating_pow(refusals.saturating_sub(1)))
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
    fn is_new(&self) -> bool {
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
    /// If the store expires leases by time, the thread renews the lease every `interval`. A lease that cannot be
    /// renewed counts as lost `kill_after` before its deadline.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn keep(&self, interval: Duration, kill_after: Duration, events: EventSender) -> io::Result<()> {
        self.heartbeat(interval, kill_after, events).start()
    }

    fn heartbeat(&self, interval: Duration, kill_after: Duration, events: EventSender) -> Arc<Heartbeat> {
        Arc::new(Heartbeat {
            store: Arc::clone(&self.store),
            key: self.key.clone(),
            lease: self.id,
            number: self.number,
            level: self.level,
            ttl: self.ttl,
            deadline: self.deadline,
            held_since: BootInstant::now(),
            interval,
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
