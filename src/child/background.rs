//! The processes that a command has left behind, while the run waits for them.
//!
//! With `--wait-for-background`, the children of the guardian take the place of the command. Each of them is responsible for its
//! own children, as the command was.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use nix::libc;
use nix::sys::signal::Signal::{self, SIGUSR1, SIGUSR2};
use nix::unistd::Pid;

use super::group_signals::COPIED;
use super::process_tree::Descendants;
use crate::os::clock::BootInstant;
use crate::os::enclosing_runs::Awaited;
use crate::os::process::{Process, RELEASER_NAME};
use crate::os::run_output::RunOutput;
use crate::os::sys::{Status, WaitStatus};

/// How long the run waits before it names the process.
const SILENCE: Duration = Duration::from_secs(2);

/// The shortest and the longest time between two looks. The kernel does not report that a process has become a daemon,
/// or a child of the guardian.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
const MAX_INTERVAL: Duration = Duration::from_millis(200);

/// The descendants of the guardian after the command has exited.
pub(super) struct Background {
    pub(super) awaited: Awaited,
    /// How the command has ended, and when.
    pub(super) status: Status,
    since: BootInstant,
    /// The process that was work of the run at the last look.
    work: Option<Process>,
    has_named_work: bool,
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
    pub(super) fn new(awaited: Awaited, status: Status) -> Self {
        Self {
            awaited,
            status,
            since: BootInstant::now(),
            work: None,
            has_named_work: false,
            adopted: BTreeSet::new(),
            is_stopped: false,
            was_killed: false,
        }
    }

    /// Returns whether a process is left that the run has to wait for.
    pub(super) fn look(&mut self, tree: Descendants) -> bool {
        match self.awaited {
            Awaited::Command => false,
            Awaited::Work => {
                let output = RunOutput::of(Process::own());
                let known = self.work.filter(|work| tree.is_work(*work, &output));
                self.work = known.or_else(|| tree.find_work(&output));
                self.work.is_some()
            }
            // Without `/proc`, the guardian still notices when it has no child left.
            Awaited::All => tree.children().map_or(true, |children| {
                children.iter().any(|pid| !Process::new(pid.as_raw()).is_named(&[RELEASER_NAME]))
            }),
        }
    }

    /// Returns when to look again.
    pub(super) fn next_look(&self) -> BootInstant {
        let now = BootInstant::now();
        now.after((now.since(self.since) / 4).clamp(MIN_INTERVAL, MAX_INTERVAL))
    }

    /// Returns the process that the run waits for, once it is time to tell the user.
    pub(super) fn work_to_name(&mut self) -> Option<Process> {
        if self.has_named_work || !self.since.after(SILENCE).left().is_zero() {
            return None;
        }
        self.has_named_work = self.work.is_some();
        self.work
    }

    /// Notes the processes that have become children of the guardian, if their end can fail the run.
    pub(super) fn adopt(&mut self, tree: Descendants) {
        if self.awaited != Awaited::All {
            return;
        }
        for pid in tree.children().unwrap_or_default() {
            if !self.adopted.contains(&pid) && !Process::new(pid.as_raw()).is_dying() {
                self.adopted.insert(pid);
            }
        }
    }

    /// Returns the processes that get a signal in place of the command.
    pub(super) fn receivers(&self, signal: Signal, tree: Descendants) -> Vec<Pid> {
        match self.awaited {
            // These signals would kill the helpers of a program that handles them.
            Awaited::All if matches!(signal, SIGUSR1 | SIGUSR2) => tree.children().unwrap_or_default(),
            Awaited::All => tree.all().iter().map(|process| process.pid).collect(),
            // A request to end stops the work, and the other such signals were meant for the command.
            _ if COPIED.contains(&signal) => Vec::new(),
            _ => {
                let output = RunOutput::of(Process::own());
                tree.all().iter().filter(|it| tree.is_work(**it, &output)).map(|process| process.pid).collect()
            }
        }
    }

    /// Returns what the change of a child means for the work as a whole.
    pub(super) fn follow(&mut self, pid: Pid, change: WaitStatus, is_job_control: bool) -> Option<Change> {
        match change {
            WaitStatus::Stopped(_) if is_job_control => {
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
