//! Watches and stops a process that dlock has not started.
//!
//! dlock is not the subreaper of such a process. So it finds a descendant only while the parent of that descendant lives.

use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;
use std::{fs, thread};

use nix::errno::Errno;
use nix::sys::signal::Signal::{self, SIGCONT, SIGKILL, SIGTERM};
use nix::unistd::Pid;
use rustix::process::{PidfdFlags, pidfd_open};

use crate::child::{Policy, children_of, warn_of_kill, warn_of_protected};
use crate::os::clock::{BootInstant, Deadline};
use crate::os::process::{self, KEEPER_NAME, Stat};
use crate::os::sys;
use crate::os::tasks::Tasks;
use crate::os::timer::TICK;

/// How often to look for the end of a process that has survived SIGKILL.
const SURVIVOR_INTERVAL: Duration = Duration::from_millis(100);

/// How long a stop waits for its message.
const LONGEST_ANNOUNCEMENT: Duration = Duration::from_millis(250);

/// A process. Its start time tells it apart from a later one with the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WatchedProcess {
    pid: Pid,
    start: u64,
}

impl WatchedProcess {
    /// Returns whether `/proc` shows the processes with the ids that this process knows them by.
    pub(super) fn is_supported() -> bool {
        fs::read_link("/proc/self").is_ok_and(|own| own.to_str() == Some(&Pid::this().to_string()))
    }

    /// Returns the process with this id, or `None` if there is none or only a zombie.
    pub(super) fn find(pid: Pid) -> Option<Self> {
        Some(Self { pid, start: Stat::read(pid.as_raw())?.start_if_alive()? })
    }

    pub(super) const fn pid(self) -> Pid {
        self.pid
    }

    pub(super) fn has_ended(self) -> bool {
        process::has_ended(self.pid.as_raw(), self.start)
    }

    /// Returns the status for wait(2) if the process has ended. `handle` is from [`Self::open`].
    ///
    /// Before Linux 6.15 that is known only until its parent has waited for it.
    pub(super) fn wait_status(self, handle: Option<&OwnedFd>) -> Option<i32> {
        let of_zombie = Stat::read(self.pid.as_raw()).and_then(|stat| stat.status_of_zombie(self.start));
        of_zombie.or_else(|| sys::exit_status(handle?.as_fd()))
    }

    /// Returns whether the process may have started after `moment`.
    pub(super) fn is_younger_than(self, moment: BootInstant) -> bool {
        process::may_have_started_after(self.start, moment)
    }

    /// Returns a descriptor that becomes readable when the process ends, or `None` before Linux 5.3.
    pub(super) fn open(self) -> Option<OwnedFd> {
        pidfd_open(rustix::process::Pid::from_raw(self.pid.as_raw())?, PidfdFlags::empty()).ok()
    }

    /// Returns whether this process lacks the permission to signal the watched one.
    pub(super) fn is_protected(self) -> bool {
        sys::kill(self.pid, 0) == Err(Errno::EPERM)
    }

    /// Returns when the process has to be stopped at the latest, even if no heartbeat has reported a loss.
    pub(super) fn stop_time(policy: Policy, deadline: Deadline) -> BootInstant {
        deadline.moment().before(policy.kill_after.saturating_sub(policy.margin()))
    }

    /// Stops processes and their descendants, and returns when all of them have ended.
    ///
    /// They get SIGTERM, and SIGKILL after the time of `policy` or shortly before `deadline`. `announce` comes first, while the
    /// processes still have their stderr. It may hang, so it runs in a thread.
    pub(super) fn stop(
        processes: Vec<Self>,
        policy: Policy,
        deadline: Option<Deadline>,
        announce: impl FnOnce() + Send + 'static,
    ) {
        let usual = BootInstant::now().after(policy.kill_after);
        let kill_at = deadline.map_or(usual, |deadline| deadline.moment().before(policy.margin()).min(usual));
        let announcement = Tasks::new();
        // Without the thread, only the message is missing.
        if announcement.start("announce", announce).is_ok() {
            let spare = (kill_at.left() + policy.margin()) / 2;
            announcement.next(BootInstant::now().after(spare.min(LONGEST_ANNOUNCEMENT)));
        }
        let mut tree = Tree(processes);
        // Find all descendants before signalling any: a process that ends may take the parent of another one with it.
        tree.update(&[]);
        tree.update(&[SIGTERM, SIGCONT]);
        while !tree.0.is_empty() && !kill_at.left().is_zero() {
            thread::sleep(TICK.min(kill_at.left()));
            tree.update(&[]);
        }
        let has_killed = tree.update(&[SIGKILL]);
        if let Some(protected) = tree.0.iter().find(|process| process.is_protected()) {
            warn_of_protected(protected.pid);
        }
        let mut pause = TICK;
        while !tree.0.is_empty() {
            thread::sleep(pause);
            pause = SURVIVOR_INTERVAL.min(pause * 2);
            tree.update(&[SIGKILL]);
        }
        // A message may hang, so it comes after the last kill.
        if has_killed {
            warn_of_kill(policy.kill_after);
        }
    }

    /// Returns the children, oldest first, except for keepers. A keeper releases its lease when its own process has ended.
    pub(super) fn children(self) -> impl Iterator<Item = Self> {
        let is_keeper =
            |pid: &i32| process::program(*pid).is_some_and(|name| name.as_bytes() == KEEPER_NAME.to_bytes());
        let children = children_of(&self.pid.to_string()).unwrap_or_default();
        children.into_iter().filter(move |pid| !is_keeper(pid)).map(Pid::from_raw).filter_map(Self::find)
    }
}

/// The known processes of a tree. Each comes after its parent.
struct Tree(Vec<WatchedProcess>);

impl Tree {
    /// Removes the processes that have ended, adds new children, and sends `signals` to each process.
    ///
    /// Returns whether a process has received a signal.
    fn update(&mut self, signals: &[Signal]) -> bool {
        let mut has_signalled = false;
        let mut index = 0;
        while let Some(&process) = self.0.get(index) {
            if process.has_ended() {
                self.0.remove(index);
                continue;
            }
            let new: Vec<_> = process.children().filter(|child| !self.0.contains(child)).collect();
            for signal in signals {
                // Ignore errors. The process has ended, or belongs to another user.
                has_signalled |= sys::kill(process.pid, *signal as i32).is_ok();
            }
            self.0.extend(new);
            index += 1;
        }
        has_signalled
    }
}

#[cfg(test)]
mod tests {
    use nix::unistd::Pid;

    use super::WatchedProcess;

    #[test]
    fn a_later_process_with_the_same_id_is_another_one() {
        let own = WatchedProcess::find(Pid::this()).expect("/proc is there");
        assert!(!own.has_ended());
        assert!(WatchedProcess { start: own.start - 1, ..own }.has_ended());
    }
}
