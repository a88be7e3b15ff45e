//! The reasons why a request may neither get a key nor wait for it, and the waiters that have to leave the queue.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::owner::OwnerInfo;
use super::record::Record;
use super::request::AcquireRequest;
use super::terms::Terms;
use super::{Clock, Holder, LeaseId, LevelId, LevelState, Timestamp, Waiter};

/// How long a record remembers a removed waiter that has not noticed it. The waiter may be frozen.
const REMOVAL_KEPT: Duration = Duration::from_hours(24);

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq)]
pub enum Obstacle {
    /// This user has removed the waiter from the queue, or has taken its place with `--replace`.
    Removed(Box<OwnerInfo>),
    /// The owner of the request has this lease already.
    Owned(Box<Holder>),
    /// The request is that of a run, and the lease of its owner has ended.
    Ended,
    /// The build with this higher number waits for the key, or has got it.
    Superseded(u64, BuildState),
}

/// What a newer build does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuildState {
    Waits,
    Holds,
    HasHeld,
}

/// A waiter that a user has removed, or a keeper whose lease a user has released. It has not released its level itself yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Removal {
    pub(crate) lease: LeaseId,
    at: Timestamp,
    by: OwnerInfo,
    #[serde(flatten)]
    unknown: Unknown,
}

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
        Some(Obstacle::Superseded(newest, state))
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
}
