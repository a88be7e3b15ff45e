//! The work that a command has left behind, which `--wait-for-background` treats like the command.
//!
//! The children of the guardian stand for this work. Each of them is responsible for its own children, as the command
//! was.

use std::collections::BTreeSet;
use std::mem;

use nix::libc;
use nix::sys::signal::Signal::{self, SIGUSR1, SIGUSR2};
use nix::unistd::Pid;

use super::process_tree;
use crate::event::Status;
use crate::process::{SignalMask, read_proc};
use crate::sys::WaitStatus;

/// The children of the guardian after the command has exited.
#[derive(Default)]
pub(super) struct Background {
    /// The children that were not dying when the guardian found them. A job may kill its own helpers just before it ends.
    adopted: BTreeSet<Pid>,
    /// Whether a child has stopped, and none has continued since.
    is_stopped: bool,
    /// Whether a signal has killed a child.
    was_killed: bool,
}

/// A change of the work that dlock has to follow.
pub(super) enum Change {
    /// Job control has stopped a process.
    Stopped,
    /// The first process continues after that.
    Continued,
    /// The signal with this number has killed a process. Only the first such end counts.
    Killed(i32),
}

impl Background {
    /// Notes the processes that have become children of the guardian.
    pub(super) fn adopt(&mut self) {
        for pid in children() {
            if !self.adopted.contains(&pid) && !is_dying(pid) {
                self.adopted.insert(pid);
            }
        }
    }

    /// Returns what the change of a child means for the work as a whole.
    pub(super) fn follow(&mut self, pid: Pid, change: WaitStatus) -> Option<Change> {
        match change {
            WaitStatus::Stopped(libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU) => {
                self.is_stopped = true;
                Some(Change::Stopped)
            }
            WaitStatus::Stopped(_) => None,
            WaitStatus::Continued => mem::take(&mut self.is_stopped).then_some(Change::Continued),
            WaitStatus::Ended(status) => match (self.adopted.remove(&pid), status) {
                // SIGPIPE is the usual end of a writer whose reader has finished.
                (true, Status::Killed(number)) if number != libc::SIGPIPE => {
                    (!mem::replace(&mut self.was_killed, true)).then_some(Change::Killed(number))
                }
                _ => None,
            },
        }
    }
}

/// Returns the processes that get a signal in place of the command.
pub(super) fn receivers(signal: Signal) -> Vec<Pid> {
    // These signals would kill the helpers of a program that handles them.
    if matches!(signal, SIGUSR1 | SIGUSR2) { children() } else { process_tree::descendants(None, &[]) }
}

/// Returns the children of the guardian, or none while `/proc` cannot be read.
fn children() -> Vec<Pid> {
    process_tree::children().unwrap_or_default()
}

/// Returns whether a process has ended, or a signal to end it is pending.
fn is_dying(pid: Pid) -> bool {
    let Some(status) = read_proc(&format!("{pid}/status")) else { return false };
    let pending = SignalMask::parse(&status, "ShdPnd");
    let ending = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGKILL, Signal::SIGTERM];
    status.contains("\nState:\tZ") || ending.into_iter().any(|signal| pending.contains(signal))
}
