//! Keeps the place of a new connection in the backlog of a busy server.
//!
//! The server starts a process for each connection, one after the other, even if the client has left by then. A client
//! that gives up and connects again doubles that work, and waits behind all others again.

use std::io::Write as _;
use std::sync::Mutex;
use std::time::Duration;

use super::error::RequestError;
use crate::clock::BootInstant;
use crate::store::lock;
use crate::store::net::socket::Endpoint;
use crate::store::net::stream::DeadlineSocket;

/// How old a connection may be when a further request begins to wait for it. An older one may lead to a dead server.
const MAX_AGE: Duration = Duration::from_secs(4);

/// The connections whose first message was not answered in time.
#[derive(Default)]
pub(super) struct Backlog(Mutex<Vec<Unanswered>>);

struct Unanswered {
    server: Endpoint,
    message: Vec<u8>,
    socket: DeadlineSocket,
    since: BootInstant,
}

impl Backlog {
    /// Returns a connection on which the server has begun to answer `message`.
    ///
    /// It is one that an earlier call has left, or a new one from `connect`.
    pub(super) fn ask(
        &self,
        server: &Endpoint,
        message: &[u8],
        until: BootInstant,
        connect: impl FnOnce() -> Result<DeadlineSocket, RequestError>,
    ) -> Result<DeadlineSocket, RequestError> {
        let mut asked = if let Some(earlier) = self.take(server, message) {
            earlier
        } else {
            let mut socket = connect()?;
            socket.write_all(message)?;
            Unanswered { server: server.clone(), message: message.to_vec(), socket, since: BootInstant::now() }
        };
        if asked.socket.is_readable(until.left()) {
            asked.socket.until = until;
            return Ok(asked.socket);
        }
        lock(&self.0).push(asked);
        Err(RequestError::Timeout)
    }

    fn take(&self, server: &Endpoint, message: &[u8]) -> Option<Unanswered> {
        let mut all = lock(&self.0);
        all.retain(|asked| !asked.since.after(MAX_AGE).left().is_zero());
        let at = all.iter().position(|asked| asked.server == *server && asked.message == message)?;
        Some(all.remove(at))
    }

    /// Closes all connections.
    pub(super) fn clear(&self) {
        lock(&self.0).clear();
    }
}
