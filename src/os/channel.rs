//! Carries messages and file descriptors between dlock and a process of its own, on a socket of the type `SOCK_SEQPACKET`.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, recv, recvmsg, sendmsg,
    socketpair,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::os::sys;

/// The maximum length of a message in bytes. The changes to the environment of a command are only a few keys and ids.
const MAX_MESSAGE: usize = 128 << 10;

/// The maximum number of file descriptors in a message.
pub(crate) const MAX_FDS: usize = 32;

/// Returns both ends of a new channel.
pub(crate) fn pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?)
}

/// Sends a message without blocking, so that a frozen receiver does not freeze the sender.
pub(crate) fn send<T: Serialize>(socket: &OwnedFd, message: &T, fds: &[OwnedFd]) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    if bytes.len() > MAX_MESSAGE {
        return Err(Errno::E2BIG.into());
    }
    let fds: Vec<_> = fds.iter().map(AsRawFd::as_raw_fd).collect();
    let control: Vec<_> = (!fds.is_empty()).then_some(ControlMessage::ScmRights(&fds)).into_iter().collect();
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    sendmsg::<()>(socket.as_raw_fd(), &[IoSlice::new(&bytes)], &control, flags, None)?;
    Ok(())
}

/// Returns whether many sent messages are unread. Linux says so when they take a quarter of the room in the socket.
pub(crate) fn is_congested(socket: &OwnedFd) -> bool {
    poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) == Ok(0)
}

/// Returns whether an error of [`send`] only means that the receiver is dead or reads no messages.
pub(crate) fn is_unheard(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
}

/// Waits for a message and its file descriptors. Returns `None` if the other end of the socket is closed.
pub(crate) fn receive<T: DeserializeOwned>(socket: &OwnedFd) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
    // With these flags, this returns the length of the next message and leaves it there. A buffer for the longest message
    // would cost more time than the start of a short command.
    let length = retry(|| recv(socket.as_raw_fd(), &mut [], MsgFlags::MSG_PEEK | MsgFlags::MSG_TRUNC))?;
    if length == 0 {
        return Ok(None);
    }
    let mut bytes = vec![0; length];
    let mut control = nix::cmsg_space!([std::os::fd::RawFd; MAX_FDS]);
    let fds = retry(|| {
        let mut buffer = [IoSliceMut::new(&mut bytes)];
        let flags = MsgFlags::MSG_CMSG_CLOEXEC;
        let message = recvmsg::<()>(socket.as_raw_fd(), &mut buffer, Some(&mut control), flags)?;
        let fds = message.cmsgs()?.flat_map(|control| match control {
            ControlMessageOwned::ScmRights(fds) => fds,
            _ => Vec::new(),
        });
        Ok(fds.map(sys::adopt).collect())
    })?;
    Ok(Some((serde_json::from_slice(&bytes)?, fds)))
}

/// Discards all messages until the other end of the socket is closed, or reading fails.
pub(crate) fn await_close(socket: &OwnedFd) {
    while retry(|| recv(socket.as_raw_fd(), &mut [], MsgFlags::MSG_TRUNC)).is_ok_and(|length| length > 0) {}
}

/// Returns whether [`receive`] would return at once. This does not need `poll`.
pub(crate) fn is_ready(socket: &impl AsRawFd) -> bool {
    recv(socket.as_raw_fd(), &mut [], MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT) != Err(Errno::EAGAIN)
}

/// Calls `receive` until it neither is interrupted nor reports a reset.
///
/// `ECONNRESET` is reported once if the other end was closed with unread messages. Its own messages can still be read.
fn retry<T>(mut receive: impl FnMut() -> nix::Result<T>) -> nix::Result<T> {
    loop {
        match receive() {
            Err(Errno::EINTR | Errno::ECONNRESET) => {}
            done => return done,
        }
    }
}
