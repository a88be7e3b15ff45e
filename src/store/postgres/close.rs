//! Ends the sessions of a holder before its process ends.
//!
//! The server counts a session as abandoned if its client disappears. Monitoring reports such sessions.

use std::sync::{Condvar, Mutex, OnceLock};

use super::PostgresBackend;
use super::wire::connection::{Connection, LAST_WORDS};
use crate::store::lock;
use crate::store::net::cancel::CancelToken;

/// The connections on which a holder waits for an unlock, one for each lease. Only the waiting threads can close them.
#[derive(Default)]
pub(super) struct WatchedConnections {
    /// Ends all waits.
    cancel: OnceLock<CancelToken>,
    /// The number of open connections.
    open: Mutex<usize>,
    closed: Condvar,
}

impl WatchedConnections {
    /// Lets [`PostgresBackend::close_sessions`] cancel the reads on this connection.
    pub(super) fn begin(&self, connection: &mut Connection) {
        connection.stream.wire().hurry = self.cancel.get_or_init(CancelToken::new).clone();
        *lock(&self.open) += 1;
    }

    /// Returns the connection for other uses, or closes it and returns `None` if the wait was cancelled.
    pub(super) fn end(&self, mut connection: Connection) -> Option<Connection> {
        let is_cancelled = connection.stream.wire().hurry.is_on();
        connection.stream.wire().hurry = CancelToken::default();
        let connection = Some(connection).filter(|_| !is_cancelled);
        *lock(&self.open) -= 1;
        self.closed.notify_all();
        connection
    }
}

impl PostgresBackend {
    /// Ends the sessions of all connections that are idle or that wait for an unlock.
    pub(super) fn close_sessions(&self) {
        // A thread that polls does not hear of the end.
        if let Some(cancel) = self.watched.cancel.get().filter(|_| !self.must_poll()) {
            cancel.begin();
            let open = lock(&self.watched.open);
            // The waiting threads need no answer from the server.
            drop(self.watched.closed.wait_timeout_while(open, LAST_WORDS, |open| *open > 0));
        }
        self.idle.clear();
        self.backlog.clear();
    }
}
