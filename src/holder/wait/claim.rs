//! Requests one key: in its queue, or inside the lease of its owner or of an enclosing run.

use std::convert::Infallible;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::goal::{Answer, Goal, TakenKey, TryResult};
use super::limit::MAX_PAUSE;
use crate::codes::{log_info, log_warn};
use crate::events::joint_deadline::LeaseNumber;
use crate::holder::lease::{Lease, new_lease_id};
use crate::holder::pauses;
use crate::model::{
    AcquireRequest, Decision, Grant, Holder, Key, LeaseId, LevelId, Mode, Obstacle, Record, Refusal, Renewed, Terms,
};
use crate::os::clock::{self, BootInstant, Deadline};
use crate::store::retry::backoff_time;
use crate::store::{Cx, ErrorKind, Store, StoreError, WaitFor};

/// The shortest and the longest pause between two reads of a client that waits outside the queue, on a fast store.
const INSIDE_POLL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(200));

/// That pause is this fraction of the wait so far, so that short turns follow each other quickly.
const INSIDE_POLL_DIVISOR: u32 = 10;

/// On a slow store, that pause is this many times as long as a read, up to [`MAX_PAUSE`].
const INSIDE_RELIEF_FACTOR: u32 = 3;

/// How often a waiter repeats its request if it ignores pauses or replaces holders.
///
/// Only that moves it ahead of those that a new pause keeps out, or stops the holders after the end of a pause.
const PAUSE_POLL: Duration = Duration::from_secs(1);

/// How long the re-entry of `dlock acquire` lasts if its process dies.
const ENTRY_TTL: Duration = Duration::from_secs(5);

/// What a client does with a lease that its owner has already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Joining {
    /// It ends with [`Obstacle::Owned`].
    Never,
    /// A run enters it as soon as no other run is inside.
    Enter,
    /// `dlock acquire` renews it, by its own ttl unless the user has given one. It waits for the end of another script's keeper.
    Renew { has_ttl: bool },
    /// A keeper waits for the end of another keeper's lease.
    Keep,
}

/// The next request. Each has a try of its own, so that the wait can end between two.
enum Phase {
    /// Request the key, or the lease of an enclosing run.
    Queue,
    /// Read whether the client can join this lease.
    Inspect(LeaseId),
    /// Add a level to the lease of this holder.
    Enter(Box<Holder>),
    /// Release that level.
    Leave(Box<Holder>),
    /// Renew the lease.
    TakeOver(Box<Holder>),
}

/// A client that wants one key.
pub(crate) struct Claim {
    /// The request for a lease of its own, or for that of an enclosing run.
    wanted: AcquireRequest,
    terms: Terms,
    joining: Joining,
    /// Tells whether a lease of the owner is held for another process, so that `dlock acquire` must wait for its end.
    is_foreign: Box<dyn Fn(&Holder) -> bool + Send>,
    phase: Phase,
    /// Sends the request of the present phase.
    requester: Requester,
    /// Whether the last entry was refused, although the record had shown no reason.
    has_missed: bool,
    has_logged: bool,
    /// Whether the client has been in the queue.
    has_queued: bool,
    began: BootInstant,
    /// How long the last read of the record took.
    read_took: Duration,
}

/// Returns a new id for a lease or a level.
pub(super) fn new_id() -> Result<LeaseId, StoreError> {
    new_lease_id().map_err(|error| StoreError::new(ErrorKind::Os, format_args!("cannot make a lease id: {error}")))
}

impl Claim {
    pub(crate) fn new(store: Arc<dyn Store>, key: Key, request: AcquireRequest, joining: Joining) -> Self {
        Self {
            terms: request.terms().clone(),
            requester: Requester::new(store, key, request.clone()),
            wanted: request,
            joining,
            is_foreign: Box::new(|_| false),
            phase: Phase::Queue,
            has_missed: false,
            has_logged: false,
            has_queued: false,
            began: BootInstant::now(),
            read_took: Duration::ZERO,
        }
    }

    /// Lets the client wait for the end of a lease of its owner if `is_foreign` says that another process has it.
    pub(crate) fn waiting_for(self, is_foreign: impl Fn(&Holder) -> bool + Send + 'static) -> Self {
        Self { is_foreign: Box::new(is_foreign), ..self }
    }

    /// Lets `request` be the next one.
    fn turn_to(&mut self, phase: Phase, request: AcquireRequest) -> TryResult {
        self.phase = phase;
        self.requester = Requester::new(Arc::clone(self.store()), self.requester.key.clone(), request);
        TryResult::Again
    }

    /// Requests a lease of its own again, because that of the owner has ended.
    fn start_again(&mut self) -> Result<TryResult, StoreError> {
        let lease = new_id()?;
        Ok(self.turn_to(Phase::Queue, AcquireRequest { lease, level: lease, ..self.wanted.clone() }))
    }

    fn taken(&self, holders: Vec<Holder>, waiting: usize) -> Vec<TakenKey> {
        vec![TakenKey { key: self.requester.key.clone(), holders, waiting, now: self.store().now(), record: None }]
    }

    fn obstructed(&self, obstacle: Obstacle) -> TryResult {
        TryResult::Done(Answer::Obstructed(self.requester.key.clone(), obstacle))
    }

    /// Sends the request of the phase [`Phase::Queue`] or [`Phase::Enter`].
    fn request(&mut self, timeout: Duration) -> Result<TryResult, StoreError> {
        let until = BootInstant::now().after(timeout);
        let (decision, sent) = self.requester.acquire(timeout)?;
        let is_entry = self.requester.request.level != self.requester.request.lease;
        let answer = match (decision, mem::replace(&mut self.phase, Phase::Queue)) {
            (Decision::Granted { grant, slot }, Phase::Enter(holder)) if self.joining == Joining::Enter => {
                let ttl = holder.terms().ttl().or(self.wanted.ttl).unwrap_or_default();
                Answer::Entered(self.requester.lease(grant, slot, sent), ttl)
            }
            (Decision::Granted { .. }, Phase::Enter(holder)) => {
                self.phase = Phase::Leave(holder);
                return Ok(TryResult::Again);
            }
            (Decision::Granted { grant, slot }, _) => Answer::Granted(self.requester.lease(grant, slot, sent)),
            (Decision::Queued { kept, .. }, _) => return self.queued(kept),
            (Decision::Busy { mut holders, .. }, _) if is_entry && !holders.is_empty() => {
                return Ok(self.missed(holders.swap_remove(0), until));
            }
            (Decision::Busy { mut holders, waiting }, _) => {
                holders.retain(|holder| holder.pause.is_none() || !self.terms.ignore_pause);
                Answer::Busy(self.taken(holders, waiting))
            }
            (Decision::Refused(Refusal::Lost), Phase::Enter(holder)) => return Ok(self.missed(*holder, until)),
            (Decision::Obstructed(Obstacle::Ended), _) => Answer::Refused(self.requester.key.clone(), Refusal::Lost),
            (Decision::Refused(refusal), _) => Answer::Refused(self.requester.key.clone(), refusal),
            // The record shows whether a newer build has superseded this one, while another run is inside.
            (Decision::Obstructed(Obstacle::Owned(holder)), _)
                if self.joining == Joining::Enter && !holder.is_unentered() =>
            {
                self.phase = Phase::Inspect(holder.lease);
                return Ok(TryResult::Again);
            }
            (Decision::Obstructed(Obstacle::Owned(holder)), _) => return self.join(holder),
            (Decision::Obstructed(obstacle), _) => {
                if let Obstacle::Removed(_) = obstacle {
                    // The store remembers the removal until then.
                    self.requester.take_back(until.left());
                }
                return Ok(self.obstructed(obstacle));
            }
        };
        Ok(TryResult::Done(answer))
    }

    /// Returns the result of a request that waits in the queue, behind the leases that are `kept` for scripts.
    fn queued(&mut self, kept: Option<Vec<Holder>>) -> Result<TryResult, StoreError> {
        let kept = match kept {
            Some(kept) => kept,
            // Only the start of a wait needs them.
            None if self.has_queued => Vec::new(),
            None => self.store().inspect_head(&self.requester.key)?.map_or_default(|record| record.kept_leases()),
        };
        self.has_queued = true;
        Ok(TryResult::Taken(if kept.is_empty() { Vec::new() } else { self.taken(kept, 0) }))
    }

    /// Goes on after a re-entry into the lease of `holder` has failed. Its request has to end at `until`.
    fn missed(&mut self, holder: Holder, until: BootInstant) -> TryResult {
        // A minority of a quorum may have let this client in.
        self.requester.take_back(until.left());
        // The next read may find a better reason than a busy key.
        let is_first_miss = !mem::replace(&mut self.has_missed, true);
        self.phase = Phase::Inspect(holder.lease);
        if is_first_miss { TryResult::Again } else { self.wait_for(holder) }
    }

    /// Requests the lease of the enclosing run again, unless the `record` shows that it is still the turn of another run.
    fn await_turn(&mut self, record: &Record) -> Result<TryResult, StoreError> {
        let entry = AcquireRequest { level: new_id()?, ..self.wanted.clone() };
        Ok(match (record.dry_run(&entry), record.hold(entry.lease)) {
            (Decision::Busy { .. }, Some(holder)) if holder.is_shared_around(&entry) => {
                TryResult::Done(Answer::Refused(record.key.clone(), Refusal::Narrower(Mode::Shared)))
            }
            (Decision::Busy { .. }, Some(holder)) => self.wait_for(holder.clone()),
            _ => self.turn_to(Phase::Queue, entry),
        })
    }

    /// Reads the record, and goes on with the lease of the enclosing run, or with that of the owner if it still has it.
    fn inspect(&mut self, lease: LeaseId) -> Result<TryResult, StoreError> {
        let (key, sent) = (&self.requester.key, BootInstant::now());
        let record = self.store().inspect_head(key)?.unwrap_or_else(|| Record::new(key.clone()));
        self.read_took = BootInstant::now().since(sent);
        if self.terms.nested {
            return self.await_turn(&record);
        }
        let owner = self.terms.owner.as_deref().unwrap_or_default();
        let Some(holder) = record.hold(lease).filter(|holder| holder.belongs_to(owner)) else {
            // A run relies on what the earlier steps of its owner have left, and another client may have had the key since.
            if self.joining == Joining::Enter {
                return Ok(TryResult::Done(Answer::Refused(key.clone(), Refusal::Lost)));
            }
            return self.start_again();
        };
        match record.obstacle(&AcquireRequest { lease, ..self.wanted.clone() }) {
            Some(obstacle) => Ok(self.obstructed(obstacle)),
            None => self.join(Box::new(holder.clone())),
        }
    }

    /// Decides what to do about the lease of the owner.
    fn join(&mut self, holder: Box<Holder>) -> Result<TryResult, StoreError> {
        let entry = AcquireRequest { lease: holder.lease, level: new_id()?, max_reentry: 1, ..self.wanted.clone() };
        Ok(match self.joining {
            Joining::Never => self.obstructed(Obstacle::Owned(holder)),
            Joining::Keep if !holder.has_keeper() => self.obstructed(Obstacle::Owned(holder)),
            // The end of the other process would end the lease for both.
            Joining::Keep | Joining::Renew { .. } if (self.is_foreign)(&holder) => self.wait_for(*holder),
            Joining::Enter if holder.rivals(&entry).next().is_some() => self.wait_for(*holder),
            Joining::Enter => self.turn_to(Phase::Enter(holder), entry),
            // A short re-entry checks the mode, the fence and the build number, and extends the minimum hold time.
            Joining::Keep | Joining::Renew { .. } => {
                let ttl = Some(ENTRY_TTL.max(self.store().capabilities().least_ttl));
                self.turn_to(
                    Phase::Enter(holder),
                    AcquireRequest { ttl, max_reentry: u32::MAX, attended: true, ..entry },
                )
            }
        })
    }

    /// Waits until the client can join a lease, or until that has ended.
    fn wait_for(&mut self, holder: Holder) -> TryResult {
        self.phase = Phase::Inspect(holder.lease);
        self.has_missed = false;
        TryResult::Taken(self.taken(vec![holder], 0))
    }

    /// Renews the lease of the owner, after a re-entry has shown that the terms of the request allow that.
    fn take_over(&mut self, holder: &Holder, timeout: Duration) -> Result<TryResult, StoreError> {
        let (store, key) = (self.store(), &self.requester.key);
        let ttl = match self.joining {
            Joining::Renew { has_ttl: true } => self.wanted.ttl,
            _ => holder.terms().ttl().or(self.wanted.ttl),
        };
        match Lease::take_over(store, key, holder, ttl.unwrap_or_default(), timeout)? {
            Some(lease) => Ok(TryResult::Done(Answer::Renewed(lease))),
            None => self.start_again(),
        }
    }
}

impl Goal for Claim {
    type Found = Infallible;

    const STARTS_QUICKLY: bool = true;

    fn store(&self) -> &Arc<dyn Store> {
        &self.requester.store
    }

    fn level(&self) -> Option<(&Key, LevelId)> {
        match self.phase {
            Phase::Inspect(_) => None,
            _ => Some((&self.requester.key, self.requester.request.level)),
        }
    }

    fn try_once(&mut self, _: Cx, timeout: Duration) -> Result<TryResult, StoreError> {
        match &self.phase {
            Phase::Queue | Phase::Enter(_) => self.request(timeout),
            Phase::Inspect(lease) => self.inspect(*lease),
            Phase::Leave(holder) => {
                self.store().release(Cx::within(timeout), &self.requester.key, self.requester.request.level, None)?;
                self.phase = Phase::TakeOver(holder.clone());
                Ok(TryResult::Again)
            }
            Phase::TakeOver(holder) => self.take_over(&holder.clone(), timeout),
        }
    }

    fn watch(&mut self) -> Result<(), StoreError> {
        let Requester { store, key, request, .. } = &self.requester;
        if let Phase::Queue = self.phase {
            let timeout = (self.terms.ignore_pause || self.terms.replace).then_some(PAUSE_POLL);
            return store.wait(key, &WaitFor::Turn(request.level), timeout);
        }
        if !self.terms.nested && !mem::replace(&mut self.has_logged, true) {
            let owner = self.terms.owner.as_deref().unwrap_or_default();
            if self.terms.replace {
                log_warn!(
                    Waiting,
                    "'--replace' does not end the lease of its own owner '{owner}', and waits for '{key}'; give \
                     each run a different owner"
                );
            } else if self.joining == Joining::Enter {
                log_info!(Waiting, "waiting for another run inside the lease of '{owner}' on '{key}'");
            }
        }
        let pause = (BootInstant::now().since(self.began) / INSIDE_POLL_DIVISOR).clamp(INSIDE_POLL.0, INSIDE_POLL.1);
        clock::sleep(backoff_time(pause.max(MAX_PAUSE.min(self.read_took * INSIDE_RELIEF_FACTOR))));
        Ok(())
    }
}

// Requests a key once, and makes sure that a granted lease can be used.

/// Sends acquire requests for one level of a lease.
pub(super) struct Requester {
    pub(super) store: Arc<dyn Store>,
    pub(super) key: Key,
    pub(super) request: AcquireRequest,
    /// When the oldest request without a definite answer was sent.
    ///
    /// That request may have acquired the lease, so the TTL counts from this time.
    unanswered_since: Option<BootInstant>,
    /// When the first request was sent that has failed. It may have acquired the lease although later ones were queued.
    failed_since: Option<BootInstant>,
}

impl Requester {
    pub(super) fn new(store: Arc<dyn Store>, key: Key, request: AcquireRequest) -> Self {
        Self { store, key, request, unanswered_since: None, failed_since: None }
    }

    /// Requests the key once. Returns the decision, and the time from which the ttl of a grant counts.
    ///
    /// If the answer to a successful request arrives late, the lease is renewed before it is used. If it has expired by
    /// then, the key is requested again.
    pub(super) fn acquire(&mut self, timeout: Duration) -> Result<(Decision, BootInstant), StoreError> {
        let (store, key, request) = (&*self.store, &self.key, &self.request);
        let ttl = request.ttl.unwrap_or_default();
        // A grant that is given back would change the fence.
        if request.if_fence.is_some() && self.unanswered_since.is_none() {
            pauses::apply(store, Cx::default(), key, None)?;
        }
        loop {
            // This is kept until there is a definite answer. A store that retries reports only its last try, and a
            // delayed request may still arrive while this process is queued.
            let called = BootInstant::now();
            let mut sent = *self.unanswered_since.get_or_insert(called);
            let decision = store.acquire(Cx::within(timeout), key, request);
            if decision.is_err() {
                self.failed_since.get_or_insert(called);
            }
            let mut decision = decision?;
            let Decision::Granted { grant, .. } = &mut decision else { return Ok((decision, sent)) };
            if pauses::heed(store, key, request, grant)? {
                continue;
            }
            if request.level == request.lease {
                // No request was granted while this one was queued. The store measures that time from its first request.
                let queued_until = sent.after_elsewhere(grant.waited).min(self.failed_since.unwrap_or(called));
                sent = sent.max(queued_until);
            }
            if !self.needs_renewal() || BootInstant::now().since(sent) <= ttl / 4 {
                return Ok((decision, sent));
            }
            let sent = BootInstant::now();
            let renewed = store.renew(Cx::within(timeout), key, request.level, ttl)?.result;
            self.unanswered_since = None;
            match renewed {
                Renewed::Until(_) => return Ok((decision, sent)),
                Renewed::Revoked => {
                    // The lease was revoked before its holder knew of it. The level is not requested again, because a
                    // delayed release of it could end the new lease.
                    store.release(Cx::within(timeout), key, request.level, None)?;
                    return Ok((Decision::Refused(Refusal::Lost), sent));
                }
                Renewed::NotYours => {}
            }
        }
    }

    /// Returns whether a granted lease expires unless it is renewed.
    fn needs_renewal(&self) -> bool {
        self.store.capabilities().needs_heartbeat || !self.request.attended
    }

    /// Returns the lease of a grant whose ttl counts from `sent`.
    pub(super) fn lease(&self, grant: Grant, slot: Option<u32>, sent: BootInstant) -> Lease {
        let ttl = self.request.ttl.unwrap_or_default();
        Lease {
            store: Arc::clone(&self.store),
            key: self.key.clone(),
            id: self.request.lease,
            level: self.request.level,
            number: LeaseNumber::unique(),
            ttl,
            request_ttl: ttl,
            grant,
            slot,
            deadline: self.needs_renewal().then(|| Deadline::of_lease(sent, ttl)),
            state: Arc::default(),
            owner_renewal: None,
        }
    }

    /// Releases a level that was refused. If that fails, the store removes what is left of it by itself.
    pub(super) fn take_back(&self, timeout: Duration) {
        if let Err(error) = self.store.release(Cx::within(timeout), &self.key, self.request.level, None) {
            log_info!(NotReleased, "cannot take back the request for '{}': {error}", self.key);
        }
    }
}
