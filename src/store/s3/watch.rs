//! Follows the changes of all keys: lists their objects each second, and compares the `ETag`s.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::S3Backend;
use super::error::RequestError;
use super::transact::KEYS;
use super::url::key_of;
use crate::model::{Key, Record};
use crate::os::clock::{self, BootInstant};
use crate::store::engine::Backend as _;
use crate::store::{Changed, Observer, StoreError};

/// The time between two looks.
const PERIOD: Duration = Duration::from_secs(1);

/// An observer of one key, or of all keys.
pub(super) struct Watch {
    backend: S3Backend,
    key: Option<Key>,
    etags: BTreeMap<String, String>,
    next: BootInstant,
}

impl Watch {
    pub(super) fn new(backend: S3Backend, key: Option<Key>) -> Result<Self, RequestError> {
        let mut watch = Self { backend, key, etags: BTreeMap::new(), next: BootInstant::now() };
        watch.look().map(|_| watch)
    }

    /// Returns the keys that may have changed since the last call.
    fn look(&mut self) -> Result<BTreeSet<Key>, RequestError> {
        self.next = BootInstant::now().after(PERIOD);
        // To read one record is cheaper than a list.
        if let Some(key) = &self.key {
            return Ok([key.clone()].into());
        }
        let before = std::mem::replace(&mut self.etags, self.backend.list(KEYS)?);
        let names = before.keys().chain(self.etags.keys());
        Ok(names.filter(|name| before.get(*name) != self.etags.get(*name)).filter_map(|name| key_of(name)).collect())
    }
}

impl Observer for Watch {
    fn next(&mut self, _: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        clock::sleep(self.next.left().min(timeout.unwrap_or(Duration::MAX)));
        let changed = if self.next.left().is_zero() { self.look() } else { Ok(BTreeSet::new()) };
        changed.map(Changed::Keys).map_err(|failure| self.backend.error(failure))
    }
}
