//! Starts and ends the helper process, and sends it requests.
//!
//! One helper serves all connections. dlock itself may be installed on the share, and could not be started during an outage.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;
use std::{mem, thread};

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use serde::de::DeserializeOwned;

use super::error::{Reported, RequestError};
use super::helper::{LAST_SWEEP, NAME};
use super::protocol::{HELPER_ARGUMENT, HelperRequest};
use crate::os::channel;
use crate::os::clock::BootInstant;
use crate::os::{process, signal, sys};
use crate::store::net::pool::PooledConnection;
use crate::store::net::socket::Endpoint;
use crate::store::net::stream::{self, DeadlineSocket};
use crate::store::{ErrorKind, StoreError, lock};

/// How often dlock looks whether the helper has ended.
const END_POLL: Duration = Duration::from_micros(500);

static HELPER: Mutex<HelperState> = Mutex::new(HelperState::NotStarted);

enum HelperState {
    NotStarted,
    Running(Helper),
    /// dlock is about to exit, so its other threads must not start a helper.
    Ended,
}

struct Helper {
    process: Child,
    /// Carries new connections. The helper ends when it is closed.
    control: OwnedFd,
}

/// A connection to a thread of the helper.
pub(in crate::store) struct Connection {
    pub(super) endpoint: Endpoint,
    stream: BufReader<DeadlineSocket>,
}

impl Helper {
    fn start() -> io::Result<Self> {
        if !sys::is_dlock() {
            return Err(io::Error::other("only the dlock command can do that"));
        }
        let (control, other_end) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0(&*NAME.to_string_lossy()).arg(HELPER_ARGUMENT);
        command.stdin(other_end).stdout(Stdio::null()).stderr(Stdio::null());
        // dlock needs the helper for its release after a signal to all processes.
        let process = signal::with_signals_blocked(|| process::spawn_helper(command.process_group(0)))?;
        Ok(Self { process, control })
    }

    /// Lets the helper end, and reaps it: the first process of a container may not do that. Leaves a helper that hangs behind.
    fn end(self) {
        let Self { mut process, control } = self;
        drop(control);
        let until = BootInstant::now().after(LAST_SWEEP * 2);
        while let Ok(None) = process.try_wait() {
            if until.left().is_zero() {
                // That ends a helper which is stopped. Nothing can be done about an error.
                let _ = process.kill();
                return;
            }
            thread::sleep(END_POLL);
        }
    }
}

/// Ends the helper, if this process has started one.
pub(crate) fn end_helper() {
    let mut state = lock(&HELPER);
    if matches!(*state, HelperState::Running(_))
        && let HelperState::Running(helper) = mem::replace(&mut *state, HelperState::Ended)
    {
        helper.end();
    }
}

/// Returns a socket to a new thread of the helper. Starts a helper if there is none, or if it was killed.
fn connect(path: &Path) -> io::Result<UnixStream> {
    let (socket, other_end) = UnixStream::pair()?;
    let other_end = [OwnedFd::from(other_end)];
    let hand_to = |helper: &Helper| channel::send(&helper.control, &path.as_os_str(), &other_end);
    let mut state = lock(&HELPER);
    match &*state {
        HelperState::Running(helper) => match hand_to(helper) {
            Err(error) if stream::is_end(&error) => {}
            sent => return sent.map(|()| socket),
        },
        HelperState::Ended => return Err(io::ErrorKind::BrokenPipe.into()),
        HelperState::NotStarted => {}
    }
    let helper = Helper::start()?;
    let sent = hand_to(&helper);
    if let HelperState::Running(killed) = mem::replace(&mut *state, HelperState::Running(helper)) {
        killed.end();
    }
    sent.map(|()| socket)
}

impl Connection {
    pub(super) fn open(path: &Path, until: BootInstant) -> Result<Self, RequestError> {
        let socket = connect(path).map_err(|error| {
            let kind = if channel::is_unheard(&error) { ErrorKind::Unreachable } else { ErrorKind::Os };
            let cause = process::missing_proc().map_or_else(|| sys::words(&error), String::from);
            let message = format!("cannot start a helper for 'nfs:{}': {cause}", path.display());
            RequestError::Server(StoreError::new(kind, message).into())
        })?;
        let stream = BufReader::new(DeadlineSocket::over(socket.into(), until));
        Ok(Self { endpoint: Endpoint::Unix(path.into()), stream })
    }

    /// Sends a request, and waits for its reply.
    pub(super) fn ask<T: DeserializeOwned>(
        &mut self,
        request: &HelperRequest,
        until: BootInstant,
    ) -> Result<T, RequestError> {
        let line = serde_json::to_string(request).map_err(io::Error::from)? + "\n";
        self.stream.get_mut().until = until;
        self.stream.get_mut().write_all(line.as_bytes())?;
        let mut reply = Vec::new();
        self.stream.read_until(b'\n', &mut reply)?;
        if !reply.ends_with(b"\n") {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let reply: Result<T, Reported> = serde_json::from_slice(&reply).map_err(|_| RequestError::Protocol)?;
        reply.map_err(RequestError::Server)
    }
}

impl PooledConnection for Connection {
    fn is_usable(&mut self) -> bool {
        !self.stream.get_ref().is_readable(Duration::ZERO)
    }
}
