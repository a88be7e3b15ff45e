//! The reasons why a request may neither get a key nor wait for it, and the waiters that have to leave the queue.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::owner::OwnerInfo;
use super::record::Record;
use super::terms::{Request, Terms};
use super::unknown::Unknown;
use super::{Clock, Holder, LeaseId, LevelState, Timestamp};

/// How long a record remembers a removed waiter that has not noticed it. The waiter may be frozen.
const REMOVAL_KEPT: Duration = Duration::from_secs(86_400);

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq)]
pub enum Obstacle {
    /// This user has removed the waiter from the queue.
    Removed(Box<OwnerInfo>),
    /// The owner of the request has this lease already.
    Owned(Box<Holder>),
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

/// A waiter that a user has removed, and that has not released its level yet.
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
    pub(crate) fn obstacle(&self, request: &Request) -> Option<Obstacle> {
        let terms = &request.terms;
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
        let own = terms.sequence?;
        let waiting = self.queue.iter().filter_map(|waiter| waiter.terms().sequence).max();
        self.superseding(own, waiting.max(self.sequence)?)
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
    /// The waiter may be kept elsewhere. Returns `false`, and removes nothing, if it has got the key.
    pub fn remove_waiter(&mut self, clock: &dyn Clock, lease: LeaseId, by: &OwnerInfo) -> bool {
        self.prune(clock, None);
        let (now, is_waiting) = (clock.now(), self.hold(lease).is_none());
        if is_waiting {
            self.queue.retain(|waiter| waiter.lease != lease);
            self.removed.retain(|removal| removal.lease != lease && now < removal.at.after(REMOVAL_KEPT));
            self.removed.push(Removal { lease, at: now, by: by.clone(), unknown: Unknown::new() });
        }
        self.offer(now);
        is_waiting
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
            self.queue.retain(|waiter| waiter.terms().sequence.is_none_or(|other| other >= number));
        }
    }

    /// Notes that a request with these terms has got the key, and sends away the waiters to which that is an obstacle.
    pub(super) fn apply_terms(&mut self, terms: &Terms) {
        self.sequence = self.sequence.max(terms.sequence);
        if terms.sequence.is_some() {
            // The number has to stay, even if an earlier grant to the same build is taken back.
            for holder in self.holders.iter_mut().filter(|holder| holder.terms().sequence == terms.sequence) {
                holder.sequence_before = terms.sequence;
            }
        }
        self.dismiss_superseded(terms);
        if terms.owner.is_some() && terms.ttl_ms.is_some() {
            self.queue.retain(|waiter| waiter.terms().owner != terms.owner);
        }
    }

    /// Restores the build number from before a grant that is taken back.
    pub(super) fn take_back_sequence(&mut self, lease: LeaseId) {
        let has_raised = |holder: &&Holder| holder.terms().sequence.is_some_and(|own| Some(own) == self.sequence);
        if let Some(holder) = self.hold(lease).filter(|holder| holder.levels.len() == 1).filter(has_raised) {
            self.sequence = holder.sequence_before;
        }
    }
}
