//! The operations on a [`Record`]: acquire, renew, release, unlock and the fencing check.
//!
//! Each operation first removes expired holders and waiters, then makes its change, then marks the waiters that could
//! now take the key.

use std::time::Duration;

use super::{
    AcquireRequest, Clock, CommandExit, Decision, Event, EventKind, Fence, FenceCheck, Grant, Holder, LeaseId, Level,
    LevelId, LevelState, Mark, MarkName, Mode, OFFER, OwnerInfo, Proposal, Record, Refusal, Released, Renewed, Role,
    Ticket, Timestamp, Unlocked, WaitMode, Waiter,
};

/// The maximum time that a proposed fence may be ahead of the record's clock.
///
/// A larger difference means that one of the clocks is wrong. Fences never fall, so all later ones would be too high.
pub const MAX_CLOCK_SKEW: Duration = Duration::from_secs(10);

/// How exactly a directory dates the death of a holder.
///
/// It only sees that the holder is gone, and perhaps a day later. So a holder raises a mark at the start of each span. A dead
/// holder has ended in the last span in which it was alive. Spans divide an hour, so its hour and day are exact. Within that
/// span, the time stamp of the file tells the moment. The guardian of a killed dlock sets it when the command has ended.
const SPAN: Duration = Duration::from_mins(10);

impl Record {
    /// Requests the key. A repeated request for a level that holds the key returns the same grant.
    pub fn acquire(&mut self, clock: &dyn Clock, request: &AcquireRequest) -> Decision {
        self.prune(clock, Some(request.level));
        let decision = self.decide(clock.now(), request);
        self.offer(clock.now());
        decision
    }

    fn decide(&mut self, now: Timestamp, request: &AcquireRequest) -> Decision {
        if let Some(holder) =
            self.holders.iter().find(|holder| holder.levels.iter().any(|level| level.id == request.level))
        {
            return holder.grant(request.level, self.pauses_seen);
        }
        let again = request.proposal.is_some_and(|proposal| proposal.again);
        if again && self.hold(request.lease).is_some() {
            return self.add_missing_level(now, request);
        }
        if request.level != request.lease && !again {
            return self.reenter(now, request);
        }
        if self.hold(request.lease).is_some() {
            // The first level has ended, but other levels or the minimum hold time keep the lease. This is a late
            // duplicate of the request for the first level.
            return self.obstacle(request).map_or(Decision::Refused(Refusal::Lost), Decision::Obstructed);
        }
        if !again && let Some(obstacle) = self.obstacle(request) {
            self.queue.retain(|waiter| waiter.lease != request.lease);
            return Decision::Obstructed(obstacle);
        }
        if self.has_unexpected_fence(request) {
            return Decision::Refused(Refusal::Fence(self.fence));
        }
        self.replace(now, request);
        self.grant_or_enqueue(now, request)
    }

    fn grant_or_enqueue(&mut self, now: Timestamp, request: &AcquireRequest) -> Decision {
        let terms = request.terms();
        self.pass_pause(terms);
        let position = self.position(request);
        let place = self.place_ahead(terms).filter(|_| position.is_none());
        let ahead = match (request.proposal, position) {
            // Nodes may disagree about the order of the queue, so no waiter has to wait for another one.
            (Some(proposal), position) if proposal.again || position.is_some() => 0,
            (_, position) => position.or(place).unwrap_or(self.queue.len()),
        };
        // Waiters that are kept elsewhere came before a new one.
        let is_next = position.or(place).is_some() || !self.has_overflow;
        let may_hold = request.if_fence.is_none() || self.holders.iter().all(|holder| holder.pause.is_some());
        let admitted = is_next && may_hold && self.admits(request.mode, terms, ahead);
        if admitted {
            if let Some(refusal) = request.proposal.and_then(|proposal| self.proposal_refusal(now, proposal)) {
                return Decision::Refused(refusal);
            }
            let waiter = position.map(|position| self.queue.remove(position));
            return self.grant(now, request, waiter.as_ref());
        }
        // Each grant changes the fence, so a wait for the expected fence could never succeed.
        let wait_mode = if request.if_fence.is_some() { WaitMode::None } else { request.wait_mode };
        match wait_mode {
            WaitMode::None => {
                self.queue.retain(|waiter| waiter.lease != request.lease);
                Decision::Busy { holders: self.holders.clone(), waiting: self.queue.len() + self.unread }
            }
            WaitMode::Attended => self.enqueue(now, request, place, None),
            WaitMode::SignOfLife(good_for) => self.enqueue(now, request, place, Some(now.after(good_for))),
        }
    }

    /// Returns whether the fence differs from the one that the request expects.
    pub(super) fn has_unexpected_fence(&self, request: &AcquireRequest) -> bool {
        request.if_fence.is_some_and(|expected| {
            if request.proposal.is_some() { expected < self.fence } else { expected != self.fence }
        })
    }

    /// Returns the reason why the record cannot accept the proposed fence.
    pub(super) fn proposal_refusal(&self, now: Timestamp, proposal: Proposal) -> Option<Refusal> {
        let proposed = Timestamp::from_micros(proposal.fence.0);
        if now.after(MAX_CLOCK_SKEW) <= proposed {
            return Some(Refusal::Ahead(proposed.since(now)));
        }
        (!proposal.again && proposal.fence <= self.fence).then_some(Refusal::Fence(self.fence))
    }

    /// Raises the fence for a grant, and returns the fencing token of that grant.
    pub(super) fn next_fence(&mut self, now: Timestamp, proposal: Option<Proposal>) -> Fence {
        // A counter alone could repeat itself after a failover or a restored snapshot. The clock prevents that.
        let next = || Fence((self.fence.0 + 1).max(now.micros())).max(self.least_fence);
        let fence = proposal.map_or_else(next, |proposal| proposal.fence);
        self.fence = self.fence.max(fence);
        fence
    }

    /// Gives a lease a new fencing token if it has had its present one for the time `age`. Its holder must not know that one.
    ///
    /// A lease with an owner keeps its token, because another process of that owner may use it already.
    pub(crate) fn replace_token_after(&mut self, age: Duration, lease: LeaseId, now: Timestamp) {
        let is_old =
            |holder: &Holder| holder.lease == lease && !holder.is_cooling() && now.since(holder.granted_at) >= age;
        let Some(index) = self.holders.iter().position(is_old) else { return };
        if self.holders[index].terms().owner.is_some() {
            return;
        }
        let (old, new) = (self.holders[index].fence, self.next_fence(now, None));
        (self.holders[index].fence, self.holders[index].granted_at) = (new, now);
        self.events.iter_mut().filter(|event| event.fence == old).for_each(|event| event.fence = new);
    }

    fn grant(&mut self, now: Timestamp, request: &AcquireRequest, waiter: Option<&Waiter>) -> Decision {
        let ticket = waiter.map_or_else(|| self.next_ticket(), |waiter| waiter.ticket);
        let fence = self.next_fence(now, request.proposal);
        let terms = request.terms();
        let is_unused = |slot: &u32| self.holders.iter().all(|holder| holder.slot != Some(*slot));
        let holder = Holder {
            lease: request.lease,
            mode: request.mode,
            levels: vec![Level::new(request.level, ticket, request.ttl.map(|ttl| now.after(ttl)))],
            fence,
            granted_at: now,
            asked_at: waiter.map_or(now, |waiter| waiter.asked_at),
            hold_until: (!request.min_hold.is_zero()).then(|| now.after(request.min_hold)),
            attended: request.attended,
            revoked: false,
            info: request.info.clone(),
            pause: None,
            ending: None,
            slot: if let Mode::Slots(size) = request.mode { (1..=size.get()).find(is_unused) } else { None },
            sequence_before: terms.sequence.and(self.sequence),
            entered: false,
            unknown: serde_json::Map::new(),
        };
        self.apply_terms(request.lease, terms);
        if let Some(owner) = terms.owner.as_deref().filter(|_| !terms.is_step()) {
            self.note_owner(owner, fence);
        }
        self.counters.grants += 1;
        self.push_event(holder.event(EventKind::Granted, now, now.since(holder.asked_at), None));
        let grant = holder.grant(request.level, self.pauses_seen);
        self.holders.push(holder);
        grant
    }

    pub(super) fn next_ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        self.last_ticket
    }

    /// Extends a level to at least `ttl` from now. Never shortens a level, and never restores one that has ended.
    pub fn renew(&mut self, clock: &dyn Clock, level: LevelId, ttl: Duration) -> Renewed {
        self.prune(clock, None);
        let until = clock.now().after(ttl);
        let result = self.extend(level, until);
        self.offer(clock.now());
        result
    }

    fn extend(&mut self, id: LevelId, until: Timestamp) -> Renewed {
        for holder in &mut self.holders {
            if let Some(level) = holder.levels.iter_mut().find(|level| level.id == id) {
                if holder.revoked {
                    return Renewed::Revoked;
                }
                level.until = level.until.map(|old| old.max(until));
                return Renewed::Until(level.until);
            }
        }
        Renewed::NotYours
    }

    /// Removes a waiter from the queue, or a level from its lease. The end of the last level ends the lease.
    ///
    /// `ending` is `None` if no command was run. The minimum hold time and the build number then do not count, and the
    /// grant leaves the history if it is the last event. A repeated release of a success for `--once-per` returns [`Released::Freed`].
    pub fn release(&mut self, clock: &dyn Clock, level: LevelId, mut ending: Option<CommandExit>) -> Released {
        if ending.as_ref().is_some_and(|ending| ending.has_died) {
            return self.expire(clock, level);
        }
        self.prune(clock, None);
        self.removed.retain(|removal| removal.lease != level);
        if ending.is_none() {
            self.take_back(level);
        }
        let pauses_seen = ending.as_mut().is_some_and(|ending| std::mem::take(&mut ending.pauses_seen));
        let result = self.remove_level(clock.now(), level, ending, true);
        self.pauses_seen |= pauses_seen && !matches!(result, Released::Unqueued | Released::NotYours);
        self.offer(clock.now());
        result
    }

    /// Lets a level expire now, because its holder has died.
    fn expire(&mut self, clock: &dyn Clock, id: LevelId) -> Released {
        self.prune(clock, None);
        let now = clock.now().before(self.grace);
        let mut result = Released::NotYours;
        for holder in &mut self.holders {
            if let Some(level) = holder.levels.iter_mut().find(|level| level.id == id) {
                // The history must not show the expiry before the grant.
                level.until = Some(now.max(holder.granted_at));
                result = Released::Freed;
            }
        }
        self.prune(clock, None);
        self.offer(clock.now());
        result
    }

    pub(super) fn remove_level(
        &mut self,
        now: Timestamp,
        id: LevelId,
        ending: Option<CommandExit>,
        keep_event: bool,
    ) -> Released {
        if let Some(position) = self.queue.iter().position(|waiter| waiter.lease == id) {
            self.queue.remove(position);
            return Released::Unqueued;
        }
        let Some(index) = self.holders.iter().position(|holder| holder.levels.iter().any(|level| level.id == id))
        else {
            return if self.has_recorded(id, ending.as_ref()) { Released::Freed } else { Released::NotYours };
        };
        self.fence.0 += u64::from(self.holders[index].retain_levels(|level| level.id != id));
        let event = self.note_ending(now, index, id, ending);
        let holder = &self.holders[index];
        if !holder.levels.is_empty() {
            return Released::Left;
        }
        let has_run = event.ending.as_ref().is_some_and(|ending| !ending.is_not_started);
        let cooling =
            has_run && holder.hold_until.is_some_and(|until| now < until.after(self.grace)) && !holder.revoked;
        let is_unused = event.ending.is_none() && id == holder.lease && self.is_last_event(holder);
        if keep_event || cooling {
            self.count_end(&event);
        }
        if is_unused {
            // Runs that are skipped after a wait would otherwise push the run that did the work out of the history.
            if self.events.back().is_some_and(|grant| grant.fence == event.fence) {
                self.events.pop_back();
            }
        } else if keep_event || cooling {
            self.push_event(event);
        }
        if cooling {
            return Released::Cooling;
        }
        self.end(index);
        Released::Freed
    }

    /// Withdraws a request whose proposal was rejected by most nodes. The key was not held, so its grant is neither
    /// counted nor kept as an event.
    pub fn withdraw(&mut self, clock: &dyn Clock, lease: LeaseId) -> Released {
        self.prune(clock, None);
        let holder = self.hold(lease).filter(|holder| holder.levels.len() == 1);
        let fence = holder.map(|holder| holder.fence);
        self.take_back(lease);
        let result = self.remove_level(clock.now(), lease, None, false);
        if let (Some(fence), Released::Freed) = (fence, result) {
            let short = lease.short();
            self.events.retain(|event| (&event.lease, event.fence) != (&short, fence));
            self.counters.grants -= 1;
        }
        self.offer(clock.now());
        result
    }

    /// Checks the fence of another lock before a command uses the resource that `level` holds.
    ///
    /// If the fence is accepted, the record remembers it and rejects all lower ones from then on.
    pub fn pass(&mut self, level: LevelId, fence: Fence) -> FenceCheck {
        match self.standing(level) {
            LevelState::Waiting(_) | LevelState::Gone => FenceCheck::NotYours,
            LevelState::Holding { .. } if fence < self.passed => FenceCheck::Stale(self.passed),
            LevelState::Holding { .. } => {
                self.passed = fence;
                FenceCheck::Open
            }
        }
    }

    /// Returns the record as the next operation would find it: without expired holders and waiters, and with current
    /// offers.
    #[must_use]
    pub fn seen(mut self, clock: &dyn Clock) -> Self {
        self.prune(clock, None);
        self.offer(clock.now());
        self
    }

    /// Returns the liveness signal that the store must see for a level: its ticket, its role and its mode.
    ///
    /// Returns `None` if the level expires by time or does not exist.
    #[must_use]
    pub fn sign_of_life(&self, id: LevelId) -> Option<(Ticket, Role, Mode)> {
        for holder in &self.holders {
            if let Some(level) = holder.levels.iter().find(|level| level.id == id) {
                return level.until.is_none().then_some((level.ticket, Role::Holding, holder.mode));
            }
        }
        let waiter = self.queue.iter().find(|waiter| waiter.lease == id && waiter.until.is_none())?;
        Some((waiter.ticket, Role::Waiting, waiter.mode))
    }

    /// Removes expired holders and waiters.
    ///
    /// `caller` shows that it is alive by its request, so it stays in the queue. It can still take an expired offer if
    /// no other operation has removed it before.
    pub(super) fn prune(&mut self, clock: &dyn Clock, caller: Option<LevelId>) {
        let now = clock.now().before(self.grace);
        let is_alive = |until: Option<Timestamp>, ticket, role| {
            until.map_or_else(|| clock.attends(ticket, role), |until| now < until)
        };
        let mut index = 0;
        while index < self.holders.len() {
            let holder = &mut self.holders[index];
            let was_cooling = holder.is_cooling();
            let last_until = holder.levels.iter().filter_map(|level| level.until).max();
            let is_timed = holder.levels.iter().all(|level| level.until.is_some());
            self.fence.0 += u64::from(holder.retain_levels(|level| is_alive(level.until, level.ticket, Role::Holding)));
            if !holder.is_cooling() {
                index += 1;
                continue;
            }
            let is_cooling = holder.hold_until.is_some_and(|until| now < until) && !holder.revoked;
            let holder = &self.holders[index];
            let (kind, end) = match (was_cooling, is_timed) {
                (true, _) => (EventKind::Cooled, holder.hold_until),
                (false, true) => (EventKind::Expired, last_until),
                (false, false) => (EventKind::Expired, last_until.max(Some(self.time_of_death(clock)))),
            };
            // The lease may have ended long before this operation notices it.
            let end = end.unwrap_or(now).min(now);
            let event = holder.event(kind, end, end.since(holder.granted_at), None);
            let is_pause = holder.pause.is_some();
            if !was_cooling {
                self.counters.expiries += 1;
                self.count_end(&event);
            }
            if !(was_cooling && (is_cooling || is_pause)) {
                self.push_event(event);
            }
            if is_cooling {
                index += 1;
            } else {
                self.end(index);
            }
        }
        self.queue.retain(|waiter| {
            let missed = waiter.offered_at.is_some_and(|offered| offered.after(OFFER) <= now);
            Some(waiter.lease) == caller || (!missed && is_alive(waiter.until, waiter.ticket, Role::Waiting))
        });
    }

    /// Removes a holder and raises the fence, so that a fence that was read before does not match any more.
    ///
    /// A pause is not a lease, so its end leaves the fence as it is.
    pub(super) fn end(&mut self, index: usize) {
        let holder = self.holders.remove(index);
        self.fence.0 += u64::from(holder.pause.is_none());
    }

    /// Unlocks `leases` on behalf of the user `by`, who is noted in the record.
    ///
    /// A lease with a running `dlock run` is revoked: its holder is asked to release it. With `force` it ends at once.
    /// So does a lease without a running dlock, and one that is cooling.
    pub fn unlock(&mut self, clock: &dyn Clock, leases: &[LeaseId], force: bool, by: &OwnerInfo) -> Unlocked {
        self.prune(clock, None);
        let mut unlocked = Unlocked::default();
        for &lease in leases {
            let event = self.unlock_lease(clock.now(), lease, force, by);
            if self.hold(lease).is_some() {
                unlocked.told += 1;
            } else if event.is_some() {
                unlocked.ended += 1;
            }
            if let Some(event) = event {
                self.push_intervention(event);
            }
        }
        self.offer(clock.now());
        unlocked
    }

    /// Revokes or ends one lease. Returns the event, or `None` if nothing has changed.
    pub(super) fn unlock_lease(
        &mut self,
        now: Timestamp,
        lease: LeaseId,
        force: bool,
        by: &OwnerInfo,
    ) -> Option<Event> {
        let index = self.holders.iter().position(|holder| holder.lease == lease)?;
        let holder = &mut self.holders[index];
        let kind = if holder.pause.is_some() {
            EventKind::Resumed
        } else if force || !holder.attended || holder.is_cooling() {
            EventKind::Evicted
        } else if holder.revoked {
            return None;
        } else {
            EventKind::Revoked
        };
        let event = holder.event(kind, now, now.since(holder.granted_at), None).by(by);
        match event.kind {
            EventKind::Revoked => holder.revoked = true,
            _ if holder.is_cooling() => self.end(index),
            _ => {
                self.end(index);
                self.count_end(&event);
            }
        }
        if event.kind != EventKind::Resumed {
            self.counters.evictions += u64::from(event.kind == EventKind::Evicted);
            self.push_event(event.clone());
        }
        Some(event)
    }

    /// Returns when a holder has died that is found dead now. The result does not depend on when it is found.
    pub(super) fn time_of_death(&self, clock: &dyn Clock) -> Timestamp {
        let marked = self.rank_of(MarkName::Alive).unwrap_or_default();
        let earliest = self.last_change().max(Timestamp::from_micros(marked));
        let latest = next_span(earliest).just_before();
        // The sign may be from before a step of the clock.
        clock.last_sign_of_life().map_or(latest, |sign| sign.clamp(earliest, latest))
    }

    /// Returns the answer that a request would get if it did not wait. The record must have been read just now.
    pub(crate) fn dry_run(&self, request: &AcquireRequest) -> Decision {
        let request = AcquireRequest { wait_mode: WaitMode::None, ..request.clone() };
        self.clone().acquire(&Standstill, &request)
    }
}

impl Holder {
    /// Returns the grant of a level. A step has a fencing token of its own, which the runs nested in it share.
    pub(super) fn grant(&self, level: LevelId, pauses_seen: bool) -> Decision {
        let waited = self.granted_at.since(self.asked_at);
        let of_step = self.steps().map(|step| step.fence).max().filter(|_| level != self.lease);
        let fence = of_step.unwrap_or(self.fence);
        let grant = Grant { fence, depth: self.levels.len(), waited, may_be_paused: !pauses_seen };
        Decision::Granted { grant, slot: self.slot_of_runs() }
    }

    /// Returns the slot of the runs in this lease. In an exclusive lease, an enclosing run has the whole key.
    pub(crate) const fn slot_of_runs(&self) -> Option<u32> {
        match self.mode {
            Mode::Exclusive => Some(1),
            Mode::Shared | Mode::Slots(_) => self.slot,
        }
    }
}

/// Returns the start of the first span after `time`.
pub(crate) fn next_span(time: Timestamp) -> Timestamp {
    Timestamp::from_micros(time.micros() - time.micros() % (SPAN.as_secs() * 1_000_000)).after(SPAN)
}

impl Mark {
    /// Returns the mark which tells that all holders were alive in the span of `time`. A write removes the dead holders first.
    pub(crate) fn alive_at(time: Timestamp) -> Self {
        MarkName::Alive.at(next_span(time).before(SPAN).micros())
    }
}

/// A clock by which nothing in a record has ended.
struct Standstill;

impl Clock for Standstill {
    fn now(&self) -> Timestamp {
        Timestamp::default()
    }

    fn attends(&self, _: Ticket, _: Role) -> bool {
        true
    }
}
