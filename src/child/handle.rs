//! The guardian as dlock sees it: forks that process, sends it messages, and reads its reports.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use nix::libc;
use nix::poll::PollFlags;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::socket::{Shutdown, shutdown};
use nix::sys::wait::WaitPidFlag;
use nix::unistd::{ForkResult, Pid};

use super::guardian;
use super::launch::{Environment, Program};
use super::message::{GuardianMessage, Report, Work};
use super::process_tree::{self, warn_of_protected};
use super::supervise::{Policy, RunState};
use crate::codes::log_warn;
use crate::events::event::{ChildEvent, Event, SyscallError};
use crate::events::event_loop::{EventLoop, Woken};
use crate::events::joint_deadline::JointDeadline;
use crate::os::clock::{BootInstant, Deadline};
use crate::os::sys::{self, SignalState};
use crate::os::{channel, process};

/// How often dlock looks for orphans that have ended, if it is process 1.
const REAP_INTERVAL: Duration = Duration::from_millis(500);

/// The parent process of the command.
#[derive(Debug)]
pub(crate) struct Guardian {
    pub(super) socket: OwnedFd,
    pub(super) pid: Pid,
    /// The children that this process had before the guardian. It has some if a process with children became dlock by
    /// exec.
    pub(super) previous_children: Vec<Pid>,
    pub(super) policy: Policy,
    /// The signal that is not forwarded, but stops the command as a lost lease does.
    pub(crate) stop_signal: Option<Signal>,
    /// Whether a command may be running that only the guardian can stop.
    pub(super) command_may_run: AtomicBool,
    pub(super) is_reaped: AtomicBool,
    /// Whether a system call has failed that dlock or the guardian needs to guard the command.
    pub(super) has_failed: AtomicBool,
    /// The number of a signal that has killed background work, or 0.
    pub(super) background_signal: AtomicI32,
    /// The process id of the witness, or 0.
    pub(super) witness: AtomicI32,
}

/// The process in which [`Guardian::fork`] returns.
pub(crate) enum Side {
    Dlock(Guardian),
    Guardian(Parent),
}

/// dlock as its guardian sees it.
pub(crate) struct Parent(OwnedFd);

impl Parent {
    /// Waits until dlock has died, or has called [`Guardian::let_go`]. Otherwise dlock kills the guardian.
    pub(crate) fn await_end(self) {
        // dlock may have missed the last report. After an error, it has ended already.
        let _ = shutdown(self.0.as_raw_fd(), Shutdown::Write);
        channel::await_close(&self.0);
    }
}

/// What ends a wait of dlock while it supervises the command.
pub(super) enum News {
    Event(Event),
    /// See [`Report::Started`].
    Started {
        command: i32,
        witness: Option<i32>,
    },
    /// See [`Report::Awaiting`].
    Awaiting(Work),
    /// See [`Report::ProtectedStep`].
    ProtectedStep(i32),
    /// The time has passed, or the guardian has room for signals again.
    Time,
    /// A system call of dlock or of the guardian has failed.
    SyscallFailed(SyscallError),
    /// The guardian does not start the command.
    NotStarted(SyscallError),
    /// The signal with this number has killed background work.
    BackgroundKilled(i32),
    /// The guardian has killed a process whose time to end was over.
    KilledOverdue,
}

impl Guardian {
    /// Forks the guardian. In the guardian itself, this returns once all work has ended.
    ///
    /// This must be called before the process starts a thread, and while it blocks all signals. The command starts with
    /// the signal state `inherited`. If dlock is killed, the guardian stops the command and calls `on_dlock_killed` with
    /// whether it could stop all processes.
    ///
    /// # Errors
    /// If a system call fails, or if `/proc` does not list the children of a process.
    pub(crate) fn fork(
        program: &Program,
        policy: Policy,
        inherited: SignalState,
        on_dlock_killed: &dyn Fn(bool),
    ) -> io::Result<Side> {
        let previous_children = process_tree::children().map_err(|error| {
            let unlisted = || format!("/proc does not list the children of a process: {}", sys::words(&error));
            io::Error::other(crate::os::process::missing_proc().map_or_else(unlisted, String::from))
        })?;
        prctl::set_child_subreaper(true)?;
        let (own_socket, guardian_socket) = channel::pair()?;
        match sys::fork()? {
            ForkResult::Parent { child } => {
                let (command_may_run, is_reaped, has_failed, background_signal, witness) = Default::default();
                let (socket, pid) = (own_socket, child);
                Ok(Side::Dlock(Self {
                    socket,
                    pid,
                    previous_children,
                    policy,
                    stop_signal: None,
                    command_may_run,
                    is_reaped,
                    has_failed,
                    background_signal,
                    witness,
                }))
            }
            ForkResult::Child => {
                drop(own_socket);
                guardian::watch(&guardian_socket, program, policy, inherited, on_dlock_killed);
                Ok(Side::Guardian(Parent(guardian_socket)))
            }
        }
    }

    /// Reaps orphans during the waits of `events`, if dlock is process 1. `kubectl exec` and health checks leave some.
    pub(crate) fn reap_orphans(&self, events: &mut EventLoop) {
        if Pid::this().as_raw() != 1 {
            return;
        }
        let guardian = self.pid;
        events.postpone(BootInstant::now(), move || {
            // If `/proc` cannot be read, the next round may do better.
            let children = process_tree::children().unwrap_or_default();
            for orphan in children.into_iter().filter(|pid| *pid != guardian && !process::is_helper(*pid)) {
                let _ = sys::wait(Some(orphan), WaitPidFlag::WNOHANG);
            }
            Some(BootInstant::now().after(REAP_INTERVAL))
        });
    }

    /// Starts the command with the changes `env` to its environment.
    ///
    /// The guardian keeps `signs_of_life`, at most [`channel::MAX_FDS`], open until all processes of the command have
    /// ended. It kills them at the earliest of the `deadlines`.
    ///
    /// # Errors
    /// If the guardian cannot be reached.
    pub(crate) fn start(
        &self,
        env: Environment,
        signs_of_life: &[OwnedFd],
        deadlines: &JointDeadline,
    ) -> io::Result<()> {
        self.command_may_run.store(true, Ordering::Relaxed);
        let deadline = deadlines.earliest().map(|(deadline, _)| deadline);
        let env = env.into_iter().map(|(name, value)| (name, value.map(Into::into))).collect();
        channel::send(&self.socket, &GuardianMessage::Start { env, deadline: self.kill_time(deadline) }, signs_of_life)
    }

    /// Kills all processes of the command without the guardian. They are `overdue` if the guardian was late with a stop.
    pub(super) fn kill_orphans(&self, state: &mut RunState, command: Option<Pid>, overdue: bool) {
        let give_up_at = state.give_up_at(BootInstant::now());
        process_tree::kill_all(None, &self.previous_children, give_up_at, warn_of_protected, |pid, status| {
            if Some(pid) == command {
                state.status.get_or_insert(status);
            }
            state.has_killed_overdue |= overdue && status == process_tree::KILLED;
        });
    }

    /// Returns whether the command was stopped or not started because the kernel refused a call.
    ///
    /// The last [`StopReason`] then has the whole message.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// Returns the number of a signal that has killed background work for which dlock waited.
    pub(crate) fn background_signal(&self) -> Option<i32> {
        Some(self.background_signal.load(Ordering::Relaxed)).filter(|number| *number != 0)
    }

    /// Waits for an event, for a report of the guardian, or until the time `due`.
    ///
    /// If dlock `has_signals` to pass on, the wait also ends when the socket has room for them.
    pub(super) fn wait(&self, events: &mut EventLoop, due: Option<BootInstant>, has_signals: bool) -> News {
        // The failed call may be the one that would wake dlock.
        if self.has_failed() {
            if channel::is_ready(&self.socket) {
                return self.report();
            }
            return events.tick().map_or(News::Time, News::Event);
        }
        let conditions = [PollFlags::POLLIN, PollFlags::POLLOUT].map(|flags| (self.socket.as_fd(), flags));
        match events.try_wait(if has_signals { &conditions } else { &conditions[..1] }, due) {
            Ok(Woken::Event(event)) => News::Event(event),
            Ok(Woken::Ready(0)) => self.report(),
            Ok(Woken::Ready(_) | Woken::Due) => News::Time,
            Err(failure) => News::SyscallFailed(failure),
        }
    }

    /// Reads a report of the guardian.
    pub(super) fn report(&self) -> News {
        match channel::receive(&self.socket) {
            Ok(Some((Report::Event(event), _))) => News::Event(Event::Child(event)),
            Ok(Some((Report::Started { command, witness }, _))) => News::Started { command, witness },
            Ok(Some((Report::Awaiting(work), _))) => News::Awaiting(work),
            Ok(Some((Report::ProtectedStep(pid), _))) => News::ProtectedStep(pid),
            Ok(Some((Report::Stopping(failure), _))) => News::SyscallFailed(failure),
            Ok(Some((Report::NotStarted(failure), _))) => News::NotStarted(failure),
            Ok(Some((Report::BackgroundKilled(number), _))) => News::BackgroundKilled(number),
            Ok(Some((Report::KilledOverdue, _))) => News::KilledOverdue,
            Err(error) if !self.has_failed() => {
                News::SyscallFailed(SyscallError::new("cannot read a message of the guardian", error))
            }
            // The guardian has ended. Or dlock cannot hear it, and takes over.
            Ok(None) | Err(_) => News::Event(Event::Child(ChildEvent::Orphaned)),
        }
    }

    /// Returns when the guardian has to kill the command, as the time since boot. All processes are then gone before
    /// `deadline`.
    pub(super) fn kill_time(&self, deadline: Option<Deadline>) -> Option<Duration> {
        // A command that may continue without the lease has no deadline.
        let deadline = deadline.filter(|_| self.policy.stop_when_lost);
        deadline.map(|deadline| deadline.moment().before(self.policy.margin()).as_duration())
    }

    /// Sends a message to the guardian.
    ///
    /// A guardian that is dead or reads no messages is no failure. In the first case its end of the socket closes. In the
    /// second case its earlier deadline still applies, and a stop times out.
    pub(super) fn send(&self, message: &GuardianMessage) -> Result<(), SyscallError> {
        let Err(error) = channel::send(&self.socket, message, &[]) else { return Ok(()) };
        match (error.kind(), message) {
            (ErrorKind::WouldBlock, GuardianMessage::Pass { number, .. }) => {
                log_warn!(SystemError, "cannot forward signal {number} to the command: the guardian is busy or frozen");
                Ok(())
            }
            _ if channel::is_unheard(&error) => Ok(()),
            _ => Err(SyscallError::new("cannot send a message to the guardian", error)),
        }
    }

    /// Closes the socket for sending. The guardian then stops the command, if there is one, and ends.
    fn hang_up(&self) {
        // Ignore the error: the guardian has closed its end already.
        let _ = shutdown(self.socket.as_raw_fd(), Shutdown::Write);
    }

    /// Lets the guardian outlive this process, unless it still has a command to kill.
    pub(crate) fn let_go(&self) {
        if !self.command_may_run.load(Ordering::Relaxed) && !self.is_reaped.swap(true, Ordering::Relaxed) {
            self.hang_up();
        }
    }

    pub(super) fn kill(&self) {
        // After a successful wait the process id may belong to another process.
        if !self.is_reaped.swap(true, Ordering::Relaxed) {
            if sys::kill(self.pid, libc::SIGKILL).is_err() {
                self.hang_up();
            }
            let _ = sys::wait(Some(self.pid), WaitPidFlag::empty());
            self.end_witness();
        }
    }

    /// Ends the witness, if the guardian has left it to this process.
    pub(super) fn end_witness(&self) {
        let pid = Pid::from_raw(self.witness.swap(0, Ordering::Relaxed));
        if pid.as_raw() != 0 && sys::wait(Some(pid), WaitPidFlag::WNOHANG) == Ok(None) {
            let _ = sys::kill(pid, libc::SIGKILL);
            let _ = sys::wait(Some(pid), WaitPidFlag::empty());
        }
    }
}

impl Drop for Guardian {
    /// Ends the guardian. If the command may still be running, the guardian kills it and all its processes first.
    fn drop(&mut self) {
        if !self.command_may_run.load(Ordering::Relaxed) {
            return self.kill();
        }
        // Without the message, the guardian stops the command when it finds the socket closed.
        let _ = channel::send(&self.socket, &GuardianMessage::Kill, &[]);
        self.hang_up();
        let _ = sys::wait(Some(self.pid), WaitPidFlag::empty());
    }
}
