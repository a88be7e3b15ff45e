//! Sends the tries of a holder's request, as [`Tries`] decides.

use std::sync::Arc;
use std::time::Duration;

use super::limits::{RequestLimits, release_time};
use super::retry::gave_up_on;
use super::tries::{MIN_TIMEOUT, Role, Step, Tries};
use crate::codes::log_info;
use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::os::tasks::Tasks;
use crate::store::{Cx, ErrorKind, Hedges, Store, StoreError};

/// A request that may be repeated.
pub(super) struct RepeatedRequest<'a> {
    pub(super) store: &'a Arc<dyn Store>,
    pub(super) limits: RequestLimits,
    /// Returns when the request has to end, even if its limits leave more time.
    pub(super) deadline: &'a dyn Fn() -> BootInstant,
    /// The key of a renewal, whose failed tries are logged.
    pub(super) renews: Option<&'a Key>,
}

/// Sends a request that a lease with this `ttl` can do without. The store gets `timeout`, and a slow one at least the time of a
/// release.
pub(crate) fn send_briefly<T: Send + 'static>(
    store: &Arc<dyn Store>,
    ttl: Duration,
    timeout: Duration,
    try_once: impl Fn(&dyn Store, Cx) -> Result<T, StoreError> + Send + Sync + 'static,
) -> Result<T, StoreError> {
    let limits = RequestLimits::brief(ttl, timeout.max(release_time(ttl)), timeout);
    send_within(store, limits, try_once).map_err(|error| gave_up_on(error, timeout))
}

/// Sends a request until it is answered, or its `limits` are over.
pub(crate) fn send_within<T: Send + 'static>(
    store: &Arc<dyn Store>,
    limits: RequestLimits,
    try_once: impl Fn(&dyn Store, Cx) -> Result<T, StoreError> + Send + Sync + 'static,
) -> Result<T, StoreError> {
    let deadline = &|| BootInstant::since_boot(Duration::MAX);
    RepeatedRequest { store, limits, deadline, renews: None }.send(try_once).map(|reply| reply.answer)
}

/// The first answer to a request.
pub(super) struct Reply<T> {
    pub(super) answer: T,
    /// When its try was sent.
    pub(super) sent: BootInstant,
    /// Whether it took so long that the server may have been frozen, and replaced meanwhile.
    pub(super) is_late: bool,
    /// Why the tries before it had no answer. It tells whether one of them may have had an effect.
    pub(super) earlier: Option<StoreError>,
}

/// A try that has ended.
struct Ended<T> {
    sent: BootInstant,
    until: BootInstant,
    role: Role,
    result: Result<T, StoreError>,
}

/// The errors of the tries so far.
#[derive(Default)]
struct Errors {
    /// The error of the newest try that has told something about the store, and when that was sent.
    cause: Option<(BootInstant, StoreError)>,
    maybe_done: bool,
}

impl RepeatedRequest<'_> {
    /// Sends tries until one is answered or the time is over.
    pub(super) fn send<T: Send + 'static>(
        &self,
        try_once: impl Fn(&dyn Store, Cx) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Result<Reply<T>, StoreError> {
        let hedges = Arc::new(Hedges::new(self.limits.slow, self.renews.is_some()));
        let reply = self.send_tries(&hedges, try_once);
        hedges.abandon();
        reply
    }

    fn send_tries<T: Send + 'static>(
        &self,
        hedges: &Arc<Hedges>,
        try_once: impl Fn(&dyn Store, Cx) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Result<Reply<T>, StoreError> {
        let try_once = Arc::new(try_once);
        let began = BootInstant::now();
        let has_connections = self.store.capabilities().needs_heartbeat;
        let mut tries = Tries::new(self.limits, began);
        let tasks = Tasks::new();
        let mut errors = Errors::default();
        loop {
            let wake = match tries.step(BootInstant::now(), (self.deadline)(), self.store.connections().retry_after()) {
                Step::Send { until, role } => {
                    if role != Role::Alone {
                        self.log(&self.silence());
                        self.store.connections().reconnect_elsewhere();
                    }
                    let run = |until: BootInstant, is_short_hedge| {
                        let (store, try_once, hedges) =
                            (Arc::clone(self.store), Arc::clone(&try_once), Arc::clone(hedges));
                        let sent = BootInstant::now();
                        move || {
                            let cx = Cx { hedges: Some(&hedges), is_short_hedge, ..Cx::within(until.left()) };
                            let result = try_once(&*store, cx);
                            Ended { sent, until, role, result }
                        }
                    };
                    // Without a thread, the try ends when it is overdue.
                    if !has_connections || tasks.start("request", run(until, role == Role::ShortHedge)).is_err() {
                        tasks.add(run(until.min(BootInstant::now().after(self.limits.overdue)), false)());
                    }
                    BootInstant::now()
                }
                Step::Wait(wake) => wake,
                Step::GiveUp => return Err(self.error(errors, &tries).unwrap_or_else(|| self.silence())),
            };
            let Some(Ended { sent, until, role, result }) = tasks.next(wake) else { continue };
            let error = match result {
                Ok(answer) => {
                    tries.close();
                    // A server that continues after a freeze may answer the newest try first.
                    let waits_since = if tries.has_open() { began } else { sent };
                    let took = BootInstant::now().since(waits_since);
                    let is_late = has_connections && took > self.limits.overdue.max(self.limits.latency);
                    if is_late {
                        self.store.connections().reconnect();
                    }
                    return Ok(Reply { answer, sent, is_late, earlier: self.error(errors, &tries) });
                }
                Err(error) => error,
            };
            let is_timeout = error.kind == ErrorKind::Unreachable && until.left() < MIN_TIMEOUT;
            if is_timeout {
                tries.close();
            } else {
                self.log(&error);
                let kind = if error.is_unknown() { ErrorKind::Unreachable } else { error.kind };
                let kind = if self.store.connections().retry_after().is_zero() { kind } else { ErrorKind::Crowded };
                tries.note_error(BootInstant::now(), (self.deadline)(), role, kind);
            }
            // A timeout says nothing about a store that has given a reason before, or if the try had little time.
            let has_reason = errors.cause.as_ref().is_some_and(|(_, cause)| cause.kind != ErrorKind::Unreachable);
            let is_vain = is_timeout && (has_reason || until.since(sent) <= self.limits.failover_window);
            // A lost race may be one against another try.
            let says_nothing = is_vain || error.kind == ErrorKind::Contended;
            errors.add(sent, error, says_nothing);
        }
    }

    /// Returns what the caller has to know of the tries without an answer, or `None` if there are none.
    fn error(&self, errors: Errors, tries: &Tries) -> Option<StoreError> {
        let cause = errors.cause.map(|(_, error)| error).or_else(|| tries.has_open().then(|| self.silence()))?;
        Some(StoreError { maybe_done: errors.maybe_done || tries.has_open(), ..cause })
    }

    /// Returns the error for a try that is still open.
    fn silence(&self) -> StoreError {
        let message = match self.store.connections().explain_silence() {
            Some(message) => message,
            None => format!("{}: it did not answer in time", self.store.describe()),
        };
        StoreError::new(ErrorKind::Unreachable, message)
    }

    fn log(&self, error: &StoreError) {
        if let Some(key) = self.renews {
            log_info!(RenewalFailed, "cannot renew '{key}': {error}; trying again");
        }
    }
}

impl Errors {
    /// Adds the error of a try. One that `says_nothing` is the cause only as long as there is no other.
    fn add(&mut self, sent: BootInstant, error: StoreError, says_nothing: bool) {
        self.maybe_done |= error.maybe_done && error.is_temporary();
        let rank = if says_nothing { BootInstant::since_boot(Duration::ZERO) } else { sent };
        if self.cause.as_ref().is_none_or(|(newest, _)| rank > *newest) {
            self.cause = Some((rank, error));
        }
    }
}
