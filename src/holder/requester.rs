//! Requests a key once, and makes sure that a granted lease can be used.

use std::time::Duration;

use super::pauses;
use crate::clock::BootInstant;
use crate::model::{AcquireRequest, AcquireResult, Key, Refusal, Renewed};
use crate::store::{Store, StoreError, WaitFor};

/// The result of a request, and when the request was sent.
pub(super) type DatedResult = Result<(AcquireResult, BootInstant), StoreError>;

/// Sends acquire requests for one level of a lease.
pub(super) struct Requester<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) key: &'a Key,
    pub(super) request: &'a AcquireRequest,
    /// When the oldest request without a definite answer was sent.
    ///
    /// That request may have acquired the lease, so the TTL counts from this time.
    pub(super) unanswered_since: Option<BootInstant>,
    /// When the first request was sent that has failed. It may have acquired the lease although later ones were queued.
    pub(super) failed_since: Option<BootInstant>,
}

/// How often a waiter that ignores pauses repeats its request. Only that moves it ahead of those that a new pause keeps out.
const PAUSE_POLL: Duration = Duration::from_secs(1);

impl Requester<'_> {
    /// Sleeps until it is time to request the key again.
    pub(super) fn await_turn(&self) -> Result<(), StoreError> {
        let timeout = self.request.info.terms().ignore_pause.then_some(PAUSE_POLL);
        self.store.await_change(self.key, &WaitFor::Turn(self.request.level), timeout)
    }

    /// Requests the key once.
    ///
    /// If the answer to a successful request arrives late, the lease is renewed before it is used. If it has expired by
    /// then, the key is requested again.
    pub(super) fn acquire(&mut self, timeout: Duration) -> DatedResult {
        let ttl = self.request.ttl.unwrap_or_default();
        // A grant that is given back would change the fence.
        if self.request.if_fence.is_some() && self.unanswered_since.is_none() {
            pauses::apply(self.store, self.key, None)?;
        }
        loop {
            // This is kept until there is a definite answer. A store that retries reports only its last attempt, and a
            // delayed request may still arrive while this process is queued.
            let called = BootInstant::now();
            let mut sent = *self.unanswered_since.get_or_insert(called);
            let answer = self.store.acquire(self.key, self.request, timeout);
            if answer.is_err() {
                self.failed_since.get_or_insert(called);
            }
            let mut result = answer?;
            if pauses::heed(self.store, self.key, self.request, &mut result)? {
                continue;
            }
            if let AcquireResult::Granted(grant) = &result
                && self.request.level == self.request.lease
            {
                // No request was granted while this one was queued. The store measures that time from its first request.
                let queued_until = sent.after_elsewhere(grant.waited).min(self.failed_since.unwrap_or(called));
                sent = sent.max(queued_until);
            }
            let is_late = BootInstant::now().since(sent) > ttl / 4;
            if !matches!(result, AcquireResult::Granted(_)) || !needs_renewal(self.store, self.request) || !is_late {
                if !matches!(result, AcquireResult::Queued(_)) {
                    self.unanswered_since = None;
                }
                return Ok((result, sent));
            }
            let sent = BootInstant::now();
            let renewed = self.store.renew(self.key, self.request.level, ttl, timeout)?;
            self.unanswered_since = None;
            match renewed {
                Renewed::Until(_) => return Ok((result, sent)),
                Renewed::Revoked => {
                    // The lease was revoked before its holder knew of it. The level is not requested again, because a
                    // delayed release of it could end the new lease.
                    self.store.release(self.key, self.request.level, None, timeout)?;
                    return Ok((AcquireResult::Refused(Refusal::Lost), sent));
                }
                Renewed::NotYours => {}
            }
        }
    }
}

/// Returns whether a granted lease expires unless it is renewed.
pub(super) fn needs_renewal(store: &dyn Store, request: &AcquireRequest) -> bool {
    store.capabilities().beats || !request.attended
}
