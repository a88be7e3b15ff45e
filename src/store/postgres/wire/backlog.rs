//! Keeps the place of a new connection in the backlog of a busy server.
//!
//! The server starts a process for each connection, one after the other, even if the client has left by then. A client
//! that gives up and connects again doubles that work, and waits behind all others again.

use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::sync::Mutex;
use std::time::Duration;

use crate::os::clock::BootInstant;
use crate::store::lock;
use crate::store::net::socket::Endpoint;
use crate::store::net::stream::{DeadlineSocket, first_readable};
use crate::store::postgres::error::RequestError;

/// How old a connection may be when a further request begins to wait for it.
const MAX_AGE: Duration = Duration::from_secs(4);

/// The connections whose first message was not answered in time.
#[derive(Default)]
pub(in crate::store) struct Backlog(Mutex<Vec<Unanswered>>);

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
    pub(in crate::store) fn ask(
        &self,
        server: &Endpoint,
        message: &[u8],
        until: BootInstant,
        connect: impl FnOnce() -> Result<DeadlineSocket, RequestError>,
    ) -> Result<DeadlineSocket, RequestError> {
        let mut waiting = self.take(server, message);
        // An earlier connection may lead to a dead server. A caller with little time keeps half of it for a new one.
        let wait = if until.left() < MAX_AGE { until.left() / 2 } else { until.left() };
        let mut answered = first_answered(&waiting, wait);
        if answered.is_none() && !until.left().is_zero() {
            let mut socket = connect().inspect_err(|_| lock(&self.0).append(&mut waiting))?;
            socket.write_all(message)?;
            let (server, message) = (server.clone(), message.to_vec());
            waiting.push(Unanswered { server, message, socket, since: BootInstant::now() });
            answered = first_answered(&waiting, until.left());
        }
        let Some(at) = answered else {
            lock(&self.0).append(&mut waiting);
            return Err(RequestError::Timeout);
        };
        let mut socket = waiting.swap_remove(at).socket;
        socket.until = until;
        Ok(socket)
    }

    fn take(&self, server: &Endpoint, message: &[u8]) -> Vec<Unanswered> {
        let mut all = lock(&self.0);
        all.retain(|asked| !asked.since.after(MAX_AGE).left().is_zero());
        all.extract_if(.., |asked| asked.server == *server && asked.message == message).collect()
    }

    /// Closes all connections.
    pub(in crate::store) fn clear(&self) {
        lock(&self.0).clear();
    }
}

/// Waits for up to `span` until one of these connections has an answer or has ended, and returns its index.
fn first_answered(waiting: &[Unanswered], span: Duration) -> Option<usize> {
    let fds: Vec<_> = waiting.iter().map(|asked| asked.socket.socket.as_fd()).collect();
    first_readable(&fds, span)
}
