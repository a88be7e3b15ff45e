//! What a caller can learn about the connections of a store, and tell it about them.

use std::os::fd::OwnedFd;
use std::time::Duration;

use super::context::Cx;
use super::error::StoreError;
use super::parallel;
use crate::model::{Key, LevelId, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::StoreUrl;

/// The connections of a store to its servers. A wrapper of a store passes them on as a whole.
///
/// The defaults are those of a store that lacks the feature.
#[expect(unused_variables, reason = "most stores lack most of this")]
pub trait Connections {
    /// Returns the store's time as far as this process knows it.
    ///
    /// It serves to display ages. The store itself decides when a lease ends.
    fn now(&self) -> Timestamp;

    /// Returns how wrong the time of the store may be even if an answer comes at once, because of the clock's resolution.
    fn clock_grain(&self) -> Duration {
        Duration::ZERO
    }

    /// Uses the credentials of `url`, and of the files that it names, for new connections. It must name this store.
    fn use_credentials(&self, url: &StoreUrl) {}

    /// Ends the sessions with a server that would otherwise report them as abandoned.
    ///
    /// Pending waits of holders fail. The caller sends no further requests.
    fn close(&self) {}

    /// Returns a file descriptor that shows the store that the holder is alive.
    ///
    /// The guardian keeps it open until all processes of the command have ended. Returns `None` if the store goes by
    /// heartbeats instead.
    fn sign_of_life(&self, level: LevelId) -> Result<Option<OwnedFd>, StoreError> {
        Ok(None)
    }

    /// Asks whether a client that only observes may keep its connections. A SQL database has few.
    fn has_spare_connections(&self) -> Result<bool, StoreError> {
        Ok(true)
    }

    /// Returns for how long the server has asked this process to send no request, with the header `Retry-After`.
    fn retry_after(&self) -> Duration {
        Duration::ZERO
    }

    /// Lets the next request open a new connection, and look again for the server that is in charge.
    ///
    /// The caller has got no answer in time. Requests that are on their way go on.
    fn reconnect(&self) {}

    /// Does the same as [`Self::reconnect`] for a server that is still silent. Another member of its cluster comes first.
    fn reconnect_elsewhere(&self) {
        self.reconnect();
    }

    /// Returns whether holders are so many that they open a new connection for each heartbeat.
    fn has_many_holders(&self) -> bool {
        false
    }

    /// Lets the holder leave a nearly full server for a while, because many commands start that may log in there. Asks at once.
    ///
    /// Without an answer by `until`, the holder keeps its connections for now.
    fn make_way_for_commands(&self, until: BootInstant) {}

    /// Lets this process block other clients no longer than a holder with this `ttl` may, if it is cut off in a transaction.
    fn limit_transactions(&self, ttl: Duration) {}

    /// Returns a message that names the servers which keep a request from its answer, if the store asks several at once.
    fn explain_silence(&self) -> Option<String> {
        None
    }

    /// Returns whether a request still waits for its connection, and so has not been sent.
    #[cfg(feature = "redis")]
    fn is_connecting(&self) -> bool {
        false
    }

    /// Returns how many requests for different keys a caller should send at the same time.
    fn parallel_requests(&self) -> usize {
        parallel::USUAL
    }

    /// Waits for a program that prints the first credentials. It has a time limit of its own.
    fn log_in(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Asks what the server of a key, or any server, may have lost in its last restart or failover.
    fn recovery(&self, cx: Cx, key: Option<&Key>) -> Result<Recovery, StoreError> {
        Ok(Recovery::default())
    }

    /// Returns the name of the server that has this key, if the keys are spread over several and it is known.
    fn shard_of(&self, key: &Key) -> Option<String> {
        None
    }
}

/// What a store may have lost in a restart or a failover. By default, that is nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Recovery {
    /// Whether holders may still come back to store their leases again.
    pub is_in_grace: bool,
    /// The writes before this time may be missing.
    pub lost_before: Timestamp,
}

impl Recovery {
    /// Returns what two servers have lost together.
    pub(in crate::store) fn and(self, other: Self) -> Self {
        Self {
            is_in_grace: self.is_in_grace || other.is_in_grace,
            lost_before: self.lost_before.max(other.lost_before),
        }
    }
}
