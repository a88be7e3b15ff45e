//! Requests a key, and remembers the place of a waiter in the queue.

use std::time::Duration;

use super::arguments::{self, sign_of_life_ttl};
use super::error::RequestError;
use super::reply::{AcquireReply, Reply, ScriptReply};
use super::wait::QueuePosition;
use super::{RedisStore, lock};
use crate::model::{AcquireRequest, Decision, Key, WaitMode};
use crate::os::clock::BootInstant;
use crate::store::StoreError;

/// The first time limit for a waiter's request if another server may take over.
///
/// A waiter that hangs on a frozen server would miss the offer of the new one. The limit grows if the servers are slow.
pub(super) const WAITER_TIMEOUT: Duration = Duration::from_secs(1);

impl RedisStore {
    /// Sends a request to acquire a key.
    pub(super) fn request_key(
        &self,
        key: &Key,
        request: &AcquireRequest,
        within: Duration,
    ) -> Result<ScriptReply, RequestError> {
        let args = arguments::acquire(request, self.voter_stamp.as_deref());
        self.run_script_for(Some(request.level), self.address.replicas, key, "acquire", &[&args], within)
    }

    /// Requests a key from a server that is no voter.
    pub(super) fn request_alone(
        &self,
        key: &Key,
        request: &AcquireRequest,
        within: Duration,
    ) -> Result<Decision, StoreError> {
        let waits = request.wait_mode != WaitMode::None && self.router.has_failover();
        let (sent, limit) = (BootInstant::now(), *lock(&self.waiter_timeout));
        let reply = self.request_key(key, request, if waits { within.min(limit) } else { within });
        let heard = BootInstant::now();
        *lock(&self.waiter_timeout) = match &reply {
            Ok(_) => WAITER_TIMEOUT.max(heard.since(sent) * 2),
            Err(failure) if failure.is_timeout() => within.min(limit).max(WAITER_TIMEOUT) * 3 / 2,
            Err(_) => limit,
        };
        let read = |reply: &Reply| Ok(self.record_answer(request, reply.acquire_result()?, heard));
        reply.and_then(|reply| reply.read(read)).map_err(|failure| self.store_error(failure))
    }

    /// Stores the clock and the queue position of an answer that arrived at `heard`, and returns its result.
    pub(super) fn record_answer(
        &self,
        request: &AcquireRequest,
        AcquireReply { answer, clock, queued }: AcquireReply,
        heard: BootInstant,
    ) -> Decision {
        self.store_clock(clock);
        let mut positions = lock(&self.positions);
        match queued {
            Some(queued) => positions.insert(
                request.level,
                QueuePosition::new(queued, heard, sign_of_life_ttl(request), self.overdue_grace(request.level)),
            ),
            None => positions.remove(&request.level),
        };
        answer
    }
}
