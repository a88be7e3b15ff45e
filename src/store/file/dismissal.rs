//! Wakes a waiter that was sent away from the queue.
//!
//! A waiter far from the head only watches those right ahead of it. So each waiter has a socket in the abstract namespace
//! (unix(7)). A message only makes it read the record. Without one, it notices the change at its next read.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::codes::log_info;
use crate::model::LevelId;

/// The socket of a waiter.
#[derive(Debug)]
pub(super) struct DismissalSocket(UnixDatagram);

impl DismissalSocket {
    /// Creates the socket of a waiter. Returns `None` if this process may not have one.
    pub(super) fn bind(waiter: LevelId) -> Option<Self> {
        let socket = UnixDatagram::bind_addr(&address(waiter).ok()?).ok()?;
        socket.set_nonblocking(true).ok()?;
        Some(Self(socket))
    }

    /// Takes a message, if there is one.
    pub(super) fn clear(&self) {
        // The error only says that there is none.
        let _ = self.0.recv(&mut []);
    }
}

impl AsFd for DismissalSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Makes a waiter read the record.
pub(super) fn wake(waiter: LevelId) {
    let send = || {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to_addr(&[], &address(waiter)?)
    };
    // A waiter that is dead, or not asleep yet, has no socket.
    if let Err(error) = send()
        && error.kind() != io::ErrorKind::ConnectionRefused
    {
        log_info!(NotNotified, "cannot wake the waiter {}: {error}", waiter.short());
    }
}

/// Returns the name of a waiter's socket. All users can read it, so it has only the part of the id that `status` shows.
fn address(waiter: LevelId) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("dlock/{}", waiter.short()))
}
