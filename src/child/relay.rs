//! Signals the processes of the command, unless the sender of the signal has reached them itself.
//!
//! Programs such as terraform take a second SIGTERM for the order to quit without saving their state.

use std::time::Duration;

use nix::sys::signal::Signal::{self, SIGCONT, SIGTERM};
use nix::unistd::{Pid, getpgid, getpgrp};

use super::group_signals::{COPIED, GroupSignals};
use super::{background, process_tree};
use crate::clock::BootInstant;
use crate::event::Status;
use crate::process::{self, Stat};
use crate::sys;

/// The longest time between two signals that one sender has sent for the same request, or between their effects.
pub(crate) const SAME_SENDER: Duration = Duration::from_millis(100);

/// What the guardian knows about the signals that the command has received.
pub(super) struct Relay {
    pub(super) own: GroupSignals,
    /// When a SIGTERM last reached both dlock and the guardian. Its sender has then signalled their whole process group.
    shared_term: Option<BootInstant>,
    /// The signal that has killed the command, and when.
    death: Option<(i32, BootInstant)>,
}

impl Relay {
    pub(super) const fn new(own: GroupSignals) -> Self {
        Self { own, shared_term: None, death: None }
    }

    pub(super) fn note_end(&mut self, status: Status) {
        if let Status::Killed(number) = status {
            self.death = Some((number, BootInstant::now()));
        }
    }

    /// Forwards a signal that dlock has `received` to the command, or to the processes that it has left behind.
    ///
    /// The kernel signals the newest members of a group first, and the guardian is newer than dlock. If dlock got the
    /// signal as a member of the group, the guardian has already received it. A copy that arrives later was sent to the
    /// guardian alone, by a sender that signals every process.
    pub(super) fn forward(&mut self, signal: Signal, received: BootInstant, command: Option<Pid>) {
        let has_copy = self.own.take_copy(signal);
        let has_late_copy = !has_copy && COPIED.contains(&signal) && self.own.await_copy(signal, received);
        if signal == SIGTERM {
            self.shared_term = self.own.last_term().filter(|_| has_copy || has_late_copy);
        }
        // A stop follows the death of the command, and sends SIGTERM to each process that lacks it.
        let is_left_to_stop = signal == SIGTERM && self.death.is_some();
        if has_late_copy || is_left_to_stop {
            return;
        }
        let mut receivers = command.map_or_else(|| background::receivers(signal), |command| vec![command]);
        receivers.retain(|pid| !has_copy || !is_in_own_group(*pid));
        if receivers.is_empty() {
            return;
        }
        let send = || send(signal, &receivers);
        if COPIED.contains(&signal) { sys::from_other_group(send) } else { send() }
    }

    /// Sends SIGTERM and SIGCONT to all processes of the command.
    ///
    /// A process gets no SIGTERM if a SIGTERM to all processes has reached it within the last `kill_after`.
    pub(super) fn ask_to_end(&mut self, command: Option<Pid>, kill_after: Duration) {
        let recent_term = self.shared_term.filter(|at| !at.after(kill_after).left().is_zero());
        let term_to_all = recent_term.or_else(|| self.term_that_killed_command());
        let has_term = |pid: Pid| term_to_all.is_some_and(|at| is_in_own_group(pid) && !is_younger_than(pid, at));
        let all = process_tree::descendants(command, &[]);
        let unasked: Vec<Pid> = all.iter().copied().filter(|pid| !has_term(*pid)).collect();
        sys::from_other_group(|| {
            send(SIGTERM, &unasked);
            send(SIGCONT, &all);
        });
    }

    /// Returns when the guardian got SIGTERM, if the command has died of SIGTERM at about that time.
    ///
    /// A sender that begins with the children may not have reached dlock yet, or even the guardian.
    fn term_that_killed_command(&mut self) -> Option<BootInstant> {
        let (_, died_at) = self.death.filter(|(number, _)| *number == SIGTERM as i32)?;
        self.own.await_term(died_at.before(SAME_SENDER))
    }
}

fn send(signal: Signal, receivers: &[Pid]) {
    for pid in receivers {
        // Ignore errors. The process has ended, or belongs to another user. `kill_all` reports that.
        let _ = sys::kill(*pid, signal as i32);
    }
}

fn is_in_own_group(pid: Pid) -> bool {
    getpgid(Some(pid)) == Ok(getpgrp())
}

fn is_younger_than(pid: Pid, moment: BootInstant) -> bool {
    let start = Stat::read(pid.as_raw()).and_then(|stat| stat.start_if_alive());
    start.is_some_and(|start| process::may_have_started_after(start, moment))
}
