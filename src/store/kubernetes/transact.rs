//! Replaces the Lease of a key, and slows down waiters if the server is far away or limits the requests.

use std::time::Duration;

use super::KubernetesBackend;
use super::api::Connection;
use super::error::{RequestError, ServerError};
use super::lease::Lease;
use crate::clock::{self, BootInstant, jitter};
use crate::model::{LevelId, LevelState, Record};
use crate::store::engine::{Backoff, Snapshot, Swapped, Transactions};
use crate::store::lock;

/// The size of a record, in bytes, beyond which no waiter joins it. Annotations have 256 KiB, and holders need some room.
const MAX_RECORD: usize = 224 << 10;

/// The pause of a holder after the status 429, and the longest one of any other client.
const THROTTLED_HOLDER: Duration = Duration::from_millis(100);
const THROTTLED_WAITER: Duration = Duration::from_secs(6);

/// How much longer a waiter counts as alive after the status 429, for each waiter. So they leave most writes to the holder.
const LIFE_PER_WAITER: Duration = Duration::from_secs(5);

/// What a process has learned from its writes.
#[derive(Default)]
pub(super) struct Pace {
    /// How long the last one took.
    latency: Duration,
    was_throttled: bool,
}

impl KubernetesBackend {
    /// Writes a record for the level `me`, on the condition that its Lease is as in `before`, or still missing.
    pub(super) fn replace(
        &self,
        connection: &mut Connection,
        before: &Snapshot<Lease>,
        after: &mut Record,
        me: Option<LevelId>,
        until: BootInstant,
    ) -> Result<Swapped<Lease>, RequestError> {
        if after.queue.len() > before.current.queue.len() && after.encode().len() > MAX_RECORD {
            return Err(RequestError::Server(ServerError::Full));
        }
        if let Some(LevelState::Waiting(place)) = me.map(|me| after.standing(me))
            && lock(&self.pace).was_throttled
        {
            let more = LIFE_PER_WAITER.saturating_mul(after.queue.len().try_into().unwrap_or(u32::MAX));
            after.queue[place].until = after.queue[place].until.map(|until| until.after(more));
        }
        let body = before.version.with_record(&self.api.address, &before.current, after, before.now).to_string();
        let (verb, rest) =
            before.version.name().map_or(("create", String::new()), |name| ("update", format!("/{name}")));
        let sent = BootInstant::now();
        let answer = self.api.send(connection, verb, &self.api.leases(&rest), body.as_bytes(), until)?;
        lock(&self.pace).latency = BootInstant::now().since(sent);
        match answer.code {
            409 => return Ok(Swapped::Lost),
            // The server takes the update of a deleted Lease for a creation, and may refuse that for a missing namespace.
            404 if verb == "update" => return Ok(Swapped::Lost),
            429 => {
                lock(&self.pace).was_throttled = true;
                let holds =
                    |record: &Record| me.is_some_and(|me| matches!(record.standing(me), LevelState::Holding { .. }));
                let is_holder = holds(&before.current) || holds(after);
                clock::sleep(if is_holder { THROTTLED_HOLDER } else { jitter(THROTTLED_WAITER) }.min(until.left()));
                if is_holder && until.left() > THROTTLED_HOLDER {
                    // A load balancer may give a new socket to a server with less load.
                    connection.http.close();
                    return Ok(Swapped::Again);
                }
            }
            _ => {}
        }
        let lease = Lease(answer.of_kind("Lease")?.body);
        Ok(Swapped::Written(lease.version().is_some().then_some(lease)))
    }
}

impl Transactions for KubernetesBackend {
    /// Returns a backoff that leaves other clients time for a read and a write.
    fn backoff(&self, _: &Lease) -> Backoff {
        let first = (lock(&self.pace).latency * 4).clamp(Duration::from_millis(10), Duration::from_secs(1));
        Backoff { first, longest: Backoff::SWAP.longest.max(first * 4) }
    }
}
