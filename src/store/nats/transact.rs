//! Changes records with compare-and-swap.
//!
//! A change reads the record, applies the lock rules to it, and writes the result on the condition that the record has
//! not changed since. Only the reply to the write tells whether it succeeded.

use std::time::Duration;

use super::NatsBackend;
use super::error::{RequestError, ServerError};
use super::schema;
use super::swap::swap;
use super::value::{Snapshot, Version, encode_liveness, read_liveness, swap_headers};
use super::wire::connection::{ApiRequest, Connection, plain};
use crate::codes::log_info;
use crate::model::{LevelId, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::engine::notify::LOOK;
use crate::store::engine::{Backend as _, Backoff, Call, Liveness, Read, Server as _, Swapped, Transactions, Write};

/// How long a holder may rely on the sequence number of its record. In a new bucket, numbers begin again.
const MAX_VERSION_AGE: Duration = Duration::from_millis(500);

/// How often to check whether the leader knows a new bucket.
const NEW_BUCKET_POLL: Duration = Duration::from_millis(20);

/// The part of the largest message, in bytes, that a growing queue leaves free for changes by holders. A server with
/// short messages leaves half of one.
const HOLDER_RESERVE: usize = 32 << 10;

/// Returns the size in bytes beyond which no further waiter may make a record grow.
pub(super) fn record_limit(connection: &Connection) -> usize {
    let longest = connection.info.max_payload;
    longest - HOLDER_RESERVE.min(longest / 2)
}

impl Transactions for NatsBackend {
    const READ_PROVES_WRITE: bool = true;

    /// Reads a key before a change. Creates a missing bucket if the settings allow it.
    fn read_to_change(&self, connection: &mut Connection, call: &Call<'_>) -> Read<Self> {
        let Call { key, until, .. } = *call;
        let snapshot = self.read_snapshot(connection, key, call.lost_races == 0, until)?;
        if snapshot.is_some() || !self.client.creates_store {
            return Ok(snapshot);
        }
        schema::create(connection, &self.address, until)?;
        // In a cluster, not all servers know the new bucket at once.
        loop {
            if let Some(snapshot) = self.read_snapshot(connection, key, true, until)? {
                return Ok(Some(snapshot));
            }
            if until.left().is_zero() {
                let name = &self.address.bucket.name;
                return Err(RequestError::Invalid(format!(
                    "bucket '{name}' was created, but the server does not have it"
                )));
            }
            std::thread::sleep(NEW_BUCKET_POLL.min(until.left()));
        }
    }

    fn is_reliable(&self, version: &Version, age: Duration) -> bool {
        age <= MAX_VERSION_AGE && self.client.clock.estimate().is_some_and(|(clock, _)| clock == version.clock)
    }

    fn backoff(&self, version: &Version) -> Backoff {
        // If a write compares the whole stream, it competes with the writes of all other keys.
        Backoff { first: Backoff::SWAP.first * if version.stream.is_some() { 8 } else { 1 }, ..Backoff::SWAP }
    }
}

impl NatsBackend {
    /// Writes a record if it has changed, and notifies the clients that the change affects.
    pub(super) fn write_record(
        &self,
        connection: &mut Connection,
        write: &Write<'_, Version>,
    ) -> Result<Swapped<Version>, RequestError> {
        let (Call { key, until, .. }, before) = (*write.call, write.before);
        if !write.changes_record() {
            return Ok(Swapped::Written(None));
        }
        if let Some((level, expiry)) = write.liveness_renewal() {
            return self.extend_liveness(connection, before, level, expiry, until).map(|()| Swapped::Written(None));
        }
        let (payload, limit) = (write.after.encode(), record_limit(connection));
        if payload.len() > limit && write.after.queue.len() > before.current.queue.len() + write.overflow.left.len() {
            // No swap will show whether the snapshot is outdated. Another client may have moved the caller to the record.
            let latest = self.read(connection, key, until).map_err(RequestError::unchanged)?;
            if latest.is_none_or(|latest| latest.version.sequence != before.version.sequence) {
                return Ok(Swapped::Lost);
            }
            return Err(RequestError::Server(ServerError::TooLarge { bytes: payload.len(), limit }).unchanged());
        }
        let bucket = &self.address.bucket;
        let headers = swap_headers(before, &bucket.stream(), before.version.sequence, before.version.stream);
        let request = ApiRequest { headers, ..plain(bucket.publish_subject(&bucket.record(key)), payload) };
        let Some(sequence) = swap(connection, request, until)? else { return Ok(Swapped::Lost) };
        // The rest is optional: without a notification, other clients notice the change later.
        if let Err(failure) = self.notify(connection, write) {
            log_info!(NotNotified, "'{key}' was changed, but not all clients were notified: {}", self.error(failure));
        }
        let is_known = before.liveness.is_empty() && before.version.stream.is_none();
        Ok(Swapped::Written(is_known.then(|| Version { sequence, ..before.version.clone() })))
    }

    /// Announces a write, and removes the liveness that no longer applies.
    ///
    /// Each level has a subject of its own, so that it only wakes for changes that affect it. Each key has one for observers.
    fn notify(&self, connection: &mut Connection, write: &Write<'_, Version>) -> Result<(), RequestError> {
        let (Call { key, me, until, .. }, bucket) = (*write.call, &self.address.bucket);
        if let Some(levels) = write.notifications() {
            let is_new = |level: &&LevelId| Some(**level) != me && levels.iter().all(|(known, _)| known != *level);
            let moved = write.overflow.left.iter().filter(is_new).map(|level| (*level, LOOK));
            let subjects = levels
                .iter()
                .copied()
                .chain(moved)
                .map(|(level, event)| format!("{}.{event}", bucket.level_subject(level)));
            match &subjects.chain([bucket.changes_of(key)]).collect::<Vec<_>>()[..] {
                // Only observers want to know.
                [one] => connection.announce(one, until)?,
                subjects => connection.publish(subjects, until)?,
            }
        }
        let outdated = write.outdated_liveness();
        if !outdated.is_empty() {
            let mut liveness = write.before.liveness.clone();
            liveness.retain(|level, _| !outdated.contains(level));
            self.write_liveness(connection, write.before, &liveness, write.before.version.liveness, until)?;
        }
        Ok(())
    }

    /// Extends the liveness of a waiter to `expiry`. All waiters of a key share one message.
    pub(super) fn extend_liveness(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot,
        me: LevelId,
        expiry: Timestamp,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        let (mut liveness, mut sequence, mut losses) = (snapshot.liveness.clone(), snapshot.version.liveness, 0);
        loop {
            liveness.retain(|_, expiry| *expiry > snapshot.now);
            liveness.insert(me, expiry);
            let is_written = self.write_liveness(connection, snapshot, &liveness, sequence, until)?;
            if is_written && snapshot.version.stream.is_none() {
                return Ok(());
            }
            if until.left().is_zero() {
                return Err(RequestError::Contended.unchanged());
            }
            Backoff::SWAP.sleep(&mut losses, until);
            let reply = connection.request(&[self.get(&self.address.bucket.liveness(&snapshot.current.key))], until)?;
            (liveness, sequence) = read_liveness(&reply[0], &snapshot.version.clock, snapshot.now)?;
            // An old cluster may accept two competing writes, so the entry only counts if it can be read back.
            if is_written && liveness.get(&me) == Some(&expiry) {
                return Ok(());
            }
        }
    }

    /// Replaces the message with this `sequence` number. Returns `false` if another client was faster.
    fn write_liveness(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot,
        liveness: &Liveness,
        sequence: u64,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let bucket = &self.address.bucket;
        let subject = bucket.publish_subject(&bucket.liveness(&snapshot.current.key));
        let headers = swap_headers(snapshot, &bucket.stream(), sequence, None);
        Ok(swap(connection, ApiRequest { headers, ..plain(subject, encode_liveness(liveness)) }, until)?.is_some())
    }
}
