//! Finds the runs around this process without their environment, which `sudo` and `env -i` remove.

use nix::sys::signal::Signal;
use nix::unistd::{Pid, getsid};

use super::process::{GUARDIAN_NAME, Process, ProcessIdentity, Stat, lineage};
use super::run_output::RunOutput;
use super::sys::read_proc;

/// What has to end before a run releases its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The command alone.
    Command,
    /// Also the processes that are in the session of the command, and still have its stdout or stderr.
    Work,
    /// Also daemons.
    All,
}

impl Awaited {
    /// Returns the arguments that the guardian of such a run shows. `pkill -f 'dlock run'` must not find them.
    pub(crate) const fn guardian_arguments(self) -> &'static str {
        match self {
            Self::Command => "guardian -o",
            Self::Work => "guardian",
            Self::All => "guardian -a",
        }
    }

    fn of_guardian(pid: i32) -> Self {
        let arguments = read_proc(&format!("{pid}/cmdline")).unwrap_or_default();
        match arguments.split('\0').filter(|word| !word.is_empty()).nth(1) {
            Some("-o") => Self::Command,
            Some("-a") => Self::All,
            _ => Self::Work,
        }
    }
}

/// A `dlock run` that has started a command from which this process descends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EnclosingRun {
    /// The process that holds the key.
    pub(crate) dlock: ProcessIdentity,
    waits_for_this_process: bool,
}

impl EnclosingRun {
    /// Returns whether the run may end before this process, because it does not wait for this background job.
    pub(crate) const fn may_end_first(&self) -> bool {
        !self.waits_for_this_process
    }
}

/// Returns the runs around this process, innermost first.
pub(crate) fn enclosing_runs() -> Vec<EnclosingRun> {
    let lineage: Vec<i32> = lineage().collect();
    let mut runs = Vec::new();
    // The outermost process that is known to last as long as this one.
    let mut waiter = 0;
    for (index, &[guardian, dlock]) in lineage.array_windows().enumerate() {
        let is_guardian = Stat::read(guardian).is_some_and(|stat| stat.is_named(GUARDIAN_NAME));
        let Some(identity) = is_guardian.then(|| ProcessIdentity::of(dlock)).flatten() else { continue };
        let waits_for_this_process = waits_for(guardian, dlock, &lineage[waiter..index]);
        if waits_for_this_process {
            waiter = index + 1;
        }
        runs.push(EnclosingRun { dlock: identity, waits_for_this_process });
    }
    runs
}

/// Returns whether a run waits for the first process of a `chain` of parents, which ends with a child of its guardian.
fn waits_for(guardian: i32, dlock: i32, chain: &[i32]) -> bool {
    let (Some(&first), Some(&last)) = (chain.first(), chain.last()) else { return false };
    // An orphan gets the guardian as its parent, after the command.
    let children = read_proc(&format!("{guardian}/task/{guardian}/children")).unwrap_or_default();
    let is_orphan = children.split_ascii_whitespace().next().is_some_and(|command| command.parse() != Ok(last));
    if !is_orphan && !is_background_job(first) {
        return true;
    }
    match Awaited::of_guardian(guardian) {
        Awaited::Command => false,
        Awaited::All => true,
        Awaited::Work => {
            let output = RunOutput::of(Process::new(guardian));
            let session = getsid(Some(Pid::from_raw(dlock)));
            let is_work =
                |pid: i32| getsid(Some(Pid::from_raw(pid))) == session && output.is_open_in(Process::new(pid));
            // A shell in the background waits for its own commands.
            is_work(first) || chain[1..].iter().take_while(|pid| is_background_job(**pid)).any(|pid| is_work(*pid))
        }
    }
}

/// Returns whether a process ignores SIGINT, as the background jobs of a script do.
fn is_background_job(pid: i32) -> bool {
    Process::new(pid).signals("SigIgn").contains(Signal::SIGINT)
}
