//! The requests to a [`Record`](super::Record) and their results.

use std::time::Duration;

use super::{Fence, Holder, LeaseId, LevelId, Mode, OwnerInfo, Terms, Timestamp};

/// The argument of [`Record::acquire`](super::Record::acquire).
#[derive(Clone, Debug)]
pub struct AcquireRequest {
    /// The id of a new lease, or of the lease to re-enter.
    pub lease: LeaseId,
    /// The id of the level: equal to that of the lease, or a new one for a re-entry.
    ///
    /// Repeating a request with the same level is safe.
    pub level: LevelId,
    /// The requested mode.
    pub mode: Mode,
    /// The time after which the lease expires unless it is renewed. `None` if the store itself sees whether the holder
    /// is alive.
    pub ttl: Option<Duration>,
    /// Whether to wait in the queue.
    pub wait_mode: WaitMode,
    /// Grants the key only if its fence still has this value and the key is free. Such a request never waits.
    pub if_fence: Option<Fence>,
    /// The proposed fence if several nodes vote on the request. Without it, the record alone decides.
    pub proposal: Option<Proposal>,
    /// The minimum time that the key stays taken.
    pub min_hold: Duration,
    /// The maximum number of levels around a re-entry.
    pub max_reentry: u32,
    /// Whether a `dlock run` watches the lease.
    pub attended: bool,
    /// The process and the user that request the key.
    pub info: OwnerInfo,
}

impl AcquireRequest {
    /// Returns the terms of the request.
    pub(crate) const fn terms(&self) -> &Terms {
        &self.info.terms
    }
}

/// The proposed fence of a lease that several nodes vote on. Each node has a record of its own.
///
/// The lease is held if a majority of the nodes accepts the same fence. Any two majorities share a node, and a node
/// only accepts rising fences.
///
/// With a proposal, [`AcquireRequest::if_fence`] is the highest fence that a node may have seen. The queue then only
/// registers the waiters: the first of them to repeat its request gets the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The fence. It is higher than all fences that the node has seen, unless `again` is set.
    pub fence: Fence,
    /// Whether most nodes have already granted the lease, but this node has lost it or was not asked before.
    pub again: bool,
}

/// Whether a request for a busy key waits in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitMode {
    /// It does not wait.
    None,
    /// It waits, and the store itself sees whether the waiter is alive.
    Attended,
    /// It waits, and expires after this time unless it is repeated.
    SignOfLife(Duration),
}

/// The result of [`Record::acquire`](super::Record::acquire), and the answer of a store.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// The caller holds the key.
    Granted {
        /// The fencing token and the other details.
        grant: Grant,
        /// Its slot in the mode of slots, unless an older version has granted its lease.
        slot: Option<u32>,
    },
    /// The caller is in the queue.
    Queued {
        /// The number of waiters ahead of it, as far as the store knows.
        place: usize,
        /// The leases of keepers, of which one may be that of its own script. `None` if the answer does not name them.
        kept: Option<Vec<Holder>>,
    },
    /// The key is busy, and the caller does not wait.
    Busy {
        /// The holders. A re-entry gets its own lease alone, while it is the turn of another run.
        holders: Vec<Holder>,
        /// The number of waiters.
        waiting: usize,
    },
    /// The request does not fit the key or the lease to re-enter.
    Refused(Refusal),
    /// The request may neither get the key nor wait for it.
    Obstructed(Obstacle),
}

/// The details of a granted request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The fencing token of the lease, which is the same for all its levels.
    pub fence: Fence,
    /// The number of levels, including the new one.
    pub depth: usize,
    /// The time that the caller waited, by the clock of the store.
    pub waited: Duration,
    /// Whether the record of the key may be younger than a pause that includes the key.
    pub may_be_paused: bool,
}

/// The reason why a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The fence of the key has this value. It is not the expected one, or not lower than the proposed one.
    Fence(Fence),
    /// The proposed fence is ahead of the record's clock by this time. All later fences would have to be even higher.
    Ahead(Duration),
    /// The lease already has this maximum number of re-entries.
    TooDeep(u32),
    /// The lease is held in this mode, which does not include the requested one.
    Narrower(Mode),
    /// The lease to re-enter has ended, or the requested level has ended before its lease.
    Lost,
}

/// The result of [`Record::renew`](super::Record::renew).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewed {
    /// The level lasts at least until this time. `None` if the store itself sees whether the holder is alive.
    Until(Option<Timestamp>),
    /// The holder was asked to release the key. The level was not extended.
    Revoked,
    /// The level does not exist any more.
    NotYours,
}

/// The result of [`Record::release`](super::Record::release).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Released {
    /// The lease has ended.
    Freed,
    /// The holder has released the key, but the key stays taken until the minimum hold time ends.
    Cooling,
    /// The level has ended, but the lease has others.
    Left,
    /// The waiter has left the queue.
    Unqueued,
    /// The level does not exist.
    NotYours,
}

/// The result of [`Record::unlock`](super::Record::unlock).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unlocked {
    /// The number of leases that were ended.
    pub ended: usize,
    /// The number of holders that were asked to release their lease.
    pub told: usize,
}

/// The result of [`Record::pass`](super::Record::pass).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceCheck {
    /// The fence is accepted and remembered: no higher one was accepted before.
    Open,
    /// The fence is rejected, because this higher one was accepted before.
    Stale(Fence),
    /// The level does not hold the key.
    NotYours,
}

/// The state of a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LevelState {
    /// It holds the key.
    Holding {
        /// Whether the holder was asked to release the key.
        revoked: bool,
    },
    /// It waits in the queue, behind this number of waiters.
    Waiting(usize),
    /// It neither holds the key nor waits for it.
    Gone,
}

/// Why a request may neither get a key nor wait for it.
#[derive(Clone, Debug, PartialEq)]
pub enum Obstacle {
    /// This user has removed the waiter from the queue, or has taken its place with `--replace`.
    Removed(Box<OwnerInfo>),
    /// The owner of the request has this lease already.
    Owned(Box<Holder>),
    /// The request is that of a run, and the lease of its owner has ended.
    Ended,
    /// A newer build waits for the key, or has got it.
    Superseded {
        /// The number of that build.
        number: u64,
        /// What it does with the key.
        state: BuildState,
    },
}

/// What a newer build does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuildState {
    /// It is in the queue.
    Waits,
    /// It holds the key.
    Holds,
    /// Its lease has ended.
    HasHeld,
}
