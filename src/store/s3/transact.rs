//! Reads the object of a key, replaces it on the condition that its `ETag` is unchanged, and polls it during a wait.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::S3Backend;
use super::address::object_of;
use super::conditions::Checked;
use super::error::{Reported, RequestError};
use super::request::{Condition, Stamp};
use crate::model::{Key, Record, RecordError, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::api::error::no_record;
use crate::store::engine::{
    Backoff, Call, Overflow, Polling, Read, RecentWrites, Server, Sleep, Snapshot, Swapped, Transactions, Wait, Waits,
    Woken, Write,
};
use crate::store::net::http::Connection;
use crate::store::net::socket::Endpoint;

/// The folder of the records.
pub(super) const KEYS: &str = "keys";

/// What an object has besides the record.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(in crate::store) struct Version {
    /// `None` if there is no object.
    #[serde(skip)]
    pub(super) etag: Option<String>,
    /// With these, no two versions have the same `ETag`.
    pub(super) writes: RecentWrites,
    /// The time by which the last write was made. No later reader uses an earlier one.
    #[serde(default)]
    written_at: Timestamp,
    /// The last check of the server's conditions. This copy saves a request.
    #[serde(default)]
    checked: Option<Checked>,
}

/// The contents of an object.
#[derive(Serialize, Deserialize)]
struct Stored<R> {
    record: R,
    object: Version,
}

impl Server for S3Backend {
    fn connect(&self, _: Cx) -> Result<Connection, RequestError> {
        let unknown = |why: &str| RequestError::Config(why.into()).unchanged();
        if let Some(why) = &self.address.problem {
            return Err(unknown(why));
        }
        let server = self.address.server.address().ok_or_else(|| unknown("its URL is not valid"))?;
        Ok(Connection::new(server, self.security.clone()))
    }

    fn endpoint(connection: &Connection) -> &Endpoint {
        &connection.endpoint
    }

    fn read(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        let snapshot = self.read_again(connection, key, None, until)?;
        if snapshot.as_ref().is_some_and(|snapshot| snapshot.is_stored) {
            return Ok(snapshot);
        }
        // A change may follow, which must not have the time of an error.
        let (check, time) = self.ask_time(connection, until)?;
        let version = Version { checked: check.as_ref().and_then(Checked::of), ..Version::default() };
        Ok(Some(self.client.clock.snapshot(key, None, time, version)))
    }

    fn read_many(
        &self,
        _: Cx,
        connection: &mut Connection,
        keys: &[Key],
        until: BootInstant,
    ) -> Result<Vec<Read<Self>>, RequestError> {
        Ok(keys.iter().map(|key| self.read_again(connection, key, None, until)).collect())
    }

    fn remove(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot<Version>,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let name = format!("{KEYS}/{}", object_of(&snapshot.current.key));
        self.delete(connection, &name, snapshot.version.etag.as_deref().ok_or(RequestError::Protocol)?, until)
    }

    fn swap(
        &self,
        connection: &mut Connection,
        write: &mut Write<'_, Version>,
    ) -> Result<Swapped<Version>, RequestError> {
        let (before, Call { key, until, .. }) = (write.before, *write.call);
        let mut next = Version { written_at: before.now, ..before.version.clone() };
        if !before.is_stored || write.after.counters.grants != before.current.counters.grants {
            let checked = self.check_conditions(connection, next.checked, until);
            next.checked = Some(checked.map_err(RequestError::unchanged)?);
        }
        let (id, etag) = (next.writes.add()?, next.etag.clone());
        let written = self.put_record(connection, &write.after, &next, until);
        // The reply may be lost, or a proxy may have sent the write twice. Only the object tells.
        let found = match &written {
            // MinIO accepts `If-Match` for a deleted object. A release may then bring back a free key, which does no harm.
            Ok(Some(Stamp(etag @ Some(_)))) => {
                return Ok(Swapped::Written(Some(Version { etag: etag.clone(), ..next })));
            }
            // Without that read, the caller must not conclude that nothing has changed.
            Ok(_) => self.read_again(connection, key, None, until).map_err(|_| RequestError::Timeout)?,
            Err(RequestError::Unchanged(_)) => None,
            Err(_) => self.read_again(connection, key, None, until).ok().flatten(),
        };
        let found = found.map_or_default(|snapshot| snapshot.version);
        match written {
            _ if found.writes.contains(&id) => Ok(Swapped::Written(None)),
            // The answer had no `ETag`, and the object lacks the write.
            Ok(Some(_)) => Err(RequestError::Protocol),
            Ok(None) => {
                self.note_refused_etag(etag.as_deref(), found.etag.as_deref());
                Ok(Swapped::Lost)
            }
            Err(RequestError::Server(Reported::Status { status: 409, .. })) => Ok(Swapped::Lost),
            Err(failure) => Err(failure),
        }
    }
}

impl S3Backend {
    /// Reads a record. The server does not send it if it is still that of the `last` snapshot.
    fn read_again(
        &self,
        connection: &mut Connection,
        key: &Key,
        last: Option<&Snapshot<Version>>,
        until: BootInstant,
    ) -> Read<Self> {
        let (name, clock) = (format!("{KEYS}/{}", object_of(key)), &self.client.clock);
        let known = last.and_then(|last| last.version.etag.as_deref());
        let (object, time) = self.get_changed(connection, &name, known, until)?;
        let Some(object) = object else { return Ok(Some(clock.snapshot(key, None, time, Version::default()))) };
        if let Some(last) = last.filter(|last| last.version.etag.as_ref() == Some(&object.etag)) {
            return Ok(Some(clock.snapshot(key, Some(last.current.clone()), time, last.version.clone())));
        }
        let invalid = |why| RequestError::Invalid(no_record(key, &format!(" in '{}/{name}'", self.address.path), &why));
        let stored: Stored<&RawValue> =
            serde_json::from_slice(&object.body).map_err(|error| invalid(RecordError::Corrupt(error.to_string())))?;
        let record = Record::decode(key, stored.record.get().as_bytes()).map_err(invalid)?;
        clock.raise(time, Some(stored.object.written_at.after(Duration::from_micros(1))));
        Ok(Some(clock.snapshot(key, Some(record), time, Version { etag: Some(object.etag), ..stored.object })))
    }

    /// Writes a record on the condition that its object has the `ETag` in `version`. Returns `None` if it has not.
    fn put_record(
        &self,
        connection: &mut Connection,
        record: &Record,
        version: &Version,
        until: BootInstant,
    ) -> Result<Option<Stamp>, RequestError> {
        let body = serde_json::to_vec(&Stored { record, object: version.clone() });
        let body = body.map_err(|_| RequestError::Protocol.unchanged())?;
        let name = format!("{KEYS}/{}", object_of(&record.key));
        self.put(connection, &name, &body, Condition::of(version.etag.as_deref()), until)
    }
}

impl Transactions for S3Backend {
    const HAS_COSTLY_WAITERS: bool = true;
    const READ_PROVES_WRITE: bool = true;

    /// Returns a longer backoff than usual, because each try takes three requests and has a price.
    fn backoff(&self, _: &Version) -> Backoff {
        Backoff { first: Duration::from_millis(50), ..Backoff::SWAP }
    }
}

impl Overflow for S3Backend {
    type Queued = ();
}

impl Waits for S3Backend {
    type Waiting = Polling<Version>;

    fn read_waiting(&self, connection: &mut Connection, wait: &Wait<'_>, state: &mut Polling<Version>) -> Read<Self> {
        let sent = BootInstant::now();
        let read = self.read_again(connection, wait.key, state.last.as_ref(), wait.deadline())?;
        if let Some(read) = &read
            && let Some(deleted) = state.note(read, sent)
        {
            let (mut version, until) = (deleted.version.clone(), wait.deadline());
            version.etag = None;
            version.writes.add()?;
            // Another client may have been faster. The caller's next request shows what happened.
            deleted.restore(read.now, until, |record| self.put_record(connection, record, &version, until).is_ok());
        }
        Ok(read)
    }

    fn sleep(
        &self,
        _: &mut Connection,
        sleep: &Sleep<'_, Version>,
        state: &mut Polling<Version>,
    ) -> Result<Woken, RequestError> {
        Ok(state.sleep(sleep))
    }
}
