//! Stops the steps of a command that has ended after a request to end.
//!
//! `just`, Node and scripts with a trap answer SIGTERM with an exit code, and leave their steps running. A *step* is a process in
//! the session of the command that was there at the signal, or descends from a step. So a server that a trap starts is no step.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::Signal::{self, SIGHUP, SIGKILL, SIGSTOP};
use nix::unistd::Pid;

use super::process_tree::{Descendants, send};
use super::relay::{Delivery, Reach, Relay, SAME_SENDER};
use crate::os::clock::BootInstant;
use crate::os::forced_exit::END_REQUESTS;
use crate::os::process::{self, Process};
use crate::os::run_output::RunOutput;
use crate::os::sys;
use crate::os::timer::TICK;

/// How much sooner than dlock the command may have handled a signal to their group.
const HEAD_START: Duration = Duration::from_millis(20);

/// How long a new daemon may take to give up the output of the run.
const TIME_TO_DETACH: Duration = Duration::from_millis(250);

/// The pause between two looks at the steps is this fraction of the time since the signal.
const LOOK_DIVISOR: u32 = 32;

/// How often the search for steps is repeated while new ones appear. A step of another user cannot be frozen.
const MAX_SEARCHES: usize = 10;

/// Processes, and when each was started. An id alone may belong to a later process.
type Processes = BTreeMap<Process, u64>;

/// The requests to end that a run has got, and the stop that follows from them.
#[derive(Default)]
pub(super) struct Cancel {
    last: Option<Delivery>,
    stage: Stage,
    steps: Processes,
    /// The processes that a trap may have started. They become steps if they keep the output of the run.
    doubtful: Processes,
    /// The processes in other sessions that were there at the signal.
    daemons: Processes,
    /// Whether the command has died of the signal. It then takes its daemons along.
    has_died: bool,
    /// Whether the command may have a trap for the signal.
    may_trap: bool,
    /// When to look for new children of the steps, while the command goes on.
    next_look: Option<BootInstant>,
}

/// When a process was started, compared with a signal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Birth {
    Earlier,
    Unknown,
    Later,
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

impl Birth {
    /// Judges a process with the time `start`, before the signal is forwarded.
    ///
    /// If the sender has reached the command itself, a trap may have run already. The kernel only dates processes to 10 ms.
    fn of(process: Process, start: u64, Delivery { signal, at, reach }: Delivery, relay: &Relay) -> Self {
        if reach == Reach::Dlock || !process::may_have_started_after(start, at.before(HEAD_START)) {
            Self::Earlier
        } else if process::may_have_started_after(start, at.after(TICK)) {
            Self::Later
        } else if !relay.is_in_group(process.pid) || process.is_dying() {
            Self::Earlier
        } else if process.has_default_action(signal) {
            // The signal would have killed it.
            Self::Later
        } else {
            Self::Unknown
        }
    }
}

impl Cancel {
    /// Notes the steps, before the signal is forwarded. Returns whether it is a new request to end.
    ///
    /// If the command `has_exited` before the signal, only its work is left to cancel, and its daemons are no steps.
    pub(super) fn note(&mut self, delivery: Delivery, tree: Descendants, relay: &Relay, has_exited: bool) -> bool {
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
        if self.stage != Stage::Requested {
            return true;
        }
        self.forget_ended(tree);
        self.may_trap = reach != Reach::Dlock;
        self.next_look = Some(at.after(TICK));
        let output = has_exited.then(|| RunOutput::of(Process::own()));
        for process in tree.all() {
            let Some(start) = process.start() else { continue };
            if tree.is_command(process) {
                self.may_trap |= !process.has_default_action(signal);
                continue;
            }
            let processes = match Birth::of(process, start, delivery, relay) {
                Birth::Later => continue,
                _ if output.as_ref().is_some_and(|output| !tree.is_work(process, output)) => continue,
                _ if !tree.is_in_session(process) => &mut self.daemons,
                Birth::Earlier => &mut self.steps,
                Birth::Unknown => &mut self.doubtful,
            };
            processes.insert(process, start);
        }
        true
    }

    /// Notes the new children of the steps while the command goes on. Returns when to call this again.
    ///
    /// Once a step has ended, nothing tells its orphan from the server of a trap. The looks get rarer, since the command may run for days.
    pub(super) fn follow_steps(&mut self, tree: Descendants) -> Option<BootInstant> {
        if self.next_look?.left().is_zero() {
            self.steps = self.find_steps(tree).into_iter().collect();
            let now = BootInstant::now();
            let pause = (now.since(self.last?.at) / LOOK_DIVISOR).max(TICK);
            self.next_look = (!self.steps.is_empty()).then(|| now.after(pause));
        }
        self.next_look
    }

    /// Returns whether a trap has started a process before the command died of the signal `number`, as the EXIT trap of bash can.
    ///
    /// All other processes are then steps. Otherwise dlock stops all processes, as after any such death.
    pub(super) fn spares_a_process(&mut self, number: i32, tree: Descendants, kill_after: Duration) -> bool {
        let Some(signal) = self.signal().filter(|signal| *signal as i32 == number) else { return false };
        if self.stage != Stage::Requested || !self.may_trap || self.is_reload(kill_after) {
            return false;
        }
        self.has_died = true;
        // A process that catches the signal has got it if it was there.
        self.steps.extend(self.doubtful.extract_if(.., |process, _| process.signals("SigIgn").contains(signal)));
        self.steps.append(&mut self.daemons);
        self.steps = self.find_steps(tree).into_iter().collect();
        let later = tree.all().into_iter().filter(|it| !self.steps.contains_key(it) && !it.is_dying());
        self.doubtful = later.filter_map(|it| Some((it, it.start()?))).collect();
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
        self.forget_ended(tree);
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
                // A new child has the handlers of its shell for a moment, so its action for the signal counts only now.
                let survived = self.signal().filter(|_| !self.has_died);
                self.doubtful.retain(|process, _| !survived.is_some_and(|signal| process.has_default_action(signal)));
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
            let found = self.find_steps(tree);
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

    /// Returns the known steps and those that descend from them, each before its children and with its time of start.
    fn find_steps(&self, tree: Descendants) -> Vec<(Process, u64)> {
        let mut parents = BTreeSet::new();
        let mut found = Vec::new();
        for (process, parent) in tree.with_parents() {
            let Some(start) = process.start() else { continue };
            if self.steps.get(&process) == Some(&start) || parent.is_some_and(|parent| parents.contains(&parent)) {
                // The guardian of a nested run is in another session, but its command is not.
                parents.insert(process);
                found.push((process, start));
            }
        }
        found.retain(|(process, _)| self.has_died || tree.is_in_session(*process));
        found
    }

    /// Forgets the processes that have ended, and the steps that have left the session.
    fn forget_ended(&mut self, tree: Descendants) {
        for processes in [&mut self.steps, &mut self.doubtful, &mut self.daemons] {
            processes.retain(|process, start| process.start() == Some(*start));
        }
        self.steps.retain(|process, _| self.has_died || tree.is_in_session(*process));
    }
}
