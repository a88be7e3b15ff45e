//! Observes the changes of keys by comparing the versions of all rows. There are few observers.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use super::MysqlBackend;
use super::address::Address;
use super::error::RequestError;
use super::wire::connection::{Connection, QueryResult};
use crate::clock::BootInstant;
use crate::model::{Key, Record};
use crate::store::engine::overflow;
use crate::store::{Changed, Observer, StoreError};

/// How often to compare.
const PERIOD: Duration = Duration::from_millis(200);

/// How long an answer may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// An observer of the changes of one key or of all keys.
pub(super) struct VersionObserver {
    connection: Connection,
    versions: HashMap<String, String>,
    statements: [String; 2],
    key: Option<Key>,
    address: Address,
}

impl VersionObserver {
    pub(super) fn new(backend: &MysqlBackend, key: Option<&Key>) -> Result<Self, RequestError> {
        let connection = backend.open(backend.until())?;
        let statements = [backend.statements.list(), backend.statements.overflow_lengths()];
        let address = backend.address.clone();
        let mut observer = Self { connection, versions: HashMap::new(), statements, key: key.cloned(), address };
        observer.versions = observer.read_versions()?;
        Ok(observer)
    }

    fn read_versions(&mut self) -> Result<HashMap<String, String>, RequestError> {
        let until = BootInstant::now().after(REPLY_TIMEOUT);
        let results = match self.connection.execute(&self.statements, until) {
            Err(failure) if failure.is_missing_table() => return Ok(HashMap::new()),
            results => results?,
        };
        Ok(results.into_iter().flat_map(QueryResult::into_pairs).collect())
    }

    fn next_changes(&mut self, timeout: Option<Duration>) -> Result<BTreeSet<Key>, RequestError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        loop {
            std::thread::sleep(until.map_or(PERIOD, |until| until.left().min(PERIOD)));
            let after = self.read_versions()?;
            let before = std::mem::replace(&mut self.versions, after);
            let after = &self.versions;
            let changed =
                after.iter().filter(|(name, version)| before.get(*name) != Some(version)).map(|(name, _)| name);
            let gone = before.keys().filter(|name| !after.contains_key(*name));
            let is_observed = |key: &Key| self.key.as_ref().is_none_or(|wanted| wanted == key);
            let keys: BTreeSet<Key> = changed
                .chain(gone)
                .filter_map(|name| Key::parse(overflow::key_name(name)).ok())
                .filter(is_observed)
                .collect();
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
