//! Keeps the id of a cluster on each of its masters, so that a key depends on its own master alone, which may have lost its data.
//!
//! Slots move between masters. So the id has copies in many slots, of which each master has some.

use std::collections::BTreeMap;

use super::RedisStore;
use super::address::Endpoint;
use crate::model::{Key, Record};
use crate::os::clock::BootInstant;
use crate::store::{Cx, StoreError};

impl RedisStore {
    /// Returns the keys that have the same pauses as this one. It is the first of them.
    pub(super) fn with_copies(&self, key: &Key) -> Vec<Key> {
        let mut keys = vec![key.clone()];
        if self.router.cluster().is_some() {
            keys.extend(key.copies_in_cluster());
        }
        keys
    }

    /// Reads one copy from the master that has the key `beside`, or else from each master that answers.
    pub(super) fn read_copies(
        &self,
        cx: Cx,
        key: &Key,
        beside: Option<&Key>,
    ) -> Result<Vec<Option<Record>>, StoreError> {
        let own = beside.map(|beside| self.master_of(cx, beside)).transpose()?;
        if own.is_none() {
            // Without this, each copy would wait for a cluster that does not answer.
            self.master_of(cx, key)?;
        }
        let mut by_master = BTreeMap::new();
        for copy in self.with_copies(key) {
            // The master of a slot may be unknown.
            if let Ok(master) = self.master_of(cx, &copy) {
                by_master.entry(master).or_insert(copy);
            }
        }
        if let Some(own) = own {
            return Ok(vec![self.inspect(cx, by_master.get(&own).unwrap_or(key))?]);
        }
        let copies = self.inspect_keys(cx, &by_master.into_values().collect::<Vec<_>>())?;
        let has_answer = copies.iter().any(Result::is_ok);
        let copies =
            copies.into_iter().filter(|copy| !has_answer || !copy.as_ref().is_err_and(StoreError::is_temporary));
        let copies: Vec<_> = copies.collect::<Result<_, _>>()?;
        if copies.is_empty() { Ok(vec![self.inspect(cx, key)?]) } else { Ok(copies) }
    }

    pub(super) fn master_of(&self, cx: Cx, key: &Key) -> Result<Endpoint, StoreError> {
        let until = BootInstant::now().after(self.time_left(cx));
        self.router.server_of(self.slot(key), until).map_err(|failure| self.store_error(failure))
    }
}
