//! Backend for PostgreSQL.
//!
//! A table has one row for each key. A change locks the row while it applies the lock rules to the record in it. Each
//! waiter and each holder has a channel of its own, on which other clients notify it with LISTEN and NOTIFY.
//! Notifications do not pass a pooler that assigns each transaction to another session. Behind such a pooler dlock
//! polls.

mod address;
mod crowd;
mod doctor;
mod drivers;
mod error;
mod notify;
mod overflow;
mod parameters;
mod passfile;
mod quiet_queue;
mod read;
mod schema;
mod service;
mod transact;
mod wait;
mod watch;
mod wire;

use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

pub use self::address::Address as PostgresAddress;
use self::error::{RequestError, ServerError};
use self::notify::Channels;
use self::schema::{CLOCK, Statements};
use self::transact::UnconfirmedCommit;
use self::wire::backlog::Backlog;
use self::wire::connection::{Connection, Statement, plain, with};
use super::engine::{Backend, Client, Server as _, use_engine};
use super::net::cancel::CancelToken;
use super::net::credentials::CurrentCredentials;
use super::sql::rows::{self, QueryResult};
use super::sql::versions::LockedRows;
use super::{Cx, Observer, Page, Scope, SetupOutcome, StoreError, StoreUrl};
use crate::model::{Key, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;

/// The transaction that has last written a row, if it was read. Writes do not need it: they compare the record.
type Version = Option<String>;

/// Reads whether the server is a standby, and whether it has standbys.
const ROLE: &str = "SELECT pg_is_in_recovery(), EXISTS (SELECT FROM pg_stat_replication)";

/// A store in a PostgreSQL database.
pub struct PostgresBackend {
    client: Client<Connection, Version>,
    address: PostgresAddress,
    statements: Statements,
    channels: Channels,
    credentials: CurrentCredentials<PostgresAddress>,
    backlog: Backlog,
    /// Ends the reads in which holders wait for an unlock.
    cancel: OnceLock<CancelToken>,
    /// Commits to which the server has not replied.
    unconfirmed: Mutex<Vec<UnconfirmedCommit>>,
    /// Whether this process may not join a queue, because its user has too few connections left.
    was_refused: AtomicBool,
    /// Until when a holder relies on its last finding that holders are many.
    crowded_until: Mutex<Option<BootInstant>>,
    locked_rows: LockedRows,
    /// Whether notifications do not arrive, so that dlock has to poll.
    polling: AtomicBool,
    /// Whether the encoding of the database has lacked a character of a record.
    lacks_characters: AtomicBool,
}

impl PostgresBackend {
    /// Returns the store at `address`. It connects with the first operation.
    ///
    /// An operation without a time limit of its own may take up to `timeout`. If `creates_tables` is set, a change of a
    /// key creates missing tables.
    #[must_use]
    pub fn new(address: &PostgresAddress, creates_tables: bool, timeout: Duration) -> Self {
        Self {
            client: Client::new(address.identity(), address.to_string(), creates_tables, timeout),
            address: address.clone(),
            statements: Statements::on(&address.table),
            channels: Channels::of(&address.table),
            credentials: CurrentCredentials::new(address.clone()),
            backlog: Backlog::default(),
            cancel: OnceLock::new(),
            unconfirmed: Mutex::default(),
            was_refused: AtomicBool::new(false),
            crowded_until: Mutex::default(),
            locked_rows: LockedRows::default(),
            polling: AtomicBool::new(false),
            lacks_characters: AtomicBool::new(false),
        }
    }

    /// Sets a fixed time for all later operations, or returns to the server's clock with `None`.
    ///
    /// Only tests of the lock rules need it.
    pub fn set_clock(&self, now: Option<Timestamp>) {
        self.client.clock.fix(now);
    }

    /// Executes statements over an idle connection or a new one.
    ///
    /// They may be executed twice, so they must be read-only or idempotent.
    fn execute(&self, statements: &[Statement], cx: Cx) -> Result<Vec<QueryResult>, RequestError> {
        self.with_connection(cx, |connection, until| connection.execute(statements, until))
    }

    /// Returns whether a server shows that it has the locks: it has standbys, or the lease of the present request.
    ///
    /// Fails for a standby.
    fn is_in_charge(&self, connection: &mut Connection, cx: Cx) -> Result<bool, RequestError> {
        let until = cx.end();
        let role = connection.execute(&[plain(ROLE)], until)?.pop().unwrap_or_default();
        if role.is_true(0) {
            return Err(RequestError::Server(ServerError::Standby));
        }
        if role.is_true(1) {
            return Ok(true);
        }
        connection.is_for_one_request = true;
        // A subscriber has the lease, too, but its publisher would not learn of a renewal.
        Ok(self.has_own_lease(connection, cx)? && !self.is_subscribed(connection, until)?)
    }

    /// Parses the result of [`CLOCK`], and remembers the time.
    fn note_clock(&self, results: &[QueryResult]) -> Result<Timestamp, RequestError> {
        Ok(self.client.clock.note(rows::time(results.first().and_then(|result| result.value(0)))?))
    }
}

impl Backend for PostgresBackend {
    type Reported = ServerError;
    type Connection = Connection;
    type Version = Version;

    use_engine!();

    const READ_BATCH: usize = crate::store::sql::rows::READ_BATCH;

    fn client(&self) -> &Client<Connection, Self::Version> {
        &self.client
    }

    fn use_credentials(&self, url: &StoreUrl) -> bool {
        let StoreUrl::Postgres(address) = url else { return false };
        self.credentials.replace((**address).clone());
        true
    }

    fn error(&self, failure: RequestError) -> StoreError {
        failure.into_store_error(&self.credentials.get().access)
    }

    fn list_page(&self, cx: Cx, scope: Scope, from: Option<&str>) -> Result<Page, RequestError> {
        let list = schema::list(&self.address.table, scope);
        let rows = self.with_connection(cx, |connection, until| {
            self.read_table(connection, with(&list, [from.unwrap_or_default().into()]), None, until)
        })?;
        Ok(rows::page(&self.address.table, scope, &rows))
    }

    fn ask_clock(&self, cx: Cx) -> Result<Timestamp, RequestError> {
        self.note_clock(&self.execute(&[plain(CLOCK)], cx)?)
    }

    fn diagnose(&self, _: Duration) -> Result<Diagnosis, RequestError> {
        self.examine_server()
    }

    fn set_up(&self, until: BootInstant) -> Result<SetupOutcome, RequestError> {
        self.create_tables(until).map(|()| SetupOutcome::Ready)
    }

    fn missing_setup(&self, until: BootInstant) -> Result<Option<String>, RequestError> {
        let is_missing =
            self.with_connection(Cx::until(until), |connection, until| self.would_create_tables(connection, until))?;
        Ok(is_missing.then(|| format!("table '{}'", self.address.table.prefix())))
    }

    fn set_up_script(&self) -> Option<String> {
        Some(schema::script(&self.address.table, &self.address.access.user))
    }

    fn has_spare_connections(&self) -> Result<bool, RequestError> {
        self.with_connection(self.context(), crowd::has_spare_connections)
    }

    fn observer(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, RequestError> {
        Ok(Box::new(watch::Listener::new(self, key)?))
    }

    /// Ends the sessions of all connections that are idle or wait for an unlock. Monitoring reports abandoned ones.
    fn close(&self) {
        // A holder that polls is in no read that could be cancelled.
        if let Some(cancel) = self.cancel.get().filter(|_| !self.must_poll()) {
            self.client.watchers.close(|| cancel.begin());
        }
        self.client.idle.clear();
        self.backlog.clear();
    }
}
