//! Acquires, renews and releases a lease.

mod acquire;
mod heartbeat;
mod lease_set;
mod owner_lease;
mod pause_watch;
pub mod pauses;
mod requester;

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io, thread};

use nix::sys::signal::Signal;

pub use self::acquire::acquire;
use self::heartbeat::Heartbeat;
pub use self::lease_set::LeaseSet;
use crate::clock::{BootInstant, Deadline, jitter};
use crate::event_loop::EventSender;
use crate::joint_deadline::LeaseNumber;
use crate::message_code::log_info;
use crate::model::{CommandExit, Fence, Grant, Holder, Key, LeaseId, LevelId, Refusal, Released};
use crate::store::{ErrorKind, Store, StoreError};

// The names that earlier versions had.
#[doc(hidden)]
pub use self::{
    MAX_BACKOFF as PAUSE, REQUEST_TIMEOUT as REQUEST, Timeouts as Limits, WaitProgress as Meanwhile, backoff as pause,
    retry as patiently, timed_out as gave_up,
};

/// The timeout of a single request.
///
/// It is shorter than the usual total time, so that a lost reply leaves time for another attempt.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The total time for releasing a lease. If the release fails, the lease ends when its TTL expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The total time if the store accepts requests but does not answer in time. With hundreds of clients, it is busy.
const BUSY_RELEASE_TIMEOUT: Duration = Duration::from_secs(6);

/// The timeout of the first attempt to release a lease. Each further one has twice the time, because a busy store may
/// handle requests in their order.
const RELEASE_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(700);

/// The maximum delay before a request to a store that has failed. The minimum is half of it.
pub const MAX_BACKOFF: Duration = Duration::from_millis(400);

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
    deadline: Option<Deadline>,
    /// Whether this process gives up the lease now.
    is_ending: Arc<AtomicBool>,
    owner_renewal: Option<owner_lease::OwnerRenewal>,
}

/// Returns a new random lease id.
///
/// # Errors
/// If the operating system provides no random bytes.
pub fn new_lease_id() -> io::Result<LeaseId> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(LeaseId::new(bytes))
}

/// Repeats `operation` while the store is unreachable, for at most `timeout`.
///
/// Lost races against other clients do not count, because the store answers then.
///
/// # Errors
/// The last [`StoreError`].
pub fn retry<T>(timeout: Duration, mut operation: impl FnMut() -> Result<T, StoreError>) -> Result<T, StoreError> {
    let mut until = BootInstant::now().after(timeout);
    let mut logged = false;
    loop {
        match operation() {
            Err(error) if error.kind() == ErrorKind::Contended => until = BootInstant::now().after(timeout),
            Err(error) if matches!(error.kind(), ErrorKind::Unreachable | ErrorKind::Crowded) => {
                if until.left().is_zero() {
                    return Err(timed_out(&error, timeout));
                }
                if !std::mem::replace(&mut logged, true) {
                    log_info!(Retry, "{error}; trying again");
                }
                backoff(MAX_BACKOFF.min(until.left()));
            }
            result => return result,
        }
    }
}

/// Returns `error` with a note that dlock gave up after `timeout`.
#[must_use]
pub fn timed_out(error: &StoreError, timeout: Duration) -> StoreError {
    let message = format_args!("{error}; gave up after {}", humantime::format_duration(timeout)).to_string();
    StoreError { words: message, ..error.clone() }
}

/// Sleeps between half of `max` and all of it. The time is random, so that many clients do not retry at once.
pub fn backoff(max: Duration) {
    thread::sleep(max / 2 + jitter(max / 2));
}

/// Returns the maximum delay after a store has refused this many requests in a row. It doubles each time.
///
/// Only new credentials can help then, and servers block hosts and users that try too often.
fn backoff_after_refusals(refusals: u32) -> Duration {
    MAX_BACKOFF.saturating_mul(2_u32.saturating_pow(refusals.saturating_sub(1)))
}

impl Lease {
    /// Returns the key that the lease holds.
    #[must_use]
    pub const fn key(&self) -> &Key {
        &self.key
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
        self.store.sign_of_life(self.level)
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
            is_ending: Arc::clone(&self.is_ending),
            events,
        })
    }

    /// Releases the lease, and ends the sessions with its store.
    ///
    /// # Errors
    /// [`StoreError`] if that fails for 2 seconds, or for 6 seconds if the store is busy. With a success that `--once-per`
    /// needs, it is tried until the lease ends.
    pub fn release(self, ending: Option<&CommandExit>) -> Result<Released, StoreError> {
        let released = self.end(ending, false);
        self.store.close();
        released
    }

    /// Releases the lease, with less patience if the store `has_failed` to release another one.
    fn end(&self, ending: Option<&CommandExit>, has_failed: bool) -> Result<Released, StoreError> {
        self.is_ending.store(true, Ordering::Relaxed);
        if !has_failed {
            self.renew_for_owner();
        }
        // A short lease soon ends by itself.
        let timeouts = if ending.is_some_and(CommandExit::must_be_recorded) {
            ReleaseTimeouts::fixed(self.ttl.max(RELEASE_TIMEOUT))
        } else if has_failed {
            ReleaseTimeouts::fixed(RELEASE_ATTEMPT_TIMEOUT)
        } else {
            let busy_timeout = BUSY_RELEASE_TIMEOUT.min(self.ttl / 5).max(RELEASE_TIMEOUT);
            ReleaseTimeouts { timeout: RELEASE_TIMEOUT, busy_timeout }
        };
        let pauses_seen = !self.grant.may_be_paused;
        let ending = ending.map(|ending| CommandExit { pauses_seen, ..ending.clone() });
        release_within(&*self.store, &self.key, self.level, ending.as_ref(), timeouts)
    }
}

/// Releases a level of a lease, which may have been acquired by another process.
///
/// # Errors
/// [`StoreError`] if that fails for `timeout`.
pub fn release(
    store: &dyn Store,
    key: &Key,
    level: LevelId,
    ending: Option<&CommandExit>,
    timeout: Duration,
) -> Result<Released, StoreError> {
    release_within(store, key, level, ending, ReleaseTimeouts::fixed(timeout))
}

/// The time for which a release is retried.
#[derive(Clone, Copy)]
struct ReleaseTimeouts {
    timeout: Duration,
    /// The time if the store is slow, or has no connection left.
    busy_timeout: Duration,
}

impl ReleaseTimeouts {
    /// Returns timeouts that give a busy store no extra time.
    const fn fixed(timeout: Duration) -> Self {
        Self { timeout, busy_timeout: timeout }
    }
}

/// Releases a level, and retries until a timeout ends.
fn release_within(
    store: &dyn Store,
    key: &Key,
    level: LevelId,
    ending: Option<&CommandExit>,
    ReleaseTimeouts { timeout, busy_timeout }: ReleaseTimeouts,
) -> Result<Released, StoreError> {
    let started = BootInstant::now();
    let mut until = started.after(timeout);
    let mut attempt_timeout = RELEASE_ATTEMPT_TIMEOUT;
    let mut maybe_released = false;
    let mut outage = None;
    let must_be_recorded = ending.is_some_and(CommandExit::must_be_recorded);
    let mut refusals = 0;
    loop {
        let sent = BootInstant::now();
        let result = store.release(key, level, ending.cloned(), attempt_timeout.min(until.left()));
        if let Err(error) = &result {
            let is_slow = BootInstant::now().since(sent) >= attempt_timeout * 9 / 10;
            if is_slow {
                attempt_timeout *= 2;
            }
            if is_slow || error.kind() == ErrorKind::Crowded {
                until = until.max(started.after(busy_timeout));
            }
        }
        match result {
            Err(error) if error.kind() == ErrorKind::Contended => {
                maybe_released |= error.maybe_done;
                until = BootInstant::now().after(timeout);
            }
            Err(error)
                if matches!(error.kind(), ErrorKind::Unreachable | ErrorKind::Crowded)
                    && until.left() > MAX_BACKOFF =>
            {
                maybe_released |= error.maybe_done;
                outage = Some(error);
                backoff(MAX_BACKOFF / 4);
            }
            // A renewal is repeated after any error, too.
            Err(error) if must_be_recorded && store.capabilities().beats && until.left() > MAX_BACKOFF => {
                outage = Some(error);
                refusals += 1;
                backoff(backoff_after_refusals(refusals).min(until.left() / 2));
            }
            // An earlier attempt without an answer has released the level. The store itself would know that of a success.
            Ok(Released::NotYours) if maybe_released && !must_be_recorded => return Ok(Released::Freed),
            // The lease existed when the store became unreachable, and has ended since.
            Ok(Released::NotYours) if ending.is_some() => return outage.map_or(Ok(Released::NotYours), Err),
            result => return result,
        }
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
