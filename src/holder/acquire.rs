//! Requests a key and waits in its queue.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::requester::{DatedResult, Requester, needs_renewal};
use super::{
    Acquired, Lease, LeaseSet, MAX_BACKOFF, RELEASE_TIMEOUT, REQUEST_TIMEOUT, Timeouts, WaitProgress, backoff,
    backoff_after_refusals, release, timed_out,
};
use crate::clock::{BootInstant, Deadline, jitter};
use crate::event::Event;
use crate::event_loop::{EventLoop, EventSender, Woken};
use crate::joint_deadline::LeaseNumber;
use crate::message_code::{log_info, log_warn};
use crate::model::{AcquireRequest, AcquireResult, Key, WaitMode};
use crate::signal;
use crate::stdio::StdioWatch;
use crate::store::{ErrorKind, Store, StoreError};
use crate::sys;

/// The timeout of the first request. dlock does not react to signals while that request is pending.
const FIRST_TIMEOUT: Duration = Duration::from_millis(800);

/// The timeout of a release request when a signal or an error ends the wait. A pending acquire request gets the same time
/// before that.
///
/// A wait that timed out has [`RELEASE_TIMEOUT`] instead: a distant or busy store needs it, and a waiter that stays in the
/// queue delays the others.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(400);

/// The minimum timeout of a request.
///
/// If less time is left, dlock sends no further request. The error of a request that was cut short says nothing about
/// the store.
const MIN_TIMEOUT: Duration = Duration::from_millis(200);

/// How many times as long as an unreachable store dlock tries one that has no connection left.
///
/// Other waiters use the connections. They disconnect when they have had the key.
const CROWDED_FACTOR: u32 = 30;

/// The longest delay before the second request to such a store, and before later ones. It doubles each time, because each
/// attempt costs the store about as much as a hand-over.
const CROWDED_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(16));

/// How many times longer than `--store-timeout` dlock tries a store that does not answer after it had too many clients.
///
/// It may still be busy with them.
const BUSY_FACTOR: u32 = 6;

/// How long to try a store that does not serve this process.
#[derive(Clone, Copy)]
struct StoreLimits {
    /// The time to retry an unreachable store.
    store: Duration,
    /// The end of the time that the user wants to wait for the key.
    wait: Option<BootInstant>,
}

/// The state that the main thread shares with the thread that waits for the key.
#[derive(Default)]
struct SharedWait {
    state: Mutex<WaitState>,
    /// Notified when a request is no longer pending.
    request_done: Condvar,
}

#[derive(Default)]
struct WaitState {
    /// The main thread no longer needs the result.
    cancelled: bool,
    /// A request was sent and not answered yet.
    request_pending: bool,
    /// The last answer of the store was that this process is queued.
    queued: bool,
    /// The number of waiters ahead in the queue, as of the last answer that told it.
    ahead: Option<usize>,
    /// The error of the request that was sent before the waiting thread started.
    first_error: Option<StoreError>,
    result: Option<DatedResult>,
}

impl WaitState {
    fn set_queued(&mut self, ahead: usize) {
        (self.queued, self.ahead) = (true, Some(ahead));
    }
}

impl SharedWait {
    fn lock(&self) -> MutexGuard<'_, WaitState> {
        // Every update is a single step, so the state is valid even if a thread panicked while it had the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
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
    let store = &Arc::clone(held.store());
    let started = BootInstant::now();
    // The streams may lose their other ends during the first request.
    let mut stdio = StdioWatch::new();
    let mut requester = Requester { store: &**store, key, request, unanswered_since: None, failed_since: None };
    let first = requester.acquire(FIRST_TIMEOUT.min(timeouts.store));
    let wait = Arc::new(SharedWait::default());
    let unreachable_since = match &first {
        Ok((AcquireResult::Queued(ahead), _)) => {
            wait.lock().set_queued(*ahead);
            None
        }
        Err(error) if error.is_temporary() => {
            log_info!(Retry, "{error}; trying again");
            wait.lock().first_error = Some(error.clone());
            Some(started)
        }
        Err(error) if error.maybe_done => return finish_wait(store, key, request, first),
        _ => return to_acquired(store, key, request, first),
    };
    let limits = StoreLimits { store: timeouts.store, wait: timeouts.wait.map(|timeout| started.after(timeout)) };
    spawn_waiter(&requester, store, limits, unreachable_since, &wait, events.sender())?;
    let mut progress = None;
    let mut wait_until = timeouts.wait.map(|timeout| started.after(timeout));
    loop {
        // Progress needs a connection of its own. It starts after the request is queued, so that it cannot take the last
        // free connection of the server from the waiter.
        if progress.is_none() && wait.lock().queued {
            progress = start_wait();
            if progress.is_none() {
                wait_until = Some(started);
            }
        }
        let limit = wait_until.filter(|until| wait.lock().queued || !until.left().is_zero());
        let mut woken = events.wait(&stdio.connected(), limit);
        if let Woken::Ready(index) = woken {
            stdio.lose(index);
            if stdio.is_abandoned() {
                woken = Woken::Event(Event::Signal(Signal::SIGHUP));
            }
        }
        match woken {
            Woken::Event(Event::Waited) => {
                let mut state = wait.lock();
                let result = state.result.take();
                drop(state);
                if let Some(result) = result {
                    return finish_wait(store, key, request, result);
                }
                if held.is_paused() {
                    wait_until = Some(started);
                }
            }
            Woken::Event(Event::Signal(signal @ (Signal::SIGWINCH | Signal::SIGCONT | Signal::SIGTSTP))) => {
                if let Some(progress) = &mut progress {
                    progress.hear(signal);
                }
                if signal == Signal::SIGTSTP {
                    sys::stop();
                }
            }
            Woken::Event(Event::Signal(signal)) => {
                // The result does not matter: the release below also returns a key that was just granted.
                drop(cancel(&wait, LEAVE_TIMEOUT));
                let released = release(&**store, key, request.level, None, LEAVE_TIMEOUT);
                if let Err(error) = released
                    && wait.lock().ahead.is_some()
                {
                    log_warn!(
                        NotReleased,
                        "cannot leave the queue of '{key}': {error}; the store removes this waiter by itself"
                    );
                }
                return Ok(Acquired::Signal(signal));
            }
            Woken::Event(event) => {
                held.apply(&event);
                if held.lost().is_some() {
                    wait_until = Some(started);
                }
            }
            Woken::Ready(_) => {}
            Woken::Due if !wait.lock().queued => {}
            Woken::Due => {
                if let Some(result) = cancel(&wait, RELEASE_TIMEOUT) {
                    return finish_wait(store, key, request, result);
                }
                return leave_busy_key(&**store, key, request, wait.lock().ahead.unwrap_or_default());
            }
        }
    }
}

/// Leaves the queue after the wait timed out, and returns the current holders.
///
/// If the store cannot be reached, the holders are unknown. The store then removes the waiter by itself.
fn leave_busy_key(
    store: &dyn Store,
    key: &Key,
    request: &AcquireRequest,
    ahead: usize,
) -> Result<Acquired, StoreError> {
    let released = release(store, key, request.level, None, RELEASE_TIMEOUT);
    match released.and_then(|_| store.inspect_head(key)) {
        Err(error) if error.is_temporary() => {
            log_info!(Retry, "{error}");
            Ok(Acquired::Busy(Vec::new(), ahead))
        }
        record => {
            Ok(record?
                .map_or(Acquired::Busy(Vec::new(), 0), |record| Acquired::Busy(record.holders, record.queue.len())))
        }
    }
}

/// Starts the thread that waits for the key. It sends [`Event::Waited`] when there is news in `wait`.
fn spawn_waiter(
    requester: &Requester,
    store: &Arc<dyn Store>,
    limits: StoreLimits,
    unreachable_since: Option<BootInstant>,
    wait: &Arc<SharedWait>,
    events: EventSender,
) -> Result<(), StoreError> {
    let (key, request) = (requester.key.clone(), requester.request.clone());
    let (unanswered_since, failed_since) = (requester.unanswered_since, requester.failed_since);
    let (store, wait) = (Arc::clone(store), Arc::clone(wait));
    let run = move || {
        let notify = || events.send(Event::Waited);
        let requester = Requester { store: &*store, key: &key, request: &request, unanswered_since, failed_since };
        wait_for_key(requester, limits, unreachable_since, &wait, &notify);
        notify();
    };
    let spawned = signal::with_signals_blocked(|| thread::Builder::new().name("line".into()).spawn(run));
    spawned.map(drop).map_err(|error| StoreError::new(ErrorKind::Os, format!("cannot start a thread: {error}")))
}

/// Requests the key each time it may be free, until there is a final result or the wait is cancelled.
///
/// Calls `notify` when an unreachable store answers again.
fn wait_for_key(
    mut requester: Requester,
    limits: StoreLimits,
    mut unreachable_since: Option<BootInstant>,
    wait: &SharedWait,
    notify: &dyn Fn(),
) {
    let store_timeout = limits.store;
    let mut was_queued = wait.lock().queued;
    // An acquire request may succeed although the store refuses to notify this process.
    let (mut refused_since, mut refusals) = (None, 0);
    let mut last_error = wait.lock().first_error.take();
    let (mut crowded_since, mut crowded_backoff) = (None, CROWDED_BACKOFF.0);
    let is_over = |since: BootInstant| since.after(store_timeout).left().is_zero();
    let left =
        |since: BootInstant, is_busy: bool| since.after(store_timeout * if is_busy { BUSY_FACTOR } else { 1 }).left();
    // A store that has queued this process and now refuses it may have new credentials, which reach this host later.
    let may_pass =
        |error: &StoreError, was_queued| error.is_temporary() || error.kind() == ErrorKind::Refused && was_queued;
    loop {
        if unreachable_since.is_none() {
            let asleep_since = BootInstant::now();
            let woken = requester.await_turn();
            // After a long sleep, the time for refusals starts again.
            if BootInstant::now().since(asleep_since) > store_timeout {
                refused_since = None;
            }
            match woken {
                Ok(()) => refused_since = None,
                Err(error)
                    if may_pass(&error, was_queued)
                        && (error.is_temporary() || !is_over(*refused_since.get_or_insert_with(BootInstant::now))) =>
                {
                    log_info!(Retry, "{error}; trying again");
                    unreachable_since = Some(BootInstant::now());
                    wait.lock().queued = false;
                }
                Err(error) => {
                    wait.lock().result = Some(Err(error));
                    return;
                }
            }
        }
        let time = unreachable_since.map_or(store_timeout, |since| left(since, crowded_since.is_some()));
        {
            let mut state = wait.lock();
            if state.cancelled {
                return;
            }
            state.request_pending = true;
        }
        let sent = BootInstant::now();
        let limit = request_timeout(time, was_queued || crowded_since.is_some());
        let result = requester.acquire(limit);
        let took = BootInstant::now().since(sent);
        // The last requests may have too little time for a distant store. Then an earlier error names the cause.
        let earlier_error = last_error.take().filter(|_| limit < REQUEST_TIMEOUT && took > limit * 9 / 10);
        let mut state = wait.lock();
        state.request_pending = false;
        wait.request_done.notify_all();
        match result {
            Ok((AcquireResult::Queued(ahead), _)) => {
                was_queued = true;
                (crowded_since, refusals) = (None, 0);
                state.set_queued(ahead);
                drop(state);
                if unreachable_since.take().is_some() {
                    notify();
                    // The error that interrupted the wait may occur again at once.
                    backoff(MAX_BACKOFF);
                }
            }
            Err(error) if may_pass(&error, was_queued) => {
                state.queued = false;
                drop(state);
                if error.kind() == ErrorKind::Contended {
                    // The store answers, so the time for an unreachable store starts again.
                    unreachable_since = Some(BootInstant::now());
                    continue;
                }
                if error.kind() == ErrorKind::Crowded && requester.request.patience != WaitMode::None {
                    let since: BootInstant = *crowded_since.get_or_insert_with(BootInstant::now);
                    let until = since.after(store_timeout * CROWDED_FACTOR);
                    if !limits.wait.unwrap_or(until).left().is_zero() {
                        unreachable_since = Some(BootInstant::now());
                        // The slower the store is, the less often its clients ask. That leaves it to the holders.
                        let pause = crowded_backoff.max(took * 8).min(CROWDED_BACKOFF.1);
                        backoff(pause.min(store_timeout));
                        crowded_backoff = CROWDED_BACKOFF.1.min(pause * 2);
                        continue;
                    }
                }
                let since = *unreachable_since.get_or_insert_with(BootInstant::now);
                let is_busy = crowded_since.is_some() && error.kind() != ErrorKind::Crowded;
                let time = left(since, is_busy);
                let earlier_error = earlier_error.filter(|earlier| earlier.kind() == error.kind());
                let error = last_error.insert(earlier_error.unwrap_or(error));
                if time < MIN_TIMEOUT {
                    thread::sleep(time);
                    wait.lock().result = Some(Err(timed_out(error, time_tried(crowded_since, store_timeout))));
                    return;
                }
                refusals = if error.is_temporary() { 0 } else { refusals + 1 };
                let pause = if is_busy { crowded_backoff } else { backoff_after_refusals(refusals) };
                // The last request should be sent in time, without many others right before it.
                thread::sleep((pause / 2 + jitter(pause / 2)).min(time.saturating_sub(MIN_TIMEOUT)));
            }
            result => {
                state.result = Some(result);
                return;
            }
        }
    }
}

/// Returns for how long dlock has tried a store, which may have had no connection left since some time.
fn time_tried(crowded_since: Option<BootInstant>, store_timeout: Duration) -> Duration {
    let seconds = crowded_since.map_or(0, |since| BootInstant::now().since(since).as_secs());
    Duration::from_secs(seconds).max(store_timeout)
}

/// Returns the timeout of a request. `time` is how long dlock still tries the store.
fn request_timeout(time: Duration, has_answered: bool) -> Duration {
    // A store that has not answered yet may be busy with the connections of a crowd, and another one would cost it more. But
    // the request may also be lost.
    let limit = if has_answered { REQUEST_TIMEOUT } else { (time * 2 / 3).clamp(REQUEST_TIMEOUT, REQUEST_TIMEOUT * 2) };
    limit.min(time).max(MIN_TIMEOUT)
}

/// Cancels the wait and returns its result. A pending request has `timeout` to end.
///
/// Returns `None` if there is no result yet. The request may then still be in the queue.
fn cancel(wait: &SharedWait, timeout: Duration) -> Option<DatedResult> {
    let mut state = wait.lock();
    state.cancelled = true;
    // A pending request should reach the store before the release that takes it back.
    let waited = wait.request_done.wait_timeout_while(state, timeout, |state| state.request_pending);
    let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
    state.result.take()
}

/// Converts the result of a wait that has ended. After an error, the request is also taken back.
fn finish_wait(
    store: &Arc<dyn Store>,
    key: &Key,
    request: &AcquireRequest,
    result: DatedResult,
) -> Result<Acquired, StoreError> {
    if result.is_err() {
        // The store may still accept the release. Ignore its error: the caller needs the one that ended the wait.
        let _ = release(&**store, key, request.level, None, LEAVE_TIMEOUT);
    }
    to_acquired(store, key, request, result)
}

fn to_acquired(
    store: &Arc<dyn Store>,
    key: &Key,
    request: &AcquireRequest,
    result: DatedResult,
) -> Result<Acquired, StoreError> {
    let (result, sent) = result?;
    Ok(match result {
        AcquireResult::Granted(grant) => {
            let ttl = request.ttl.unwrap_or_default();
            let deadline = needs_renewal(&**store, request).then(|| Deadline::of_lease(sent, ttl));
            let (store, key) = (Arc::clone(store), key.clone());
            let (id, level, number) = (request.lease, request.level, LeaseNumber::unique());
            Acquired::Lease(Lease {
                store,
                key,
                id,
                level,
                number,
                ttl,
                grant,
                deadline,
                is_ending: Arc::default(),
                owner_renewal: None,
            })
        }
        AcquireResult::Busy(holders, waiting) => Acquired::Busy(holders, waiting),
        AcquireResult::Queued(ahead) => Acquired::Busy(Vec::new(), ahead),
        AcquireResult::Refused(refusal) => Acquired::Refused(refusal),
    })
}
