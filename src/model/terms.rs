//! The rules for the [`Terms`] of a request: build numbers, owners and `--replace`.
//!
//! They tell why a request may neither get a key nor wait for it, and which waiters have to leave the queue.

use std::time::Duration;

use super::fields::Unknown;
use super::record::{KnownOwner, Removal};
use super::{
    AcquireRequest, BuildState, Clock, Fence, Holder, LeaseId, LevelId, LevelState, Obstacle, OwnerInfo, Record, Terms,
    Timestamp, WaitMode, Waiter,
};

/// How long a record remembers a removed waiter that has not noticed it. The waiter may be frozen.
const REMOVAL_KEPT: Duration = Duration::from_hours(24);

/// How many owners a record keeps besides those that held the key at the last grant to an owner.
const MAX_FORMER_OWNERS: usize = 64;

/// How many bytes the names of those owners may have together.
const MAX_FORMER_BYTES: usize = 4096;

impl Record {
    /// Returns why a request is refused, whether or not the key is free.
    pub(crate) fn obstacle(&self, request: &AcquireRequest) -> Option<Obstacle> {
        let terms = request.terms();
        // A build that is inside its lease finishes, whoever waits.
        if request.level != request.lease {
            return self.superseding(terms.sequence?, self.sequence?);
        }
        if let Some(removal) = self.removal(request.lease) {
            return Some(Obstacle::Removed(Box::new(removal.by.clone())));
        }
        if let Some(owner) = &terms.owner
            && let Some(holder) = self.holders.iter().find(|holder| holder.belongs_to(owner))
        {
            return Some(Obstacle::Owned(Box::new(holder.clone())));
        }
        if self.has_ended_for(terms) {
            return Some(Obstacle::Ended);
        }
        let own = terms.sequence?;
        // A holder that waits for a further key counts like a waiter: only as long as it is there.
        let holders = self.holders.iter().filter(|holder| holder.terms().tentative && holder.has_first_level());
        let rivals = self
            .queue
            .iter()
            .map(Waiter::terms)
            .chain(holders.map(Holder::terms))
            .filter(|other| self.may_supersede(other, terms));
        self.superseding(own, rivals.filter_map(|other| other.sequence).max().max(self.sequence)?)
    }

    /// Returns whether a pause keeps out a request with these terms.
    pub(crate) fn is_kept_out(&self, terms: &Terms) -> bool {
        !terms.ignore_pause && self.pauses().next().is_some()
    }

    /// Returns whether one waiter may take the place of another. One that a pause keeps out does not hinder one that passes it.
    pub(crate) fn may_supersede(&self, one: &Terms, other: &Terms) -> bool {
        !(self.is_kept_out(one) && other.ignore_pause)
    }

    /// Returns the obstacle that the build `newest` is to the build `own`, unless their numbers are in order.
    fn superseding(&self, own: u64, newest: u64) -> Option<Obstacle> {
        if own >= newest {
            return None;
        }
        let runs_it = |holder: &Holder| holder.terms().sequence == Some(newest) && !holder.is_cooling();
        let state = if self.holders.iter().any(runs_it) {
            BuildState::Holds
        } else if self.sequence == Some(newest) {
            BuildState::HasHeld
        } else {
            BuildState::Waits
        };
        Some(Obstacle::Superseded { number: newest, state })
    }

    /// Removes a waiter on behalf of the user `by`, and refuses its further requests.
    ///
    /// The waiter may be kept elsewhere. Returns `false`, and removes nothing, if it holds the key.
    pub fn remove_waiter(&mut self, clock: &dyn Clock, lease: LeaseId, by: &OwnerInfo) -> bool {
        self.prune(clock, None);
        let is_waiting = !self.hold(lease).is_some_and(Holder::has_first_level);
        if is_waiting {
            self.note_removal(clock.now(), lease, by);
        }
        self.offer(clock.now());
        is_waiting
    }

    /// Takes a waiter out of the queue, and notes who has done that.
    pub(super) fn note_removal(&mut self, now: Timestamp, lease: LeaseId, by: &OwnerInfo) {
        self.queue.retain(|waiter| waiter.lease != lease);
        self.removed.retain(|removal| removal.lease != lease && now < removal.at.after(REMOVAL_KEPT));
        self.removed.push(Removal { lease, at: now, by: by.clone(), unknown: Unknown::new() });
    }

    /// Returns the note that a user has removed this waiter.
    pub(crate) fn removal(&self, lease: LeaseId) -> Option<&Removal> {
        self.removed.iter().find(|removal| removal.lease == lease)
    }

    /// Returns the waiters of `before` that have to learn that they were sent away.
    pub(crate) fn dismissed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = LeaseId> {
        let left = before.queue.iter().filter(|waiter| waiter.has_terms()).map(|waiter| waiter.lease);
        let left = left.filter(|lease| self.removal(*lease).is_none());
        left.filter(|lease| self.standing(*lease) == LevelState::Gone).chain(self.removed_since(before))
    }

    /// Returns the waiters that users have removed since the state `before`, also those that are kept elsewhere.
    pub(crate) fn removed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = LeaseId> {
        self.removed.iter().map(|removal| removal.lease).filter(|lease| before.removal(*lease).is_none())
    }

    /// Sends away the waiters with a lower number than these terms.
    pub(super) fn dismiss_superseded(&mut self, terms: &Terms) {
        if let Some(number) = terms.sequence {
            let is_older = |other: &Terms| other.sequence.is_some_and(|other| other < number);
            let mut queue = std::mem::take(&mut self.queue);
            queue.retain(|waiter| !(is_older(waiter.terms()) && self.may_supersede(terms, waiter.terms())));
            self.queue = queue;
        }
    }

    /// Notes that a request for `lease` has got the key, and sends away the waiters to which that is an obstacle.
    pub(super) fn apply_terms(&mut self, lease: LeaseId, terms: &Terms) {
        if terms.counted_sequence().is_some() {
            let before = self.sequence;
            self.sequence = before.max(terms.sequence);
            // The number has to stay, even if another lease of the same build is taken back. A lease that confirms its own
            // tentative number can still take it back.
            let has_number = |holder: &Holder| {
                holder.terms().sequence == terms.sequence || holder.steps().any(|step| step.sequence == terms.sequence)
            };
            for holder in self.holders.iter_mut().filter(|holder| has_number(holder)) {
                holder.sequence_before = if holder.lease == lease { before } else { terms.sequence };
            }
        }
        // No pause keeps this request out, whatever its terms: a run may enter a lease during one.
        self.dismiss_superseded(&Terms { ignore_pause: true, ..terms.clone() });
        if terms.owner.is_some() && terms.ttl_ms.is_some() {
            self.queue.retain(|waiter| waiter.terms().owner != terms.owner);
        }
    }

    /// Returns the build number without that of a grant which may still be taken back.
    pub(crate) fn settled_sequence(&self) -> Option<u64> {
        let has_raised = |holder: &&Holder| {
            holder.terms().sequence.is_some() && !holder.is_cooling()
                || holder.steps().any(|step| step.sequence.is_some())
        };
        self.holders.iter().find(has_raised).map_or(self.sequence, |holder| holder.sequence_before)
    }

    /// Restores the build number from before a grant or a step that is taken back.
    pub(super) fn take_back_sequence(&mut self, id: LevelId) {
        for holder in &self.holders {
            let Some(level) = holder.levels.iter().find(|level| level.id == id) else { continue };
            let own = match &level.step {
                Some(step) => step.sequence,
                None if id == holder.lease && holder.levels.len() == 1 => holder.terms().sequence,
                None => None,
            };
            if own.is_some() && own == self.sequence {
                self.sequence = holder.sequence_before;
            }
        }
    }

    /// Returns whether these terms are those of a run whose owner has acquired the key, and no longer has that lease.
    pub(crate) fn has_ended_for(&self, terms: &Terms) -> bool {
        let Some(name) = terms.owner.as_deref().filter(|_| terms.is_step()) else { return false };
        let is_known = self.owners.iter().any(|owner| owner.name == name && !self.has_forgotten(owner.fence));
        is_known && !self.is_held_for(terms)
    }

    /// Returns whether the owner in these terms has a lease of `dlock acquire`.
    pub(crate) fn is_held_for(&self, terms: &Terms) -> bool {
        terms.owner.as_deref().is_some_and(|owner| self.holders.iter().any(|holder| holder.belongs_to(owner)))
    }

    /// Notes that the lease with this fencing token belongs to the owner `name`.
    ///
    /// An earlier lease of that owner stays in the list until the next call, because this one may be taken back.
    pub(super) fn note_owner(&mut self, name: &str, fence: Fence) {
        if self.owners.iter().any(|owner| owner.fence == fence) {
            return;
        }
        let (mut former, mut holding) = (Vec::new(), Vec::new());
        for (index, owner) in self.owners.iter().enumerate() {
            if self.holders.iter().any(|holder| holder.fence == owner.fence) {
                holding.push(owner.clone());
            } else if self.owners[index + 1..].iter().all(|later| later.name != owner.name) {
                former.push(owner.clone());
            }
        }
        let mut bytes: usize = former.iter().map(|owner| owner.name.len()).sum();
        while former.len() > MAX_FORMER_OWNERS || bytes > MAX_FORMER_BYTES {
            bytes -= former.remove(0).name.len();
        }
        let new = KnownOwner { name: name.into(), fence, unknown: Unknown::new() };
        self.owners = [former, holding, vec![new]].concat();
    }

    /// Undoes what the grant of a level has noted about its build and its owner, because its client has not used it.
    pub(super) fn take_back(&mut self, id: LevelId) {
        self.take_back_sequence(id);
        if let Some(fence) = self.hold(id).filter(|holder| holder.is_unentered()).map(|holder| holder.fence) {
            self.owners.retain(|owner| owner.fence != fence);
        }
    }

    /// Makes room for a request with `--replace`, before it gets the key or joins the queue.
    ///
    /// A waiter repeats this with each request, because a pause may have ended. It spares the holders that came after it.
    pub(super) fn replace(&mut self, now: Timestamp, request: &AcquireRequest) {
        if !request.terms().replace || request.wait_mode == WaitMode::None || request.if_fence.is_some() {
            return;
        }
        let by = request.info.without_process();
        let asked_at = self.position(request).map(|position| self.queue[position].asked_at);
        if asked_at.is_none() {
            let earlier = self.queue.iter().filter(|waiter| self.takes_place_of(request, waiter));
            for lease in earlier.map(|waiter| waiter.lease).collect::<Vec<_>>() {
                self.note_removal(now, lease, &by);
            }
        }
        if self.is_kept_out(request.terms()) {
            return;
        }
        let is_older = |holder: &&Holder| {
            asked_at.is_none_or(|own| holder.asked_at <= own)
                && request.terms().spares_since.is_none_or(|since| self.is_for_time_before(holder, since))
                && may_stop(request, holder)
                && self.is_within_reach(request, &holder.info)
        };
        let older = self.holders.iter().filter(|holder| holder.pause.is_none() && !holder.revoked).filter(is_older);
        for lease in older.map(|holder| holder.lease).collect::<Vec<_>>() {
            // Builds may replace each other all day. They must not push the unlocks and pauses of users out of the record.
            self.unlock_lease(now, lease, false, &by);
        }
    }

    /// Returns whether a holder has asked for the key before `time`, or has recorded an attempt for an earlier scheduled time.
    ///
    /// Hosts choose scheduled times by their own clocks. So the clock of the store does not tell which one a run is for.
    pub(crate) fn is_for_time_before(&self, holder: &Holder, time: Timestamp) -> bool {
        if !holder.info.is_scheduled {
            return holder.asked_at < time;
        }
        self.starts.as_ref().is_some_and(|starts| starts.fence == holder.fence && starts.time < time)
    }

    /// Returns whether a new request supersedes a waiter because both have `--replace`. Different build numbers decide by themselves.
    fn takes_place_of(&self, request: &AcquireRequest, waiter: &Waiter) -> bool {
        if !waiter.terms().replace || !self.may_supersede(request.terms(), waiter.terms()) {
            return false;
        }
        match (request.info.build(), waiter.info.build()) {
            (Some(own), Some(other)) => own == other,
            _ => self.is_within_reach(request, &waiter.info),
        }
    }

    /// Returns whether a request may replace the `other` one, as far as their jobs matter.
    fn is_within_reach(&self, request: &AcquireRequest, other: &OwnerInfo) -> bool {
        let own = request.info.job(&self.key);
        !request.terms().replaces_own_job || own.is_some() && own == other.job(&self.key)
    }
}

/// Returns whether a request may stop a holder. A build stops only older builds of its own main key.
fn may_stop(request: &AcquireRequest, holder: &Holder) -> bool {
    let Some(own) = request.info.build() else { return true };
    holder.build().is_some_and(|other| other.main == own.main && other.number < own.number)
}
