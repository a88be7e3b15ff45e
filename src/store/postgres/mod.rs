//! Backend for PostgreSQL.
//!
//! A table has one row for each key. A change locks the row while it applies the lock rules to the record in it. Each
//! waiter and each holder has a channel of its own, on which other clients notify it with LISTEN and NOTIFY.
//! Notifications do not pass a pooler that assigns each transaction to another session. Behind such a pooler dlock
//! polls.

mod address;
mod close;
mod crowd;
mod doctor;
mod drivers;
mod error;
mod look;
mod notify;
mod overflow;
mod parameters;
mod passfile;
mod release;
mod schema;
mod service;
mod transact;
mod url;
mod wait;
mod watch;
mod wire;

use std::collections::HashMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use serde_json::{Value, json};

use self::close::WatchedConnections;
use self::error::RequestError;
use self::notify::Channels;
use self::schema::{CLOCK, Statements};
use self::wire::backlog::Backlog;
use self::wire::connection::{Connection, QueryResult, Statement, plain, with};
pub use address::Address as PostgresAddress;
use transact::UnconfirmedCommit;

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

/// A store in a PostgreSQL database.
pub struct PostgresBackend {
    address: PostgresAddress,
    identity: String,
    statements: Statements,
    channels: Channels,
    credentials: CurrentCredentials<PostgresAddress>,
    /// Whether a change of a key creates missing tables.
    creates_tables: bool,
    /// The time limit of an operation, unless the caller sets another one.
    timeout: Duration,
    idle: Pool<Connection>,
    backlog: Backlog,
    watched: WatchedConnections,
    /// Commits to which the server has not replied.
    unconfirmed: Mutex<Vec<UnconfirmedCommit>>,
    /// The records that holders of this process have written last.
    written: Mutex<HashMap<(Key, LevelId), Record>>,
    /// The entries of this process in overflow queues.
    overflow_entries: OwnEntries,
    /// Whether this process may not join a queue, because its user has too few connections left.
    was_refused: AtomicBool,
    /// Until when a holder relies on its last finding that holders are many.
    crowded_until: Mutex<Option<BootInstant>>,
    /// Whether the server has answered a change of this process.
    was_served: AtomicBool,
    /// The keys whose rows were locked when this process needed them, and which transactions had used these rows by then.
    locked_rows: Mutex<HashMap<Key, Option<String>>>,
    /// Whether notifications do not arrive, so that dlock has to poll.
    polling: AtomicBool,
    /// The last time that the server reported, and the local time at which it arrived.
    server_time: Mutex<Option<(Timestamp, BootInstant)>>,
    /// A fixed time that tests set in place of the server's clock.
    test_clock: Mutex<Option<Timestamp>>,
}

impl PostgresBackend {
    /// Returns the store at `address`. It connects with the first operation.
    ///
    /// An operation without a time limit of its own may take up to `timeout`. If `creates_tables` is set, a change of a
    /// key creates missing tables.
    #[must_use]
    pub fn new(address: &PostgresAddress, creates_tables: bool, timeout: Duration) -> Self {
        Self {
            identity: address.identity(),
            statements: Statements::on(&address.table),
            channels: Channels::of(&address.table),
            address: address.clone(),
            credentials: CurrentCredentials::new(address.clone()),
            creates_tables,
            timeout,
            idle: Pool::default(),
            backlog: Backlog::default(),
            watched: WatchedConnections::default(),
            unconfirmed: Mutex::default(),
            written: Mutex::default(),
            overflow_entries: OwnEntries::new(schema::MAX_ENTRY),
            was_refused: AtomicBool::new(false),
            crowded_until: Mutex::default(),
            was_served: AtomicBool::new(false),
            locked_rows: Mutex::default(),
            polling: AtomicBool::new(false),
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

    fn open(&self, until: BootInstant) -> Result<Connection, RequestError> {
        Connection::open(&self.credentials.get(), &self.backlog, until)
    }

    /// Executes statements over an idle connection or a new one.
    ///
    /// They may be executed twice, so they must be read-only or idempotent.
    fn execute(&self, statements: &[Statement], until: BootInstant) -> Result<Vec<QueryResult>, RequestError> {
        self.idle.with(None, 0, || self.open(until), |connection| self.execute_on(connection, statements, until))
    }

    fn execute_on(
        &self,
        mut connection: Connection,
        statements: &[Statement],
        until: BootInstant,
    ) -> Result<Vec<QueryResult>, RequestError> {
        let results = connection.execute(statements, until).map_err(|failure| failure.at_server(&connection.server));
        match &results {
            Ok(_) => self.idle.keep(connection),
            Err(failure) => self.keep_if_usable(connection, failure, until),
        }
        results
    }

    /// Returns a connection to the pool after an error, if it can be used again.
    ///
    /// A connection to a standby is dropped, because the next one may reach the primary.
    fn keep_if_usable(&self, mut connection: Connection, failure: &RequestError, until: BootInstant) {
        if !failure.is_timeout() && !failure.is_from_standby() && connection.roll_back(until) {
            self.idle.keep(connection);
        }
    }

    /// Executes a read-only statement, and returns `None` if the tables do not exist.
    fn query(&self, statement: Statement) -> Result<Option<QueryResult>, RequestError> {
        match self.execute(&[statement], self.until()) {
            Err(failure) if failure.is_missing_table() => Ok(None),
            results => Ok(results?.pop()),
        }
    }

    /// Parses a row with the record of a key, the server's time and the liveness of the waiters.
    fn read_row(&self, key: &Key, row: &[Option<String>]) -> Result<Snapshot, RequestError> {
        let column = |at: usize| row.get(at).and_then(|cell| cell.as_deref());
        let now = column(1).and_then(|micros| micros.parse().ok()).ok_or(RequestError::Protocol)?;
        self.parse_snapshot(key, column(0), Timestamp::from_micros(now), column(2))
    }

    fn parse_snapshot(
        &self,
        key: &Key,
        record: Option<&str>,
        now: Timestamp,
        liveness: Option<&str>,
    ) -> Result<Snapshot, RequestError> {
        *lock(&self.server_time) = Some((now, BootInstant::now()));
        let now = lock(&self.test_clock).unwrap_or(now);
        let decode = |text: &str| {
            let place = || format!(" in table '{}'", self.address.table.prefix());
            Record::decode(key, text.as_bytes()).map_err(|why| RequestError::Invalid(no_record(key, &place(), &why)))
        };
        let stored = record.map(decode).transpose()?;
        let expiries: HashMap<String, Value> =
            liveness.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        // Skip a malformed entry, so that it does not hide those of other waiters.
        let entry = |(lease, until): (&String, &Value)| {
            Some((LevelId::parse(lease).ok()?, Timestamp::from_micros(until.as_u64()?)))
        };
        Ok(Snapshot::new(key, stored, expiries.iter().filter_map(entry).collect(), now))
    }

    fn read_record(&self, key: &Key) -> Result<Option<Record>, RequestError> {
        let result = self.query(with(&self.statements.read, [key.as_str().into()]))?;
        let row = result.and_then(|result| result.rows.into_iter().next());
        row.map(|row| self.add_overflow(self.read_row(key, &row)?.into_record())).transpose()
    }

    /// Parses the result of [`CLOCK`], and remembers the time.
    fn read_clock(&self, reply: Option<&QueryResult>) -> Result<Timestamp, RequestError> {
        let micros = reply.and_then(|result| result.value(0)?.parse().ok());
        let now = micros.map(Timestamp::from_micros).ok_or(RequestError::Protocol)?;
        *lock(&self.server_time) = Some((now, BootInstant::now()));
        Ok(now)
    }

    /// Returns the keys that a statement lists.
    fn list_keys(&self, statement: &str) -> Result<Vec<Key>, RequestError> {
        let mut results = match self.execute(&[plain(CLOCK), plain(statement)], self.until()) {
            Err(failure) if failure.is_missing_table() => return Ok(Vec::new()),
            results => results?,
        };
        self.read_clock(results.first())?;
        let results = results.pop().unwrap_or_default();
        let mut keys = Vec::with_capacity(results.rows.len());
        for name in results.rows.into_iter().filter_map(|row| row.into_iter().next().flatten()) {
            match Key::parse(&name) {
                Ok(key) => keys.push(key),
                Err(why) => {
                    log_warn!(
                        ForeignEntry,
                        "'{name}' in table '{}' is not a valid key: {why}",
                        self.address.table.prefix()
                    );
                }
            }
        }
        Ok(keys)
    }
}

impl RecordBackend for PostgresBackend {
    fn identity(&self) -> &str {
        &self.identity
    }

    fn describe(&self) -> String {
        self.address.to_string()
    }

    fn use_credentials(&self, url: &StoreUrl) {
        if let StoreUrl::Postgres(address) = url {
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
        self.read_record(key).map_err(|failure| self.error(failure))
    }

    fn read_all(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        let names = json!(keys.iter().map(Key::as_str).collect::<Vec<_>>()).to_string();
        let result = self.query(with(&self.statements.read_many, [names])).map_err(|failure| self.error(failure))?;
        let rows = result.unwrap_or_default().rows;
        let mut found: HashMap<&str, Vec<&[Option<String>]>> = HashMap::new();
        for row in &rows {
            if let Some(Some(name)) = row.get(3) {
                found.entry(name).or_default().push(row);
            }
        }
        let read = |key: &Key| {
            let row = found.get(key.as_str()).and_then(|rows| rows.first());
            let read = |row: &&[Option<String>]| self.add_overflow(self.read_row(key, row)?.into_record());
            row.map(read).transpose().map_err(|failure| self.error(failure))
        };
        Ok(keys.iter().map(read).collect())
    }

    fn now(&self) -> Timestamp {
        let server_time = *lock(&self.server_time);
        // No time is known until a record was looked up. Without records there are no ages to compute.
        server_time.map_or_else(Timestamp::default, |(stamp, at)| stamp.after(BootInstant::now().since(at)))
    }

    fn ask_clock(&self) -> Result<Timestamp, StoreError> {
        let asked = self.execute(&[plain(CLOCK)], self.until());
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
        Some(schema::script(&self.address.table, &self.address.access.user))
    }

    fn keys(&self, scope: Scope) -> Result<Vec<Key>, StoreError> {
        let statement = match scope {
            Scope::All => &self.statements.list,
            Scope::Live => &self.statements.list_live,
        };
        self.list_keys(statement).map_err(|failure| self.error(failure))
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        let observer = watch::Listener::new(self, key).map_err(|failure| self.error(failure))?;
        Ok(Box::new(observer))
    }

    fn await_change(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        self.wait(key, watch, timeout).map_err(|failure| self.error(failure))
    }

    fn close(&self) {
        self.close_sessions();
    }
}

impl fmt::Debug for PostgresBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresBackend").field("address", &self.address).finish_non_exhaustive()
    }
}
