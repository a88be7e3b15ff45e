//! Requests any one key of a pool: `dlock run --or`.
//!
//! The run joins no queue, because its place there would keep other runs from a key that it may never use. It reads the
//! records, and requests a key that looks free.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use super::claim::{Claim, Joining, new_id};
use super::goal::{Answer, Goal, TakenKey, TryResult};
use super::limit::{MAX_PAUSE, WaitLimit};
use crate::codes::log_info;
use crate::holder::retry::backoff;
use crate::model::{AcquireRequest, Decision, Key, LevelId, Record, Terms, WaitMode};
use crate::os::clock::{self, BootInstant, jitter};
use crate::store::{Changed, Cx, Observer, Query, Store, StoreError};

/// A client that wants any one of several keys.
pub(crate) struct PoolClaim {
    /// The request for each key. That for the key of an enclosing run is a re-entry.
    requests: BTreeMap<Key, AcquireRequest>,
    terms: Terms,
    /// The end of `-w`.
    until: Option<BootInstant>,
    watch: PoolWatch,
    /// The keys as they were last seen.
    seen: Vec<TakenKey>,
    /// The keys that have looked free and were not requested yet, the best one first.
    candidates: VecDeque<Key>,
    /// The key that is being requested.
    claim: Option<(Key, Claim)>,
    /// How often each key has looked free, and was not granted.
    misses: BTreeMap<Key, u32>,
}

impl PoolClaim {
    /// Creates a claim for the keys of `requests`, which are in the order of preference and have the same terms.
    pub(crate) fn new(
        store: Arc<dyn Store>,
        reopen: Option<Reopen>,
        requests: Vec<(Key, AcquireRequest)>,
        limit: &WaitLimit,
    ) -> Self {
        let new_lease = requests.iter().map(|(_, request)| request).find(|request| !is_entry(request));
        Self {
            terms: new_lease.map_or_default(|request| request.terms().clone()),
            watch: PoolWatch::new(store, reopen, requests.iter().map(|(key, _)| key.clone()).collect()),
            requests: requests.into_iter().collect(),
            until: limit.until,
            seen: Vec::new(),
            candidates: VecDeque::new(),
            claim: None,
            misses: BTreeMap::new(),
        }
    }

    /// Returns the keys that are worth a request, the best one first.
    fn candidates(&self, records: &[Record]) -> VecDeque<Key> {
        let request = |record: &Record| &self.requests[&record.key];
        let (mut inherited, mut others): (Vec<_>, Vec<_>) = records.iter().partition(|it| is_entry(request(it)));
        let is_unnested = inherited.is_empty();
        // Without any other way, a refused request tells the user why.
        if !others.is_empty() || inherited.iter().any(|record| may_enter(record, request(record))) {
            inherited.retain(|record| may_enter(record, request(record)));
        }
        // Another key does not have what the earlier steps of the owner have left.
        let has_no_lease = is_unnested && !others.iter().any(|record| record.is_held_for(&self.terms));
        if let Some(ended) = others.iter().find(|record| has_no_lease && record.has_ended_for(&self.terms)) {
            return [ended.key.clone()].into();
        }
        others.retain(|record| !record.has_ended_for(&self.terms));
        inherited.retain(|record| !must_wait(record, request(record)));
        others.retain(|record| record.looks_free(request(record).mode, &self.terms));
        others.sort_by_key(|record| {
            (!record.looks_owned(request(record).mode, &self.terms), self.misses.get(&record.key))
        });
        inherited.into_iter().chain(others).map(|record| record.key.clone()).collect()
    }

    /// Goes on with the next candidate.
    fn claim_next(&mut self) -> Result<TryResult, StoreError> {
        let Some(key) = self.candidates.pop_front() else { return Ok(self.taken()) };
        let (wanted, level) = (&self.requests[&key], new_id()?);
        let lease = if is_entry(wanted) { wanted.lease } else { level };
        let request = AcquireRequest { lease, level, wait_mode: WaitMode::None, ..wanted.clone() };
        self.claim = Some((key.clone(), Claim::new(Arc::clone(self.store()), key, request, Joining::Enter)));
        Ok(TryResult::Again)
    }

    fn taken(&mut self) -> TryResult {
        self.watch.rest(!self.candidates.is_empty());
        TryResult::Taken(self.seen.clone())
    }
}

/// Returns whether a request enters the lease of an enclosing run.
fn is_entry(request: &AcquireRequest) -> bool {
    request.level != request.lease
}

/// Returns whether the lease of an enclosing run admits a request. A lost lease does: the request reports the loss.
fn may_enter(record: &Record, request: &AcquireRequest) -> bool {
    let Some(holder) = record.hold(request.lease) else { return true };
    holder.mode.contains(request.mode) && holder.depth_of(request.terms()) <= request.max_reentry as usize
}

/// Returns whether it is the turn of another run inside the lease of an enclosing run.
fn must_wait(record: &Record, request: &AcquireRequest) -> bool {
    let is_busy = matches!(record.dry_run(request), Decision::Busy { .. });
    is_busy && record.hold(request.lease).is_some_and(|holder| !holder.is_shared_around(request))
}

impl Goal for PoolClaim {
    type Found = Infallible;

    const STARTS_QUICKLY: bool = false;

    fn store(&self) -> &Arc<dyn Store> {
        &self.watch.store
    }

    fn level(&self) -> Option<(&Key, LevelId)> {
        self.claim.as_ref()?.1.level()
    }

    fn lacks_a_key(&self) -> bool {
        self.seen.len() < self.requests.len()
    }

    fn try_once(&mut self, cx: Cx, timeout: Duration) -> Result<TryResult, StoreError> {
        let Some((key, claim)) = &mut self.claim else {
            let records = self.watch.read(cx)?;
            self.seen = records.iter().map(|record| TakenKey::of(record, self.store().now())).collect();
            self.candidates = self.candidates(&records);
            return self.claim_next();
        };
        let missed = match claim.try_once(cx, timeout)? {
            TryResult::Done(Answer::Busy(missed)) | TryResult::Taken(missed) => missed,
            result => return Ok(result),
        };
        *self.misses.entry(key.clone()).or_default() += 1;
        self.claim = None;
        for missed in missed {
            self.seen.iter_mut().filter(|seen| seen.key == missed.key).for_each(|seen| seen.clone_from(&missed));
        }
        // The reading is out of date now. If many runs went on with it, they would collide at each key.
        let has_time_to_read = self.until.is_none_or(|until| until.left() > MAX_PAUSE);
        if has_time_to_read { Ok(self.taken()) } else { self.claim_next() }
    }

    fn watch(&mut self) -> Result<(), StoreError> {
        self.watch.wait();
        Ok(())
    }
}

// Reads the records of a pool each time that one of its keys may have become free.
//
// An observer tells when that is. A SQL database is polled instead, over a new connection each time: it has few
// connections, and it can only turn away the waiters that join a queue.

/// The longest time between two reads of a key with an observer, which may miss a change.
const OBSERVED_INTERVAL: Duration = Duration::from_secs(5);

/// The limit of the random pause before a read. It doubles with each read, so that many waiters of a busy pool do not all
/// read each change. A quiet time of an observer resets it.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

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
