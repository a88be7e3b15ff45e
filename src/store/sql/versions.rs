//! Finds changes by comparing the versions of rows.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::Duration;

use super::rows::{READ_BATCH, Row, end_of_page, key_of};
use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::store::engine::changed_names;
use crate::store::lock;

/// How often an observer compares the versions if no notification arrives. There are few observers.
pub(in crate::store) const OBSERVER_POLL: Duration = Duration::from_millis(200);

/// How long the reply to each of its queries may take.
pub(in crate::store) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The versions that an observer of one key, or of all keys, has read last.
pub(in crate::store) struct ObservedRows {
    pub(in crate::store) key: Option<Key>,
    versions: BTreeMap<String, String>,
    /// How long the last comparison took.
    took: Duration,
}

impl ObservedRows {
    pub(in crate::store) fn new(key: Option<&Key>) -> Self {
        Self { key: key.cloned(), versions: BTreeMap::new(), took: Duration::ZERO }
    }

    /// Returns the observed keys whose rows have changed since the last call.
    ///
    /// `read` returns the page of the records after a name, and the overflow queues. Each row has a name and a version.
    pub(in crate::store) fn compare<E>(
        &mut self,
        mut read: impl FnMut(&str) -> Result<[Vec<Row>; 2], E>,
    ) -> Result<BTreeSet<Key>, E> {
        let pair = |row: Row| {
            let mut cells = row.into_iter().flatten();
            Some((cells.next()?, cells.next()?))
        };
        let started = BootInstant::now();
        let (mut versions, mut next) = (BTreeMap::new(), Some(String::new()));
        while let Some(after) = next {
            let [records, queues] = read(&after)?;
            next = end_of_page(&records);
            versions.extend(records.into_iter().chain(queues).filter_map(pair));
        }
        self.took = BootInstant::now().since(started);
        let before = std::mem::replace(&mut self.versions, versions);
        Ok(changed_names(&before, &self.versions).filter_map(|name| self.observed(name)).collect())
    }

    /// Returns the time that the server should get to itself after a comparison. Only a table of several pages needs any.
    pub(in crate::store) fn rest(&self) -> Duration {
        if self.versions.len() > READ_BATCH { self.took * 2 } else { Duration::ZERO }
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
