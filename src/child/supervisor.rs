//! Carries out the actions that [`RunState`] decides on while a command runs.

use std::collections::VecDeque;
use std::mem;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;

use nix::libc;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::handle::{Guardian, News};
use super::launch::{release_stdin, release_stdout};
use super::message::{GuardianMessage, Work};
use super::process_tree::{warn_of_kill, warn_of_protected};
use super::supervise::{Action, RunState, StopReason};
use crate::events::event::Event;
use crate::events::event_loop::EventLoop;
use crate::events::joint_deadline::JointDeadline;
use crate::os::channel;
use crate::os::clock::BootInstant;
use crate::os::sys::Status;

/// The supervision of a command, which the caller may interrupt.
pub(crate) struct Supervisor<'a> {
    guardian: &'a Guardian,
    state: RunState,
    actions: VecDeque<Action>,
    waiting_signals: WaitingSignals,
    command: Option<Pid>,
    /// The background work that the caller has yet to name.
    pub(crate) awaited_work: Option<Work>,
    is_orphaned: bool,
    /// Whether the guardian has refused to start the command.
    is_refused: bool,
    /// Whether dlock has killed a guardian that was late with a stop.
    is_replaced: bool,
}

impl<'a> Supervisor<'a> {
    /// Begins to supervise a command whose leases last until their `deadlines`.
    pub(crate) fn new(guardian: &'a Guardian, deadlines: JointDeadline) -> Self {
        let mut state = RunState::new(guardian.policy, deadlines, BootInstant::now());
        state.stop_signal = guardian.stop_signal;
        Self {
            guardian,
            state,
            actions: VecDeque::new(),
            waiting_signals: WaitingSignals::default(),
            command: None,
            awaited_work: None,
            is_orphaned: false,
            is_refused: false,
            is_replaced: false,
        }
    }

    /// Supervises the command until its work has ended. If dlock stops it, until all its processes have ended.
    ///
    /// Returns `None` at the time `until`, after [`Event::Waited`], and when there is [`Self::awaited_work`]. `announce` is called
    /// once for each [`StopReason`]. A command that can no longer be guarded is stopped with [`StopReason::Lost`], whatever the policy.
    pub(crate) fn run(
        &mut self,
        events: &mut EventLoop,
        until: Option<BootInstant>,
        mut announce: impl FnMut(&StopReason),
    ) -> Option<Outcome> {
        let guardian = self.guardian;
        let mut is_interrupted = false;
        loop {
            let signals = self.waiting_signals.take(&guardian.socket, self.actions.front());
            if let Err(failure) = signals.iter().try_for_each(|message| guardian.send(message)) {
                self.learn(News::SyscallFailed(failure));
            }
            let Some(action) = self.actions.pop_front() else {
                if is_interrupted {
                    return None;
                }
                let due = self.state.due().into_iter().chain(until).min();
                let news = guardian.wait(events, due, !self.waiting_signals.is_empty());
                is_interrupted = match news {
                    News::Time => until.is_some_and(|until| until.left().is_zero()),
                    _ => matches!(news, News::Event(Event::Waited) | News::Awaiting(_)),
                };
                self.learn(news);
                continue;
            };
            match action {
                Action::Announce(reason) => announce(&reason),
                Action::Forward(signal) => self.waiting_signals.add(signal),
                Action::SetDeadline(deadline) => self.send(&GuardianMessage::Deadline(guardian.kill_time(deadline))),
                Action::Stop(kill_after) => self.send(&GuardianMessage::Stop(kill_after)),
                Action::Kill => self.send(&GuardianMessage::Kill),
                Action::KillGuardian => {
                    self.is_replaced = true;
                    guardian.kill();
                }
                Action::WarnOfProtected(pid) => warn_of_protected(Pid::from_raw(pid)),
                Action::KillOrphans => self.kill_orphans(),
                Action::Finish => return Some(self.finish()),
            }
        }
    }

    /// Returns whether the command runs, and neither dlock nor the user has asked it to end.
    pub(crate) fn is_undisturbed(&self) -> bool {
        self.command.is_some() && self.state.is_undisturbed()
    }

    /// Lets the caller release the leases of the running command. Their last deadline stays, and their events no longer count.
    pub(crate) fn prepare_release(&mut self) {
        self.state.forget_leases();
        self.send(&GuardianMessage::CloseSignsOfLife);
    }

    /// Lets the command go on after that release has succeeded.
    pub(crate) fn remove_deadline(&mut self) {
        self.state.apply_deadline();
        self.send(&GuardianMessage::Deadline(None));
    }

    /// Treats the leases as lost after that release has failed.
    pub(crate) fn lose_lease(&mut self, why: String) {
        self.actions.extend(self.state.stop_for(BootInstant::now(), StopReason::Lost { lease: None, why }));
    }

    /// Stops the command, because this user has unlocked the lease that has followed that release.
    pub(crate) fn unlock(&mut self, by: Option<String>) {
        self.actions.extend(self.state.stop_for(BootInstant::now(), StopReason::Revoked { lease: None, by }));
    }

    /// Returns the exit code of the command, if only its background work still runs.
    pub(crate) const fn exit_code(&self) -> Option<i32> {
        if let Some(Status::Exited(code)) = self.state.status { Some(code) } else { None }
    }

    fn learn(&mut self, news: News) {
        let (guardian, state, now) = (self.guardian, &mut self.state, BootInstant::now());
        // Only the first failure is announced.
        let mut fail =
            |why| if guardian.has_failed.swap(true, Ordering::Relaxed) { Vec::new() } else { state.fail(now, why) };
        match news {
            News::Started { command, witness } => {
                self.command = Some(Pid::from_raw(command));
                guardian.witness.store(witness.unwrap_or_default(), Ordering::Relaxed);
                release_stdin();
                release_stdout();
            }
            News::SyscallFailed(failure) => self.actions.extend(fail(format!("{failure}; stopping the command"))),
            News::NotStarted(failure) => {
                self.is_refused = true;
                self.actions.extend(fail(format!("{failure}; the command was not started")));
                self.actions.push_back(Action::Finish);
            }
            News::BackgroundKilled(number) => guardian.background_signal.store(number, Ordering::Relaxed),
            News::Awaiting(work) => self.awaited_work = Some(work),
            News::ProtectedStep(pid) => self.actions.push_back(Action::WarnOfProtected(pid)),
            News::KilledOverdue => state.has_killed_overdue = true,
            News::Event(event) => self.actions.extend(state.next(now, event)),
            News::Time => self.actions.extend(state.tick(now)),
        }
    }

    fn send(&mut self, message: &GuardianMessage) {
        if let Err(failure) = self.guardian.send(message) {
            self.learn(News::SyscallFailed(failure));
        }
    }

    fn kill_orphans(&mut self) {
        let guardian = self.guardian;
        // A guardian that has a reason not to start the command ends by itself.
        let has_refused = self.command.is_none() && self.state.stop_reason.is_some();
        let kills_work = self.state.has_work_left() && !has_refused && !guardian.has_failed();
        // If dlock has killed a guardian that was late with a stop, the reason of that stop is the result.
        self.is_orphaned = kills_work && !self.is_replaced;
        if kills_work && self.state.status.is_some() {
            guardian.background_signal.store(libc::SIGKILL, Ordering::Relaxed);
        }
        guardian.kill();
        guardian.kill_orphans(&mut self.state, self.command, self.is_replaced);
    }

    fn finish(&mut self) -> Outcome {
        let guardian = self.guardian;
        guardian.command_may_run.store(false, Ordering::Relaxed);
        if self.state.has_killed_overdue {
            warn_of_kill(guardian.policy.kill_after);
        }
        let RunState { status, failed, .. } = self.state;
        // After a failure or the death of the guardian, dlock may have missed the report of the start.
        let may_have_started = self.is_orphaned || guardian.has_failed() && !self.is_refused;
        let started = self.command.is_some() || may_have_started && failed.is_none();
        Outcome { status, verdict: self.state.stop_reason.take(), failed, orphaned: self.is_orphaned, started }
    }
}

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Outcome {
    /// How the command ended. `None` if it could not be started or its end was not seen.
    pub(crate) status: Option<Status>,
    /// Why dlock stopped the command. This takes precedence over `status`.
    pub(crate) verdict: Option<StopReason>,
    /// The `errno` of a command that could not be started.
    pub(crate) failed: Option<i32>,
    /// Whether another process killed the guardian, and with it the command or the background work that dlock waited for.
    pub(crate) orphaned: bool,
    /// Whether the command was started.
    pub(crate) started: bool,
}

// Keeps signals in dlock while the guardian has many unread messages.
//
// So a stream of signals leaves room in the socket for deadlines and stops.

/// The signals that dlock has yet to send to the guardian, and when it has received them.
#[derive(Default)]
pub(super) struct WaitingSignals(Vec<(Signal, BootInstant)>);

impl WaitingSignals {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a signal. Like the kernel, this merges signals of one kind. The later place counts, for CONT after TSTP.
    pub(super) fn add(&mut self, signal: Signal) {
        self.0.retain(|(waiting, _)| *waiting != signal);
        self.0.push((signal, BootInstant::now()));
    }

    /// Returns the messages to send on `socket` now. The `next` action does not overtake them.
    pub(super) fn take(&mut self, socket: &OwnedFd, next: Option<&Action>) -> Vec<GuardianMessage> {
        // The guardian stops dlock together with the command, so a CONT that waits here might never be sent.
        let has_cont = self.0.iter().any(|(signal, _)| *signal == Signal::SIGCONT);
        let may_wait = !has_cont && matches!(next, None | Some(Action::Forward(_)));
        if self.is_empty() || may_wait && channel::is_congested(socket) {
            return Vec::new();
        }
        let message =
            |(signal, at): (Signal, BootInstant)| GuardianMessage::Pass { number: signal as i32, at: at.as_duration() };
        mem::take(&mut self.0).into_iter().map(message).collect()
    }
}
