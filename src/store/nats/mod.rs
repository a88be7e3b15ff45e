//! Backend for NATS JetStream.
//!
//! A key-value bucket holds one record for each key. A write succeeds only if the record has not changed since it was
//! read. Each waiter and each holder subscribes to a subject of its own, on which other clients notify it of changes.

mod address;
mod doctor;
mod entries;
mod error;
mod notify;
mod overflow;
mod release;
mod schema;
mod swap;
mod transact;
mod url;
mod value;
mod wait;
mod watch;
mod wire;

use std::collections::HashMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use self::error::RequestError;
use self::wire::connection::{Connection, KnownServer, plain};
pub use address::Address as NatsAddress;
use value::Snapshot;

use super::engine::overflow::OwnEntries;
use super::net::credentials::CurrentCredentials;
use super::net::pool::Pool;
use super::{
    Capabilities, Diagnosis, ErrorKind, Inspected, Observer, RecordBackend, Scope, SetupOutcome, StoreError, StoreUrl,
    WaitFor, lock,
};
use crate::clock::BootInstant;
use crate::message_code::log_warn;
use crate::model::{Clock, Key, LevelId, Record, Timestamp};

/// The maximum number of servers to try that the URL does not name. They share the time with the others, and clients may
/// be unable to reach them.
const MAX_OTHER_SERVERS: usize = 3;

/// The number of records that are read in one round trip.
const READ_BATCH: usize = 200;

/// A store in a NATS key-value bucket.
pub struct NatsBackend {
    address: NatsAddress,
    identity: String,
    credentials: CurrentCredentials<NatsAddress>,
    /// Whether a change of a key creates a missing bucket.
    creates_bucket: bool,
    /// The time limit of an operation at one server, unless the caller sets another one.
    timeout: Duration,
    idle: Pool<Connection>,
    /// The servers of the URL, and after them others of the cluster, which the servers have named.
    servers: Mutex<Vec<KnownServer>>,
    /// The index of the server to try first. It moves on when a server fails.
    first_server: AtomicUsize,
    /// The last time that a server reported.
    server_time: Mutex<Option<ServerTime>>,
    /// The records that holders of this process have written last, and when.
    written: Mutex<HashMap<(Key, LevelId), (Snapshot, BootInstant)>>,
    /// The entries of this process in overflow queues.
    overflow_entries: OwnEntries,
    /// A fixed time that tests set in place of the server's clock.
    test_clock: Mutex<Option<Timestamp>>,
}

/// A time that a server reported.
#[derive(Clone)]
struct ServerTime {
    clock: String,
    time: Timestamp,
    received_at: BootInstant,
}

impl ServerTime {
    /// Returns the server's time now. It may be behind by the time that the reply took.
    fn now(&self) -> Timestamp {
        self.time.after(BootInstant::now().since(self.received_at))
    }
}

impl NatsBackend {
    /// Returns the store at `address`. It connects with the first operation.
    ///
    /// An operation without a time limit of its own may take up to `timeout`. If `creates_bucket` is set, a change of a
    /// key creates a missing bucket.
    #[must_use]
    pub fn new(address: &NatsAddress, creates_bucket: bool, timeout: Duration) -> Self {
        Self {
            identity: address.identity(),
            address: address.clone(),
            credentials: CurrentCredentials::new(address.clone()),
            creates_bucket,
            // The servers share the time, so that a silent one leaves time for the others.
            timeout: timeout / u32::try_from(address.hosts.len()).unwrap_or(u32::MAX),
            idle: Pool::default(),
            servers: Mutex::new(address.hosts.iter().cloned().map(KnownServer::in_url).collect()),
            first_server: AtomicUsize::new(0),
            server_time: Mutex::default(),
            written: Mutex::default(),
            overflow_entries: OwnEntries::new(usize::MAX),
            test_clock: Mutex::default(),
        }
    }

    /// Sets a fixed time for all later operations, or returns to the server's clock with `None`.
    ///
    /// Only tests of the lock rules need it.
    pub fn set_clock(&self, now: Option<Timestamp>) {
        *lock(&self.test_clock) = now;
    }

    fn error(&self, failure: RequestError) -> StoreError {
        if let Some(server) = failure.server().filter(|_| failure.may_be_the_server()) {
            let servers = lock(&self.servers);
            if let Some(failed) =
                servers.iter().position(|known| known.endpoint == *server).filter(|_| servers.len() > 1)
            {
                self.first_server.store(failed + 1, Ordering::Relaxed);
                // Each idle connection to that server would cost another failed attempt.
                self.idle.retain(|connection| connection.server != *server);
            }
        }
        // While a server reads its configuration again, its accounts have no JetStream for a moment.
        let may_pass = failure.lacks_jetstream() && lock(&self.server_time).is_some();
        let error = failure.into_store_error(&self.credentials.get().access);
        if may_pass { StoreError { trouble: ErrorKind::Unreachable, ..error } } else { error }
    }

    fn until(&self) -> BootInstant {
        BootInstant::now().after(self.timeout)
    }

    fn open(&self, until: BootInstant) -> Result<Connection, RequestError> {
        let servers = lock(&self.servers).clone();
        let first = self.first_server.load(Ordering::Relaxed);
        let credentials = self.credentials.get();
        let connection = Connection::open(&servers, first, &credentials.access, &credentials.tls, until)?;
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

    /// Runs `work` over an idle connection or a new one.
    ///
    /// `work` may run twice, so it must be read-only or idempotent. A connection on which it failed is dropped, as late
    /// replies may still arrive on it.
    fn with_connection<T>(
        &self,
        until: BootInstant,
        mut work: impl FnMut(&mut Connection) -> Result<T, RequestError>,
    ) -> Result<(Connection, T), RequestError> {
        let work = |mut connection| match work(&mut connection) {
            Ok(done) => Ok((connection, done)),
            Err(failure) => Err(failure.at_server(&connection.server).unchanged()),
        };
        self.idle.with(None, 0, || self.open(until), work)
    }

    /// Runs `work` like [`Self::with_connection`], and returns the connection to the pool.
    fn with<T>(&self, work: impl FnMut(&mut Connection) -> Result<T, RequestError>) -> Result<T, RequestError> {
        let (connection, done) = self.with_connection(self.until(), work)?;
        self.idle.keep(connection);
        Ok(done)
    }

    /// Reads the records of many keys. A malformed record is an error of its key alone.
    fn read_records(&self, connection: &mut Connection, keys: &[Key]) -> Result<Vec<Inspected>, RequestError> {
        let mut records = Vec::with_capacity(keys.len());
        for batch in keys.chunks(READ_BATCH) {
            match self.read_snapshots(connection, batch, false, self.until())? {
                None => records.extend(batch.iter().map(|_| Ok(None))),
                Some(snapshots) => {
                    for snapshot in snapshots {
                        match snapshot {
                            Err(failure) if !matches!(failure, RequestError::Invalid(_)) => return Err(failure),
                            Err(failure) => records.push(Err(self.error(failure))),
                            Ok(snapshot) => records.push(Ok(self.whole_record(connection, Some(snapshot))?)),
                        }
                    }
                }
            }
        }
        Ok(records)
    }

    /// Returns the record of a snapshot with all waiters.
    fn whole_record(
        &self,
        connection: &mut Connection,
        snapshot: Option<Snapshot>,
    ) -> Result<Option<Record>, RequestError> {
        let mut record = snapshot.and_then(Snapshot::into_record);
        if let Some(record) = &mut record {
            self.add_overflow(connection, record)?;
        }
        Ok(record)
    }

    /// Lists the keys that have a record.
    fn list_keys(&self, connection: &mut Connection) -> Result<Vec<Key>, RequestError> {
        let bucket = &self.address.bucket;
        let prefix = bucket.records();
        let mut keys = Vec::new();
        let mut seen = 0;
        loop {
            let request = serde_json::json!({ "subjects_filter": format!("{prefix}>"), "offset": seen }).to_string();
            let reply = &connection.request(&[plain(bucket.stream_api("INFO"), request)], self.until())?[0];
            let info = schema::parse_info(reply, &self.address)?;
            let Some(info) = info else { return Ok(keys) };
            let subjects = info.state.subjects;
            seen += subjects.len();
            let is_last = subjects.is_empty() || seen >= info.total;
            for subject in subjects.into_keys() {
                match subject.strip_prefix(&prefix).and_then(address::decode) {
                    Some(key) => keys.push(key),
                    None => {
                        log_warn!(ForeignEntry, "'{subject}' in bucket '{}' is not a valid key", bucket.name);
                    }
                }
            }
            if is_last {
                keys.sort_unstable();
                return Ok(keys);
            }
        }
    }

    /// Returns the server's time, whether or not the bucket exists.
    fn read_time(&self, connection: &mut Connection) -> Result<Timestamp, RequestError> {
        let probe = Key::parse("clock").map_err(|_| RequestError::Protocol)?;
        let snapshot = self.read_snapshot(connection, &probe, true, self.until())?;
        snapshot.map_or_else(|| self.time_without_bucket(connection), |snapshot| Ok(snapshot.now))
    }
}

impl RecordBackend for NatsBackend {
    fn identity(&self) -> &str {
        &self.identity
    }

    fn describe(&self) -> String {
        self.address.to_string()
    }

    fn use_credentials(&self, url: &StoreUrl) {
        if let StoreUrl::Nats(address) = url {
            self.credentials.replace((**address).clone());
            self.idle.clear();
        }
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { shared: true, slots: true, fifo: true, beats: true, least_ttl: Duration::ZERO }
    }

    fn transact<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        within: Option<Duration>,
        change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, StoreError> {
        let until = BootInstant::now().after(within.unwrap_or(self.timeout));
        self.change(key, me, until, change).map_err(|failure| self.error(failure))
    }

    fn read(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        let read = |connection: &mut Connection| {
            let snapshot = self.read_snapshot(connection, key, false, self.until())?;
            self.whole_record(connection, snapshot)
        };
        self.with(read).map_err(|failure| self.error(failure))
    }

    fn read_head(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        let snapshot = self.with(|connection| self.read_snapshot(connection, key, false, self.until()));
        Ok(snapshot.map_err(|failure| self.error(failure))?.and_then(Snapshot::into_record))
    }

    fn read_all(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        self.with(|connection| self.read_records(connection, keys)).map_err(|failure| self.error(failure))
    }

    fn now(&self) -> Timestamp {
        // No time is known until a record was looked up. Without records there are no ages to compute.
        lock(&self.server_time).as_ref().map_or_else(Timestamp::default, ServerTime::now)
    }

    fn ask_clock(&self) -> Result<Timestamp, StoreError> {
        self.with(|connection| self.read_time(connection)).map_err(|failure| self.error(failure))
    }

    fn examine(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        self.diagnose(silence).map_err(|failure| self.error(failure))
    }

    fn set_up(&self) -> Result<SetupOutcome, StoreError> {
        self.with(|connection| self.create_bucket(connection)).map_err(|failure| self.error(failure))?;
        Ok(SetupOutcome::Ready)
    }

    fn set_up_script(&self) -> Option<String> {
        Some(schema::script(&self.address))
    }

    fn keys(&self, _: Scope) -> Result<Vec<Key>, StoreError> {
        self.with(|connection| self.list_keys(connection)).map_err(|failure| self.error(failure))
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        let observer = watch::Listener::new(self, key).map_err(|failure| self.error(failure))?;
        Ok(Box::new(observer))
    }

    fn await_change(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        self.wait(key, watch, timeout).map_err(|failure| self.error(failure))
    }
}

impl NatsBackend {
    /// Creates the bucket if it is missing, and checks its settings.
    fn create_bucket(&self, connection: &mut Connection) -> Result<(), RequestError> {
        let read_info = |connection: &mut Connection| {
            let info = connection.request(&[plain(self.address.bucket.stream_api("INFO"), "")], self.until())?;
            schema::parse_info(&info[0], &self.address)
        };
        if read_info(connection)?.is_none() {
            schema::create(connection, &self.address, self.until())?;
            read_info(connection)?;
        }
        Ok(())
    }
}

impl fmt::Debug for NatsBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NatsBackend").field("address", &self.address).finish_non_exhaustive()
    }
}
