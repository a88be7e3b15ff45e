//! Follows the commands for which a watched process waits.
//!
//! They go on if the process is killed, and then nothing shows any more whose they were. So the keeper looks at them while the
//! process lives: whenever one of them ends, and from then on less and less often.
//!
//! # Gaps
//! - During `wait`, only the youngest job of `&` counts as the command, and no job does after a trap. A job with a stdin of its
//!   own may still count after the `wait`.
//! - The keeper can miss a command that began in the last 0.1 s before the kill: before Linux 6.15, in some containers, or beside
//!   a release in a trap.
//! - Before Linux 6.15, it misses a command that its parent only polls, as with Python's `timeout=`.
//! - It misses the start of a pipeline whose middle has ended.
//! - During a trap, it can miss a command that ignores SIGINT and SIGQUIT.

use std::mem;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::unistd::Pid;

use super::orphans::{Ending, Orphans, tells_of_signal};
use super::relations::{awaited_children, feeds, has_traps, is_asleep, is_shell, last_pipeline};
use super::watched::WatchedProcess;
use crate::os::clock::BootInstant;
use crate::os::process;

/// The time from the end of a command to the next look, in which a shell starts the next one.
const FIRST_INTERVAL: Duration = Duration::from_millis(1);

/// The longest time between two looks.
const LAST_INTERVAL: Duration = Duration::from_millis(100);

/// How long a shell may take from a release in its `EXIT` trap to its end. If it lives longer, no signal has caused the trap.
const TRAP_TIME: Duration = Duration::from_secs(5);

/// A process, the commands for which it waits, and those for which they wait.
pub(super) struct Work {
    process: WatchedProcess,
    phase: Phase,
    commands: Vec<WatchedProcess>,
    /// The commands that the process, a shell, has run in the foreground and that have not ended.
    ///
    /// After a fatal signal, bash runs its `EXIT` trap and no longer waits for them.
    foreground: Vec<WatchedProcess>,
    /// Whether the shell has had a trap. Without one, it starts no command beside a foreground command.
    has_had_traps: bool,
    /// Whether the process or one of its commands is a shell that has had a trap, however it has waited.
    has_seen_trap: bool,
    nested: Nested,
    orphans: Orphans,
    /// Orphans that may be jobs of `&` which have not got their marks yet.
    unsettled: Vec<WatchedProcess>,
    /// Descriptors that become readable when one of the processes ends. Linux has them since version 5.3.
    ends: Vec<OwnedFd>,
    interval: Duration,
    next_look: BootInstant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    /// The process has released the key. Its commands still need it if a signal ends the process before this time.
    Released(BootInstant),
    Ended,
}

impl Work {
    pub(super) fn of(process: WatchedProcess) -> Self {
        Self {
            process,
            phase: Phase::Running,
            commands: Vec::new(),
            foreground: Vec::new(),
            has_had_traps: false,
            has_seen_trap: false,
            nested: Nested::default(),
            orphans: Orphans::of(process),
            unsettled: Vec::new(),
            ends: Vec::new(),
            interval: FIRST_INTERVAL,
            next_look: BootInstant::now(),
        }
    }

    /// Returns the processes that need the key, each after its parent.
    pub(super) fn processes(&self) -> Vec<WatchedProcess> {
        let mut processes = Vec::new();
        if self.phase == Phase::Running {
            processes.push(self.process);
        }
        for process in self.foreground.iter().chain(&self.commands).chain(&self.unsettled) {
            if !processes.contains(process) {
                processes.push(*process);
            }
        }
        processes
    }

    /// Returns whether the process has released the key, and only its end will show whether its commands still need it.
    pub(super) const fn is_in_doubt(&self) -> bool {
        matches!(self.phase, Phase::Released(_))
    }

    /// Returns whether no process needs the key any more.
    pub(super) fn has_ended(&mut self) -> bool {
        if self.phase != Phase::Ended {
            if !self.process.has_ended() {
                let Phase::Released(end) = self.phase else { return false };
                return end.left().is_zero() || self.commands.iter().all(|command| command.has_ended());
            }
            self.inherit();
        }
        for orphan in mem::take(&mut self.unsettled) {
            let is_settled = is_asleep(orphan);
            if !self.orphans.is_background_job(orphan) {
                if is_settled {
                    self.commands.push(orphan);
                } else {
                    self.unsettled.push(orphan);
                }
            }
        }
        self.processes().into_iter().all(WatchedProcess::has_ended)
    }

    /// Decides which commands need the key after the end of the process.
    fn inherit(&mut self) {
        let was_running = mem::replace(&mut self.phase, Phase::Ended) == Phase::Running;
        let mut known = self.processes();
        self.foreground.clear();
        let ending = self.orphans.ending();
        if ending == Ending::Signal && was_running {
            self.unsettled = self.orphans.find();
        }
        self.commands = match ending {
            Ending::Signal => self.with_nested(known),
            Ending::ExitAfterSignal => self.with_nested(Vec::new()),
            Ending::EndOfScript => Vec::new(),
            Ending::Exit | Ending::Unknown => {
                known.retain(|command| !self.orphans.is_daemon(*command));
                known
            }
        };
    }

    /// Returns these commands with those for which they have waited, and the commands of sub-scripts that a signal has ended.
    fn with_nested(&self, mut commands: Vec<WatchedProcess>) -> Vec<WatchedProcess> {
        // A shell without a trap does not outlive such a signal, so the last look has shown all its commands.
        if self.has_seen_trap {
            self.nested.add_to(&mut commands, |command| self.orphans.is_detached(command));
        }
        commands
    }

    /// Returns the commands that still run although the process, or one of its commands, has gone on to start `releaser`.
    pub(super) fn abandoned_before(&self, releaser: Pid) -> Vec<WatchedProcess> {
        let lineage: Vec<_> = process::lineage_of(releaser.as_raw()).collect();
        let known: Vec<_> = self.processes().into_iter().chain([self.process]).chain(self.nested.commands()).collect();
        let is_known = |pid: &i32| known.iter().copied().find(|process| process.pid().as_raw() == *pid);
        let callers: Vec<_> = lineage.iter().filter_map(is_known).collect();
        if callers.is_empty() {
            return Vec::new();
        }
        let children = callers.iter().flat_map(|caller| self.abandoned_by(*caller, &lineage)).collect();
        let mut abandoned = self.with_nested(children);
        abandoned.retain(|command| !callers.contains(command) && command.pid() != releaser);
        abandoned
    }

    /// Returns the children that `caller` has left running. `lineage` is the releaser with its ancestors.
    fn abandoned_by(&self, caller: WatchedProcess, lineage: &[i32]) -> Vec<WatchedProcess> {
        let children: Vec<_> = caller.children().collect();
        let (older, pipeline) = match children.iter().position(|child| lineage.contains(&child.pid().as_raw())) {
            Some(own) => (&children[..own], last_pipeline(&children[..=own])),
            None if lineage.first() == Some(&caller.pid().as_raw()) => (&children[..], Vec::new()),
            None => return Vec::new(),
        };
        let is_command = |child: &WatchedProcess| {
            let is_job = || self.orphans.is_background_job(*child);
            if caller != self.process {
                return self.nested.is_beside_trap(*child) && !is_job();
            }
            let is_beside_trap = self.has_had_traps && self.foreground.contains(child) && !is_job();
            is_beside_trap || self.orphans.is_new_command(*child) || feeds(*child, caller)
        };
        // The releaser may have inherited the stdin of the shell.
        let is_beside = |child: &WatchedProcess| !pipeline.contains(child) || feeds(*child, caller);
        older.iter().copied().filter(is_beside).filter(is_command).collect()
    }

    /// Follows only these commands from now on, because `releaser` has released the key.
    pub(super) fn narrow_to(&mut self, commands: Vec<WatchedProcess>, releaser: Pid) {
        // After `exec dlock release`, the script is over.
        let is_over = self.phase == Phase::Ended || releaser == self.process.pid();
        self.phase = if is_over { Phase::Ended } else { Phase::Released(BootInstant::now().after(TRAP_TIME)) };
        self.commands.clone_from(&commands);
        self.foreground = commands;
    }

    /// Returns when to call [`Self::look`].
    pub(super) const fn next_look(&self) -> BootInstant {
        self.next_look
    }

    /// Returns the descriptors after whose events to call [`Self::note_end`].
    pub(super) fn ends(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.ends.iter().map(|end| end.as_fd())
    }

    /// Notes that a command has ended, so that another one may be about to start.
    pub(super) fn note_end(&mut self) {
        self.ends.clear();
        self.interval = FIRST_INTERVAL;
        self.next_look = BootInstant::now().after(FIRST_INTERVAL);
    }

    /// Updates the commands. One that is known stays until it ends, or until the process is seen to go on without it.
    pub(super) fn look(&mut self) {
        let began = BootInstant::now();
        let before = self.processes();
        let mut found = Vec::new();
        let is_complete = self.phase == Phase::Running && self.find_awaited(self.process, &mut found);
        if !is_complete {
            for known in self.commands.clone() {
                if !known.has_ended() && !found.contains(&known) {
                    found.push(known);
                    self.find_awaited(known, &mut found);
                }
            }
        }
        if self.phase == Phase::Running {
            self.orphans.look(began, is_complete);
        }
        // During `wait`, a job of `&` looks like a foreground command.
        self.foreground
            .retain(|known| found.contains(known) || !known.has_ended() && !self.orphans.is_background_job(*known));
        self.nested.prune(&found, |command| self.orphans.is_detached(command));
        self.commands = found;
        self.unsettled.retain(|orphan| !orphan.has_ended());
        let now = self.processes();
        if now != before || self.ends.is_empty() {
            self.ends = now.iter().filter_map(|process| process.open()).collect();
        }
        if before.iter().any(|known| !now.contains(known)) {
            self.interval = FIRST_INTERVAL;
        }
        self.next_look = BootInstant::now().after(self.interval);
        self.interval = LAST_INTERVAL.min(self.interval * 2);
    }

    /// Adds the descendants for which `parent` waits to `found`. Returns `false` if `/proc` does not tell of all of them.
    fn find_awaited(&mut self, parent: WatchedProcess, found: &mut Vec<WatchedProcess>) -> bool {
        let Some(awaited) = awaited_children(parent) else { return false };
        let is_foreground =
            awaited.is_foreground && parent == self.process && !self.orphans.is_background_pipeline(&awaited.children);
        if is_foreground {
            self.has_had_traps = self.has_had_traps || has_traps(parent);
            let has_gone_on = awaited.children.iter().all(|child| !self.foreground.contains(child));
            if has_gone_on && !self.has_had_traps {
                self.foreground.clear();
            }
        }
        if !self.has_seen_trap && !awaited.children.is_empty() {
            self.has_seen_trap = is_shell(parent) && has_traps(parent);
        }
        let is_nested = parent != self.process;
        let has_trap = is_nested && awaited.is_foreground && has_traps(parent);
        let mut is_complete = true;
        for child in awaited.children {
            if is_nested {
                self.nested.note(parent, child, has_trap);
            }
            if found.contains(&child) {
                continue;
            }
            if is_foreground && !self.foreground.contains(&child) {
                self.foreground.push(child);
            }
            found.push(child);
            is_complete &= self.find_awaited(child, found);
        }
        is_complete
    }
}

// Follows the commands for which the commands of a script have waited, such as those of a sub-script.
//
// A signal to the whole group ends a sub-script at once, while its command may still clean up. The script then runs its trap,
// and no longer waits for either. So the keeper remembers who has waited for which command.

/// The commands, each after its parent.
#[derive(Default)]
pub(super) struct Nested(Vec<Wait>);

/// A command, and the process that has waited for it.
struct Wait {
    command: WatchedProcess,
    parent: WatchedProcess,
    /// A descriptor of the parent, for its exit status.
    handle: Option<OwnedFd>,
    /// Whether the parent is a shell that may run a trap beside the command.
    has_trap: bool,
    last_seen: BootInstant,
}

/// What has become of the parent of a command.
enum Parent {
    Running,
    Killed,
    /// It has exited with 0, and so has left the command behind on purpose.
    Succeeded,
    /// It has failed, which may be its answer to a signal. Or the kernel does not tell, as is the rule before Linux 6.15.
    InDoubt,
}

impl Wait {
    fn parent_state(&self) -> Parent {
        if !self.parent.has_ended() {
            return Parent::Running;
        }
        match self.parent.wait_status(self.handle.as_ref()) {
            Some(0) => Parent::Succeeded,
            Some(status) if tells_of_signal(status) => Parent::Killed,
            _ => Parent::InDoubt,
        }
    }
}

impl Nested {
    /// Notes that `parent` waits for `command`.
    pub(super) fn note(&mut self, parent: WatchedProcess, command: WatchedProcess, has_trap: bool) {
        let last_seen = BootInstant::now();
        match self.0.iter_mut().find(|wait| wait.command == command) {
            Some(wait) => {
                wait.last_seen = last_seen;
                // On a busy machine, the first look may not show how the parent waits.
                wait.has_trap |= has_trap;
            }
            None => self.0.push(Wait { command, parent, handle: parent.open(), has_trap, last_seen }),
        }
    }

    /// Forgets the commands that have ended, or that their parents have left behind. `awaited` is the result of the last look.
    ///
    /// `is_detached` tells jobs of `&` and daemons. They only count for the time of a trap.
    pub(super) fn prune(&mut self, awaited: &[WatchedProcess], is_detached: impl Fn(WatchedProcess) -> bool) {
        self.0.retain(|wait| {
            if awaited.contains(&wait.command) {
                return true;
            }
            if wait.command.has_ended() {
                return false;
            }
            let is_recent = !wait.last_seen.after(TRAP_TIME).left().is_zero();
            match wait.parent_state() {
                Parent::Running if awaited.contains(&wait.parent) => wait.has_trap && !is_detached(wait.command),
                Parent::Running => true,
                Parent::Killed => is_recent || !is_detached(wait.command),
                Parent::Succeeded => false,
                Parent::InDoubt => is_recent,
            }
        });
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = WatchedProcess> {
        self.0.iter().map(|wait| wait.command)
    }

    /// Returns whether a shell with a trap has run this command in the foreground.
    fn is_beside_trap(&self, command: WatchedProcess) -> bool {
        self.0.iter().any(|wait| wait.command == command && wait.has_trap)
    }

    /// Adds the commands for which those in `commands` have waited, and those whose parents a signal may have ended.
    fn add_to(&self, commands: &mut Vec<WatchedProcess>, is_detached: impl Fn(WatchedProcess) -> bool) {
        for wait in &self.0 {
            let counts = match wait.parent_state() {
                Parent::Running => commands.contains(&wait.parent),
                Parent::Killed => true,
                Parent::Succeeded => false,
                Parent::InDoubt => !is_detached(wait.command),
            };
            if counts && !wait.command.has_ended() && !commands.contains(&wait.command) {
                commands.push(wait.command);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nix::unistd::Pid;

    use super::{Nested, WatchedProcess};

    #[test]
    fn a_trap_counts_whichever_look_has_seen_it() {
        let [parent, command] = [Pid::parent(), Pid::this()].map(|pid| WatchedProcess::find(pid).expect("it runs"));
        for looks in [[false, true], [true, false], [false, false]] {
            let mut nested = Nested::default();
            for has_trap in looks {
                nested.note(parent, command, has_trap);
            }
            assert_eq!(nested.is_beside_trap(command), looks.contains(&true), "{looks:?}");
        }
    }
}
