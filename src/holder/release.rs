//! Releases a level, and retries that for as long as it is worth it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::attempts::{Attempts, first_timeout};
use super::{MAX_BACKOFF, backoff, backoff_after_refusals};
use crate::clock::{self, BootInstant};
use crate::model::{CommandExit, Key, LevelId, Released};
use crate::os::forced_exit;
use crate::store::{ErrorKind, Store, StoreError};

/// The time for releasing a lease on a store that is down. If the release fails, the lease ends when its TTL expires.
pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest time on a store that is slow or crowded.
const MAX_BUSY_TIMEOUT: Duration = Duration::from_secs(30);

/// The least time that is left for another attempt if the reply to the first one is lost.
const SECOND_CHANCE: Duration = Duration::from_millis(1200);

/// The ttl that counts at most after a request to end. Docker kills a container 10 s after that.
pub(super) const STOPPED_TTL: Duration = Duration::from_secs(30);

/// The minimum timeout of the first attempt.
pub(super) const MIN_TIMEOUT: Duration = Duration::from_millis(700);

/// The time for which a release is retried.
#[derive(Clone, Copy)]
pub(super) struct ReleaseTimeouts<'a> {
    /// The timeout of the first attempt.
    first: Duration,
    timeout: Duration,
    /// The time if the store is slow or crowded.
    busy_timeout: Duration,
    /// The time if the store answers that it is crowded.
    crowded_timeout: Duration,
    /// Whether the lease was renewed during the release. The store then answers, and the renewal may have been in the way.
    was_renewed: Option<&'a AtomicBool>,
}

impl<'a> ReleaseTimeouts<'a> {
    /// Returns timeouts that give a busy store no extra time.
    pub(super) fn fixed(timeout: Duration) -> Self {
        Self {
            first: first_timeout(timeout.saturating_mul(3)),
            timeout,
            busy_timeout: timeout,
            crowded_timeout: timeout,
            was_renewed: None,
        }
    }

    /// Returns the timeouts for a waiter that gives up. Only a store that does not answer gets more than `prompt`.
    pub(super) fn of_waiter(timeout: Duration, prompt: Duration) -> Self {
        Self { first: prompt, crowded_timeout: timeout.min(prompt), ..Self::fixed(timeout) }
    }

    /// Returns the timeouts for a lease with this `ttl`. A short one soon ends by itself.
    pub(super) fn of_lease(ttl: Duration) -> Self {
        let busy_timeout =
            (ttl / 10 * 3).max(first_timeout(ttl) + SECOND_CHANCE).clamp(RELEASE_TIMEOUT, MAX_BUSY_TIMEOUT);
        Self { first: first_timeout(ttl), timeout: RELEASE_TIMEOUT, ..Self::fixed(busy_timeout) }
    }

    /// Triples the times once the heartbeat has set `was_renewed`.
    pub(super) const fn longer_if(self, was_renewed: &'a AtomicBool) -> Self {
        Self { was_renewed: Some(was_renewed), ..self }
    }

    /// Returns the timeouts for a success on which later runs depend. It is tried until the lease ends.
    pub(super) fn of_success(ttl: Duration) -> Self {
        Self { first: first_timeout(ttl), ..Self::fixed(ttl.max(RELEASE_TIMEOUT)) }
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

/// Releases a level, and retries until a timeout ends.
pub(super) fn release_within(
    store: &dyn Store,
    key: &Key,
    level: LevelId,
    ending: Option<&CommandExit>,
    ReleaseTimeouts { first, timeout, mut busy_timeout, mut crowded_timeout, mut was_renewed }: ReleaseTimeouts<'_>,
) -> Result<Released, StoreError> {
    let must_be_recorded = ending.is_some_and(CommandExit::must_be_recorded);
    let mut started = BootInstant::now();
    // After a signal, dlock has to write its report before it is forced to exit.
    let left = |started: BootInstant, timeout| started.after(timeout).left().min(forced_exit::time_left());
    let mut attempts = Attempts::new(first.max(MIN_TIMEOUT));
    let mut is_busy = false;
    let mut maybe_released = false;
    let mut outage = None;
    let mut refusals = 0;
    loop {
        clock::sleep(attempts.delay(store.retry_after(), left(started, busy_timeout)));
        let (sent, attempt_timeout) = (BootInstant::now(), attempts.timeout(left(started, busy_timeout)));
        let error = match store.release(key, level, ending.cloned(), attempt_timeout) {
            // An earlier attempt without an answer has released the level. The store itself would know that of a success.
            Ok(Released::NotYours) if maybe_released && !must_be_recorded => return Ok(Released::Freed),
            // The lease existed when the store became unreachable, and has ended since.
            Ok(Released::NotYours) if ending.is_some() => return outage.map_or(Ok(Released::NotYours), Err),
            Ok(released) => return Ok(released),
            Err(error) => error,
        };
        is_busy |= attempts.note_failure(BootInstant::now().since(sent), attempt_timeout);
        if is_busy && was_renewed.take_if(|was_renewed| was_renewed.load(Ordering::Relaxed)).is_some() {
            busy_timeout *= 3;
            crowded_timeout *= 3;
            attempts = Attempts::new(first.max(MIN_TIMEOUT) * 3);
        }
        if error.kind() == ErrorKind::Crowded || !store.retry_after().is_zero() {
            (is_busy, busy_timeout) = (true, crowded_timeout);
        }
        maybe_released |= error.maybe_done && error.is_temporary();
        // A lost race shows that the store answers, so the time starts again. A caller in a hurry has no such time.
        if error.kind() == ErrorKind::Contended && timeout >= RELEASE_TIMEOUT && !forced_exit::time_left().is_zero() {
            started = BootInstant::now();
            continue;
        }
        let left = left(started, if is_busy { busy_timeout } else { timeout });
        // A success is repeated after any error, as a renewal is.
        let may_pass = error.is_temporary() || must_be_recorded && store.capabilities().beats;
        if !may_pass || left <= MAX_BACKOFF {
            return Err(error);
        }
        refusals = if error.is_temporary() { 0 } else { refusals + 1 };
        backoff(if refusals == 0 { MAX_BACKOFF / 4 } else { backoff_after_refusals(refusals).min(left / 2) });
        outage = Some(error);
    }
}
