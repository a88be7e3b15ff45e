//! Requests any one key of a pool: `dlock run --or`.
//!
//! The run joins no queue, because its place there would keep other runs from a key that it may never use. It reads the
//! records, and requests a key that looks free.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use super::claim::{Claim, Joining, new_id};
use super::pool_watch::{MAX_PAUSE, PoolWatch, Reopen};
use super::{Answer, Goal, TakenKey, TryResult, WaitLimit};
use crate::model::{AcquireRequest, Decision, Key, LevelId, Record, Terms, WaitMode};
use crate::os::clock::BootInstant;
use crate::store::{Cx, Store, StoreError};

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
