//! Finds and kills the descendants of this process.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;
use std::{fs, mem, thread};

use nix::errno::Errno;
use nix::sys::signal::Signal::{self, SIGKILL};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::{Pid, getsid};

use crate::codes::{MessageCode, log_warn, warn_even_if_quiet};
use crate::events::event::SyscallError;
use crate::os::clock::BootInstant;
use crate::os::process::{self, GUARDIAN_NAME, KEEPER_NAME, Process, RELEASER_NAME, Stat};
use crate::os::run_output::RunOutput;
use crate::os::sys::{self, Status, WaitStatus, read_proc};
use crate::os::timer::TICK;

/// The status of a child that [`kill_all`] has killed.
pub(super) const KILLED: Status = Status::Killed(SIGKILL as i32);

/// How often a search goes on with new orphans. A daemon may leave them without end.
const MAX_ROUNDS: usize = 100;

/// How long a nested run has to release its keys after a kill. dlock replaces a guardian that takes twice as long.
const TIME_TO_RELEASE: Duration = Duration::from_millis(500);

/// Returns the children of this process.
///
/// # Errors
/// If `/proc` does not list them. Process trees cannot be found at all then.
pub(super) fn children() -> std::io::Result<Vec<Pid>> {
    // Mostly there are none, and the kernel says so faster than `/proc`.
    let any = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT | WaitPidFlag::__WALL;
    if waitid(Id::All, any) == Err(Errno::ECHILD) && Path::new("/proc/self").exists() {
        return Ok(Vec::new());
    }
    Ok(children_of("self")?.into_iter().filter_map(to_own_namespace).collect())
}

/// The descendants of the guardian, without the witness.
#[derive(Clone, Copy)]
pub(super) struct Descendants {
    /// The command, until the guardian has waited for it.
    pub(super) command: Option<Pid>,
    pub(super) witness: Option<Pid>,
    /// The session of dlock, and the one that the command may have started for itself.
    pub(super) sessions: [Pid; 2],
}

impl Descendants {
    /// Returns all of them, each before its children.
    pub(super) fn all(self) -> Vec<Process> {
        descendants(self.command, self.witness.as_slice())
    }

    /// Returns all of them like [`Self::all`], each with its parent. That is `None` for a child of the guardian.
    pub(super) fn with_parents(self) -> Vec<(Process, Option<Process>)> {
        let mut found = Vec::new();
        search(self.witness.as_slice(), |process, parent| {
            found.push((process, parent));
            false
        });
        found
    }

    /// Returns the children of the guardian.
    ///
    /// # Errors
    /// If `/proc` does not list them.
    pub(super) fn children(self) -> std::io::Result<Vec<Pid>> {
        Ok(children()?.into_iter().filter(|pid| Some(*pid) != self.witness).collect())
    }

    /// Returns a process that is work of the run, or has ended too quickly to tell.
    pub(super) fn find_work(self, output: &RunOutput) -> Option<Process> {
        search(self.witness.as_slice(), |process, _| self.is_work(process, output))
    }

    /// Returns whether a process is work of the run, and no daemon.
    pub(super) fn is_work(self, process: Process, output: &RunOutput) -> bool {
        self.is_in_session(process) && output.is_open_in(process)
    }

    pub(super) fn is_in_session(self, process: Process) -> bool {
        getsid(Some(process.pid)).is_ok_and(|session| self.sessions.contains(&session))
    }

    pub(super) fn is_command(self, process: Process) -> bool {
        Some(process.pid) == self.command
    }
}

/// Sends a signal to processes.
pub(super) fn send(signal: Signal, receivers: impl IntoIterator<Item = Pid>) {
    for pid in receivers {
        // Ignore errors. The process has ended, or belongs to another user. The last kill reports that.
        let _ = sys::kill(pid, signal as i32);
    }
}

/// Returns all descendants except `excluded` and their descendants, each before its children.
///
/// A shell that gets a signal after its child has died of it may start its next command. The order of process ids is of
/// no use here, because they wrap around.
///
/// `command` is a child that has not been waited for. It is in the list even if `/proc` cannot be read.
fn descendants(command: Option<Pid>, excluded: &[Pid]) -> Vec<Process> {
    let mut found = Vec::new();
    search(excluded, |process, _| {
        found.push(process);
        false
    });
    if let Some(pid) = command.filter(|pid| found.iter().all(|process| process.pid != *pid)) {
        found.insert(0, Process::new(pid.as_raw()));
    }
    found
}

/// Calls `is_wanted` with each descendant and its parent, until it returns true. Leaves out `excluded` and their descendants.
///
/// The children of a process are listed after its call. So a process that hands a file to a child and ends hides nothing.
/// If such orphans come faster than the search, it returns the last of them.
fn search(excluded: &[Pid], mut is_wanted: impl FnMut(Process, Option<Process>) -> bool) -> Option<Process> {
    let mut seen = BTreeSet::new();
    let mut last = None;
    // The children of a process that ends during the search become children of this process.
    for _ in 0..MAX_ROUNDS {
        let children = children_of("self").unwrap_or_default().into_iter().filter(|child| !seen.contains(child));
        let mut pending: Vec<(i32, Option<Process>)> = children.rev().map(|child| (child, None)).collect();
        if pending.is_empty() {
            return None;
        }
        while let Some((in_proc, parent)) = pending.pop() {
            let is_new = seen.insert(in_proc);
            let Some(pid) = to_own_namespace(in_proc).filter(|pid| is_new && !excluded.contains(pid)) else { continue };
            let process = Process { pid, in_proc };
            if is_wanted(process, parent) {
                return Some(process);
            }
            last = Some(process);
            let children = children_of(&in_proc.to_string()).unwrap_or_default();
            pending.extend(children.into_iter().map(|child| (child, Some(process))));
        }
    }
    last
}

/// Kills all descendants except those that release the keys of nested runs, and gives these a moment for that.
pub(super) fn kill_work() {
    let until = BootInstant::now().after(TIME_TO_RELEASE);
    loop {
        let mut has_spared = false;
        search(&[], |process, _| {
            if process.is_named(&[GUARDIAN_NAME, KEEPER_NAME, RELEASER_NAME]) {
                has_spared = true;
            } else {
                send(SIGKILL, [process.pid]);
            }
            false
        });
        if !has_spared || until.left().is_zero() {
            return;
        }
        thread::sleep(TICK);
    }
}

/// Kills all descendants except `excluded`, and calls `ended` with the status of each child.
///
/// A process of another user, say one that `sudo` has started, cannot be killed. A security module may refuse that, too.
/// Calls `refused` with the first such process, and waits for its end.
///
/// This repeats until no descendant is left. The process is a subreaper, so orphaned descendants become its children
/// and cannot escape. While `/proc` cannot be read, it can only kill `command`, a child that has not been waited for.
///
/// A killed process can hang in the kernel, say while it closes a file on NFS. From `give_up_at` on, it is left behind.
pub(super) fn kill_all(
    mut command: Option<Pid>,
    excluded: &[Pid],
    give_up_at: Option<BootInstant>,
    refused: impl FnOnce(Pid),
    mut ended: impl FnMut(Pid, Status),
) {
    let mut times_empty = 0;
    let mut killed_before = Vec::new();
    let mut refused = Some(refused);
    let mut has_warned = false;
    let mut retry_after = |failure: &SyscallError| {
        if !mem::replace(&mut has_warned, true) {
            log_warn!(SystemError, "{failure}; trying again");
        }
        thread::sleep(TICK);
    };
    let flags = WaitPidFlag::__WALL | WaitPidFlag::WNOHANG;
    // `/proc` may omit a child while another one ends, so an empty list must be confirmed once.
    while times_empty < 2 {
        // After the first round the command may have been waited for, and its id may belong to another process.
        let killed: Vec<Pid> = descendants(command.take(), excluded).iter().map(|process| process.pid).collect();
        for pid in &killed {
            if sys::kill(*pid, SIGKILL as i32).is_err_and(|errno| errno != Errno::ESRCH)
                && let Some(refused) = refused.take()
            {
                refused(*pid);
            }
        }
        let mut children_left = match children() {
            Ok(children) => children,
            Err(error) => {
                retry_after(&SyscallError::new("cannot list the processes of the command", error));
                // Collect those that have ended. Without children, the next search needs no `/proc`.
                if excluded.is_empty()
                    && let Ok(Some((pid, WaitStatus::Ended(status)))) = sys::wait(None, flags)
                {
                    ended(pid, status);
                }
                continue;
            }
        };
        children_left.retain(|pid| !excluded.contains(pid));
        if children_left.is_empty() {
            match if excluded.is_empty() { sys::wait(None, flags) } else { Err(Errno::ECHILD) } {
                Ok(Some((pid, WaitStatus::Ended(status)))) => ended(pid, status),
                Err(_) => times_empty += 1,
                _ => {}
            }
        }
        let mut wait_flags = WaitPidFlag::__WALL;
        if let (Some(at), Some(survivor)) = (give_up_at, children_left.first())
            && refused.is_some()
        {
            // A process that is new in this round may have started another one before it was killed.
            if at.left().is_zero() && killed == killed_before {
                return warn_of_survivor(*survivor);
            }
            killed_before.clone_from(&killed);
            thread::sleep(TICK);
            wait_flags |= WaitPidFlag::WNOHANG;
        }
        // Wait for all killed children before the next search: one search for each child would take quadratic time.
        // Children that appeared since the last search have not been killed yet, so do not wait for those.
        let killed = BTreeSet::from_iter(killed);
        for pid in children_left.into_iter().filter(|pid| killed.contains(pid)) {
            match sys::wait(Some(pid), wait_flags) {
                Ok(Some((pid, WaitStatus::Ended(status)))) => ended(pid, status),
                Ok(_) | Err(Errno::EINTR | Errno::ECHILD) => {}
                Err(errno) => retry_after(&SyscallError::new("cannot wait for the processes of the command", errno)),
            }
        }
    }
}

fn warn_of_survivor(pid: Pid) {
    let name = process::program(pid.as_raw()).unwrap_or_else(|| "?".into());
    log_warn!(
        NotStopped,
        "'{name}' (process {pid}) was killed, but hangs in the kernel; its last writes may still arrive"
    );
}

/// Returns the children of a process, by their ids in the pid namespace of `/proc`.
pub(crate) fn children_of(process: &str) -> std::io::Result<Vec<i32>> {
    match listed_children(process) {
        // A kernel without CONFIG_PROC_CHILDREN has no such lists.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => children_by_parent(process),
        children => children,
    }
}

/// Returns the children that the kernel lists for each thread of a process.
fn listed_children(process: &str) -> std::io::Result<Vec<i32>> {
    let mut all = Vec::new();
    let mut failed = None;
    for task in fs::read_dir(format!("/proc/{process}/task"))? {
        match task.and_then(|task| fs::read_to_string(task.path().join("children"))) {
            Ok(children) => {
                all.extend(children.split_ascii_whitespace().filter_map(|number| number.parse::<i32>().ok()));
            }
            // A thread may end while it is read. The error matters only if no children were found.
            Err(error) => failed = Some(error),
        }
    }
    failed.filter(|_| all.is_empty()).map_or(Ok(all), Err)
}

/// Finds the children of a process by the parent that each process names.
fn children_by_parent(process: &str) -> std::io::Result<Vec<i32>> {
    let parent = fs::read_link(format!("/proc/{process}"));
    let parent = parent.ok().as_deref().and_then(Path::to_str).unwrap_or(process).parse::<i32>();
    let parent = parent.map_err(std::io::Error::other)?;
    let entries = fs::read_dir("/proc")?.flatten();
    let processes = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Ok(processes.filter(|pid| Stat::read(*pid).is_some_and(|stat| stat.parent == parent)).collect())
}

/// Converts a process id from the pid namespace of `/proc` to that of this process.
///
/// The two differ if a process entered a pid namespace without mounting a new `/proc`. Where `/proc` does not tell, as
/// in gVisor, they are the same.
fn to_own_namespace(proc_pid: i32) -> Option<Pid> {
    static DEPTH: LazyLock<usize> = LazyLock::new(|| namespace_pids("self").map_or(1, |pids| pids.len()));
    let depth = *DEPTH;
    if depth == 1 {
        return Some(Pid::from_raw(proc_pid));
    }
    namespace_pids(&proc_pid.to_string())?.get(depth - 1).copied().map(Pid::from_raw)
}

/// Returns the ids of a process in all its pid namespaces, from that of `/proc` down to its own.
fn namespace_pids(process: &str) -> Option<Vec<i32>> {
    let status = read_proc(&format!("{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    line.split_ascii_whitespace().map(|number| number.parse().ok()).collect()
}

/// Tells the user which process could not be stopped.
pub(crate) fn warn_of_protected(pid: Pid) {
    let name = process::program(pid.as_raw()).unwrap_or_else(|| "?".into());
    log_warn!(
        NotStopped,
        "cannot stop '{name}' (process {pid}), which belongs to another user or is protected; the key stays taken \
         until that process or the lease ends"
    );
}

/// Tells the user that processes were killed after `kill_after`. They may have lost work, so `-q` does not hide this.
pub(crate) fn warn_of_kill(kill_after: Duration) {
    // A third of the ttl may have nanoseconds.
    let span = humantime::format_duration(Duration::new(kill_after.as_secs(), kill_after.subsec_millis() * 1_000_000));
    let message = format!(
        "killed the processes that had not ended within '--kill-after' ({span}); to give them more time, raise it or \
         'kill_after' in the config file"
    );
    warn_even_if_quiet(MessageCode::KillAfter, &message);
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::{children_by_parent, listed_children};

    #[test]
    fn children_are_found_without_the_lists_of_the_kernel() {
        let mut child = Command::new("sleep").arg("60").spawn().expect("sleep starts");
        let pid = child.id().cast_signed();
        assert!(children_by_parent("self").expect("/proc is there").contains(&pid));
        assert!(listed_children("self").expect("/proc is there").contains(&pid));
        assert!(!children_by_parent(&pid.to_string()).expect("/proc is there").contains(&pid));
        child.kill().expect("it runs");
        child.wait().expect("it is a child");
    }
}
