//! Observes the records on a server that announces no changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::backend::{Backend, Failure};
use crate::model::{Key, Record};
use crate::os::clock::{self, BootInstant};
use crate::store::{Changed, Observer, StoreError};

/// The time between two polls.
const PERIOD: Duration = Duration::from_secs(1);

/// A backend that can tell the versions of all records at less cost than the records.
pub(in crate::store) trait ListVersions: Backend + 'static {
    /// What tells one state of a record from the next.
    type Tag: PartialEq + Send;

    /// Whether the period begins after a poll, because one of many keys may take longer than that.
    const RESTS: bool = false;

    /// Returns the version of each record. `known` is the last result.
    fn list_versions(&self, known: &BTreeMap<Key, Self::Tag>) -> Result<BTreeMap<Key, Self::Tag>, Failure<Self>>;
}

/// An observer that finds out each second which records its caller has to read again.
pub(in crate::store) struct PollingObserver {
    poll: Box<dyn FnMut() -> Result<Changed, StoreError> + Send>,
    next: BootInstant,
    /// See [`ListVersions::RESTS`].
    rests: bool,
}

impl PollingObserver {
    /// Creates an observer that sends no request, and reports one key or all keys each time.
    pub(in crate::store) fn new(key: Option<&Key>) -> Self {
        let changed = key.map_or(Changed::Any, |key| Changed::Keys([key.clone()].into()));
        Self { poll: Box::new(move || Ok(changed.clone())), next: BootInstant::now().after(PERIOD), rests: false }
    }

    /// Creates an observer of all keys that reports those whose versions have changed.
    pub(in crate::store) fn comparing<B: ListVersions>(backend: B) -> Result<Self, Failure<B>> {
        let began = BootInstant::now();
        let mut versions = backend.list_versions(&BTreeMap::new())?;
        let poll = move || {
            let now = backend.list_versions(&versions).map_err(|failure| backend.error(failure))?;
            let keys = changed_names(&versions, &now).cloned().collect();
            versions = now;
            Ok(Changed::Keys(keys))
        };
        Ok(Self { poll: Box::new(poll), next: next_poll(began, B::RESTS), rests: B::RESTS })
    }
}

impl Observer for PollingObserver {
    fn next(&mut self, _: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        clock::sleep(self.next.left().min(timeout.unwrap_or(Duration::MAX)));
        if !self.next.left().is_zero() {
            return Ok(Changed::Keys(BTreeSet::new()));
        }
        let began = BootInstant::now();
        let changed = (self.poll)();
        self.next = next_poll(began, self.rests);
        changed
    }
}

/// Returns the time of the poll after one that `began` then and has just ended.
fn next_poll(began: BootInstant, rests: bool) -> BootInstant {
    if rests { BootInstant::now().after(PERIOD) } else { began.after(PERIOD) }
}

/// Returns the names that are new, gone, or have another version. A name may occur twice.
pub(in crate::store) fn changed_names<'a, N: Ord, V: PartialEq>(
    before: &'a BTreeMap<N, V>,
    after: &'a BTreeMap<N, V>,
) -> impl Iterator<Item = &'a N> {
    before.keys().chain(after.keys()).filter(|name| before.get(name) != after.get(name))
}
