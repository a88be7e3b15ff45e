//! Tells a keeper on this machine that the script releases its lease.
//!
//! The store is not enough for that: it may be unreachable, and a busy key soon forgets its events. The notice is a
//! connection to an abstract Unix socket. It has no content, and lasts until the release is over.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};

use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::geteuid;

use crate::model::{Key, LeaseId};

/// Tells the keeper of a lease that the caller releases it, until the result is dropped.
///
/// Returns `None` if the lease has no keeper on this machine.
pub(in crate::command) fn send(key: &Key, lease: LeaseId) -> Option<UnixStream> {
    UnixStream::connect_addr(&address(key, lease).ok()?).ok()
}

/// The socket of a keeper.
pub(super) struct Listener(UnixListener);

impl Listener {
    pub(super) fn bind(key: &Key, lease: LeaseId) -> io::Result<Self> {
        let listener = UnixListener::bind_addr(&address(key, lease)?)?;
        listener.set_nonblocking(true)?;
        Ok(Self(listener))
    }

    /// Returns a notice that has arrived. It is readable when the release is over.
    ///
    /// Each user can connect to the socket. Only those count who could also kill the keeper.
    pub(super) fn receive(&self) -> Option<UnixStream> {
        let (notice, _) = self.0.accept().ok()?;
        let sender = getsockopt(&notice, sockopt::PeerCredentials).ok()?.uid();
        [0, geteuid().as_raw()].contains(&sender).then_some(notice)
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Returns the address of a keeper. All users can read it, so it has only the public part of the lease id.
fn address(key: &Key, lease: LeaseId) -> io::Result<SocketAddr> {
    // A key may be longer than an address.
    let mut hasher = DefaultHasher::new();
    key.as_str().hash(&mut hasher);
    SocketAddr::from_abstract_name(format!("dlock-keeper-{}-{:016x}", lease.short(), hasher.finish()))
}
