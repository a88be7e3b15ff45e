//! Reads the object of a key, and replaces it on the condition that its `ETag` is unchanged.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::S3Backend;
use super::conditions::Checked;
use super::error::{Reported, RequestError};
use super::request::Condition;
use super::url::object_of;
use super::wait::turn_after_throttling;
use crate::clock::BootInstant;
use crate::model::{Clock, Key, LevelState, Record, RecordError, Timestamp};
use crate::store::api::error::no_record;
use crate::store::engine::{Backoff, Call, Overflow, Pause, Read, Server, Snapshot, Swapped, Transactions, Write};
use crate::store::net::http::Connection;
use crate::store::net::socket::Endpoint;

/// The folder of the records.
pub(super) const KEYS: &str = "keys";

/// How many writes an object names. A client finds its own among them, even if others have written since.
const RECENT_WRITES: usize = 16;

/// What an object has besides the record.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(in crate::store) struct Version {
    /// `None` if there is no object.
    #[serde(skip)]
    pub(super) etag: Option<String>,
    /// A random id for each of the last writes, the newest first. So no two versions have the same `ETag`.
    writes: Vec<String>,
    /// The time by which the last write was made. No later reader uses an earlier one.
    #[serde(default)]
    written_at: Timestamp,
    /// The last check of the server's conditions. This copy saves a request.
    #[serde(default)]
    checked: Option<Checked>,
    /// A length of leases, in seconds, that the trace of the key is known to cover.
    #[serde(default)]
    pub(super) traced: u64,
}

/// The contents of an object.
#[derive(Serialize, Deserialize)]
struct Stored<R> {
    record: R,
    object: Version,
}

impl Server for S3Backend {
    /// Each record takes a request, and so needs a time limit of its own.
    const READ_BATCH: usize = 1;

    fn connect(&self, _: BootInstant) -> Result<Connection, RequestError> {
        Ok(Connection::new(self.address.server.clone(), self.security.clone()))
    }

    fn endpoint(connection: &Connection) -> &Endpoint {
        &connection.endpoint
    }

    fn read(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        self.read_again(connection, key, None, until)
    }

    fn swap(
        &self,
        connection: &mut Connection,
        write: &mut Write<'_, Version>,
    ) -> Result<Swapped<Version>, RequestError> {
        let is_urgent = write.call.me.is_none_or(|me| !matches!(write.after.standing(me), LevelState::Waiting(_)));
        if !is_urgent {
            self.pace_waiter(write)?;
        }
        let swapped = self.replace(connection, write);
        match swapped.as_ref().map_err(RequestError::cause) {
            Err(RequestError::Server(reported)) if reported.is_throttling() => {
                self.note_throttling();
                Err(RequestError::Server(Reported::Throttled { is_urgent }))
            }
            Err(RequestError::Server(Reported::Status { status: 409, .. })) => Ok(Swapped::Lost),
            _ => swapped,
        }
    }
}

impl S3Backend {
    /// Reads a record. The server does not send it if it is still that of the `last` snapshot.
    pub(super) fn read_again(
        &self,
        connection: &mut Connection,
        key: &Key,
        last: Option<Snapshot<Version>>,
        until: BootInstant,
    ) -> Read<Self> {
        let (name, clock) = (format!("{KEYS}/{}", object_of(key)), &self.client.clock);
        let known = last.as_ref().and_then(|last| last.version.etag.as_deref());
        let (object, time) = self.get_changed(connection, &name, known, until)?;
        let Some(object) = object else { return Ok(Some(clock.snapshot(key, None, time, Version::default()))) };
        if let Some(last) = last.filter(|last| last.version.etag.as_ref() == Some(&object.etag)) {
            return Ok(Some(clock.snapshot(key, Some(last.current), time, last.version)));
        }
        let invalid = |why| RequestError::Invalid(no_record(key, &format!(" in '{}/{name}'", self.address.path), &why));
        let stored: Stored<&RawValue> =
            serde_json::from_slice(&object.body).map_err(|error| invalid(RecordError::Corrupt(error.to_string())))?;
        let record = Record::decode(key, stored.record.get().as_bytes()).map_err(invalid)?;
        clock.raise(time, Some(stored.object.written_at.after(Duration::from_micros(1))));
        Ok(Some(clock.snapshot(key, Some(record), time, Version { etag: Some(object.etag), ..stored.object })))
    }

    /// Writes a record, with the checks and the trace that a new lease needs.
    fn replace(
        &self,
        connection: &mut Connection,
        write: &Write<'_, Version>,
    ) -> Result<Swapped<Version>, RequestError> {
        let (before, Call { key, until, .. }) = (write.before, *write.call);
        let mut next = Version { written_at: before.now, ..before.version.clone() };
        if !before.is_stored || write.after.counters.grants != before.current.counters.grants {
            next.checked =
                Some(self.check_conditions(connection, next.checked, until).map_err(RequestError::unchanged)?);
        }
        let untraced = super::deletion::lease_length(write).filter(|length| *length > next.traced);
        if let Some(length) = untraced.filter(|_| before.is_stored) {
            next.traced = self.trace(connection, key, length, until).map_err(RequestError::unchanged)?;
        }
        let id =
            getrandom::u64().map_err(|error| RequestError::Io(std::io::Error::other(error.to_string())).unchanged())?;
        let id = format!("{id:016x}");
        next.writes.insert(0, id.clone());
        next.writes.truncate(RECENT_WRITES);
        let body =
            serde_json::to_vec(&Stored { record: &write.after, object: next }).map_err(|_| RequestError::Protocol)?;
        let (name, etag) = (format!("{KEYS}/{}", object_of(key)), before.version.etag.as_deref());
        let written = self.put(connection, &name, &body, Condition::of(etag), until);
        if !matches!(written, Ok(true)) {
            // The reply may be lost, or a proxy may have sent the write twice. Only the object tells.
            let found = match &written {
                Err(RequestError::Unchanged(_)) => None,
                Err(_) => self.read(connection, key, until).ok().flatten(),
                Ok(_) => self.read(connection, key, until)?,
            };
            let found = found.map(|snapshot| snapshot.version).unwrap_or_default();
            if !found.writes.contains(&id) {
                written?;
                self.note_refused_etag(etag, found.etag.as_deref());
                return Ok(Swapped::Lost);
            }
        }
        // A trace before the first record would look like a deletion. Without one, the next renewal writes it.
        if let Some(length) = untraced.filter(|_| !before.is_stored) {
            let _ = self.trace(connection, key, length, until);
        }
        // Without the version, a release reads first. MinIO would accept it for an object that was deleted.
        Ok(Swapped::Written(None))
    }
}

impl Transactions for S3Backend {
    fn read_to_change(&self, connection: &mut Connection, call: &Call<'_>) -> Read<Self> {
        let mut snapshot: Option<Snapshot<Version>> = self.read(connection, call.key, call.until)?;
        if let Some(missing) = snapshot.as_mut().filter(|snapshot| !snapshot.is_stored) {
            self.cover_deleted_leases(connection, missing, call.until)?;
        }
        Ok(snapshot)
    }

    fn recover(
        &self,
        call: &mut Call<'_>,
        failure: RequestError,
        _: &mut dyn FnMut(&mut Record, &dyn Clock),
    ) -> Result<Pause, RequestError> {
        let RequestError::Server(Reported::Throttled { is_urgent }) = *failure.cause() else {
            return Err(if call.lost_races > 0 { failure.after_lost_writes() } else { failure });
        };
        let pause = turn_after_throttling(is_urgent);
        if is_urgent && call.until.left() < pause * 2 {
            return Err(failure);
        }
        call.lost_races += u32::from(!is_urgent);
        Ok(Pause::Exactly(pause))
    }

    /// Returns a longer backoff than usual, because each attempt takes three requests and has a price.
    fn backoff(&self, _: &Version) -> Backoff {
        Backoff { first: Duration::from_millis(50), ..Backoff::SWAP }
    }
}

impl Overflow for S3Backend {
    type Queued = ();
}
