//! Tells a keeper on this machine that the script releases its lease.
//!
//! The store is not enough for that: it may be unreachable, and a busy key soon forgets its events. The notice is a
//! connection to an abstract Unix socket, and lasts until the release is over. The keeper answers with the id of a process
//! that still needs the key, or with 0.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::{Pid, geteuid};

use crate::model::{Key, LeaseId};

/// How long `dlock release` waits for the answer. A keeper that is stopped, or one of 0.3.0, gives none.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A notice that the caller has sent. It lasts until it is dropped.
pub(crate) struct Sent {
    _connection: Option<UnixStream>,
    /// A command of the script that still runs. The keeper releases the lease after its end.
    pub(crate) awaited: Option<Pid>,
}

/// Tells the keeper of a lease that the caller releases it, if the lease has one on this machine.
pub(crate) fn send(key: &Key, lease: LeaseId) -> Sent {
    let connection = address(key, lease).and_then(|address| UnixStream::connect_addr(&address)).ok();
    Sent { awaited: connection.as_ref().and_then(read_answer), _connection: connection }
}

fn read_answer(mut connection: &UnixStream) -> Option<Pid> {
    // Each user can listen at the address of a lease without a keeper.
    let keeper = getsockopt(connection, sockopt::PeerCredentials).ok()?;
    if keeper.uid() != geteuid().as_raw() {
        return None;
    }
    connection.set_read_timeout(Some(ANSWER_TIMEOUT)).ok()?;
    let mut answer = [0; 4];
    if connection.read_exact(&mut answer).is_err() {
        // A late answer fails now, so the keeper learns that the release goes ahead.
        connection.shutdown(Shutdown::Read).ok()?;
        connection.read_exact(&mut answer).ok()?;
    }
    Some(i32::from_be_bytes(answer)).filter(|pid| *pid != 0).map(Pid::from_raw)
}

/// A notice that has reached the keeper. It is readable when the release is over.
pub(super) struct Notice {
    connection: UnixStream,
    pub(super) sender: Pid,
}

impl Notice {
    /// Tells the sender which command still needs the key, if any. Returns whether the sender still listens.
    pub(super) fn answer(&mut self, awaited: Option<Pid>) -> bool {
        self.connection.write_all(&awaited.map_or(0, Pid::as_raw).to_be_bytes()).is_ok()
    }
}

impl AsFd for Notice {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.connection.as_fd()
    }
}

/// The socket of a keeper.
pub(super) struct Listener(UnixListener);

impl Listener {
    pub(super) fn bind(key: &Key, lease: LeaseId) -> io::Result<Self> {
        let listener = UnixListener::bind_addr(&address(key, lease)?)?;
        listener.set_nonblocking(true)?;
        Ok(Self(listener))
    }

    /// Returns a notice that has arrived.
    ///
    /// Each user can connect to the socket. Only those count who could also kill the keeper.
    pub(super) fn receive(&self) -> Option<Notice> {
        let (connection, _) = self.0.accept().ok()?;
        let sender = getsockopt(&connection, sockopt::PeerCredentials).ok()?;
        let is_entitled = [0, geteuid().as_raw()].contains(&sender.uid());
        is_entitled.then(|| Notice { connection, sender: Pid::from_raw(sender.pid()) })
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
