//! Backend for MySQL and MariaDB.
//!
//! A table has one row for each key. A change locks the row while it applies the lock rules to the record in it. Clients
//! that wait are woken by the server; see [`presence`].

mod address;
mod crowd;
mod doctor;
mod drivers;
mod error;
mod option_file;
mod overflow;
mod presence;
mod release;
mod replication;
mod schema;
mod transact;
mod url;
mod wait;
mod watch;
mod wire;

use std::collections::HashMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub use self::address::Address as MysqlAddress;
use self::error::{RequestError, ServerError};
use self::schema::{CLOCK, Statements};
use self::wait::Watchers;
use self::wire::connection::{Connection, QueryResult};
use super::api::error::no_record;
use super::engine::overflow::OwnEntries;
use super::engine::row::Snapshot;
use super::net::credentials::CurrentCredentials;
use super::net::pool::Pool;
use super::{
    Capabilities, Diagnosis, Inspected, Observer, RecordBackend, Scope, SetupOutcome, StoreError, StoreUrl, WaitFor,
    lock,
};
use crate::clock::BootInstant;
use crate::message_code::log_warn;
use crate::model::{Clock, Key, LevelId, Record, Timestamp};

/// A store in a MySQL or MariaDB database.
pub struct MysqlBackend {
    address: MysqlAddress,
    identity: String,
    statements: Statements,
    credentials: CurrentCredentials<MysqlAddress>,
    /// Whether a change of a key creates missing tables.
    creates_tables: bool,
    /// The time limit of an operation, unless the caller sets another one.
    timeout: Duration,
    idle: Pool<Connection>,
    watchers: Watchers,
    /// The records that holders of this process have written last, with their versions.
    written: Mutex<HashMap<(Key, LevelId), (Record, u64)>>,
    /// Whether the server has answered a change of this process.
    was_served: AtomicBool,
    /// Whether a proxy gives the transactions of one connection to several sessions.
    is_shared: AtomicBool,
    /// Whether the server refuses `GET_LOCK`, or is one of several nodes that do not share such locks.
    lacks_named_locks: AtomicBool,
    /// The keys whose rows were locked when this process needed them, and the versions that these rows had by then.
    locked_rows: Mutex<HashMap<Key, Option<String>>>,
    /// The entries of this process in overflow queues.
    overflow_entries: OwnEntries,
    /// Whether the table has no room for overflow queues.
    lacks_overflow: AtomicBool,
    /// The last time that the server reported, and the local time at which it arrived.
    server_time: Mutex<Option<(Timestamp, BootInstant)>>,
    /// A fixed time that tests set in place of the server's clock.
    test_clock: Mutex<Option<Timestamp>>,
}

/// What the tables have for a key.
struct Row {
    snapshot: Snapshot,
    version: u64,
    /// The time of the server, whatever a test sets.
    server_time: Timestamp,
}

impl MysqlBackend {
    /// Returns the store at `address`. It connects with the first operation.
    ///
    /// An operation without a time limit of its own may take up to `timeout`. If `creates_tables` is set, a change of a
    /// key creates missing tables.
    #[must_use]
    pub fn new(address: &MysqlAddress, creates_tables: bool, timeout: Duration) -> Self {
        Self {
            identity: address.identity(),
            statements: Statements::on(&address.table),
            address: address.clone(),
            credentials: CurrentCredentials::new(address.clone()),
            creates_tables,
            timeout,
            idle: Pool::default(),
            watchers: Watchers::default(),
            written: Mutex::default(),
            was_served: AtomicBool::new(false),
            is_shared: AtomicBool::new(false),
            lacks_named_locks: AtomicBool::new(false),
            locked_rows: Mutex::default(),
            overflow_entries: OwnEntries::new(schema::MAX_ENTRY),
            lacks_overflow: AtomicBool::new(false),
            server_time: Mutex::default(),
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
        failure.into_store_error(&self.credentials.get().access)
    }

    fn until(&self) -> BootInstant {
        BootInstant::now().after(self.timeout)
    }

    /// Connects to the first server that accepts the login. Of several servers, it has to be one that takes writes.
    fn open(&self, until: BootInstant) -> Result<Connection, RequestError> {
        let credentials = self.credentials.get();
        let address = &credentials.access;
        let mut best_error = None;
        for (at, server) in address.hosts.iter().enumerate() {
            // The servers share the time, so that a silent one leaves time for the others.
            let share = until.left() / u32::try_from(address.hosts.len() - at).unwrap_or(u32::MAX);
            let until = BootInstant::now().after(share);
            let opened = wire::auth::connect(server, address, &credentials.tls, until).and_then(|connection| {
                if address.hosts.len() > 1 && !connection.took_writes {
                    return Err(RequestError::Server(ServerError::Replica));
                }
                self.lacks_named_locks.fetch_or(connection.is_galera, Ordering::Relaxed);
                Ok(connection)
            });
            match opened.map_err(|failure| failure.at_server(server)) {
                Ok(connection) => return Ok(connection),
                // A refused login says more than a replica or the absence of another server.
                Err(failure) if best_error.is_none() || failure.code() != 0 => best_error = Some(failure),
                Err(_) => {}
            }
        }
        Err(best_error.unwrap_or(RequestError::Timeout).unchanged())
    }

    /// Executes statements over an idle connection or a new one.
    ///
    /// They may be executed twice, so they must be read-only or idempotent.
    fn execute(&self, statements: &[String], until: BootInstant) -> Result<Vec<QueryResult>, RequestError> {
        let execute = |mut connection: Connection| {
            let results = connection.execute(statements, until);
            let results = results.map_err(|failure| failure.at_server(&connection.server));
            self.keep_if_usable(connection, results.as_ref().err(), until);
            results
        };
        self.idle.with(None, 0, || self.open(until), execute)
    }

    /// Returns a connection to the pool, if it can be used again.
    ///
    /// After a change of roles the next connection may reach the primary, so those to a read-only server are closed.
    fn keep_if_usable(&self, mut connection: Connection, failure: Option<&RequestError>, until: BootInstant) {
        if failure.is_some_and(RequestError::is_read_only) {
            self.idle.clear();
        } else if connection.roll_back(until) {
            self.idle.keep(connection);
        }
    }

    /// Executes read-only statements, and returns `None` if the tables do not exist.
    fn query(&self, statements: &[String]) -> Result<Option<Vec<QueryResult>>, RequestError> {
        match self.execute(statements, self.until()) {
            Err(failure) if failure.is_missing_table() => Ok(None),
            results => results.map(Some),
        }
    }

    /// Parses the rows of a key: its record with the version, if there is one, and the liveness of the waiters.
    fn parse_row(
        &self,
        key: &Key,
        record: Option<&[Option<String>]>,
        liveness: &[Vec<Option<String>>],
        server_time: Option<u64>,
    ) -> Result<Row, RequestError> {
        let server_time = Timestamp::from_micros(server_time.ok_or(RequestError::Protocol)?);
        *lock(&self.server_time) = Some((server_time, BootInstant::now()));
        let now = lock(&self.test_clock).unwrap_or(server_time);
        let cell = |row: &[Option<String>], column: usize| row.get(column).cloned().flatten();
        let decode = |text: String| {
            let place = format!(" in table '{}'", self.address.table.prefix());
            Record::decode(key, text.as_bytes()).map_err(|why| RequestError::Invalid(no_record(key, &place, &why)))
        };
        let stored = record.and_then(|row| cell(row, 0)).map(decode).transpose()?;
        let version = record.and_then(|row| cell(row, 1)?.parse().ok()).unwrap_or_default();
        let mut expiries = HashMap::new();
        for row in liveness {
            // Skip a malformed row, so that it does not hide those of other waiters.
            let Some(level) = cell(row, 0).and_then(|level| LevelId::parse(&level).ok()) else { continue };
            let until = cell(row, 1).and_then(|until| until.parse().ok()).unwrap_or_default();
            expiries.insert(level, Timestamp::from_micros(until));
        }
        Ok(Row { snapshot: Snapshot::new(key, stored, expiries, now), version, server_time })
    }

    /// Parses the results of [`Statements::read`]. Returns `None` if the key has no record.
    fn parse_read(&self, key: &Key, results: &[QueryResult]) -> Result<Option<Row>, RequestError> {
        let [liveness, record] = results else { return Err(RequestError::Protocol) };
        let row = record.rows.first();
        row.map(|row| self.parse_row(key, Some(row), &liveness.rows, record.number(2))).transpose()
    }

    /// Parses the result of [`CLOCK`], and remembers the time.
    fn read_clock(&self, result: Option<&QueryResult>) -> Result<Timestamp, RequestError> {
        let micros = result.and_then(|result| result.number(0));
        let now = micros.map(Timestamp::from_micros).ok_or(RequestError::Protocol)?;
        *lock(&self.server_time) = Some((now, BootInstant::now()));
        Ok(now)
    }

    /// Returns the keys that a statement lists.
    fn list_keys(&self, statement: String) -> Result<Vec<Key>, RequestError> {
        let Some(results) = self.query(&[format!("SELECT {CLOCK}"), statement])? else { return Ok(Vec::new()) };
        self.read_clock(results.first())?;
        let names =
            results.into_iter().skip(1).flat_map(|result| result.rows).filter_map(|row| row.into_iter().next()?);
        let parse = |name: String| match Key::parse(&name) {
            Ok(key) => Some(key),
            Err(why) => {
                let table = self.address.table.prefix();
                log_warn!(ForeignEntry, "'{name}' in table '{table}' is not a valid key: {why}");
                None
            }
        };
        Ok(names.filter_map(parse).collect())
    }
}

impl RecordBackend for MysqlBackend {
    fn identity(&self) -> &str {
        &self.identity
    }

    fn describe(&self) -> String {
        self.address.to_string()
    }

    fn use_credentials(&self, url: &StoreUrl) {
        if let StoreUrl::Mysql(address) = url {
            self.credentials.replace((**address).clone());
            // An open session keeps the rights of its user, who may have lost them.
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
        let row = self.query(&self.statements.read(key)).and_then(|results| match results {
            Some(results) => self.parse_read(key, &results),
            None => Ok(None),
        });
        let record = row.and_then(|row| row.map(|row| self.add_overflow(row.snapshot.into_record())).transpose());
        record.map_err(|failure| self.error(failure))
    }

    fn read_all(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let results = self.query(&self.statements.read_many(keys)).map_err(|failure| self.error(failure))?;
        let mut results = results.unwrap_or_default().into_iter().map(|result| result.rows);
        let (liveness, records) = (results.next().unwrap_or_default(), results.next().unwrap_or_default());
        let mut waiters: HashMap<&str, Vec<Vec<Option<String>>>> = HashMap::new();
        for row in &liveness {
            if let Some(Some(name)) = row.get(2) {
                waiters.entry(name).or_default().push(row.clone());
            }
        }
        let found: HashMap<&str, &Vec<Option<String>>> =
            records.iter().filter_map(|row| Some((row.get(3)?.as_deref()?, row))).collect();
        let read = |key: &Key| {
            let liveness = waiters.get(key.as_str()).map_or(&[][..], |rows| rows);
            let parse = |row: &&Vec<Option<String>>| {
                let now = row.get(2).cloned().flatten().and_then(|now| now.parse().ok());
                self.add_overflow(self.parse_row(key, Some(row), liveness, now)?.snapshot.into_record())
            };
            found.get(key.as_str()).map(parse).transpose().map_err(|failure| self.error(failure))
        };
        Ok(keys.iter().map(read).collect())
    }

    fn now(&self) -> Timestamp {
        let server_time = *lock(&self.server_time);
        // No time is known until a record was looked up. Without records there are no ages to compute.
        server_time.map_or_else(Timestamp::default, |(stamp, at)| stamp.after(BootInstant::now().since(at)))
    }

    fn ask_clock(&self) -> Result<Timestamp, StoreError> {
        let asked = self.execute(&[format!("SELECT {CLOCK}")], self.until());
        asked.and_then(|asked| self.read_clock(asked.first())).map_err(|failure| self.error(failure))
    }

    fn examine(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        self.diagnose(silence).map_err(|failure| self.error(failure))
    }

    fn set_up(&self) -> Result<SetupOutcome, StoreError> {
        self.create_tables(self.until()).map_err(|failure| self.error(failure))?;
        Ok(SetupOutcome::Ready)
    }

    fn set_up_script(&self) -> Option<String> {
        let access = &self.address.access;
        Some(schema::script(&self.address.table, &access.database, &access.user))
    }

    fn keys(&self, scope: Scope) -> Result<Vec<Key>, StoreError> {
        let statement = match scope {
            Scope::All => self.statements.list(),
            Scope::Live => self.statements.list_live(),
        };
        self.list_keys(statement).map_err(|failure| self.error(failure))
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        let observer = watch::VersionObserver::new(self, key).map_err(|failure| self.error(failure))?;
        Ok(Box::new(observer))
    }

    fn await_change(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        self.wait(key, watch, timeout).map_err(|failure| self.error(failure))
    }

    fn close(&self) {
        self.watchers.end();
        self.idle.clear();
    }
}

impl fmt::Debug for MysqlBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MysqlBackend").field("address", &self.address).finish_non_exhaustive()
    }
}
