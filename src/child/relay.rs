//! Signals the processes of the command, unless the sender of the signal has reached them itself.
//!
//! Programs such as terraform take a second SIGTERM for the order to quit without saving their state.

use std::time::Duration;

use nix::sys::signal::Signal::{self, SIGCONT, SIGSTOP, SIGTERM, SIGTSTP};
use nix::unistd::{Pid, getpgid, getpgrp};

use super::group_signals::{COPIED, GroupSignals};
use super::process_tree::send;
use crate::os::clock::BootInstant;
use crate::os::process::Process;
use crate::os::sys::Status;

/// The longest time between two signals that one sender has sent for the same request, or between their effects.
pub(crate) const SAME_SENDER: Duration = Duration::from_millis(100);

/// How long after SIGTSTP a stop of the command counts as its answer.
const TIME_TO_SUSPEND: Duration = Duration::from_secs(2);

/// What the guardian knows about the signals that the command has received.
pub(super) struct Relay {
    pub(super) copies: GroupSignals,
    /// The process group of dlock.
    group: Pid,
    /// The signal that has killed the command, and when.
    death: Option<(i32, BootInstant)>,
}

/// A signal that has reached dlock.
#[derive(Clone, Copy)]
pub(super) struct Delivery {
    pub(super) signal: Signal,
    /// When it has first been noticed.
    pub(super) at: BootInstant,
    pub(super) reach: Reach,
}

/// The processes that the sender of a signal has reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Dlock,
    Group,
    EachProcess,
}

impl Relay {
    pub(super) fn new(copies: GroupSignals) -> Self {
        Self { copies, group: getpgrp(), death: None }
    }

    pub(super) fn note_end(&mut self, status: Status) {
        if let Status::Killed(number) = status {
            self.death = Some((number, BootInstant::now()));
        }
    }

    /// Finds out which processes have got a signal that dlock has `received`.
    ///
    /// The kernel signals the newest members of a group first, and the witness is newer than dlock. If dlock got the
    /// signal as a member of the group, the witness has already received it. A copy that arrives later was sent to the
    /// witness alone, by a sender that signals every process.
    pub(super) fn trace(&mut self, signal: Signal, received: BootInstant) -> Delivery {
        self.copies.catch_up();
        if let Some(at) = self.copies.take_copy(signal) {
            return Delivery { signal, at: at.min(received), reach: Reach::Group };
        }
        let has_late_copy = COPIED.contains(&signal) && self.copies.await_copy(signal, received).is_some();
        Delivery { signal, at: received, reach: if has_late_copy { Reach::EachProcess } else { Reach::Dlock } }
    }

    /// Returns a request to end that has reached the group. The command may have answered it before dlock has passed it on.
    pub(super) fn end_request(&mut self) -> Option<Delivery> {
        self.copies.catch_up();
        self.copies.end_request().map(|(signal, at)| Delivery { signal, at, reach: Reach::Group })
    }

    /// Forwards a signal to those `receivers` that lack it.
    pub(super) fn forward(&mut self, Delivery { signal, at, reach }: Delivery, mut receivers: Vec<Pid>) {
        // A stop follows the death of the command, and sends SIGTERM to each process that lacks it.
        let is_left_to_stop = signal == SIGTERM && self.death.is_some();
        if reach == Reach::EachProcess || is_left_to_stop {
            return;
        }
        receivers.retain(|pid| reach == Reach::Dlock || !self.is_in_group(*pid));
        if matches!(signal, SIGTSTP | SIGCONT) {
            self.copies.last_suspend = (signal == SIGTSTP).then_some(at);
        }
        if signal == SIGTSTP {
            // The kernel discards SIGTSTP for a group whose parent is in another session, such as that of timeout(1).
            let would_discard =
                |pid: &mut Pid| !self.is_in_group(*pid) && Process::new(pid.as_raw()).has_default_action(signal);
            send(SIGSTOP, receivers.extract_if(.., would_discard));
        }
        send(signal, receivers);
    }

    /// Returns whether the job has just got SIGTSTP.
    pub(super) fn is_suspending(&mut self) -> bool {
        self.copies.catch_up();
        self.copies.last_suspend.is_some_and(|at| !at.after(TIME_TO_SUSPEND).left().is_zero())
    }

    /// Returns when a SIGTERM has reached the whole group, if that was within the last `kill_after`.
    pub(super) fn recent_term(&mut self, kill_after: Duration) -> Option<BootInstant> {
        let oldest = BootInstant::now().before(kill_after.max(SAME_SENDER));
        match self.death {
            // A sender that begins with the children may not have reached the witness yet.
            Some((number, at)) if number == SIGTERM as i32 => self.copies.await_term(at.before(SAME_SENDER)),
            // The loop of the guardian gets the error, too.
            _ => drop(self.copies.drain()),
        }
        self.copies.last_term().filter(|at| *at > oldest)
    }

    /// Sends SIGTERM and SIGCONT to processes. Those that have got the `recent_term` get no second one.
    pub(super) fn ask_to_end(&self, processes: &[Process], recent_term: Option<BootInstant>) {
        let has_term = |it: &Process| recent_term.is_some_and(|at| self.is_in_group(it.pid) && !it.may_be_younger(at));
        let unasked: Vec<Pid> = processes.iter().filter(|it| !has_term(it)).map(|it| it.pid).collect();
        send(SIGTERM, unasked);
        send(SIGCONT, processes.iter().map(|it| it.pid));
    }

    /// Returns whether a process is in the process group of dlock.
    pub(super) fn is_in_group(&self, pid: Pid) -> bool {
        getpgid(Some(pid)) == Ok(self.group)
    }
}
