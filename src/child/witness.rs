//! The witness: a child of the guardian that stays in the process group of dlock, and reports the signals that it gets.
//!
//! The guardian starts a session of its own, so that it survives a SIGKILL for the whole group. Another group in the same session
//! would not do. The kernel would then take the group of dlock for the job of a shell: Ctrl-Z would stop a command that no shell can
//! continue, and the end of the command would send SIGHUP to the stopped processes of the caller.

use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::time::Duration;
use std::{io, iter};

use nix::libc::{SIGKILL, STDERR_FILENO, STDIN_FILENO, STDOUT_FILENO};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::WaitPidFlag;
use nix::unistd::{ForkResult, Pid, close, setsid};
use serde::{Deserialize, Serialize};

use crate::os::channel;
use crate::os::clock::BootInstant;
use crate::os::sys;

/// The name of the process. `pkill lock` must not find it: dlock would take that for a signal to the whole group.
const NAME: &std::ffi::CStr = c"witness";

/// The witness, as the guardian sees it.
pub(super) struct Witness {
    pub(super) pid: Pid,
    socket: OwnedFd,
    /// Whether the witness has answered the last question.
    pub(super) has_answered: bool,
}

/// A message of the witness.
#[derive(Serialize, Deserialize)]
enum Statement {
    /// The signal with this number has arrived at this time since boot.
    Received { number: i32, at: Duration },
    /// All signals that had arrived before a question have been reported.
    Answer,
}

impl Witness {
    /// Starts the witness, and leaves the session. The command must have started, because it could not return to that session.
    ///
    /// The witness reads `signals`, and closes the `private` descriptors.
    ///
    /// # Errors
    /// If the kernel refuses a further process. The guardian then stays in the group.
    pub(super) fn start(signals: &SignalFd, private: &[RawFd]) -> io::Result<Self> {
        let (socket, other_end) = channel::pair()?;
        if let ForkResult::Parent { child } = sys::fork()? {
            // Only the leader of a group gets an error.
            let _ = setsid();
            return Ok(Self { pid: child, socket, has_answered: true });
        }
        for fd in [socket.as_raw_fd(), STDIN_FILENO, STDOUT_FILENO, STDERR_FILENO].iter().chain(private) {
            let _ = close(*fd);
        }
        let _ = prctl::set_name(NAME);
        sys::replace_arguments(NAME.to_bytes());
        // An error means that the guardian has ended.
        let _ = report_signals(&other_end, signals);
        sys::end_fork()
    }

    /// Asks for all signals that have arrived so far. Returns `false` if the witness has not even answered the last question.
    pub(super) fn ask(&mut self) -> bool {
        if !self.has_answered || channel::send(&self.socket, &(), &[]).is_err() {
            return false;
        }
        self.has_answered = false;
        true
    }

    /// Returns the signals that the witness has reported since the last call, with their times.
    pub(super) fn signals(&mut self) -> Vec<(i32, BootInstant)> {
        let next = || channel::is_ready(&self.socket).then(|| channel::receive(&self.socket).ok().flatten()).flatten();
        let mut signals = Vec::new();
        for (statement, _) in iter::from_fn(next) {
            match statement {
                Statement::Received { number, at } => signals.push((number, BootInstant::since_boot(at))),
                Statement::Answer => self.has_answered = true,
            }
        }
        signals
    }

    /// Returns a descriptor that is readable when the witness has reported something.
    pub(super) fn news(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Kills the witness. The caller has not waited for it, so the id is still its own.
    pub(super) fn kill(&self) {
        let _ = sys::kill(self.pid, SIGKILL);
    }

    /// Ends the witness, and waits for it.
    pub(super) fn end(self) {
        self.kill();
        // That ends the witness if the kernel has refused the signal.
        drop(self.socket);
        let _ = sys::wait(Some(self.pid), WaitPidFlag::empty());
    }
}

/// Reports signals and answers questions, until the guardian ends.
fn report_signals(socket: &OwnedFd, signals: &SignalFd) -> io::Result<()> {
    // Do not outlive the guardian, even if this process is stopped.
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    let tell = |statement: Statement| {
        poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLOUT)], PollTimeout::NONE)?;
        channel::send(socket, &statement, &[])
    };
    loop {
        poll(&mut [socket.as_fd(), signals.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN)), PollTimeout::NONE)?;
        let is_asked = channel::is_ready(socket);
        if is_asked && channel::receive::<()>(socket)?.is_none() {
            return Ok(());
        }
        while let Some(info) = signals.read_signal()? {
            tell(Statement::Received { number: info.ssi_signo.cast_signed(), at: BootInstant::now().as_duration() })?;
        }
        if is_asked {
            tell(Statement::Answer)?;
        }
    }
}
