//! Follows the commands for which a watched process waits.
//!
//! They go on if the process is killed, and then nothing shows any more whose they were. So the keeper looks at them while the
//! process lives: whenever one of them ends, and from then on less and less often.

use std::mem;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::unistd::Pid;

use super::WatchedProcess;
use super::orphans::{Ending, Orphans};
use super::relations::{awaited_children, feeds, has_traps, is_asleep, last_pipeline};
use crate::clock::BootInstant;
use crate::process;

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
    /// The commands further down for which a shell with a trap has waited, directly or through others, and that have not ended.
    ///
    /// A signal may end the processes between them and that shell, or start its trap beside them.
    nested: Vec<WatchedProcess>,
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
            nested: Vec::new(),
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
        for process in self.foreground.iter().chain(&self.commands).chain(&self.nested).chain(&self.unsettled) {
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
        self.commands = self.processes();
        self.foreground.clear();
        match self.orphans.ending() {
            Ending::Signal if was_running => self.unsettled = self.orphans.find(),
            Ending::Signal => {}
            Ending::EndOfScript => self.commands.clear(),
            Ending::Exit | Ending::Unknown => self.commands.retain(|command| !self.orphans.is_daemon(*command)),
        }
        self.nested.retain(|command| self.commands.contains(command));
    }

    /// Returns the commands that still run although the process, or one of its commands, has gone on to start `releaser`.
    pub(super) fn abandoned_before(&self, releaser: Pid) -> Vec<WatchedProcess> {
        let lineage: Vec<_> = process::lineage_of(releaser.as_raw()).collect();
        let mut callers = self.processes();
        if self.phase != Phase::Running {
            callers.push(self.process);
        }
        callers.retain(|caller| lineage.contains(&caller.pid().as_raw()));
        if callers.is_empty() {
            return Vec::new();
        }
        let mut abandoned: Vec<_> = callers.iter().flat_map(|caller| self.abandoned_by(*caller, &lineage)).collect();
        for &command in &self.nested {
            let is_orphan = !descends_from(command, &callers);
            if (is_orphan || descends_from(command, &abandoned))
                && self.needs_key(command)
                && !abandoned.contains(&command)
            {
                abandoned.push(command);
            }
        }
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
            if caller != self.process {
                return self.nested.contains(child) && self.needs_key(*child);
            }
            self.has_had_traps && self.foreground.contains(child) && !self.orphans.is_background_job(*child)
                || self.orphans.is_new_command(*child)
                || feeds(*child, caller)
        };
        // The releaser may have inherited the stdin of the shell.
        let is_beside = |child: &WatchedProcess| !pipeline.contains(child) || feeds(*child, caller);
        older.iter().copied().filter(is_beside).filter(is_command).collect()
    }

    /// Returns whether a nested command needs the key although nothing waits for it any more.
    fn needs_key(&self, command: WatchedProcess) -> bool {
        !command.has_ended() && !self.orphans.is_background_job(command) && !self.orphans.is_daemon(command)
    }

    /// Follows only these commands from now on, because `releaser` has released the key.
    pub(super) fn narrow_to(&mut self, commands: Vec<WatchedProcess>, releaser: Pid) {
        // After `exec dlock release`, the script is over.
        let is_over = self.phase == Phase::Ended || releaser == self.process.pid();
        self.phase = if is_over { Phase::Ended } else { Phase::Released(BootInstant::now().after(TRAP_TIME)) };
        self.nested.retain(|command| commands.contains(command));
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
        let is_complete = self.phase == Phase::Running && self.find_awaited(self.process, false, &mut found);
        if !is_complete {
            for known in self.commands.clone() {
                if !known.has_ended() && !found.contains(&known) {
                    found.push(known);
                    self.find_awaited(known, self.nested.contains(&known), &mut found);
                }
            }
        }
        if self.phase == Phase::Running {
            self.orphans.look(began, is_complete);
        }
        // During `wait`, a job of `&` looks like a foreground command.
        self.foreground
            .retain(|known| found.contains(known) || !known.has_ended() && !self.orphans.is_background_job(*known));
        let mut nested = mem::take(&mut self.nested);
        nested.retain(|known| found.contains(known) || self.needs_key(*known));
        self.nested = nested;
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
    ///
    /// `is_below_trap` is whether a shell with a trap waits for `parent`, directly or through other commands.
    fn find_awaited(&mut self, parent: WatchedProcess, is_below_trap: bool, found: &mut Vec<WatchedProcess>) -> bool {
        let Some(awaited) = awaited_children(parent) else { return false };
        let is_foreground = awaited.is_foreground && !self.orphans.is_background_pipeline(&awaited.children);
        let is_own = parent == self.process;
        if is_foreground && is_own {
            self.note_foreground(&awaited.children);
        }
        let has_trap = is_foreground && if is_own { self.has_had_traps } else { has_traps(parent) };
        let is_below_trap = is_below_trap || has_trap;
        let mut is_complete = true;
        for child in awaited.children {
            if found.contains(&child) {
                continue;
            }
            if is_below_trap && !is_own && !self.nested.contains(&child) {
                self.nested.push(child);
            }
            found.push(child);
            is_complete &= self.find_awaited(child, is_below_trap, found);
        }
        is_complete
    }

    /// Notes that the process, a shell, runs these commands in the foreground.
    fn note_foreground(&mut self, commands: &[WatchedProcess]) {
        self.has_had_traps = self.has_had_traps || has_traps(self.process);
        let has_gone_on = commands.iter().all(|command| !self.foreground.contains(command));
        if has_gone_on && !self.has_had_traps {
            self.foreground.clear();
            self.nested.clear();
        }
        for command in commands {
            if !self.foreground.contains(command) {
                self.foreground.push(*command);
            }
        }
    }
}

/// Returns whether a process is one of `ancestors`, or descends from one.
fn descends_from(process: WatchedProcess, ancestors: &[WatchedProcess]) -> bool {
    process::lineage_of(process.pid().as_raw()).any(|pid| ancestors.iter().any(|other| other.pid().as_raw() == pid))
}
