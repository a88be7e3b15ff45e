//! Stops the steps of a command that has ended after a request to end.
//!
//! `just`, Node and scripts with a trap answer SIGTERM with an exit code, and leave their steps running. A *step* is a descendant
//! of the command that was in its session at the signal, or a child of a step. So a server that a trap starts is no step.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::Signal::{self, SIGHUP, SIGKILL, SIGSTOP};
use nix::unistd::Pid;

use super::process_tree::{Descendants, send};
use super::relay::{Delivery, Reach, Relay, SAME_SENDER};
use crate::clock::BootInstant;
use crate::os::forced_exit::END_REQUESTS;
use crate::os::run_output::RunOutput;
use crate::process::{self, Process};
use crate::sys;
use crate::timer::TICK;

/// How much sooner than dlock the command may have handled a signal to their group.
const HEAD_START: Duration = Duration::from_millis(20);

/// How long a new daemon may take to give up the output of the run.
const TIME_TO_DETACH: Duration = Duration::from_millis(250);

/// How often the search for steps is repeated while new ones appear. A step of another user cannot be frozen.
const MAX_SEARCHES: usize = 10;

/// The requests to end that a run has got, and the stop that follows from them.
#[derive(Default)]
pub(super) struct Cancel {
    last: Option<Delivery>,
    stage: Stage,
    /// The steps, and when each was started.
    steps: BTreeMap<Process, u64>,
    /// The processes that a trap may have started. They become steps if they keep the output of the run.
    doubtful: BTreeMap<Process, u64>,
    /// All processes that may have been there at the signal, also daemons.
    earlier: BTreeMap<Process, u64>,
    /// Whether the command may have a trap for the signal.
    may_trap: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    /// Nothing has to be stopped.
    #[default]
    Idle,
    /// The steps are stopped when the command has exited.
    Requested,
    /// The steps are asked to end at this time.
    Planned(BootInstant),
    /// The steps are killed at this time.
    Stopping(BootInstant),
    /// The user has asked again, so the steps are killed at once.
    Urged,
    Killed,
}

/// The result of a look at the steps.
pub(super) enum Progress {
    /// No step is left.
    Done,
    Waiting,
    /// The steps were killed.
    Killed {
        /// Whether their time to end was over.
        is_overdue: bool,
        /// A step that belongs to another user.
        protected: Option<Pid>,
    },
}

impl Cancel {
    /// Notes the steps, before the signal is forwarded. Returns whether it is a new request to end.
    pub(super) fn note(&mut self, delivery: Delivery, tree: Descendants, relay: &Relay) -> bool {
        let Delivery { signal, at, reach } = delivery;
        let is_copy = self.last.is_some_and(|last| last.signal == signal && at < last.at.after(SAME_SENDER));
        // SIGHUP also asks for a reload, and must not take the place of a stronger signal.
        let is_weaker = signal == SIGHUP && self.stage != Stage::Idle && self.signal() != Some(SIGHUP);
        if !END_REQUESTS.contains(&signal) || is_copy || is_weaker {
            return false;
        }
        self.last = Some(delivery);
        match self.stage {
            Stage::Idle | Stage::Requested => self.stage = Stage::Requested,
            Stage::Stopping(_) if signal != SIGHUP => self.stage = Stage::Urged,
            _ => {}
        }
        if self.stage == Stage::Requested {
            self.forget_ended();
            let all = self.with_children(tree, |_| true);
            let command = all.iter().find(|(process, _)| tree.is_command(*process));
            self.may_trap = reach != Reach::Dlock || command.is_some_and(|(it, _)| it.has_signal_in("SigCgt", signal));
            // A young process that has survived a signal for its group without ignoring it has hardly got that signal.
            let is_later = |(process, start): &(Process, u64)| {
                let has_survived = relay.is_in_group(process.pid) && !process.has_signal_in("SigIgn", signal);
                process::may_have_started_after(
                    *start,
                    if has_survived { at.before(HEAD_START) } else { at.after(TICK) },
                )
            };
            self.earlier = all.iter().copied().filter(|it| reach == Reach::Dlock || !is_later(it)).collect();
            for (process, start) in self.with_children(tree, |it| tree.is_in_session(it) && !tree.is_command(it)) {
                let is_doubtful =
                    reach != Reach::Dlock && process::may_have_started_after(start, at.before(HEAD_START));
                if is_doubtful { &mut self.doubtful } else { &mut self.steps }.insert(process, start);
            }
        }
        true
    }

    /// Returns whether a trap has started a process before the command died of the signal `number`, as the EXIT trap of bash can.
    ///
    /// The steps then include the earlier daemons. Otherwise dlock stops all processes, as after any such death.
    pub(super) fn spares_a_process(&mut self, number: i32, tree: Descendants, kill_after: Duration) -> bool {
        let is_answer = self.stage == Stage::Requested && self.signal().is_some_and(|signal| signal as i32 == number);
        if !is_answer || !self.may_trap || self.is_reload(kill_after) {
            return false;
        }
        self.steps = mem::take(&mut self.earlier);
        self.steps = self.with_children(tree, |_| false).into_iter().collect();
        let later = self.with_children(tree, |_| true).into_iter();
        self.doubtful = later.filter(|(it, _)| !self.steps.contains_key(it) && !it.is_dying()).collect();
        !self.doubtful.is_empty()
    }

    /// Returns whether the request is a SIGHUP that the command has outlived for long.
    fn is_reload(&self, kill_after: Duration) -> bool {
        self.last.is_some_and(|last| last.signal == SIGHUP && BootInstant::now().since(last.at) > kill_after)
    }

    fn signal(&self) -> Option<Signal> {
        self.last.map(|last| last.signal)
    }

    /// Takes the stop further, after the command has exited.
    pub(super) fn advance(&mut self, tree: Descendants, relay: &mut Relay, kill_after: Duration) -> Progress {
        let now = BootInstant::now();
        self.forget_ended();
        if self.stage == Stage::Requested {
            if self.is_reload(kill_after) {
                self.steps.clear();
                self.doubtful.clear();
            }
            self.stage = Stage::Planned(if self.doubtful.is_empty() { now } else { now.after(TIME_TO_DETACH) });
        }
        if self.steps.is_empty() && self.doubtful.is_empty() {
            self.stage = Stage::Idle;
            return Progress::Done;
        }
        match self.stage {
            Stage::Planned(at) if at <= now => {
                let output = RunOutput::of(Process::own());
                let doubtful = mem::take(&mut self.doubtful).into_iter();
                self.steps.extend(doubtful.filter(|(process, _)| tree.is_work(*process, &output)));
                let recent_term = relay.recent_term(kill_after);
                relay.ask_to_end(&self.freeze(tree), recent_term);
                self.stage = Stage::Stopping(now.after(kill_after));
                Progress::Waiting
            }
            Stage::Stopping(at) if at <= now => self.kill(tree, true),
            Stage::Urged => self.kill(tree, false),
            _ => Progress::Waiting,
        }
    }

    fn kill(&mut self, tree: Descendants, is_overdue: bool) -> Progress {
        let mut protected = None;
        for step in self.freeze(tree) {
            if sys::kill(step.pid, SIGKILL as i32).is_err_and(|errno| errno != Errno::ESRCH) {
                protected.get_or_insert(step.pid);
            }
        }
        self.stage = Stage::Killed;
        Progress::Killed { is_overdue, protected }
    }

    /// Adds the children of the steps, and stops all steps. Returns them, each before its children.
    ///
    /// A running step could start a child and end. That orphan would look like the server of a trap.
    fn freeze(&mut self, tree: Descendants) -> Vec<Process> {
        let mut frozen = Vec::new();
        for _ in 0..MAX_SEARCHES {
            let found = self.with_children(tree, |_| false);
            let steps: Vec<Process> = found.iter().map(|(process, _)| *process).collect();
            self.steps.extend(found);
            if steps == frozen {
                break;
            }
            send(SIGSTOP, steps.iter().map(|step| step.pid));
            frozen = steps;
        }
        frozen
    }

    /// Returns the known steps and those for which `is_step` is true, with their descendants and all times of start.
    fn with_children(&self, tree: Descendants, is_step: impl Fn(Process) -> bool) -> Vec<(Process, u64)> {
        let mut parents = BTreeSet::new();
        let mut found = Vec::new();
        for (process, parent) in tree.with_parents() {
            let Some(start) = process.start() else { continue };
            let is_known = self.steps.get(&process) == Some(&start);
            if is_known || is_step(process) || parent.is_some_and(|parent| parents.contains(&parent)) {
                parents.insert(process);
                found.push((process, start));
            }
        }
        found
    }

    fn forget_ended(&mut self) {
        for processes in [&mut self.steps, &mut self.doubtful] {
            processes.retain(|process, start| process.start() == Some(*start));
        }
    }
}
