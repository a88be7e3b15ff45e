//! Observes the changes of keys by comparing the versions of their rows. There are few observers.

use std::collections::BTreeSet;
use std::time::Duration;

use super::MysqlBackend;
use super::address::Address;
use super::error::RequestError;
use super::schema::Statements;
use super::wire::connection::Connection;
use crate::model::{Key, Record};
use crate::os::clock::BootInstant;
use crate::store::engine::{Backend as _, Server as _};
use crate::store::sql::versions::{OBSERVER_POLL, ObservedRows, REPLY_TIMEOUT};
use crate::store::{Changed, Observer, StoreError};

/// An observer of the changes of one key or of all keys.
pub(super) struct VersionObserver {
    connection: Connection,
    rows: ObservedRows,
    statements: Statements,
    /// The time before which the server gets no further query.
    rests_until: BootInstant,
    address: Address,
}

impl VersionObserver {
    pub(super) fn new(backend: &MysqlBackend, key: Option<&Key>) -> Result<Self, RequestError> {
        let connection = backend.connect(backend.context())?;
        let mut observer = Self {
            connection,
            rows: ObservedRows::new(key),
            statements: Statements::on(&backend.address.table),
            rests_until: BootInstant::now(),
            address: backend.address.clone(),
        };
        observer.compare()?;
        Ok(observer)
    }

    /// Returns the keys whose rows have changed since the last call.
    fn compare(&mut self) -> Result<BTreeSet<Key>, RequestError> {
        if !self.rests_until.left().is_zero() {
            return Ok(BTreeSet::new());
        }
        let key = self.rows.key.clone();
        let changed = self.rows.compare(|after| {
            let statements = self.statements.versions(key.as_ref(), after);
            let results = self.connection.execute(&statements, BootInstant::now().after(REPLY_TIMEOUT));
            let mut results = RequestError::unless_missing(results)?.into_iter().flatten();
            Ok::<_, RequestError>([(); 2].map(|()| results.next().unwrap_or_default().rows))
        })?;
        self.rests_until = BootInstant::now().after(self.rows.rest());
        Ok(changed)
    }

    fn next_changes(&mut self, timeout: Option<Duration>) -> Result<BTreeSet<Key>, RequestError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        loop {
            std::thread::sleep(until.map_or(OBSERVER_POLL, |until| until.left().min(OBSERVER_POLL)));
            let keys = self.compare()?;
            if !keys.is_empty() || until.is_some_and(|until| until.left().is_zero()) {
                return Ok(keys);
            }
        }
    }
}

impl Observer for VersionObserver {
    fn next(&mut self, _: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        let changed = self.next_changes(timeout);
        let error = |failure: RequestError| failure.at_server(&self.connection.server).into_store_error(&self.address);
        changed.map(Changed::Keys).map_err(error)
    }
}
