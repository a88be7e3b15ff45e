//! Follows the commands for which the commands of a script have waited, such as those of a sub-script.
//!
//! A signal to the whole group ends a sub-script at once, while its command may still clean up. The script then runs its trap,
//! and no longer waits for either. So the keeper remembers who has waited for which command.

use std::os::fd::OwnedFd;

use super::WatchedProcess;
use super::orphans::tells_of_signal;
use super::work::TRAP_TIME;
use crate::os::clock::BootInstant;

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
    pub(super) fn is_beside_trap(&self, command: WatchedProcess) -> bool {
        self.0.iter().any(|wait| wait.command == command && wait.has_trap)
    }

    /// Adds the commands for which those in `commands` have waited, and those whose parents a signal may have ended.
    pub(super) fn add_to(&self, commands: &mut Vec<WatchedProcess>, is_detached: impl Fn(WatchedProcess) -> bool) {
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
