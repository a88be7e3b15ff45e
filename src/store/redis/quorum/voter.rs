//! What a store must provide to be a node of a quorum.

use std::time::Duration;

use crate::model::{AcquireRequest, Decision, Key, LevelId, Record, Released};
use crate::store::{Store, StoreError, WaitFor};

/// A store that can vote on the leases of a quorum.
pub trait Voter: Store {
    /// Asks the node to agree to a proposal. [`AcquireRequest::proposal`] must be set.
    ///
    /// Returns `None` if the node may not vote. This is so while a lease may be valid that the node granted as a
    /// member of a different node list.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the node agreed.
    fn vote(&self, key: &Key, ask: &AcquireRequest, within: Duration) -> Result<Option<Vote>, StoreError>;

    /// Marks the node as a founder of the quorum, which means that it has forgotten no lease.
    ///
    /// The mark is valid for one `life` (see [`NodeUptime::life`]), so it ends when the node restarts.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the node was marked.
    fn found(&self, life: &str, within: Duration) -> Result<(), StoreError>;

    /// Withdraws a request that most other nodes did not agree to, or leaves the queue.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the request was withdrawn.
    fn withdraw(&self, key: &Key, level: LevelId, within: Duration) -> Result<Released, StoreError>;

    /// Takes over the successes, the schedule, the attempts and the build number of `past`, as far as they are newer.
    fn restore_past(&self, past: &Record, within: Duration) -> Result<(), StoreError>;

    /// Waits like [`Store::wait`], and returns whether there was a notification before the timeout.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether anything has changed.
    fn await_word(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<bool, StoreError>;

    /// Turns off waiting for answers, or turns it on again.
    ///
    /// While `on` is true, requests are sent only if that takes no time, and pending requests fail as if they had
    /// timed out.
    fn hurry(&self, on: bool);
}

/// The answer to [`Voter::vote`].
#[derive(Clone, Debug)]
pub struct Vote {
    /// The node's answer. A grant is that of this node alone.
    pub answer: Decision,
    /// How far back the node's memory goes.
    pub tenure: NodeUptime,
}

/// How far back the memory of a node goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeUptime {
    /// An id that is new each time the node is started.
    pub life: String,
    /// The data that the node had when it was started.
    pub origin: Origin,
    /// For how long the node has been running, as far as it knows.
    pub age: Duration,
    /// The longest time to live of the leases that the node knows of and that may still be valid.
    pub longest: Duration,
}

/// The data that a node had when it was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// None: the node is new, or has lost all data.
    New,
    /// The data of an earlier run. The latest changes may be missing.
    Restarted,
    /// All of it: the node was running when the quorum was founded.
    Founder,
}

/// A node that has been running for this long counts as one that has forgotten no lease.
const SETTLED_AGE: Duration = Duration::from_secs(3600);

impl NodeUptime {
    /// Returns whether the node remembers all leases that may still be valid, judging by its own data.
    #[must_use]
    pub fn is_beyond_doubt(&self) -> bool {
        self.origin == Origin::Founder || self.age >= SETTLED_AGE
    }

    /// Returns whether the node remembers all leases that may still be valid, if none of them lives longer than
    /// `longest`.
    #[must_use]
    pub fn is_trusted(&self, longest: Duration) -> bool {
        self.origin == Origin::Founder || self.age >= longest
    }
}
