//! The signals that the guardian itself receives. They tell whether a sender has signalled the command, too.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::Signal::{self, SIGCHLD, SIGCONT, SIGTERM};
use nix::sys::signal::{SigmaskHow, pthread_sigmask};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use crate::clock::BootInstant;
use crate::os::forced_exit::END_REQUESTS;
use crate::sys;

/// How long the guardian remembers a signal that was sent to the whole process group.
///
/// dlock forwards such a signal within this time or never, because the kernel merges equal signals that are pending.
const GROUP_SIGNAL_TTL: Duration = Duration::from_secs(2);

/// How long the guardian waits for its own copy of a signal that dlock has received.
///
/// systemd and Jenkins signal each process of a job by itself. If the guardian gets a copy, the command gets one, too.
const COPY_TIMEOUT: Duration = Duration::from_millis(30);

/// The signals that such programs send. The others come from a terminal, which signals the whole process group.
pub(super) const COPIED: [Signal; 6] =
    [SIGTERM, Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGUSR1, Signal::SIGUSR2];

/// Recent signals that were sent to the whole process group or to each process.
pub(super) struct GroupSignals {
    signals: SignalFd,
    /// The signals, and when this process received them.
    received: Vec<(Signal, BootInstant)>,
    /// When this process last received SIGTERM.
    last_term: Option<BootInstant>,
    /// When the last wait for a copy began.
    last_wait: Option<BootInstant>,
}

impl GroupSignals {
    /// Blocks all signals of this process, and receives them here.
    ///
    /// # Errors
    /// If a system call fails.
    pub(super) fn receive() -> nix::Result<Self> {
        let all = crate::os::c_library::all_signals();
        pthread_sigmask(SigmaskHow::SIG_SETMASK, Some(&all), None)?;
        let signals = SignalFd::with_flags(&all, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        Ok(Self { signals, received: Vec::new(), last_term: None, last_wait: None })
    }

    /// Forgets all signals that have arrived.
    pub(super) fn forget(&mut self) {
        let _ = self.drain();
        self.received.clear();
        self.last_term = None;
    }

    /// Remembers a signal as if this process had received it.
    pub(super) fn add(&mut self, signal: Signal) {
        self.received.push((signal, BootInstant::now()));
    }

    /// Returns whether this process has received a signal, and forgets it.
    pub(super) fn take_copy(&mut self, signal: Signal) -> bool {
        let _ = self.drain();
        let oldest = BootInstant::now().before(GROUP_SIGNAL_TTL);
        self.received.retain(|(_, at)| *at > oldest);
        let index = self.received.iter().position(|(received, _)| *received == signal);
        index.map(|index| self.received.remove(index)).is_some()
    }

    /// Returns a signal that has arrived and asks this process to end. One that dlock ignores, as under `nohup`, does not count.
    pub(super) fn end_request(&self) -> Option<Signal> {
        let mut signals = self.received.iter().map(|(signal, _)| *signal);
        signals.find(|signal| END_REQUESTS.contains(signal) && !sys::is_ignored(*signal))
    }

    /// Waits for [`COPY_TIMEOUT`]. Returns whether this process has received the signal by then.
    ///
    /// All signals that dlock has `received` before a wait share that wait. Otherwise a stream of them would delay the stop of the
    /// command by seconds.
    pub(super) fn await_copy(&mut self, signal: Signal, received: BootInstant) -> bool {
        let start = self.last_wait.filter(|start| received <= *start).unwrap_or_else(BootInstant::now);
        self.last_wait = Some(start);
        self.await_signal(start, |signals| signals.take_copy(signal))
    }

    /// Returns when this process last received SIGTERM.
    pub(super) const fn last_term(&self) -> Option<BootInstant> {
        self.last_term
    }

    /// Returns when this process has received SIGTERM, if that is after `earliest`. Waits for [`COPY_TIMEOUT`] at most.
    pub(super) fn await_term(&mut self, earliest: BootInstant) -> Option<BootInstant> {
        let has_term = self.await_signal(BootInstant::now(), |signals| {
            // The loop of the guardian gets the error, too.
            let _ = signals.drain();
            signals.last_term >= Some(earliest)
        });
        self.last_term.filter(|_| has_term)
    }

    /// Waits until `has_arrived` returns true, or until [`COPY_TIMEOUT`] after the `start`. Returns its last result.
    fn await_signal(&mut self, start: BootInstant, has_arrived: impl Fn(&mut Self) -> bool) -> bool {
        let until = start.after(COPY_TIMEOUT);
        while !has_arrived(self) {
            let Ok(left @ 1..) = u8::try_from(until.left().as_millis()) else { return false };
            let _ = poll(&mut [PollFd::new(self.signals.as_fd(), PollFlags::POLLIN)], left);
        }
        true
    }

    /// Reads and remembers the signals that have arrived.
    ///
    /// # Errors
    /// If they cannot be read. They stay pending then, so the loop of the guardian gets the error, too.
    pub(super) fn drain(&mut self) -> nix::Result<()> {
        while let Some(info) = self.signals.read_signal()? {
            let Ok(signal) = Signal::try_from(info.ssi_signo.cast_signed()) else { continue };
            // A stop signal discards a pending SIGCONT, and SIGCONT discards pending stop signals. dlock may have
            // received the discarded signal, so remember it too.
            let discarded = match signal {
                SIGCHLD => continue,
                Signal::SIGTSTP => Some(SIGCONT),
                SIGCONT => Some(Signal::SIGTSTP),
                _ => None,
            };
            let now = BootInstant::now();
            if signal == SIGTERM {
                self.last_term = Some(now);
            }
            self.received.extend([Some(signal), discarded].into_iter().flatten().map(|signal| (signal, now)));
        }
        Ok(())
    }
}

impl AsFd for GroupSignals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.signals.as_fd()
    }
}
