//! Observes the changes of keys.
//!
//! Most changes are announced on one channel, with the name of their key. For the others, the observer compares the versions
//! of all rows.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use super::PostgresBackend;
use super::address::Address;
use super::error::RequestError;
use super::wire::connection::{Connection, plain, with};
use crate::clock::BootInstant;
use crate::model::{Key, Record};
use crate::store::engine::overflow;
use crate::store::{Changed, Observer, StoreError};

/// How often to compare the versions of the rows. This also shows whether the server answers.
const COMPARISON: Duration = Duration::from_secs(1);

/// How long the reply to a query may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// How often to do so if notifications do not arrive. There are few observers.
const POLL: Duration = Duration::from_millis(200);

/// An observer of the changes of one key or of all keys.
pub(super) struct Listener {
    connection: Connection,
    /// Whether notifications do not arrive.
    polls: bool,
    /// The last known versions of the rows.
    versions: HashMap<String, String>,
    /// When to compare them again.
    next_comparison: BootInstant,
    statements: [String; 2],
    key: Option<Key>,
    address: Address,
}

impl Listener {
    pub(super) fn new(backend: &PostgresBackend, key: Option<&Key>) -> Result<Self, RequestError> {
        let connection = backend.listen(&backend.channels.changes, 0, backend.until())?;
        let (key, address) = (key.cloned(), backend.address.clone());
        let statements = [&backend.statements.versions, &backend.statements.versions_of_key].map(Clone::clone);
        let polls = backend.must_poll();
        let next_comparison = BootInstant::now().after(if polls { POLL } else { COMPARISON });
        let mut listener =
            Self { connection, polls, versions: HashMap::new(), next_comparison, statements, key, address };
        listener.versions = listener.read_versions()?;
        Ok(listener)
    }

    /// Reads the version of each row.
    fn read_versions(&mut self) -> Result<HashMap<String, String>, RequestError> {
        let [of_all, of_key] = &self.statements;
        let statement = match &self.key {
            Some(key) => with(of_key, [key.as_str().into(), overflow::name(key)]),
            None => plain(of_all),
        };
        let results = match self.connection.execute(&[statement], BootInstant::now().after(REPLY_TIMEOUT)) {
            Err(failure) if failure.is_missing_table() => return Ok(HashMap::new()),
            results => results?,
        };
        let rows = results.into_iter().flat_map(|result| result.rows);
        let pair = |row: Vec<Option<String>>| {
            let mut cells = row.into_iter().flatten();
            Some((cells.next()?, cells.next()?))
        };
        Ok(rows.filter_map(pair).collect())
    }

    /// Returns the keys whose rows have changed since the last call.
    fn changed_keys(&mut self) -> Result<BTreeSet<Key>, RequestError> {
        let after = self.read_versions()?;
        let before = std::mem::take(&mut self.versions);
        let changed = after.iter().filter(|(name, version)| before.get(*name) != Some(version)).map(|(name, _)| name);
        let gone = before.keys().filter(|name| !after.contains_key(*name));
        let keys = changed.chain(gone).filter_map(|name| self.observed_key(name)).collect();
        self.versions = after;
        Ok(keys)
    }

    fn observed_key(&self, name: &str) -> Option<Key> {
        Key::parse(overflow::key_name(name)).ok().filter(|key| self.key.as_ref().is_none_or(|wanted| wanted == key))
    }

    fn next_changes(&mut self, timeout: Option<Duration>) -> Result<Changed, RequestError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        let mut keys = BTreeSet::new();
        loop {
            let next = until.map_or(self.next_comparison, |until| until.min(self.next_comparison));
            let wake = if keys.is_empty() { next } else { BootInstant::now() };
            let notification = if self.polls {
                std::thread::sleep(wake.left());
                None
            } else {
                self.connection.next_notification(wake)?
            };
            match notification {
                Some(notification) if self.connection.channels.contains(&notification.channel) => {
                    keys.extend(self.observed_key(&notification.payload));
                }
                None if self.next_comparison.left().is_zero() => {
                    keys.extend(self.changed_keys()?);
                    self.next_comparison = BootInstant::now().after(if self.polls { POLL } else { COMPARISON });
                }
                None if !keys.is_empty() || until.is_some_and(|until| until.left().is_zero()) => {
                    return Ok(Changed::Keys(keys));
                }
                Some(_) | None => {}
            }
        }
    }
}

impl Observer for Listener {
    fn next(&mut self, _: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        self.next_changes(timeout)
            .map_err(|failure| failure.at_server(&self.connection.server).into_store_error(&self.address))
    }
}
