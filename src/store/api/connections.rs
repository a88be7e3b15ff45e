//! What a caller can learn about the connections of a store, and tell it about them.

use std::time::Duration;

use super::error::StoreError;
use super::parallel;
use crate::model::Key;
use crate::os::clock::BootInstant;

/// The connections of a store to its servers. No method needs a retry, so a wrapper of a store passes them on as a whole.
pub trait Connections {
    /// Returns for how long the server has asked this process to send no request, with the header `Retry-After`.
    fn retry_after(&self) -> Duration {
        Duration::ZERO
    }

    /// Lets the next request open a new connection, and look again for the server that is in charge.
    ///
    /// The caller has got no answer in time. Requests that are on their way go on.
    fn reconnect(&self);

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
    #[expect(unused_variables, reason = "only a SQL database has few connections")]
    fn make_way_for_commands(&self, until: BootInstant) {}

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

    /// Returns the name of the server that has this key, if the keys are spread over several and it is known.
    #[expect(unused_variables, reason = "most stores have all keys in one place")]
    fn shard_of(&self, key: &Key) -> Option<String> {
        None
    }
}

/// The connections of a store that has no server.
pub(super) struct NoConnections;

impl Connections for NoConnections {
    fn reconnect(&self) {}
}
