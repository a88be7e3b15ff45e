//! The guardian: a separate process that is the parent of the command.
//!
//! If dlock is killed or frozen, the guardian stops the command and all its processes. So no command runs without its
//! lease.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::ffi::NulError;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::time::Duration;
use std::{io, mem, thread};

use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal::{self, SIGCONT};
use nix::sys::wait::WaitPidFlag;
use nix::unistd::{Pid, getppid, getsid};

use super::background::{Background, Change};
use super::cancel::{Cancel, Progress};
use super::group_signals::{GroupSignals, Witness};
use super::launch::{Environment, Launch, Program};
use super::message::{GuardianMessage, Report, Work};
use super::process_tree::{self, Descendants};
use super::relay::{Delivery, Relay};
use super::supervise::Policy;
use crate::codes::{log_error, log_warn};
use crate::events::event::{ChildEvent, SyscallError};
use crate::os::channel::{await_close, is_ready, is_unheard, receive, send};
use crate::os::clock::{self, BootInstant};
use crate::os::enclosing_runs::Awaited;
use crate::os::process::{self, GUARDIAN_NAME};
use crate::os::run_output;
use crate::os::sys::{self, SignalState, Status, WaitStatus};
use crate::os::timer::{TICK, Timer};

/// The state of the guardian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The command has not been started.
    Idle,
    /// The command runs, or processes that it has left behind.
    Running,
    /// The command was asked to end, and is killed at this time.
    Stopping(BootInstant),
}

struct GuardianLoop<'a> {
    dlock: Pid,
    socket: &'a OwnedFd,
    relay: Relay,
    timer: Timer,
    inherited: SignalState,
    policy: Policy,
    phase: Phase,
    /// The command, prepared while dlock waits for the key.
    launch: Result<Launch, NulError>,
    command: Option<Pid>,
    /// See [`Descendants::sessions`].
    sessions: [Pid; 2],
    /// The signal that has cancelled the run before the start of the command.
    early_signal: Option<Signal>,
    cancel: Cancel,
    /// The processes that the command has left behind, once it has exited.
    background: Option<Background>,
    /// When the guardian has to look at those processes again.
    next_look: Option<BootInstant>,
    deadline: Option<BootInstant>,
    /// The signals to forward, and when dlock has received them.
    pending_signals: VecDeque<(i32, BootInstant)>,
    /// Shows the store that the holder of each lease is alive.
    signs_of_life: Vec<OwnedFd>,
    /// Whether dlock was killed while the command was running.
    dlock_killed: bool,
    /// Whether the guardian has killed a process whose time to end was over.
    has_killed_overdue: bool,
    /// Whether a system call has failed. The guardian then stops the command, and relies on the clock alone.
    has_failed: bool,
    /// Tells the user that dlock was killed, and whether all processes of the command were stopped.
    on_dlock_killed: Option<&'a dyn Fn(bool)>,
}

/// The guardian has done its work.
struct Done;

/// Handles messages until the command or all its processes have ended.
pub(super) fn watch(
    socket: &OwnedFd,
    program: &Program,
    policy: Policy,
    inherited: SignalState,
    on_dlock_killed: &dyn Fn(bool),
) {
    let (signals, timer) = match set_up(policy) {
        Ok(parts) => parts,
        Err(errno) => return refuse_start(socket, &SyscallError::new("the guardian cannot start", errno)),
    };
    let mut guardian = GuardianLoop {
        dlock: getppid(),
        socket,
        relay: Relay::new(signals),
        timer,
        inherited,
        policy,
        phase: Phase::Idle,
        launch: Launch::new(program),
        command: None,
        sessions: [getsid(None).unwrap_or(Pid::from_raw(0)); 2],
        early_signal: None,
        cancel: Cancel::default(),
        background: None,
        next_look: None,
        deadline: None,
        pending_signals: VecDeque::new(),
        signs_of_life: Vec::new(),
        dlock_killed: false,
        has_killed_overdue: false,
        has_failed: false,
        on_dlock_killed: Some(on_dlock_killed),
    };
    let Err(Done) = guardian.serve();
    guardian.end_witness();
    guardian.signs_of_life.clear();
    // The store has seen the end of the holder by now, so the key is free when the user reads this message.
    if guardian.dlock_killed
        && let Some(report) = guardian.on_dlock_killed.take()
    {
        report(true);
    }
    if guardian.dlock_killed && guardian.has_killed_overdue {
        super::process_tree::warn_of_kill(policy.kill_after);
    }
}

/// Turns this process into the guardian.
fn set_up(policy: Policy) -> nix::Result<(GroupSignals, Timer)> {
    // The name differs from that of dlock. If a user kills all processes named `dlock`, the guardians survive and stop
    // their commands.
    prctl::set_name(GUARDIAN_NAME)?;
    sys::replace_arguments(policy.awaited.guardian_arguments().as_bytes());
    prctl::set_child_subreaper(true)?;
    Ok((GroupSignals::receive(policy.margin())?, Timer::new()?))
}

/// Tells dlock why no command is started. dlock reads that when it has the key, and then ends the guardian.
fn refuse_start(socket: &OwnedFd, failure: &SyscallError) {
    match send(socket, &Report::NotStarted(failure.clone()), &[]) {
        Ok(()) => await_close(socket),
        Err(_) => log_error!(SystemError, "{failure}; the command was not started"),
    }
}

impl GuardianLoop<'_> {
    fn serve(&mut self) -> Result<Infallible, Done> {
        loop {
            let [has_signals, has_message] = self.wait()?;
            if has_signals && let Err(errno) = self.relay.copies.drain() {
                self.fail("the guardian cannot read its signals", errno)?;
            }
            if has_signals && self.phase == Phase::Idle {
                self.pass_on_cancel();
            }
            if has_message {
                match receive(self.socket) {
                    Ok(Some((message, fds))) => self.handle_message(message, fds)?,
                    Ok(None) if self.phase == Phase::Idle => return Err(Done),
                    // The socket is closed, so dlock was killed.
                    Ok(None) => {
                        self.dlock_killed = true;
                        self.stop(self.policy.kill_after);
                    }
                    Err(error) => self.fail("the guardian cannot read a message", error)?,
                }
            }
            self.forward_signals();
            // Do this in every iteration, because the steps above may have consumed the SIGCHLD.
            self.reap()?;
            self.look_at_background()?;
            // If this process was frozen, the next message may contain a new deadline, so read it first. The socket is
            // checked after the clock, because a freeze can come at any point.
            let is_due = self.next_deadline().is_some_and(|at| at <= BootInstant::now());
            if is_due && (self.has_failed || self.dlock_killed || !is_ready(self.socket)) {
                self.check_deadlines()?;
            }
            if matches!(self.phase, Phase::Stopping(kill_at) if kill_at <= BootInstant::now()) {
                self.kill(true)?;
            }
            self.set_timer()?;
        }
    }

    /// Lets dlock end its wait if a request to end has reached this process. Jenkins and GitLab signal children first.
    fn pass_on_cancel(&mut self) {
        if self.early_signal.is_none() {
            self.early_signal = self.relay.copies.end_request().map(|(signal, _)| signal);
            self.early_signal.inspect(|signal| self.signal_dlock(*signal));
        }
    }

    /// Waits for a signal, a message or the timer. Returns whether there are signals, and whether there is a message.
    fn wait(&mut self) -> Result<[bool; 2], Done> {
        if self.has_failed {
            thread::sleep(TICK);
            return Ok([true, !self.dlock_killed && is_ready(self.socket)]);
        }
        let mut fds = [self.relay.copies.as_fd(), self.timer.as_fd(), self.socket.as_fd()]
            .map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        // A closed socket is always ready.
        let count = if self.dlock_killed { 2 } else { 3 };
        match poll(&mut fds[..count], PollTimeout::NONE) {
            Ok(_) => {
                let [has_signals, _, has_message] = fds.map(|fd| fd.any().unwrap_or(false));
                Ok([has_signals, has_message])
            }
            Err(Errno::EINTR) => self.wait(),
            Err(errno) => self.fail("the guardian cannot wait for events", errno).map(|()| [false; 2]),
        }
    }

    /// Stops the command or refuses its start, and tells the user which `step` has failed. Only the first failure counts.
    fn fail(&mut self, step: &str, error: impl Into<io::Error>) -> Result<(), Done> {
        if mem::replace(&mut self.has_failed, true) {
            return Ok(());
        }
        let failure = SyscallError::new(step, error);
        if self.phase == Phase::Idle {
            self.signs_of_life.clear();
            refuse_start(self.socket, &failure);
            return Err(Done);
        }
        self.stop(self.policy.kill_after);
        if send(self.socket, &Report::Stopping(failure.clone()), &[]).is_err() {
            log_error!(SystemError, "{failure}; stopping the command");
        }
        Ok(())
    }

    fn handle_message(&mut self, message: GuardianMessage, fds: Vec<OwnedFd>) -> Result<(), Done> {
        match message {
            GuardianMessage::Start { env, deadline } => {
                self.signs_of_life = fds;
                self.deadline = deadline.map(BootInstant::since_boot);
                self.set_timer()?;
                self.start(env.into_iter().map(|(name, value)| (name, value.map(Into::into))).collect())?;
            }
            GuardianMessage::Deadline(at) => self.deadline = at.map(BootInstant::since_boot),
            GuardianMessage::CloseSignsOfLife => self.signs_of_life.clear(),
            GuardianMessage::Pass { number, at } => {
                self.pending_signals.push_back((number, BootInstant::since_boot(at)));
            }
            GuardianMessage::Stop(kill_after) => self.stop(kill_after),
            GuardianMessage::Kill => return self.kill(false).map(|never| match never {}),
        }
        Ok(())
    }

    /// Asks all processes of the command to end, and schedules the kill of the remaining ones.
    ///
    /// Does nothing if they have been asked already.
    fn stop(&mut self, kill_after: Duration) {
        if self.phase != Phase::Running {
            return;
        }
        // The reason for the stop decides the result, however the background work ends.
        self.background = None;
        self.next_look = None;
        let recent_term = self.relay.recent_term(kill_after);
        self.relay.ask_to_end(&self.descendants().all(), recent_term);
        self.phase = Phase::Stopping(BootInstant::now().after(kill_after));
    }

    fn start(&mut self, env: Environment) -> Result<(), Done> {
        if self.is_expired() {
            self.report(ChildEvent::Expired);
            return Err(Done);
        }
        if let Some(signal) = self.early_signal {
            self.report(ChildEvent::Ended(Status::Killed(signal as i32)));
            return Err(self.finish(ChildEvent::Gone));
        }
        let launch = self.launch.as_ref().map_err(|_| Errno::EINVAL);
        let pid = match launch.and_then(|launch| launch.start(env, self.inherited)) {
            Ok(pid) => pid,
            Err(errno) => return Err(self.finish(ChildEvent::Failed(errno as i32))),
        };
        self.command = Some(pid);
        self.sessions[1] = pid;
        self.phase = Phase::Running;
        let private: Vec<RawFd> = self.signs_of_life.iter().chain([self.socket]).map(AsRawFd::as_raw_fd).collect();
        if let Err(error) = self.relay.copies.start_witness(&private) {
            let cause = sys::words(&error);
            log_warn!(SystemError, "the guardian cannot leave the process group of the command: {cause}");
        }
        super::launch::release_stdin();
        run_output::keep_for_comparison();
        let witness = self.descendants().witness.map(Pid::as_raw);
        self.send(&Report::Started { command: pid.as_raw(), witness });
        Ok(())
    }

    fn descendants(&self) -> Descendants {
        let witness = self.relay.copies.witness.as_ref().map(|witness| witness.pid);
        Descendants { command: self.command, witness, sessions: self.sessions }
    }

    fn end_witness(&mut self) {
        if let Some(witness) = self.relay.copies.witness.take() {
            witness.end();
        }
    }

    /// Returns whether the guardian has a child besides the witness.
    fn has_children(&mut self) -> bool {
        // Each run asks this, and mostly the witness is alone.
        let is_single = |children: String| children.split_ascii_whitespace().count() == 1;
        if self.relay.copies.witness.is_some() && sys::read_proc("thread-self/children").is_some_and(is_single) {
            return false;
        }
        let Ok(children) = self.descendants().children() else {
            // Without the witness, wait(2) tells when the last child has ended.
            self.end_witness();
            return true;
        };
        !children.is_empty()
    }

    /// Forwards the signals from dlock to the command, unless the sender has also signalled the command.
    ///
    /// That is slow on an overloaded machine. So from one margin before the next deadline, the signals wait.
    fn forward_signals(&mut self) {
        let latest = self.next_deadline().map(|at| at.before(self.policy.margin()));
        while latest.is_none_or(|latest| BootInstant::now() < latest)
            && let Some((number, received)) = self.pending_signals.pop_front()
        {
            let Ok(signal) = Signal::try_from(number) else { continue };
            let delivery = self.relay.trace(signal, received);
            let tree = self.descendants();
            self.note_cancel(delivery);
            let receivers = match (self.command, &mut self.background) {
                (Some(command), _) => vec![command],
                (None, Some(background)) => {
                    background.adopt(tree);
                    background.receivers(signal, tree)
                }
                (None, None) => tree.all().iter().map(|process| process.pid).collect(),
            };
            self.relay.forward(delivery, receivers);
        }
    }

    /// Notes a signal that may cancel the run. Returns whether it does.
    fn note_cancel(&mut self, delivery: Delivery) -> bool {
        // With `--wait-for-background`, the processes decide like the command what a signal does.
        let is_in_background = self.background.is_some();
        if self.phase != Phase::Running || self.background.as_ref().is_some_and(|it| it.awaited == Awaited::All) {
            return false;
        }
        let is_new = self.cancel.note(delivery, self.descendants(), &self.relay, is_in_background);
        if is_new && is_in_background {
            // The exit code of the command would say that its work is done.
            self.send(&Report::BackgroundKilled(delivery.signal as i32));
        }
        is_new
    }

    /// Notes a request to end that dlock has not passed on yet. Returns whether there is one.
    fn note_cancel_of_group(&mut self) -> bool {
        self.relay.end_request().is_some_and(|delivery| self.note_cancel(delivery))
    }

    /// Stops the steps of a cancelled command, and ends the run once no process is left to wait for.
    fn look_at_background(&mut self) -> Result<(), Done> {
        let tree = self.descendants();
        let Some(background) = &mut self.background else {
            self.next_look = tree.command.and_then(|_| self.cancel.follow_steps(tree));
            return Ok(());
        };
        background.adopt(tree);
        self.next_look = Some(BootInstant::now().after(TICK));
        match self.cancel.advance(tree, &mut self.relay, self.policy.kill_after) {
            Progress::Waiting => {}
            Progress::Killed { is_overdue, protected } => {
                if let Some(pid) = protected {
                    self.send(&Report::ProtectedStep(pid.as_raw()));
                } else if is_overdue {
                    self.send(&Report::KilledOverdue);
                }
            }
            Progress::Done if background.look(tree) => {
                self.next_look = Some(background.next_look());
                if let Some(work) = background.work_to_name() {
                    let name = process::program(work.in_proc).unwrap_or_else(|| "?".into());
                    self.send(&Report::Awaiting(Work { pid: work.pid.as_raw(), name }));
                }
            }
            Progress::Done => {
                let status = background.status;
                if !self.note_cancel_of_group() {
                    return Err(self.finish(ChildEvent::Finished(status)));
                }
            }
        }
        Ok(())
    }

    fn reap(&mut self) -> Result<(), Done> {
        let flags = WaitPidFlag::WNOHANG | WaitPidFlag::WUNTRACED | WaitPidFlag::WCONTINUED | WaitPidFlag::__WALL;
        loop {
            match sys::wait(None, flags) {
                Ok(Some((pid, change))) => self.handle_change(pid, change)?,
                Ok(None) | Err(Errno::ECHILD) if self.phase == Phase::Idle => return Ok(()),
                Ok(None) if self.command.is_some() || self.background.is_some() || self.has_children() => return Ok(()),
                Ok(None) | Err(Errno::ECHILD) => return Err(self.finish(ChildEvent::Gone)),
                Err(errno) => return self.fail("the guardian cannot wait for the command", errno),
            }
        }
    }

    fn handle_change(&mut self, pid: Pid, change: WaitStatus) -> Result<(), Done> {
        if Some(pid) == self.descendants().witness {
            self.relay.copies.witness.take_if(|_| matches!(change, WaitStatus::Ended(_)));
            return Ok(());
        }
        let is_job_control = match change {
            WaitStatus::Stopped(libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU) => true,
            // A nested dlock answers SIGTSTP in this way, and so does a command in a process group of its own.
            WaitStatus::Stopped(_) => self.relay.is_suspending(),
            _ => false,
        };
        if Some(pid) != self.command {
            match self.background.as_mut().and_then(|background| background.follow(pid, change, is_job_control)) {
                Some(Change::Stopped) => self.signal_dlock(Signal::SIGSTOP),
                Some(Change::Continued) => self.continue_dlock(),
                Some(Change::Killed(number)) => self.send(&Report::BackgroundKilled(number)),
                None => {}
            }
            return Ok(());
        }
        match change {
            WaitStatus::Stopped(_) if is_job_control => self.signal_dlock(Signal::SIGSTOP),
            WaitStatus::Stopped(_) => {}
            WaitStatus::Continued => self.continue_dlock(),
            WaitStatus::Ended(status) => {
                self.command = None;
                self.relay.note_end(status);
                return self.handle_end(status);
            }
        }
        Ok(())
    }

    /// Reports the end of the command, and begins to wait for the processes that it has left.
    fn handle_end(&mut self, status: Status) -> Result<(), Done> {
        let Policy { awaited, kill_after, .. } = self.policy;
        if self.phase == Phase::Running {
            if !self.has_children() {
                return Err(self.finish(ChildEvent::Finished(status)));
            }
            // Adopt the processes before asking the witness, which may answer late.
            // Otherwise work that is killed meanwhile looks like a helper that the command has killed.
            let mut background = Background::new(awaited, status);
            background.adopt(self.descendants());
            self.note_cancel_of_group();
            match status {
                Status::Exited(_) => self.background = Some(background),
                // dlock would answer the report with a stop of all processes.
                Status::Killed(number)
                    if awaited != Awaited::All
                        && self.cancel.spares_a_process(number, self.descendants(), kill_after) =>
                {
                    self.background = Some(Background::new(Awaited::Work, status));
                    return Ok(());
                }
                Status::Killed(_) => {}
            }
        }
        self.report(ChildEvent::Ended(status));
        Ok(())
    }

    fn continue_dlock(&mut self) {
        self.signal_dlock(SIGCONT);
        // dlock will forward this SIGCONT. Do not pass it on, because the command may have been stopped again by then.
        self.relay.copies.add(SIGCONT);
    }

    /// Stops or continues dlock together with its command, so that the shell sees the correct state of its job.
    fn signal_dlock(&self, signal: Signal) {
        if getppid() == self.dlock {
            let _ = sys::kill(self.dlock, signal as i32);
        }
    }

    /// Kills all processes of the command. They are `overdue` if they were asked to end, and their time for that is over.
    fn kill(&mut self, overdue: bool) -> Result<Infallible, Done> {
        if self.phase != Phase::Idle {
            self.end_witness();
            process_tree::kill_work();
            let mut end = None;
            let (socket, dlock_killed, report) = (self.socket, self.dlock_killed, &mut self.on_dlock_killed);
            let refused = |pid: Pid| {
                if dlock_killed && let Some(report) = report.take() {
                    super::process_tree::warn_of_protected(pid);
                    report(false);
                } else {
                    let _ = send(socket, &Report::Event(ChildEvent::Protected(pid.as_raw())), &[]);
                }
            };
            process_tree::kill_all(self.command, &[], None, refused, |pid, status| {
                if Some(pid) == self.command {
                    end = Some(status);
                }
                // Report this at once. If another process is slow to die, dlock may replace the guardian.
                if overdue && status == process_tree::KILLED && !mem::replace(&mut self.has_killed_overdue, true) {
                    let _ = send(socket, &Report::KilledOverdue, &[]);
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
            self.kill(self.phase != Phase::Running)?;
        }
        if self.phase == Phase::Running && self.stop_time().is_some_and(|at| at <= now) {
            self.report(ChildEvent::Expired);
            self.stop(self.policy.kill_after);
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

    /// Returns when the guardian next has to stop or kill the command.
    fn next_deadline(&self) -> Option<BootInstant> {
        match self.phase {
            Phase::Idle => self.deadline,
            Phase::Running => self.stop_time(),
            Phase::Stopping(at) => Some(self.deadline.map_or(at, |deadline| deadline.min(at))),
        }
    }

    /// Sets the timer to the next deadline or look. This also clears an earlier expiry.
    fn set_timer(&mut self) -> Result<(), Done> {
        let due = self.next_deadline().into_iter().chain(self.next_look).min();
        self.timer.set(due).or_else(|errno| self.fail("the guardian cannot set its timer", errno))
    }

    /// Sends the report after which dlock releases its keys.
    ///
    /// The signs of life are closed first. The file store takes its mutex through them for the release, and a frozen
    /// guardian must not keep that locked.
    fn finish(&mut self, event: ChildEvent) -> Done {
        self.relay.copies.witness.iter().for_each(Witness::kill);
        if self.dlock_killed {
            // No release follows, so this dates the end of the run in the history.
            self.signs_of_life.iter().for_each(clock::stamp);
        }
        self.signs_of_life.clear();
        self.report(event);
        Done
    }

    fn report(&mut self, event: ChildEvent) {
        self.send(&Report::Event(event));
    }

    /// Sends a report to dlock. If dlock is dead or frozen, it does not need the report.
    fn send(&mut self, report: &Report) {
        if let Err(error) = send(self.socket, report, &[])
            && !is_unheard(&error)
        {
            // The result is `Done` only before the start of the command, where each report is the last one anyway.
            let _ = self.fail("the guardian cannot send a message", error);
        }
    }
}
