//! Finds changes by comparing the versions of rows.

use std::collections::{BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::Duration;

use super::rows::{Row, key_of};
use crate::model::Key;
use crate::store::lock;

/// How often an observer compares the versions if no notification arrives. There are few observers.
pub(in crate::store) const OBSERVER_POLL: Duration = Duration::from_millis(200);

/// How long the reply to its query may take.
pub(in crate::store) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The versions that an observer of one key, or of all keys, has read last.
pub(in crate::store) struct ObservedRows {
    pub(in crate::store) key: Option<Key>,
    versions: HashMap<String, String>,
}

impl ObservedRows {
    pub(in crate::store) fn new(key: Option<&Key>) -> Self {
        Self { key: key.cloned(), versions: HashMap::new() }
    }

    /// Takes rows with a name and a version each. Returns the observed keys whose rows have changed since the last call.
    pub(in crate::store) fn update(&mut self, rows: impl Iterator<Item = Row>) -> BTreeSet<Key> {
        let pair = |row: Row| {
            let mut cells = row.into_iter().flatten();
            Some((cells.next()?, cells.next()?))
        };
        let before = std::mem::replace(&mut self.versions, rows.filter_map(pair).collect());
        let names = before.keys().chain(self.versions.keys());
        names
            .filter(|name| before.get(*name) != self.versions.get(*name))
            .filter_map(|name| self.observed(name))
            .collect()
    }

    /// Returns the key of a row if it is observed.
    pub(in crate::store) fn observed(&self, name: &str) -> Option<Key> {
        key_of(name).filter(|key| self.key.as_ref().is_none_or(|wanted| wanted == key))
    }
}

/// The versions that rows had when this process could not lock them.
#[derive(Default)]
pub(in crate::store) struct LockedRows(Mutex<HashMap<Key, Option<String>>>);

impl LockedRows {
    /// Notes the version of a locked row, and returns whether it differs from the last one.
    ///
    /// If it does, other clients use the row in turn, and this one only has to wait. Otherwise one client keeps the row.
    pub(in crate::store) fn has_changed(&self, key: &Key, version: Option<&str>) -> bool {
        let version = version.map(str::to_owned);
        lock(&self.0).insert(key.clone(), version.clone()) != Some(version)
    }
}
