//! Reads the record of a key, replaces it on the condition that its head is unchanged, and polls it during a wait.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::NfsBackend;
use super::connection::Connection;
use super::error::RequestError;
use super::protocol::{Found, Head, HelperRequest, Renamed, Swap};
use crate::model::{Key, Record, RecordError};
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::api::error::no_record;
use crate::store::engine::{
    Backoff, Call, Overflow, Polling, Read, RecentWrites, Server, Sleep, Snapshot, Swapped, Transactions, Wait, Waits,
    Woken, Write,
};
use crate::store::net::socket::Endpoint;

/// How long reads count on from the last time of the server. To ask for it is a write for the server.
const TIME_FOR_READS: Duration = Duration::from_secs(10);

/// What tells one state of a key from the next.
#[derive(Clone, Default)]
pub(in crate::store) struct Version {
    /// `None` if the key does not exist.
    head: Option<Head>,
    writes: RecentWrites,
}

/// The contents of the file of a record.
#[derive(Serialize, Deserialize)]
struct Stored<R> {
    record: R,
    writes: RecentWrites,
}

impl NfsBackend {
    /// Reads a record, unless it is still that of the `last` snapshot. `time_age` is the limit for [`Self::time`].
    fn snapshot(
        &self,
        connection: &mut Connection,
        key: &Key,
        last: Option<&Snapshot<Version>>,
        time_age: Duration,
        until: BootInstant,
    ) -> Result<Snapshot<Version>, RequestError> {
        // The time comes first, so that other clients have less time to write between this read and the next write.
        let time = self.time(connection, time_age, until)?;
        self.client.clock.note_coarse(time);
        let request = HelperRequest::Read { key: key.clone(), known: last.and_then(|last| last.version.head) };
        let (record, version) = match connection.ask(&request, until)? {
            Found::Nothing => (None, Version::default()),
            Found::Known => {
                let last = last.ok_or(RequestError::Protocol)?;
                (Some(last.current.clone()), last.version.clone())
            }
            Found::Record { head, contents } => {
                let stored = decode(key, &contents).map_err(|why| RequestError::Invalid(no_record(key, "", &why)))?;
                (Some(stored.record), Version { head: Some(head), writes: stored.writes })
            }
            Found::Unusable(why) => return Err(RequestError::Invalid(why)),
        };
        Ok(self.client.clock.snapshot(key, record, time, version))
    }

    /// Writes a record on the condition that its key still has this version.
    fn replace(
        &self,
        connection: &mut Connection,
        Version { head: from, mut writes }: Version,
        record: &Record,
        until: BootInstant,
    ) -> Result<Swapped<Version>, RequestError> {
        let id = writes.add()?;
        let to = Head::after(from)?;
        let contents = serde_json::to_string(&Stored { record, writes: writes.clone() }).map_err(io::Error::from)?;
        match connection.ask(&HelperRequest::Swap(Swap { key: record.key.clone(), from, to, contents }), until)? {
            Renamed::Yes => return Ok(Swapped::Written(Some(Version { head: Some(to), writes }))),
            Renamed::No => return Ok(Swapped::Lost),
            Renamed::Maybe => {}
        }
        // Only the record tells whose rename has succeeded. After an error, the caller knows that it may have been its own.
        let found = self.snapshot(connection, &record.key, None, Duration::MAX, until)?.version;
        if found.writes.contains(&id) {
            return Ok(Swapped::Written(None));
        }
        match found.head.and_then(|head| head.number.checked_sub(to.number)) {
            Some(later_writes) if RecentWrites::outlasts(later_writes) => Ok(Swapped::Lost),
            _ => Err(RequestError::Contended),
        }
    }
}

fn decode(key: &Key, contents: &str) -> Result<Stored<Record>, RecordError> {
    let stored: Stored<&RawValue> =
        serde_json::from_str(contents).map_err(|error| RecordError::Corrupt(error.to_string()))?;
    Ok(Stored { record: Record::decode(key, stored.record.get().as_bytes())?, writes: stored.writes })
}

impl Server for NfsBackend {
    fn connect(&self, cx: Cx) -> Result<Connection, RequestError> {
        Connection::open(&self.address.path, cx.end())
    }

    fn endpoint(connection: &Connection) -> &Endpoint {
        &connection.endpoint
    }

    fn read(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        self.snapshot(connection, key, None, TIME_FOR_READS, until).map(Some)
    }

    fn remove(
        &self,
        connection: &mut Connection,
        snapshot: &Snapshot<Version>,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let head = snapshot.version.head.ok_or(RequestError::Protocol)?;
        connection.ask(&HelperRequest::Delete { key: snapshot.current.key.clone(), head }, until)
    }

    fn swap(
        &self,
        connection: &mut Connection,
        write: &mut Write<'_, Version>,
    ) -> Result<Swapped<Version>, RequestError> {
        self.replace(connection, write.before.version.clone(), &write.after, write.call.until)
    }
}

impl Transactions for NfsBackend {
    const HAS_COSTLY_WAITERS: bool = true;

    fn read_to_change(&self, connection: &mut Connection, call: &Call<'_>) -> Read<Self> {
        self.snapshot(connection, call.key, None, Duration::ZERO, call.until).map(Some)
    }

    /// Returns a longer backoff than usual, because each try waits several times for the disk of the server.
    fn backoff(&self, _: &Version) -> Backoff {
        Backoff { first: Duration::from_millis(20), ..Backoff::SWAP }
    }
}

impl Waits for NfsBackend {
    type Waiting = Polling<Version>;

    fn read_waiting(&self, connection: &mut Connection, wait: &Wait<'_>, state: &mut Self::Waiting) -> Read<Self> {
        let sent = BootInstant::now();
        let until = wait.deadline();
        let read = self.snapshot(connection, wait.key, state.last.as_ref(), TIME_FOR_READS, until)?;
        if let Some(deleted) = state.note(&read, sent) {
            let create = |record: &Record| {
                self.with_connection(Cx::until(until), |other, until| {
                    self.replace(other, Version::default(), record, until)
                })
            };
            // Another client may have been faster. The caller's next request shows what happened.
            deleted.restore(read.now, until, |record| create(record).is_ok());
        }
        Ok(Some(read))
    }

    fn sleep(
        &self,
        _: &mut Connection,
        sleep: &Sleep<'_, Version>,
        state: &mut Self::Waiting,
    ) -> Result<Woken, RequestError> {
        Ok(state.sleep(sleep))
    }
}

impl Overflow for NfsBackend {
    type Queued = ();
}
