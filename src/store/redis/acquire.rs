//! Requests a key, and remembers the place of a waiter in the queue.

use std::time::Duration;

use super::arguments::{self, sign_of_life_ttl};
use super::error::RequestError;
use super::reply::{AcquireReply, Reply, ScriptReply};
use super::wait::{self, QueuePosition};
use super::{RedisStore, lock};
use crate::clock::BootInstant;
use crate::model::{AcquireRequest, AcquireResult, Key, WaitMode};
use crate::store::StoreError;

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

    /// Requests a key from a server that is no voter. `conclude` gets the result with the reply that has given it.
    pub(super) fn request_alone<T>(
        &self,
        key: &Key,
        request: &AcquireRequest,
        within: Duration,
        conclude: impl Fn(&Reply, AcquireResult) -> Result<T, RequestError>,
    ) -> Result<T, StoreError> {
        let waits = request.patience != WaitMode::None && self.router.has_failover();
        let reply = self.request_key(key, request, if waits { within.min(wait::ATTEMPT_TIMEOUT) } else { within });
        let heard = BootInstant::now();
        let read = |reply: &Reply| conclude(reply, self.record_answer(request, reply.acquire_result()?, heard));
        reply.and_then(|reply| reply.read(read)).map_err(|failure| self.store_error(failure))
    }

    /// Stores the clock and the queue position of an answer that arrived at `heard`, and returns its result.
    pub(super) fn record_answer(
        &self,
        request: &AcquireRequest,
        AcquireReply { answer, clock, queued }: AcquireReply,
        heard: BootInstant,
    ) -> AcquireResult {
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
