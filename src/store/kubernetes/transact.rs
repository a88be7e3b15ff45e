//! Replaces or deletes the Lease of a key.

use std::time::Duration;

use serde_json::json;

use super::KubernetesBackend;
use super::api::{Connection, encoded};
use super::clock::Trust;
use super::error::{RequestError, ServerError};
use super::lease::Lease;
use crate::model::{Key, LevelState, Record};
use crate::os::clock::BootInstant;
use crate::store::engine::{Backoff, Overflow, Read, Server, Snapshot, Swapped, Transactions, Write};
use crate::store::net::socket::Endpoint;
use crate::store::{Cx, lock};

/// The size of a record, in bytes, beyond which no client joins it. Annotations have 256 KiB, and pauses need some room.
const MAX_RECORD: usize = 224 << 10;

/// Returns the number of waiters and of the levels of holders. Pauses do not count.
pub(super) fn participants(record: &Record) -> usize {
    record.queue.len() + record.holders.iter().map(|holder| holder.levels.len()).sum::<usize>()
}

impl Server for KubernetesBackend {
    fn connect(&self, cx: Cx) -> Result<Connection, RequestError> {
        self.api.connect(cx.end())
    }

    fn endpoint(connection: &Connection) -> &Endpoint {
        &connection.http.endpoint
    }

    fn read(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        let (lease, time) = self.get(connection, &self.api.address.lease_name(key), until)?;
        self.check_doubtful_date(connection, time, &lease, until)?;
        self.snapshot(key, lease, time)
    }

    fn read_many(
        &self,
        cx: Cx,
        connection: &mut Connection,
        keys: &[Key],
        until: BootInstant,
    ) -> Result<Vec<Read<Self>>, RequestError> {
        self.read_named(cx, connection, keys, until)
    }

    /// Deletes a Lease on the condition that it is unchanged. Returns whether it did.
    fn remove(
        &self,
        connection: &mut Connection,
        Snapshot { version: lease, .. }: &Snapshot<Lease>,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let metadata = &lease.0["metadata"];
        let (Some(name), Some(version), Some(uid)) = (lease.name(), lease.version(), metadata["uid"].as_str()) else {
            return Err(RequestError::Protocol);
        };
        if metadata["finalizers"].as_array().is_some_and(|finalizers| !finalizers.is_empty()) {
            let why = "the server would delete it later, even if it is held by then; remove the finalizer first";
            return Err(RequestError::Invalid(format!("the Lease '{name}' has a finalizer, so {why}")));
        }
        let options = json!({ "preconditions": { "uid": uid, "resourceVersion": version } }).to_string();
        // A proxy may drop the body of a DELETE. The server then takes the conditions from the query.
        let path = self.api.leases(&format!("/{name}?uid={}&resourceVersion={}", encoded(uid), encoded(version)));
        let answer = self.api.send(connection, "delete", &path, options.as_bytes(), until)?;
        match answer.code {
            200 => Ok(true),
            404 | 409 => Ok(false),
            _ => Err(answer.into_error()),
        }
    }

    /// Writes a record on the condition that its Lease is unchanged, or still missing.
    fn swap(
        &self,
        connection: &mut Connection,
        Write { call, before, after, .. }: &mut Write<'_, Lease>,
    ) -> Result<Swapped<Lease>, RequestError> {
        if participants(after) > participants(&before.current) && after.encode().len() > MAX_RECORD {
            return Err(RequestError::Server(ServerError::Full));
        }
        let mut next = Lease(before.version.with_record(&self.api.address, &before.current, after, before.now));
        let trust = self.trust_in_date(&before.current, after, call.me);
        if trust != Trust::Enough {
            next.ask_for_stamp();
        }
        let (id, body) = (next.add_write()?, next.0.to_string());
        let (verb, rest) =
            before.version.name().map_or(("create", String::new()), |name| ("update", format!("/{name}")));
        if trust == Trust::CheckFirst {
            let path = self.api.leases(&format!("{rest}?dryRun=All"));
            let answer =
                self.api.send(connection, verb, &path, body.as_bytes(), call.until).map_err(RequestError::unchanged)?;
            if matches!(answer.code, 404 | 409) {
                return Ok(Swapped::Lost);
            }
            answer.of_kind("Lease").and_then(|answer| self.check_date(&answer)).map_err(RequestError::unchanged)?;
        }
        let sent = BootInstant::now();
        let answer = self.api.send(connection, verb, &self.api.leases(&rest), body.as_bytes(), call.until)?;
        *lock(&self.latency) = BootInstant::now().since(sent);
        // The server takes the update of a deleted Lease for a creation, and may refuse that for a missing namespace.
        if answer.code == 409 || answer.code == 404 && verb == "update" {
            // To acquire or to renew twice does no harm, but a second release would not find its lease.
            let is_repeatable = call.me.is_some_and(|me| after.standing(me) != LevelState::Gone);
            let name = self.api.address.lease_name(call.key);
            // Without this read, the caller must not conclude that nothing has changed.
            let mut read = || self.get(connection, &name, call.until).map_err(|_| RequestError::Timeout);
            let is_done = !is_repeatable && read()?.0.writes().contains(&id);
            return Ok(if is_done { Swapped::Written(None) } else { Swapped::Lost });
        }
        self.check_date(&answer)?;
        let lease = Lease(answer.of_kind("Lease")?.body);
        Ok(Swapped::Written(lease.version().is_some().then_some(lease)))
    }
}

impl Overflow for KubernetesBackend {
    type Queued = ();
}

impl Transactions for KubernetesBackend {
    const HAS_COSTLY_WAITERS: bool = true;

    /// If `Date` is behind, a lease seems to last long enough already. The dry run that shows this may have been refused.
    fn needs_answer(&self, Write { call, before, after, .. }: &Write<'_, Lease>) -> bool {
        call.me.is_some_and(|me| after.standing(me) == LevelState::Holding { revoked: false })
            && self.trust_in_date(&before.current, after, call.me) != Trust::Enough
    }

    /// Returns a backoff that leaves other clients time for a read and a write.
    fn backoff(&self, _: &Lease) -> Backoff {
        let first = (*lock(&self.latency) * 4).clamp(Duration::from_millis(10), Duration::from_secs(1));
        Backoff { first, longest: Backoff::SWAP.longest.max(first * 4) }
    }
}
