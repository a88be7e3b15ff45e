//! A connection as a stream of bytes, plain or with TLS. All reads and writes have a deadline.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustls::{ClientConnection, StreamOwned};
use socket2::Socket;

use super::cancel::CancelToken;
use crate::os::clock::BootInstant;

/// A plain or encrypted connection.
pub(in crate::store) enum Stream {
    Plain(DeadlineSocket),
    Tls(Box<StreamOwned<ClientConnection, DeadlineSocket>>),
}

/// A socket whose reads and writes end at a deadline.
pub(in crate::store) struct DeadlineSocket {
    pub(in crate::store) socket: Socket,
    pub(in crate::store) until: BootInstant,
    /// Cancels reads before the deadline.
    pub(in crate::store) hurry: CancelToken,
}

impl Stream {
    pub(in crate::store) fn tls(session: ClientConnection, wire: DeadlineSocket) -> Self {
        Self::Tls(Box::new(StreamOwned::new(session, wire)))
    }

    pub(in crate::store) fn wire(&mut self) -> &mut DeadlineSocket {
        match self {
            Self::Plain(wire) => wire,
            Self::Tls(stream) => &mut stream.sock,
        }
    }

    /// Returns the protocol that the server has chosen during the TLS handshake.
    pub(in crate::store) fn protocol(&self) -> Option<&[u8]> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(stream) => stream.conn.alpn_protocol(),
        }
    }

    /// Returns whether the server's address is not a loopback address, so that the network is involved.
    pub(in crate::store) fn is_from_outside(&mut self) -> bool {
        let peer = self.wire().socket.peer_addr().ok().and_then(|peer| peer.as_socket());
        peer.is_some_and(|peer| !peer.ip().to_canonical().is_loopback())
    }

    /// Returns whether others on the network could read the traffic.
    pub(in crate::store) fn can_be_read(&mut self) -> bool {
        matches!(self, Self::Plain(_)) && self.is_from_outside()
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(wire) => wire.read(buffer),
            Self::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(wire) => wire.write(bytes),
            Self::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(wire) => wire.flush(),
            Self::Tls(stream) => stream.flush(),
        }
    }
}

/// A stream with a read buffer.
pub(in crate::store) struct BufferedStream {
    pub(in crate::store) stream: Stream,
    bytes: Vec<u8>,
    used: usize,
}

impl BufferedStream {
    pub(in crate::store) fn over(stream: Stream) -> Self {
        Self { stream, bytes: Vec::new(), used: 0 }
    }

    pub(in crate::store) fn write(&mut self, bytes: &[u8], until: BootInstant) -> io::Result<()> {
        self.stream.wire().until = until;
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    pub(in crate::store) fn unused(&self) -> &[u8] {
        &self.bytes[self.used..]
    }

    /// Marks the next `length` bytes of the buffer as used.
    pub(in crate::store) fn advance(&mut self, length: usize) {
        self.used += length;
    }

    /// Reads until at least `length` bytes are unused.
    pub(in crate::store) fn fill_to(&mut self, length: usize, until: BootInstant) -> io::Result<()> {
        while self.unused().len() < length {
            self.fill(until)?;
        }
        Ok(())
    }

    /// Reads once, and adds the bytes to the buffer.
    pub(in crate::store) fn fill(&mut self, until: BootInstant) -> io::Result<()> {
        self.bytes.drain(..std::mem::take(&mut self.used));
        let mut bytes = [0; 16384];
        self.stream.wire().until = until;
        match self.stream.read(&mut bytes)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            read => {
                self.bytes.extend_from_slice(&bytes[..read]);
                Ok(())
            }
        }
    }
}

impl DeadlineSocket {
    /// Wraps a socket whose reads cannot be cancelled.
    pub(in crate::store) fn over(socket: Socket, until: BootInstant) -> Self {
        Self { socket, until, hurry: CancelToken::default() }
    }

    /// Waits until there is data or the connection is closed. Returns false if neither happens within `span`.
    pub(in crate::store) fn is_readable(&self, span: Duration) -> bool {
        first_readable(&[self.socket.as_fd()], span).is_some()
    }

    /// Repeats `work` if a signal interrupts it, and passes the time that is left until the deadline.
    fn with_deadline(
        &mut self,
        mut work: impl FnMut(&mut Self, Option<Duration>) -> io::Result<usize>,
    ) -> io::Result<usize> {
        loop {
            let left = self.until.left();
            if left.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            // The socket's timeout is in microseconds, and zero would mean none.
            match work(self, Some(left.max(Duration::from_micros(1)))) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                done => return done,
            }
        }
    }
}

impl Read for DeadlineSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.with_deadline(|wire, left| {
            if let Some(cancelled) = wire.hurry.event()
                && first_readable(&[wire.socket.as_fd(), cancelled], left.unwrap_or_default()) != Some(0)
            {
                return Err(io::ErrorKind::TimedOut.into());
            }
            wire.socket.set_read_timeout(left)?;
            wire.socket.read(buffer)
        })
    }
}

impl Write for DeadlineSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.with_deadline(|wire, left| {
            wire.socket.set_write_timeout(left)?;
            wire.socket.write(bytes)
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits for up to `span` until one of these descriptors has data or is closed, and returns its index.
pub(in crate::store) fn first_readable(fds: &[BorrowedFd], span: Duration) -> Option<usize> {
    let until = BootInstant::now().after(span);
    let mut fds: Vec<PollFd> = fds.iter().map(|fd| PollFd::new(*fd, PollFlags::POLLIN)).collect();
    while !fds.is_empty() {
        // The timeout of poll() is in milliseconds. Round it up, so that the loop does not spin.
        let left = PollTimeout::try_from(until.left().as_micros().div_ceil(1000)).unwrap_or(PollTimeout::MAX);
        match poll(&mut fds, left) {
            Ok(0) if until.left().is_zero() => break,
            Ok(0) | Err(Errno::EINTR) => {}
            Ok(_) | Err(_) => return fds.iter().position(|fd| fd.any() != Some(false)),
        }
    }
    None
}

/// Returns whether an error means that the connection was closed, for example by a restart of the server.
pub(in crate::store) fn is_end(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    [BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof].contains(&error.kind())
}

/// Returns whether an error means that the deadline has passed.
pub(in crate::store) fn is_silence(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock)
}
