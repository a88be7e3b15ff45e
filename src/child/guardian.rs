//! The guardian: a separate process that is the parent of the command.
//!
//! If dlock is killed or frozen, the guardian stops the command and all its processes. So no command runs without its
//! lease.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ffi::NulError;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal::{self, SIGCONT, SIGTERM};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::sys::wait::WaitPidFlag;
use nix::unistd::{Pid, getpgid, getpgrp, getppid};

use super::group_signals::{COPIED, GroupSignals};
use super::launch::Launch;
use super::message::{GuardianMessage, receive, send};
use super::{Environment, Policy, Program, process_tree};
use crate::clock::BootInstant;
use crate::event::{ChildEvent, Status};
use crate::process::GUARDIAN_NAME;
use crate::sys::{self, SignalState, WaitStatus};

/// The state of the guardian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The command has not been started.
    Idle,
    /// The command runs.
    Running,
    /// The command was asked to end, and is killed at this time.
    Stopping(BootInstant),
}

struct GuardianLoop<'a> {
    dlock: Pid,
    socket: OwnedFd,
    signals: GroupSignals,
    timer: TimerFd,
    inherited: SignalState,
    policy: Policy,
    phase: Phase,
    /// The command, prepared while dlock waits for the key.
    launch: Result<Launch, NulError>,
    command: Option<Pid>,
    deadline: Option<BootInstant>,
    /// Shows the store that the holder of each lease is alive.
    signs_of_life: Vec<OwnedFd>,
    /// Whether dlock was killed while the command was running.
    dlock_killed: bool,
    /// Tells the user that dlock was killed, and whether all processes of the command were stopped.
    on_dlock_killed: Option<&'a dyn Fn(bool)>,
}

/// The guardian has done its work.
struct Done;

/// Handles messages until the command or all its processes have ended.
///
/// # Errors
/// If the guardian cannot be set up.
pub(super) fn watch(
    socket: OwnedFd,
    program: &Program,
    policy: Policy,
    inherited: SignalState,
    on_dlock_killed: &dyn Fn(bool),
) -> io::Result<()> {
    // The name differs from that of dlock. If a user kills all processes named `dlock`, the guardians survive and stop
    // their commands.
    prctl::set_name(GUARDIAN_NAME)?;
    // `pkill -f 'dlock run'` must signal dlock alone, which forwards the signal.
    sys::replace_arguments(b"guardian");
    prctl::set_child_subreaper(true)?;
    let mut guardian = GuardianLoop {
        dlock: getppid(),
        socket,
        signals: GroupSignals::receive()?,
        timer: TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK)?,
        inherited,
        policy,
        phase: Phase::Idle,
        launch: Launch::new(program),
        command: None,
        deadline: None,
        signs_of_life: Vec::new(),
        dlock_killed: false,
        on_dlock_killed: Some(on_dlock_killed),
    };
    let Err(Done) = guardian.serve();
    guardian.signs_of_life.clear();
    // The store has seen the end of the holder by now, so the key is free when the user reads this message.
    if guardian.dlock_killed
        && let Some(report) = guardian.on_dlock_killed.take()
    {
        report(true);
    }
    Ok(())
}

impl GuardianLoop<'_> {
    fn serve(&mut self) -> Result<Infallible, Done> {
        loop {
            let mut fds = [self.signals.as_fd(), self.timer.as_fd(), self.socket.as_fd()]
                .map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            // A closed socket is always ready.
            let count = if self.dlock_killed { 2 } else { 3 };
            if poll(&mut fds[..count], PollTimeout::NONE).is_err() {
                continue;
            }
            let [signals, time, has_message] = fds.map(|fd| fd.any().unwrap_or(false));
            if time {
                // Clear the event of the timer. `check_deadlines` decides by the clock what is due.
                let _ = self.timer.wait();
            }
            if signals {
                self.signals.drain();
            }
            if has_message {
                match receive(&self.socket) {
                    Ok(Some((message, fds))) => self.handle_message(message, fds)?,
                    _ if self.phase == Phase::Idle => return Err(Done),
                    // The socket is closed, so dlock was killed.
                    _ => {
                        self.dlock_killed = true;
                        if self.phase == Phase::Running {
                            self.stop(self.policy.kill_after);
                        }
                    }
                }
            }
            // Do this in every iteration, because handling a message may have consumed the SIGCHLD.
            self.reap()?;
            // If this process was frozen, the next message may contain a new deadline, so read it first.
            if has_message {
                // The event of the timer may have been cleared above.
                self.set_timer();
            } else {
                self.check_deadlines()?;
            }
        }
    }

    fn handle_message(&mut self, message: GuardianMessage, fds: Vec<OwnedFd>) -> Result<(), Done> {
        match message {
            GuardianMessage::Start(env, deadline) => {
                self.signs_of_life = fds;
                self.set_deadline(deadline);
                self.start(env)?;
            }
            GuardianMessage::Deadline(at) => self.set_deadline(at),
            GuardianMessage::Pass(number) => self.forward(number),
            GuardianMessage::Stop(kill_after) => self.stop(kill_after),
            GuardianMessage::Kill => return self.kill().map(|never| match never {}),
        }
        Ok(())
    }

    /// Asks all processes of the command to end, and schedules the kill of the remaining ones.
    fn stop(&mut self, kill_after: Duration) {
        let all = process_tree::descendants(&[]);
        sys::from_other_group(|| {
            for (signal, pid) in
                [SIGTERM, SIGCONT].into_iter().flat_map(|signal| all.iter().map(move |pid| (signal, pid)))
            {
                // Ignore errors. The process has ended, or belongs to another user. `kill_all` reports that.
                let _ = sys::kill(*pid, signal as i32);
            }
        });
        self.phase = Phase::Stopping(BootInstant::now().after(kill_after));
        self.set_timer();
    }

    fn set_deadline(&mut self, deadline: Option<Duration>) {
        self.deadline = deadline.map(BootInstant::since_boot);
        self.set_timer();
    }

    fn start(&mut self, env: Environment) -> Result<(), Done> {
        if self.is_expired() {
            self.report(ChildEvent::Expired);
            return Err(Done);
        }
        let launch = self.launch.as_ref().map_err(|_| Errno::EINVAL);
        match launch.and_then(|launch| launch.start(env, self.inherited)) {
            Ok(pid) => {
                self.command = Some(pid);
                self.phase = Phase::Running;
                // The command did not receive earlier signals, or could not handle them yet. Let dlock forward those.
                self.signals.forget();
                super::release_stdio();
                self.report(ChildEvent::Started(pid.as_raw()));
                Ok(())
            }
            Err(errno) => Err(self.finish(ChildEvent::Failed(errno as i32))),
        }
    }

    /// Forwards a signal from dlock to the command, unless the sender has also signalled the command.
    ///
    /// The kernel signals the newest members of a group first, and the guardian is newer than dlock. If dlock got the
    /// signal as a member of the group, the guardian has already received it. A copy that arrives later was sent to the
    /// guardian alone, by a sender that signals every process.
    fn forward(&mut self, number: i32) {
        let Ok(signal) = Signal::try_from(number) else { return };
        let has_copy = self.signals.take_copy(signal);
        let is_delivered = match self.command {
            Some(command) if has_copy => getpgid(Some(command)).is_ok_and(|group| group == getpgrp()),
            _ => has_copy || COPIED.contains(&signal) && self.signals.await_copy(signal),
        };
        if is_delivered {
            return;
        }
        let receivers =
            self.command.map_or_else(|| process_tree::descendants(&[]), |command| BTreeSet::from([command]));
        let send = || {
            for pid in &receivers {
                let _ = sys::kill(*pid, number);
            }
        };
        if COPIED.contains(&signal) { sys::from_other_group(send) } else { send() }
    }

    fn reap(&mut self) -> Result<(), Done> {
        let flags = WaitPidFlag::WNOHANG | WaitPidFlag::WUNTRACED | WaitPidFlag::WCONTINUED | WaitPidFlag::__WALL;
        loop {
            match sys::wait(None, flags) {
                Ok(Some((pid, change))) => self.handle_change(pid, change)?,
                Err(Errno::ECHILD) if self.phase != Phase::Idle => return Err(self.finish(ChildEvent::Gone)),
                Ok(None) | Err(_) => return Ok(()),
            }
        }
    }

    fn handle_change(&mut self, pid: Pid, change: WaitStatus) -> Result<(), Done> {
        if Some(pid) != self.command {
            return Ok(());
        }
        match change {
            WaitStatus::Stopped(libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU) => self.signal_dlock(Signal::SIGSTOP),
            WaitStatus::Stopped(_) => {}
            WaitStatus::Continued => {
                self.signal_dlock(SIGCONT);
                // dlock will forward this SIGCONT. Do not pass it on, because the command may have been stopped again
                // by then.
                self.signals.add(SIGCONT);
            }
            WaitStatus::Ended(status) => {
                self.command = None;
                // After a normal exit, the remaining processes of the command may continue. Otherwise dlock decides how
                // long they have to end.
                let may_continue = matches!(status, Status::Exited(_)) && !self.policy.wait_for_background;
                if self.phase == Phase::Running && may_continue {
                    return Err(self.finish(ChildEvent::Ended(status)));
                }
                self.report(ChildEvent::Ended(status));
            }
        }
        Ok(())
    }

    /// Stops or continues dlock together with its command, so that the shell sees the correct state of its job.
    fn signal_dlock(&self, signal: Signal) {
        if getppid() == self.dlock {
            let _ = sys::kill(self.dlock, signal as i32);
        }
    }

    fn kill(&mut self) -> Result<Infallible, Done> {
        if self.phase != Phase::Idle {
            let mut end = None;
            let (socket, dlock_killed, report) = (&self.socket, self.dlock_killed, &mut self.on_dlock_killed);
            let refused = |pid: Pid| {
                if dlock_killed && let Some(report) = report.take() {
                    super::warn_of_protected(pid);
                    report(false);
                } else {
                    let _ = send(socket, &ChildEvent::Protected(pid.as_raw()), &[]);
                }
            };
            process_tree::kill_all(&[], refused, |pid, status| {
                if Some(pid) == self.command {
                    end = Some(status);
                }
            });
            if let Some(status) = end {
                self.report(ChildEvent::Ended(status));
            }
            return Err(self.finish(ChildEvent::Gone));
        }
        Err(Done)
    }

    fn check_deadlines(&mut self) -> Result<(), Done> {
        let now = BootInstant::now();
        if self.is_expired() && self.phase != Phase::Idle {
            self.report(ChildEvent::Expired);
            self.kill()?;
        }
        if self.phase == Phase::Running && self.stop_time().is_some_and(|at| at <= now) {
            self.report(ChildEvent::Expired);
            self.stop(self.policy.kill_after);
        }
        if let Phase::Stopping(kill_at) = self.phase
            && kill_at <= now
        {
            self.kill()?;
        }
        Ok(())
    }

    /// Returns when the command must be asked to end, so that it has time for that before the deadline.
    ///
    /// dlock does that two margins earlier, unless it is frozen.
    fn stop_time(&self) -> Option<BootInstant> {
        let time_to_end = self.policy.kill_after.saturating_sub(self.policy.margin() * 2);
        self.deadline.map(|deadline| deadline.before(time_to_end))
    }

    fn is_expired(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= BootInstant::now())
    }

    fn set_timer(&self) {
        let next = match self.phase {
            Phase::Idle => self.deadline,
            Phase::Running => self.stop_time(),
            Phase::Stopping(at) => Some(self.deadline.map_or(at, |deadline| deadline.min(at))),
        };
        let set = match next {
            Some(at) => {
                // Zero would disarm the timer.
                let at = TimeSpec::from(at.as_duration().max(Duration::from_nanos(1)));
                self.timer.set(Expiration::OneShot(at), TimerSetTimeFlags::TFD_TIMER_ABSTIME)
            }
            None => self.timer.unset(),
        };
        debug_assert!(set.is_ok(), "the timer accepts every time: {set:?}");
    }

    /// Sends the report after which dlock releases its keys.
    ///
    /// The signs of life are closed first. The file store takes its mutex through them for the release, and a frozen
    /// guardian must not keep that locked.
    fn finish(&mut self, event: ChildEvent) -> Done {
        self.signs_of_life.clear();
        self.report(event);
        Done
    }

    fn report(&self, event: ChildEvent) {
        // Ignore the error: without dlock there is no receiver.
        let _ = send(&self.socket, &event, &[]);
    }
}
