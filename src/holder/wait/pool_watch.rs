//! Reads the records of a pool each time that one of its keys may have become free.
//!
//! An observer tells when that is. A SQL database is polled instead, over a new connection each time: it has few
//! connections, and it can only turn away the waiters that join a queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::codes::log_info;
use crate::holder::backoff;
use crate::model::{Key, Record};
use crate::os::clock::{self, BootInstant, jitter};
use crate::store::{Changed, Cx, Observer, Query, Store, StoreError};

/// The longest time between two reads of a key with an observer, which may miss a change.
const OBSERVED_INTERVAL: Duration = Duration::from_secs(5);

/// The limit of the random pause before a read. It doubles with each read, so that many waiters of a busy pool do not all
/// read each change. A quiet time of an observer resets it.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// The highest value of that limit.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The pause between two reads is up to this many times as long as a read took. So a slow store is asked less often.
const RELIEF_FACTOR: u32 = 8;

/// The longest pause for the relief of a store.
const MAX_RELIEF: Duration = Duration::from_secs(8);

/// Returns how long to leave a store alone after a read that `took` this long.
pub(crate) fn relief(took: Duration) -> Duration {
    (took * RELIEF_FACTOR).min(MAX_RELIEF)
}

/// Opens a database again.
pub(crate) type Reopen = Box<dyn Fn() -> Result<Arc<dyn Store>, StoreError> + Send>;

/// The records of a pool.
pub(super) struct PoolWatch {
    /// The store of the last read, for the requests that follow from it.
    pub(super) store: Arc<dyn Store>,
    /// `None` unless the store is a database.
    reopen: Option<Reopen>,
    keys: Vec<Key>,
    observer: Option<Box<dyn Observer>>,
    records: BTreeMap<Key, Record>,
    /// The keys that the observer has reported since the last read.
    changed: BTreeSet<Key>,
    /// From this time on, a read includes all keys.
    all_due: BootInstant,
    /// The longest pause before the next read.
    pause: Duration,
    /// How long the last read took.
    took: Duration,
}

impl PoolWatch {
    pub(super) fn new(store: Arc<dyn Store>, reopen: Option<Reopen>, keys: Vec<Key>) -> Self {
        Self {
            store,
            reopen,
            keys,
            observer: None,
            records: BTreeMap::new(),
            changed: BTreeSet::new(),
            all_due: BootInstant::now(),
            pause: FIRST_PAUSE,
            took: Duration::ZERO,
        }
    }

    /// Returns the records in the order of the keys.
    ///
    /// Leaves out the keys on a server that does not answer, as long as another server does.
    pub(super) fn read(&mut self, cx: Cx) -> Result<Vec<Record>, StoreError> {
        let started = BootInstant::now();
        if let Some(reopen) = &self.reopen {
            self.store = reopen()?;
        }
        let mut keys: Vec<Key> = std::mem::take(&mut self.changed).into_iter().collect();
        if keys.is_empty() || self.all_due <= started {
            keys.clone_from(&self.keys);
            self.all_due = started.after(OBSERVED_INTERVAL);
        }
        let mut outage = None;
        for (key, inspected) in keys.iter().zip(self.store.read(cx, Query::Records(&keys))?) {
            self.records.remove(key);
            match inspected {
                Ok(record) => {
                    self.records.insert(key.clone(), record.unwrap_or_else(|| Record::new(key.clone())));
                }
                Err(error) if error.is_temporary() => outage = Some(error),
                Err(error) => return Err(error),
            }
        }
        self.took = BootInstant::now().since(started);
        match outage {
            Some(error) if self.records.is_empty() => Err(error),
            _ => Ok(self.keys.iter().filter_map(|key| self.records.get(key).cloned()).collect()),
        }
    }

    /// Ends the use of the last read. With `is_outdated`, the next one does not wait for a change.
    pub(super) fn rest(&mut self, is_outdated: bool) {
        if is_outdated {
            self.all_due = BootInstant::now();
        }
        if self.reopen.is_some() {
            self.store.connections().close();
        }
    }

    /// Waits until it is time for the next read.
    pub(super) fn wait(&mut self) {
        let relief = relief(self.took);
        if self.reopen.is_some() {
            return backoff(self.next_pause().max(relief));
        }
        let waited = match self.observer.take() {
            Some(mut observer) => self.await_change(&mut *observer, relief).map(|()| observer),
            // The next read finds the changes before this call.
            None => self.store.observe(None),
        };
        match waited {
            Ok(observer) => self.observer = Some(observer),
            // Without an observer, this polls.
            Err(error) => {
                log_info!(Retry, "{error}; trying again");
                self.changed.clear();
                backoff(self.next_pause());
                clock::sleep(self.store.connections().retry_after());
            }
        }
    }

    /// Returns the longest pause before the next read, and doubles it.
    fn next_pause(&mut self) -> Duration {
        let pause = self.pause;
        self.pause = MAX_PAUSE.min(pause * 2);
        pause
    }

    /// Waits until one of the keys has changed, or a time in its record has passed.
    fn await_change(&mut self, observer: &mut dyn Observer, relief: Duration) -> Result<(), StoreError> {
        let (records, started): (Vec<Record>, _) = (self.records.values().cloned().collect(), BootInstant::now());
        if let Some(end) = records.iter().filter_map(Record::next_end).min() {
            self.all_due = self.all_due.min(started.after(end.since(self.store.now())));
        }
        while self.changed.is_empty() && !self.all_due.left().is_zero() {
            self.note(observer.next(&records, Some(self.all_due.left()))?);
        }
        if BootInstant::now().since(started) > MAX_PAUSE / 2 {
            self.pause = FIRST_PAUSE;
        }
        // Most waiters then find the key taken, and do not request it.
        clock::sleep(jitter(self.next_pause().max(relief)));
        self.note(observer.next(&[], Some(Duration::ZERO))?);
        Ok(())
    }

    fn note(&mut self, changed: Changed) {
        match changed {
            Changed::Keys(keys) => self.changed.extend(keys.into_iter().filter(|key| self.keys.contains(key))),
            Changed::Any => self.all_due = BootInstant::now(),
        }
    }
}
