//! Requests a key once, and makes sure that a granted lease can be used.

use std::sync::Arc;
use std::time::Duration;

use crate::codes::log_info;
use crate::events::joint_deadline::LeaseNumber;
use crate::holder::{Lease, pauses};
use crate::model::{AcquireRequest, Decision, Grant, Key, Refusal, Renewed};
use crate::os::clock::{BootInstant, Deadline};
use crate::store::{Cx, Store, StoreError};

/// Sends acquire requests for one level of a lease.
pub(super) struct Requester {
    pub(super) store: Arc<dyn Store>,
    pub(super) key: Key,
    pub(super) request: AcquireRequest,
    /// When the oldest request without a definite answer was sent.
    ///
    /// That request may have acquired the lease, so the TTL counts from this time.
    unanswered_since: Option<BootInstant>,
    /// When the first request was sent that has failed. It may have acquired the lease although later ones were queued.
    failed_since: Option<BootInstant>,
}

impl Requester {
    pub(super) fn new(store: Arc<dyn Store>, key: Key, request: AcquireRequest) -> Self {
        Self { store, key, request, unanswered_since: None, failed_since: None }
    }

    /// Requests the key once. Returns the decision, and the time from which the ttl of a grant counts.
    ///
    /// If the answer to a successful request arrives late, the lease is renewed before it is used. If it has expired by
    /// then, the key is requested again.
    pub(super) fn acquire(&mut self, timeout: Duration) -> Result<(Decision, BootInstant), StoreError> {
        let (store, key, request) = (&*self.store, &self.key, &self.request);
        let ttl = request.ttl.unwrap_or_default();
        // A grant that is given back would change the fence.
        if request.if_fence.is_some() && self.unanswered_since.is_none() {
            pauses::apply(store, Cx::default(), key, None)?;
        }
        loop {
            // This is kept until there is a definite answer. A store that retries reports only its last try, and a
            // delayed request may still arrive while this process is queued.
            let called = BootInstant::now();
            let mut sent = *self.unanswered_since.get_or_insert(called);
            let decision = store.acquire(Cx::within(timeout), key, request);
            if decision.is_err() {
                self.failed_since.get_or_insert(called);
            }
            let mut decision = decision?;
            let Decision::Granted { grant, .. } = &mut decision else { return Ok((decision, sent)) };
            if pauses::heed(store, key, request, grant)? {
                continue;
            }
            if request.level == request.lease {
                // No request was granted while this one was queued. The store measures that time from its first request.
                let queued_until = sent.after_elsewhere(grant.waited).min(self.failed_since.unwrap_or(called));
                sent = sent.max(queued_until);
            }
            if !self.needs_renewal() || BootInstant::now().since(sent) <= ttl / 4 {
                return Ok((decision, sent));
            }
            let sent = BootInstant::now();
            let renewed = store.renew(Cx::within(timeout), key, request.level, ttl)?.result;
            self.unanswered_since = None;
            match renewed {
                Renewed::Until(_) => return Ok((decision, sent)),
                Renewed::Revoked => {
                    // The lease was revoked before its holder knew of it. The level is not requested again, because a
                    // delayed release of it could end the new lease.
                    store.release(Cx::within(timeout), key, request.level, None)?;
                    return Ok((Decision::Refused(Refusal::Lost), sent));
                }
                Renewed::NotYours => {}
            }
        }
    }

    /// Returns whether a granted lease expires unless it is renewed.
    fn needs_renewal(&self) -> bool {
        self.store.capabilities().needs_heartbeat || !self.request.attended
    }

    /// Returns the lease of a grant whose ttl counts from `sent`.
    pub(super) fn lease(&self, grant: Grant, slot: Option<u32>, sent: BootInstant) -> Lease {
        let ttl = self.request.ttl.unwrap_or_default();
        Lease {
            store: Arc::clone(&self.store),
            key: self.key.clone(),
            id: self.request.lease,
            level: self.request.level,
            number: LeaseNumber::unique(),
            ttl,
            grant,
            slot,
            deadline: self.needs_renewal().then(|| Deadline::of_lease(sent, ttl)),
            state: Arc::default(),
            owner_renewal: None,
        }
    }

    /// Releases a level that was refused. If that fails, the store removes what is left of it by itself.
    pub(super) fn take_back(&self, timeout: Duration) {
        if let Err(error) = self.store.release(Cx::within(timeout), &self.key, self.request.level, None) {
            log_info!(NotReleased, "cannot take back the request for '{}': {error}", self.key);
        }
    }
}
