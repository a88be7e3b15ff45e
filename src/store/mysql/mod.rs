//! Backend for MySQL and MariaDB.
//!
//! A table has one row for each key. A change locks the row while it applies the lock rules to the record in it. Clients
//! that wait are woken by the server; see [`presence`].

mod address;
mod crowd;
mod doctor;
mod drivers;
mod error;
mod hosts;
mod option_file;
mod overflow;
mod presence;
mod read;
mod replication;
mod schema;
mod transact;
mod wait;
mod watch;
mod wire;

use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub use self::address::Address as MysqlAddress;
use self::error::{RequestError, ServerError};
use self::hosts::Hosts;
use self::schema::{CLOCK, Statements};
use self::wire::connection::Connection;
use super::engine::{Backend, Client, Server as _, use_engine};
use super::net::credentials::CurrentCredentials;
use super::sql::rows::{self, QueryResult};
use super::sql::versions::LockedRows;
use super::{Cx, Observer, Page, Scope, SetupOutcome, StoreError, StoreUrl};
use crate::model::{Key, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;

/// The number in the row of a key, which each write raises.
type Version = u64;

/// A store in a MySQL or MariaDB database.
pub struct MysqlBackend {
    client: Client<Connection, Version>,
    address: MysqlAddress,
    statements: Statements,
    credentials: CurrentCredentials<MysqlAddress>,
    hosts: Hosts,
    /// Whether a proxy gives the transactions of one connection to several sessions.
    is_shared: AtomicBool,
    /// Whether the server refuses `GET_LOCK`, or is one of several nodes that do not share such locks.
    lacks_named_locks: AtomicBool,
    /// Whether the table has no room for overflow queues.
    lacks_overflow: AtomicBool,
    locked_rows: LockedRows,
}

impl MysqlBackend {
    /// Returns the store at `address`. It connects with the first operation.
    ///
    /// An operation without a time limit of its own may take up to `timeout`. If `creates_tables` is set, a change of a
    /// key creates missing tables.
    #[must_use]
    pub fn new(address: &MysqlAddress, creates_tables: bool, timeout: Duration) -> Self {
        Self {
            client: Client::new(address.identity(), address.to_string(), creates_tables, timeout),
            address: address.clone(),
            statements: Statements::on(&address.table),
            credentials: CurrentCredentials::new(address.clone()),
            hosts: Hosts::default(),
            is_shared: AtomicBool::new(false),
            lacks_named_locks: AtomicBool::new(false),
            lacks_overflow: AtomicBool::new(false),
            locked_rows: LockedRows::default(),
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
    fn execute(&self, statements: &[String], cx: Cx) -> Result<Vec<QueryResult>, RequestError> {
        self.with_connection(cx, |connection, until| connection.execute(statements, until))
    }

    /// Lets the next request go to another member of the cluster, if that may not have this failure.
    fn leave_busy_member(&self, cx: Cx, failure: &RequestError) {
        // After an abandoned try, another one has found a member that answers.
        if !cx.is_abandoned() && failure.is_of_this_member() && self.hosts.leave_member(failure.server()) {
            self.client.idle.distrust(cx);
        }
    }

    /// Parses the result of [`CLOCK`], and remembers the time.
    fn note_clock(&self, results: &[QueryResult]) -> Result<Timestamp, RequestError> {
        Ok(self.client.clock.note(rows::time(results.first().and_then(|result| result.value(0)))?))
    }
}

impl Backend for MysqlBackend {
    type Reported = ServerError;
    type Connection = Connection;
    type Version = Version;

    use_engine!();

    const READ_BATCH: usize = crate::store::sql::rows::READ_BATCH;

    fn client(&self) -> &Client<Connection, Self::Version> {
        &self.client
    }

    fn use_credentials(&self, url: &StoreUrl) -> bool {
        let StoreUrl::Mysql(address) = url else { return false };
        self.credentials.replace((**address).clone());
        true
    }

    fn prefer_next_server(&self) {
        self.hosts.leave_member(None);
    }

    fn error(&self, failure: RequestError) -> StoreError {
        failure.into_store_error(&self.credentials.get().access)
    }

    fn list_page(&self, cx: Cx, scope: Scope, from: Option<&str>) -> Result<Page, RequestError> {
        let statement = self.statements.list(scope, from.unwrap_or_default());
        let statements = [format!("SELECT {CLOCK}"), statement];
        let listed = self.with_connection(cx, |connection, until| {
            self.read_or_leave(connection, cx.with_end(until), |connection, until| {
                read::execute(connection, &statements, until)
            })
        });
        let Some(mut results) = RequestError::unless_missing(listed)? else { return Ok(Page::new(Vec::new(), None)) };
        self.note_clock(&results)?;
        Ok(rows::page(&self.address.table, scope, &results.pop().unwrap_or_default().rows))
    }

    fn ask_clock(&self, cx: Cx) -> Result<Timestamp, RequestError> {
        let statements = [format!("SELECT {CLOCK}")];
        self.note_clock(&self.with_connection(cx, |connection, until| {
            self.read_or_leave(connection, cx.with_end(until), |connection, until| {
                connection.execute(&statements, until)
            })
        })?)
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
        let access = &self.address.access;
        Some(schema::script(&self.address.table, &access.database, &access.user))
    }

    fn has_spare_connections(&self) -> Result<bool, RequestError> {
        self.with_connection(self.context(), crowd::has_spare_connections)
    }

    fn observer(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, RequestError> {
        Ok(Box::new(watch::VersionObserver::new(self, key)?))
    }

    fn close(&self) {
        self.client.watchers.close(|| ());
        self.client.idle.clear();
    }
}
