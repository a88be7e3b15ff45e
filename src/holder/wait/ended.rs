//! Concludes a wait: takes its request back, and finds out whether the key is still busy.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::goal::{Answer, TakenKey};
use super::limit::{LEAVE_TIME, WaitLimit};
use super::state::End;
use super::steps::Wait;
use crate::codes::{log_info, log_warn};
use crate::holder::limits::{RELEASE_TIMEOUT, RequestLimits};
use crate::holder::release::release_until;
use crate::holder::request::RepeatedRequest;
use crate::holder::retry::timed_out;
use crate::model::{Key, LevelId, Released, WAITER_TTL};
use crate::os::clock::BootInstant;
use crate::os::mutex::lock;
use crate::store::{Cx, ErrorKind, Query, Store, StoreError};

/// The timeout of the release when a signal or an error has ended the wait.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(400);

/// After a release that took longer, the rest of the second is needed for the note of the refusal.
const QUICK_RELEASE: Duration = Duration::from_millis(100);

/// A wait that has ended, and may have left a request in the store.
#[must_use]
pub(crate) struct Ended<F = Infallible> {
    pub(crate) wait: Arc<Mutex<Wait<F>>>,
    pub(crate) end: End,
}

impl<F> Ended<F> {
    /// Returns whether the run is over, and should release its other leases before [`Self::conclude`].
    ///
    /// After a signal little time is left, and the release of an unused lease may take long.
    pub(crate) fn is_urgent(&self) -> bool {
        match self.end {
            End::Signal(_) => true,
            End::Failed(_) => lock(&self.wait).state.may_hold_key(),
            End::Answered | End::GaveUp | End::InDoubt(_) => false,
        }
    }

    /// Takes back what the wait has left in the store, and returns its result. `limit` gets what the wait has used of it.
    pub(crate) fn conclude(self, limit: &mut WaitLimit) -> Result<Answer<F>, StoreError> {
        let mut wait = lock(&self.wait);
        *limit = wait.state.limit;
        let mut level = wait.level.take().filter(|_| wait.has_asked || wait.state.is_pending());
        let (store, mut answer) = (Arc::clone(&wait.store), wait.answer.take());
        if let Some(Answer::Granted(lease) | Answer::Entered(lease, _)) = &mut answer {
            lease.request_ttl = lease.ttl.min(limit.timeouts.release);
            store.connections().limit_transactions(lease.request_ttl);
        }
        let (mut taken, taken_at) = (std::mem::take(&mut wait.taken), wait.taken_at);
        let (was_taken, confirmed_at) = (wait.state.was_taken, wait.state.confirmed_at);
        let may_hold_key = wait.state.may_hold_key() && !matches!(self.end, End::Signal(_));
        drop(wait);
        for key in &mut taken {
            key.now = key.now.after(BootInstant::now().since(taken_at));
        }
        match (&self.end, answer) {
            (End::Answered, answer) => return Ok(answer.expect("an answer has ended the wait")),
            (_, Some(Answer::Granted(lease) | Answer::Entered(lease, _))) => {
                level = None;
                if let Err(error) = lease.end(None, false) {
                    log_warn!(NotReleased, "cannot release '{}', which was granted too late: {error}", lease.key());
                }
            }
            _ => {}
        }
        let leave = |timeout| {
            let (key, level) = level.as_ref()?;
            if may_hold_key {
                return Some((key, give_back(&store, key, *level, limit.timeouts.store)));
            }
            Some((key, leave_queue(&store, key, *level, timeout)))
        };
        match self.end {
            End::Signal(signal) => {
                if let Some((key, Err(error))) = leave(LEAVE_TIMEOUT).filter(|_| was_taken) {
                    let remedy = "the store removes this waiter by itself";
                    log_warn!(NotReleased, "cannot leave the queue of '{key}': {error}; {remedy}");
                }
                Ok(Answer::Signal(signal))
            }
            End::Failed(error) => {
                // The caller needs the error that has ended the wait, and not that of the release.
                leave(LEAVE_TIMEOUT.min(limit.spare_time()));
                Err(error)
            }
            End::InDoubt(error) => {
                // A waiter in a queue knows only its level.
                let queued = level.iter().map(|(key, _)| key).filter(|_| taken.is_empty());
                let keys: Vec<&Key> = taken.iter().map(|taken| &taken.key).chain(queued).collect();
                let still_taken = read_if_taken(&*store, limit.last_requests(), &keys);
                leave(LEAVE_TIMEOUT.min(limit.spare_time()));
                still_taken.map(Answer::Busy).ok_or(error)
            }
            End::GaveUp | End::Answered => {
                let began = BootInstant::now();
                let left = leave(RELEASE_TIMEOUT.min(limit.spare_time()));
                let last_read = lock(&self.wait).last_read.take();
                if last_read.is_none() && limit.needs_fresh_answer(confirmed_at, began) {
                    check_alive(&store, left.as_ref().map(|(_, released)| released), &taken, limit)?;
                }
                let Some((key, released)) = left else { return Ok(Answer::Busy(taken)) };
                let is_slow = BootInstant::now().since(began) > QUICK_RELEASE;
                let seen = match (released, last_read) {
                    (Err(error), _) if !error.is_temporary() => Err(error),
                    (_, Some(seen)) if is_slow => Ok(seen),
                    (released, earlier) => {
                        let read = released.and_then(|_| TakenKey::read(&*store, limit.last_requests(), key));
                        // One quick answer does not show that the store has become fast.
                        read.or_else(|error| earlier.filter(|_| error.is_temporary()).ok_or(error))
                    }
                };
                match seen {
                    Ok(seen) => {
                        taken.retain(|other| other.key != seen.key);
                        taken.push(seen);
                    }
                    // The holders stay unknown. The store removes the waiter by itself.
                    Err(error) if error.is_temporary() => log_info!(Retry, "{error}"),
                    Err(error) => return Err(error),
                }
                Ok(Answer::Busy(taken))
            }
        }
    }
}

/// Fails unless the store itself still answers. A waiter in a queue learns that from its `release`, and others from a read.
fn check_alive(
    store: &Arc<dyn Store>,
    release: Option<&Result<Released, StoreError>>,
    taken: &[TakenKey],
    limit: &WaitLimit,
) -> Result<(), StoreError> {
    let error = match (release, taken.first()) {
        (Some(release), _) => release.clone().err(),
        (None, Some(taken)) => read_head(store, &taken.key, RELEASE_TIMEOUT.min(limit.spare_time())).err(),
        (None, None) => None,
    };
    // A lost race or a locked table shows a store at work. A refusal for lack of room may come from a proxy without a server.
    let doubt = error.filter(|error| error.kind != ErrorKind::Contended && !error.is_blocked());
    doubt.map_or(Ok(()), |error| Err(timed_out(&error, limit.timeouts.wait.unwrap_or_default())))
}

/// Reads a key within `timeout`. A hedge follows soon, because a firewall may have forgotten the idle connections.
fn read_head(store: &Arc<dyn Store>, key: &Key, timeout: Duration) -> Result<(), StoreError> {
    let limits = RequestLimits { overdue: timeout / 4, slow: timeout, ..last_limits(timeout) };
    let (key, end) = (key.clone(), BootInstant::now().after(timeout));
    // Each try may last until the end.
    let try_once = move |store: &dyn Store, cx: Cx| {
        store.read_one(Cx { timeout: None, deadline: Some(end), ..cx }, Query::Head(&key))
    };
    RepeatedRequest { store, limits, deadline: &|| end, renews: None }.send(try_once).map(drop)
}

/// Reads these keys. Returns `None` unless the store answers that each of them has a holder.
fn read_if_taken(store: &dyn Store, cx: Cx, keys: &[&Key]) -> Option<Vec<TakenKey>> {
    let read = |key: &&Key| TakenKey::read(store, cx, key).ok().filter(|taken| !taken.holders.is_empty());
    keys.iter().map(read).collect()
}

/// Removes a waiter that gives up from the queue. Only a store that does not answer gets the whole `timeout`.
fn leave_queue(store: &Arc<dyn Store>, key: &Key, level: LevelId, timeout: Duration) -> Result<Released, StoreError> {
    let limits = RequestLimits {
        overdue: LEAVE_TIME,
        slow: LEAVE_TIME,
        crowded: timeout.min(LEAVE_TIME),
        // A waiter that stays in the queue delays the others. A caller in a hurry cannot help that.
        contended: if timeout >= RELEASE_TIMEOUT { WAITER_TTL } else { timeout },
        ..last_limits(timeout)
    };
    release_until(store, key, level, None, limits)
}

/// Releases a lease that a request without an answer may have got. It would block the key for its whole ttl.
///
/// The store was too slow for that request, so it gets `timeout` again, and no hedge that could defeat the release.
fn give_back(store: &Arc<dyn Store>, key: &Key, level: LevelId, timeout: Duration) -> Result<Released, StoreError> {
    let limits = RequestLimits { overdue: timeout, slow: timeout, contended: timeout, ..last_limits(timeout) };
    release_until(store, key, level, None, limits).inspect_err(|error| {
        let doubt = "which a request without an answer may have got";
        log_warn!(NotReleased, "cannot release '{key}', {doubt}: {error}; see 'dlock status'");
    })
}

/// Returns the limits of a request after a wait. Hundreds of waiters may leave at once, so they open no connections for a last
/// chance.
fn last_limits(timeout: Duration) -> RequestLimits {
    RequestLimits { failover_window: Duration::ZERO, ..RequestLimits::brief(WAITER_TTL, timeout, timeout) }
}
