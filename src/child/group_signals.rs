//! The signals that were sent to the whole process group of dlock, or to each process of the job. The command has got them, too.
//! A further process, the witness, tells the guardian of those for the group.

use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::time::Duration;
use std::{io, iter};

use nix::libc::{SIGKILL, STDERR_FILENO, STDIN_FILENO, STDOUT_FILENO};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal::{self, SIGCHLD, SIGCONT, SIGTERM};
use nix::sys::signal::{SigmaskHow, pthread_sigmask};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::WaitPidFlag;
use nix::unistd::{ForkResult, Pid, close, setsid};
use serde::{Deserialize, Serialize};

use crate::os::clock::BootInstant;
use crate::os::forced_exit::END_REQUESTS;
use crate::os::{channel, sys};

/// How long the guardian remembers a signal that was sent to the whole process group.
///
/// dlock forwards such a signal within this time or never, because the kernel merges equal signals that are pending.
const GROUP_SIGNAL_TTL: Duration = Duration::from_secs(2);

/// How long the guardian waits for a copy of a signal that dlock has received.
///
/// systemd and Jenkins signal each process of a job by itself. If the witness gets a copy, the command gets one, too.
const COPY_TIMEOUT: Duration = Duration::from_millis(30);

/// The signals that such programs send. The others come from a terminal, which signals the whole process group.
pub(super) const COPIED: [Signal; 6] =
    [SIGTERM, Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGUSR1, Signal::SIGUSR2];

/// Recent signals of the witness. While there is no witness, the signals of the guardian count instead.
pub(super) struct GroupSignals {
    own: SignalFd,
    pub(super) witness: Option<Witness>,
    /// How long the witness may take to answer.
    timeout: Duration,
    /// The signals, and when they have arrived.
    received: Vec<(Signal, BootInstant)>,
    last_term: Option<BootInstant>,
    /// When SIGTSTP has last arrived or was forwarded, unless SIGCONT has followed.
    pub(super) last_suspend: Option<BootInstant>,
    /// When the last wait for a copy began.
    last_wait: Option<BootInstant>,
}

impl GroupSignals {
    /// Blocks all signals of this process, and receives them here. No wait for the witness takes longer than `timeout`.
    ///
    /// # Errors
    /// If a system call fails.
    pub(super) fn receive(timeout: Duration) -> nix::Result<Self> {
        let all = crate::os::c_library::all_signals();
        pthread_sigmask(SigmaskHow::SIG_SETMASK, Some(&all), None)?;
        let own = SignalFd::with_flags(&all, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        Ok(Self {
            own,
            witness: None,
            timeout,
            received: Vec::new(),
            last_term: None,
            last_suspend: None,
            last_wait: None,
        })
    }

    /// Starts the witness for a command that has just started. See [`Witness::start`].
    ///
    /// The command has not received the earlier signals, so they are forgotten, and dlock forwards them.
    pub(super) fn start_witness(&mut self, private: &[RawFd]) -> io::Result<()> {
        self.received.clear();
        self.last_term = None;
        self.witness = Some(Witness::start(&self.own, private)?);
        Ok(())
    }

    /// Remembers a signal as if it had been sent to the group.
    pub(super) fn add(&mut self, signal: Signal) {
        self.received.push((signal, BootInstant::now()));
    }

    /// Learns all signals that have arrived so far.
    pub(super) fn catch_up(&mut self) {
        // The loop of the guardian gets the error, too.
        let _ = self.drain();
        if self.witness.as_mut().is_some_and(Witness::ask) {
            let until = BootInstant::now().after(self.timeout);
            self.await_news(until, |signals| signals.witness.as_ref().is_none_or(|witness| witness.has_answered));
        }
    }

    /// Returns when a recent copy of a signal has arrived, and forgets it.
    pub(super) fn take_copy(&mut self, signal: Signal) -> Option<BootInstant> {
        let index = self.received.iter().position(|(received, _)| *received == signal)?;
        Some(self.received.remove(index).1)
    }

    /// Returns the last signal that asks for the end, with its time. One that dlock ignores, as under `nohup`, does not count.
    pub(super) fn end_request(&self) -> Option<(Signal, BootInstant)> {
        self.received.iter().copied().rfind(|(signal, _)| END_REQUESTS.contains(signal) && !sys::is_ignored(*signal))
    }

    /// Waits up to [`COPY_TIMEOUT`] for a copy of a signal, and takes it.
    ///
    /// All signals that dlock has `received` before a wait share that wait. Otherwise a stream of them would delay the stop of the
    /// command by seconds.
    pub(super) fn await_copy(&mut self, signal: Signal, received: BootInstant) -> Option<BootInstant> {
        let start = self.last_wait.filter(|start| received <= *start).unwrap_or_else(BootInstant::now);
        self.last_wait = Some(start);
        self.await_arrival(start, |signals| signals.received.iter().any(|(received, _)| *received == signal));
        self.take_copy(signal)
    }

    /// Returns when SIGTERM has last arrived.
    pub(super) const fn last_term(&self) -> Option<BootInstant> {
        self.last_term
    }

    /// Waits up to [`COPY_TIMEOUT`] for a SIGTERM that has arrived after `earliest`.
    pub(super) fn await_term(&mut self, earliest: BootInstant) {
        self.await_arrival(BootInstant::now(), |signals| signals.last_term >= Some(earliest));
    }

    /// Waits until `has_arrived` returns true, or until [`COPY_TIMEOUT`] after the `start`.
    fn await_arrival(&mut self, start: BootInstant, has_arrived: impl Fn(&Self) -> bool) {
        if !self.await_news(start.after(COPY_TIMEOUT), has_arrived) {
            // On a busy machine, the witness may not have run yet.
            self.catch_up();
        }
    }

    /// Waits until `is_enough` returns true, or until the time `until`. Returns its last result.
    fn await_news(&mut self, until: BootInstant, is_enough: impl Fn(&Self) -> bool) -> bool {
        while self.drain().is_ok() && !is_enough(self) {
            let Ok(left @ 1..) = u8::try_from(until.left().as_millis()) else { return false };
            let source = self.witness.as_ref().map_or(self.own.as_fd(), Witness::news);
            let _ = poll(&mut [PollFd::new(source, PollFlags::POLLIN)], left);
        }
        true
    }

    /// Reads and remembers the signals that have arrived, and forgets the old ones.
    ///
    /// # Errors
    /// If they cannot be read. They stay pending then, so the loop of the guardian gets the error, too.
    pub(super) fn drain(&mut self) -> nix::Result<()> {
        let mut arrived = Vec::new();
        while let Some(info) = self.own.read_signal()? {
            arrived.push((info.ssi_signo.cast_signed(), BootInstant::now()));
        }
        if let Some(witness) = &mut self.witness {
            arrived = witness.signals();
        }
        for (number, at) in arrived {
            let Ok(signal) = Signal::try_from(number) else { continue };
            // A stop signal discards a pending SIGCONT, and SIGCONT discards pending stop signals. dlock may have
            // received the discarded signal, so remember it too.
            let discarded = match signal {
                SIGCHLD => continue,
                Signal::SIGTSTP => Some(SIGCONT),
                SIGCONT => Some(Signal::SIGTSTP),
                _ => None,
            };
            match signal {
                SIGTERM => self.last_term = Some(at),
                Signal::SIGTSTP => self.last_suspend = Some(at),
                SIGCONT => self.last_suspend = None,
                _ => {}
            }
            self.received.extend([Some(signal), discarded].into_iter().flatten().map(|signal| (signal, at)));
        }
        self.received.retain(|(_, at)| !at.after(GROUP_SIGNAL_TTL).left().is_zero());
        Ok(())
    }
}

impl AsFd for GroupSignals {
    /// Returns a descriptor that is readable when the guardian itself has got a signal.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.own.as_fd()
    }
}

// The witness: a child of the guardian that stays in the process group of dlock, and reports the signals that it gets.
//
// The guardian starts a session of its own, so that it survives a SIGKILL for the whole group. Another group in the same session
// would not do. The kernel would then take the group of dlock for the job of a shell: Ctrl-Z would stop a command that no shell can
// continue, and the end of the command would send SIGHUP to the stopped processes of the caller.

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
