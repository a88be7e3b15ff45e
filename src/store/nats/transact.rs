//! Changes records with compare-and-swap, and deletes them.
//!
//! A change reads the record, applies the lock rules to it, and writes the result on the condition that the record has
//! not changed since. Only the reply to the write tells whether it succeeded.
//!
//! Only a purge frees the space of messages, and it needs none itself. A purge spares all messages from a given sequence number
//! on. A subject has only its last message, so that makes a purge conditional on the version that was read.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;

use super::error::{ApiError, RequestError, ServerError, is_missing_permission};
use super::schema::{self, StreamInfo};
use super::value::{Snapshot, Version, encode_liveness, read_liveness, swap, swap_headers};
use super::wire::connection::{ApiRequest, Connection, plain};
use super::{MAX_OTHER_SERVERS, NatsBackend};
use crate::codes::log_info;
use crate::model::{Key, LevelId, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::engine::notify::LOOK;
use crate::store::engine::{Backend as _, Backoff, Call, Liveness, Read, Server, Swapped, Transactions, Write};
use crate::store::net::socket::{Endpoint, share_of_time};
use crate::store::{Cx, lock};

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

impl Server for NatsBackend {
    const FAILS_OVER: bool = true;

    fn connect(&self, cx: Cx) -> Result<Connection, RequestError> {
        let until = cx.end();
        let servers = lock(&self.servers).clone();
        let first = self.first_server.load(Ordering::Relaxed);
        let credentials = self.credentials.get();
        let (access, tls) = (&credentials.access, &credentials.tls);
        let mut connection = Connection::open(&servers, first, access, tls, &|info| self.creation_check(info), until)?;
        self.reports_time.store(connection.info.reports_time(), Ordering::Relaxed);
        self.finish_login(&mut connection, share_of_time(until, self.address.hosts.len()))
            .map_err(|failure| failure.at_server(&connection.server).unchanged())?;
        let mut servers = lock(&self.servers);
        servers.truncate(self.address.hosts.len());
        let others = connection.info.servers().filter(|server| !self.address.hosts.contains(&server.endpoint));
        servers.extend(others.take(MAX_OTHER_SERVERS));
        // A server that has answered comes first again, so that unreachable ones cost no time.
        if let Some(good) = servers.iter().position(|server| server.endpoint == connection.server) {
            self.first_server.store(good, Ordering::Relaxed);
        }
        drop(servers);
        Ok(connection)
    }

    fn endpoint(connection: &Connection) -> &Endpoint {
        &connection.server
    }

    fn read(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        self.read_snapshot(connection, key, false, until)
    }

    fn read_many(
        &self,
        _: Cx,
        connection: &mut Connection,
        keys: &[Key],
        until: BootInstant,
    ) -> Result<Vec<Read<Self>>, RequestError> {
        self.read_snapshots(connection, keys, false, self.end_of_read(until))
    }

    /// See [`Server::remove`](crate::store::engine::Server::remove).
    fn remove(
        &self,
        connection: &mut Connection,
        Snapshot { current: record, version, .. }: &Snapshot,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let (bucket, key) = (&self.address.bucket, &record.key);
        // If the record is still unchanged after this, the entries up to here are those of an old queue.
        let had_long_queue = record.has_overflow || record.overflow_start > 0;
        let info = if had_long_queue { schema::read_info(connection, &self.address, until)? } else { None };
        self.purge(connection, &bucket.liveness(key), version.liveness, until)?;
        let is_purged = self.purge(connection, &bucket.record(key), version.sequence, until)?;
        if let Some(info) = info.filter(|_| is_purged) {
            self.purge(connection, &bucket.overflow(key, "*"), info.state.last_seq, until)?;
        }
        Ok(is_purged)
    }

    fn swap(
        &self,
        connection: &mut Connection,
        write: &mut Write<'_, Version>,
    ) -> Result<Swapped<Version>, RequestError> {
        let Swapped::Written(version) = self.write_record(connection, write)? else { return Ok(Swapped::Lost) };
        self.shorten_entries(connection, write);
        Ok(if self.withdraw(connection, write)? { Swapped::Lost } else { Swapped::Written(version) })
    }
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
    fn write_record(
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

    /// Fails if the bucket allows no purge, or if one could cost it other keys.
    ///
    /// A server of a cluster repeats its last purges after a crash. Before 2.9.18 it does so without their filters
    /// (nats-server, issue 4196).
    pub(super) fn check_purge(&self, info: &StreamInfo) -> Result<(), RequestError> {
        let name = &self.address.bucket.name;
        if info.config.deny_purge {
            Err(RequestError::Config(format!("bucket '{name}' has 'deny_purge', so no key can be deleted")))
        } else if info.is_old_cluster() {
            Err(RequestError::Config(format!(
                "a cluster of servers before 2.10 can lose all of bucket '{name}' in a crash after a deletion; upgrade all \
                 servers first"
            )))
        } else {
            Ok(())
        }
    }

    /// Deletes the messages of a subject up to the sequence number `last`. Returns whether there were any.
    fn purge(
        &self,
        connection: &mut Connection,
        subject: &str,
        last: u64,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        // The server takes a limit of 1 for none.
        if last == 0 {
            return Ok(false);
        }
        let api = self.address.bucket.stream_api("PURGE");
        let request = plain(api.clone(), json!({ "filter": subject, "seq": last + 1 }).to_string());
        let reply = match connection.request(&[request], until) {
            Err(RequestError::Server(ServerError::Protocol(text))) if is_missing_permission(&text) => {
                return Err(RequestError::MayNotDelete(format!("the permission to publish to '{api}'")));
            }
            replies => replies?.swap_remove(0),
        };
        match serde_json::from_slice(&reply).map_err(|_| RequestError::Protocol)? {
            PurgeReply { error: Some(error), .. } => Err(error.into()),
            PurgeReply { purged, .. } => Ok(purged > 0),
        }
    }
}

/// The reply to a purge.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PurgeReply {
    error: Option<ApiError>,
    purged: u64,
}
