//! Follows the records of keys in a thread of its own.
//!
//! A record is read again when the store reports a change, and when a time in it has passed.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use super::key_filter::KeyFilter;
use super::scan::Reader;
use crate::config::settings::Settings;
use crate::connect::open_store;
use crate::holder;
use crate::model::{Key, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::os::signal;
use crate::store::retry::backoff_time;
use crate::store::{Changed, Cx, ErrorKind, OpenMode, Store, StoreError};

/// Changes within this time are reported as one.
const SETTLE_TIME: Duration = Duration::from_millis(20);

/// How often to check that the caller still wants updates. This sends no request to the store.
///
/// It is also the minimum time between two reads because of expired records.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An update for the caller of [`follow`].
#[derive(Debug)]
pub(crate) enum Update {
    /// The current records.
    Records {
        records: Vec<Record>,
        /// Whether there are others that cannot be read.
        has_unreadable: bool,
        /// The time of the store, and when it was read.
        clock: (Timestamp, BootInstant),
    },
    /// The store is unreachable. The follower tries again.
    Unreachable(StoreError),
    /// Nothing has changed for a while.
    Unchanged,
    /// The follower has stopped because of this error.
    Failed(StoreError),
}

/// Calls `on_update` with the current records, and again whenever they may have changed, until it returns `false`.
///
/// An unreachable store is retried for `--store-timeout`.
///
/// # Errors
/// An [`io::Error`] if no thread can be started.
pub(crate) fn follow(
    settings: &Settings,
    filter: KeyFilter,
    on_update: impl FnMut(Update) -> bool + Send + 'static,
) -> io::Result<()> {
    let follower = Follower { settings: settings.clone(), filter };
    signal::spawn("follower", move || follower.run(on_update))
}

struct Follower {
    settings: Settings,
    filter: KeyFilter,
}

impl Follower {
    fn run(&self, mut on_update: impl FnMut(Update) -> bool) {
        let has_shown = Cell::new(false);
        let mut on_update = |update| {
            has_shown.set(has_shown.get() || matches!(update, Update::Records { .. }));
            on_update(update)
        };
        let mut unreachable_since = None;
        let timeout = self.settings.store_timeout.value;
        let mut store = None;
        loop {
            // A directory may have been created since. A server stays open, so that it reads its credentials again.
            if self.settings.store.value.directory().is_some() {
                store = None;
            }
            let error = match self.follow(&mut store, &mut unreachable_since, &mut on_update) {
                Ok(true) => continue,
                Ok(false) => return,
                Err(error) => error,
            };
            // The credentials may have changed since the last answer. The next request reads them again.
            let may_be_old = error.kind == ErrorKind::Refused && unreachable_since.is_none() && has_shown.get();
            let since = *unreachable_since.get_or_insert_with(BootInstant::now);
            if !error.is_temporary() && !may_be_old {
                on_update(Update::Failed(error));
                return;
            }
            if since.after(timeout).left().is_zero() {
                on_update(Update::Failed(holder::timed_out(&error, timeout)));
                return;
            }
            if !on_update(Update::Unreachable(error)) {
                return;
            }
            let retry_after = store.as_ref().map_or(Duration::ZERO, |store| store.connections().retry_after());
            thread::sleep(backoff_time(holder::MAX_BACKOFF).max(retry_after.min(timeout)));
        }
    }

    /// Follows the records on one connection.
    ///
    /// Returns `false` if the caller wants no more updates, and `true` if the records must be read from scratch.
    fn follow(
        &self,
        store: &mut Option<Arc<dyn Store>>,
        unreachable_since: &mut Option<BootInstant>,
        on_update: &mut impl FnMut(Update) -> bool,
    ) -> Result<bool, StoreError> {
        let store = match store {
            Some(store) => store,
            None => store.insert(open_store(&self.settings, OpenMode::Look)?),
        };
        // Observe before reading, so that no change is missed in between.
        let mut observer = store.observe(self.filter.single())?;
        let found = self.filter.read(&**store, Cx::default())?;
        let mut unreadable: BTreeSet<Key> = found.gaps.unreadable.keys().cloned().collect();
        let read = found.complete()?;
        *unreachable_since = None;
        let mut records: BTreeMap<Key, Record> = read.into_iter().map(|record| (record.key.clone(), record)).collect();
        // After records were read because a time in them had passed, no others are read for that reason until then.
        let mut next_expiry_read = BootInstant::now();
        let (start_time, started) = (store.now(), BootInstant::now());
        loop {
            let shown: Vec<Record> = records.values().cloned().collect();
            let clock = (store.now(), BootInstant::now());
            let has_unreadable = !unreadable.is_empty();
            if !on_update(Update::Records { records: shown.clone(), has_unreadable, clock }) {
                return Ok(false);
            }
            let changed = loop {
                let next = records.values().filter_map(Record::next_end).min();
                let wait = next
                    .map_or(CHECK_INTERVAL, |next| next.since(store.now()).max(next_expiry_read.left()) + SETTLE_TIME);
                let mut changed = match observer.next(&shown, Some(wait.min(CHECK_INTERVAL)))? {
                    Changed::Any => return Ok(true),
                    Changed::Keys(keys) => keys,
                };
                // If a clock was set, the times in the records are not comparable with it any more.
                let (now, expected) = (store.now(), start_time.after(BootInstant::now().since(started)));
                if now.since(expected).max(expected.since(now)) > CHECK_INTERVAL {
                    return Ok(true);
                }
                if !changed.is_empty() {
                    thread::sleep(SETTLE_TIME);
                    match observer.next(&[], Some(Duration::ZERO))? {
                        Changed::Any => return Ok(true),
                        Changed::Keys(more) => changed.extend(more),
                    }
                }
                if next_expiry_read.left().is_zero() {
                    let ended = |record: &&Record| record.next_end().is_some_and(|end| end <= store.now());
                    let before = changed.len();
                    changed.extend(records.values().filter(ended).map(|record| record.key.clone()));
                    if changed.len() > before {
                        next_expiry_read = BootInstant::now().after(CHECK_INTERVAL);
                    }
                }
                changed.retain(|key| self.filter.includes(key));
                if !changed.is_empty() {
                    break changed;
                }
                if !on_update(Update::Unchanged) {
                    return Ok(false);
                }
            };
            unreadable.retain(|key| !changed.contains(key));
            unreadable.extend(self.read_again(&**store, &changed, &mut records)?);
        }
    }

    /// Reads the records of the changed keys again. Returns the keys whose records cannot be read.
    fn read_again(
        &self,
        store: &dyn Store,
        changed: &BTreeSet<Key>,
        records: &mut BTreeMap<Key, Record>,
    ) -> Result<Vec<Key>, StoreError> {
        let keys: Vec<Key> = changed.iter().cloned().collect();
        let found = self.filter.read_keys(Reader::without_retry(store), &keys)?;
        let unreadable = found.gaps.unreadable.keys().cloned().collect();
        let read = found.complete()?;
        records.retain(|key, _| !changed.contains(key));
        records.extend(read.into_iter().map(|record| (record.key.clone(), record)));
        Ok(unreadable)
    }
}
