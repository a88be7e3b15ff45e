//! Follows the changes of all keys by comparing their heads.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use super::NfsBackend;
use super::error::RequestError;
use super::protocol::{Found, Head, Request};
use crate::model::{Key, Record};
use crate::store::engine::{Backend as _, PollingObserver, Server as _};
use crate::store::{Changed, Observer, Scope, StoreError};

/// An observer of all keys.
pub(super) struct Watch {
    backend: NfsBackend,
    heads: BTreeMap<Key, Head>,
    timer: PollingObserver,
}

impl Watch {
    pub(super) fn new(backend: NfsBackend) -> Result<Self, RequestError> {
        let mut watch = Self { backend, heads: BTreeMap::new(), timer: PollingObserver::new(None) };
        watch.look().map(|_| watch)
    }

    /// Returns the keys of all pages of the list.
    fn keys(&self) -> Result<BTreeSet<Key>, RequestError> {
        let (mut keys, mut from) = (BTreeSet::new(), None);
        loop {
            let page = self.backend.list_page(self.backend.context(), Scope::All, from.as_deref())?;
            keys.extend(page.keys);
            from = page.next;
            if from.is_none() {
                return Ok(keys);
            }
        }
    }

    /// Returns the keys that have changed since the last call.
    fn look(&mut self) -> Result<BTreeSet<Key>, RequestError> {
        // That also finds a store which has been moved or unmounted.
        self.backend.ask_clock(self.backend.context())?;
        let before = mem::take(&mut self.heads);
        for key in self.keys()? {
            let known = before.get(&key).copied();
            let request = Request::Read { key: key.clone(), known };
            let head = match self
                .backend
                .with_connection(self.backend.context(), |connection, until| connection.ask(&request, until))?
            {
                Found::Known => known,
                Found::Record { head, .. } => Some(head),
                Found::Nothing | Found::Unusable(_) => None,
            };
            self.heads.extend(head.map(|head| (key, head)));
        }
        // With many keys, a look takes longer than the time between two looks.
        self.timer = PollingObserver::new(None);
        Ok(before
            .keys()
            .chain(self.heads.keys())
            .filter(|key| before.get(key) != self.heads.get(key))
            .cloned()
            .collect())
    }
}

impl Observer for Watch {
    fn next(&mut self, shown: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        match self.timer.next(shown, timeout)? {
            Changed::Any => self.look().map(Changed::Keys).map_err(|failure| self.backend.error(failure)),
            none @ Changed::Keys(_) => Ok(none),
        }
    }
}
