//! Finds the commands that a killed process has left behind, although no look at it has shown them as awaited.
//!
//! Such a command began after the last look, or its parent only polled it. After an ordinary end, the same orphans are
//! work that was left behind on purpose. So it matters what has ended the process.

use std::os::fd::OwnedFd;

use nix::libc;
use nix::unistd::{Pid, getpgid, getppid, getsid};

use super::relations::{
    has_marks_of_job, ignores_terminal, is_fork, is_plain_command, is_shell, last_pipeline, program_file,
};
use super::watched::WatchedProcess;
use crate::os::clock::BootInstant;

/// The exit codes by which programs report SIGHUP, SIGINT and SIGTERM.
const SIGNAL_CODES: [i32; 3] = [128 + libc::SIGHUP, 128 + libc::SIGINT, 128 + libc::SIGTERM];

/// Returns whether a status of wait(2) says that a signal has ended a process, or has the exit code for one.
pub(super) fn tells_of_signal(status: i32) -> bool {
    libc::WIFSIGNALED(status) || SIGNAL_CODES.contains(&libc::WEXITSTATUS(status))
}

/// How a process has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// A signal has ended it, or its exit code says so.
    Signal,
    /// A shell has exited by itself. It does that only between two commands.
    EndOfScript,
    /// The same with the exit code for a signal, as after `trap 'exit 143' TERM`. That signal may have ended a sub-script.
    ExitAfterSignal,
    /// Another program has exited. That may be its answer to a signal.
    Exit,
    Unknown,
}

/// What the keeper has to know of a process once it has ended.
pub(super) struct Orphans {
    process: WatchedProcess,
    /// A descriptor of the process, for its exit status.
    handle: Option<OwnedFd>,
    last_sample: Option<ProcessSample>,
    /// Children that began before this time are no orphans of this kind.
    since: BootInstant,
}

/// A process as the keeper has seen it.
struct ProcessSample {
    at: BootInstant,
    is_shell: bool,
    program: String,
    ignores_terminal: bool,
    group: Pid,
    session: Pid,
    children: Vec<WatchedProcess>,
}

impl ProcessSample {
    /// Returns `None` if the process is hidden or ends.
    fn at(process: WatchedProcess, at: BootInstant) -> Option<Self> {
        Some(Self {
            at,
            is_shell: is_shell(process),
            ignores_terminal: ignores_terminal(process),
            group: getpgid(Some(process.pid())).ok()?,
            session: getsid(Some(process.pid())).ok()?,
            children: process.children().collect(),
            // This comes last: a process that ends loses its program before its children.
            program: program_file(process)?,
        })
    }
}

impl Orphans {
    pub(super) fn of(process: WatchedProcess) -> Self {
        Self { process, handle: process.open(), last_sample: None, since: BootInstant::now() }
    }

    /// Looks at the process. `is_complete` is whether the caller has seen what it waits for, after the time `began`.
    pub(super) fn look(&mut self, began: BootInstant, is_complete: bool) {
        let Some(sample) = ProcessSample::at(self.process, began) else { return };
        // A shell does not poll, so the children for which it does not wait are background work. The exception is a trap that
        // runs `dlock release` beside a command. Until that child has loaded dlock, it looks like a copy of the shell.
        let own_program = WatchedProcess::find(Pid::this()).and_then(program_file);
        let may_release = |child: &WatchedProcess| is_fork(*child, self.process) || program_file(*child) == own_program;
        if sample.is_shell && is_complete && !sample.children.last().is_some_and(may_release) {
            self.since = began;
        }
        self.last_sample = Some(sample);
    }

    /// Returns how the process has ended.
    pub(super) fn ending(&self) -> Ending {
        let status = self.process.wait_status(self.handle.as_ref());
        let (Some(status), Some(sample)) = (status, &self.last_sample) else { return Ending::Unknown };
        match libc::WEXITSTATUS(status) {
            _ if libc::WIFSIGNALED(status) => Ending::Signal,
            // zsh answers SIGHUP with this code at once.
            1 if sample.program == "zsh" => Ending::Exit,
            _ if sample.is_shell && tells_of_signal(status) => Ending::ExitAfterSignal,
            _ if sample.is_shell => Ending::EndOfScript,
            _ if tells_of_signal(status) => Ending::Signal,
            _ => Ending::Exit,
        }
    }

    /// Returns the orphans of the process, which has ended. Daemons with a session of their own are left out.
    pub(super) fn find(&self) -> Vec<WatchedProcess> {
        let Some(sample) = &self.last_sample else { return Vec::new() };
        let is_in_group = |process: &WatchedProcess| getpgid(Some(process.pid())) == Ok(sample.group);
        // The orphans have got the same parent as the keeper. If that is in the group, it has children of its own there,
        // which may be waiting for the key.
        let new_parent = WatchedProcess::find(getppid()).filter(|parent| !is_in_group(parent));
        // timeout(1) makes a group of its own.
        let is_timeout = |process: &WatchedProcess| program_file(*process).is_some_and(|name| name == "timeout");
        let unseen = new_parent.into_iter().flat_map(WatchedProcess::children).filter(|orphan| {
            orphan.is_younger_than(sample.at)
                && (is_in_group(orphan) || is_timeout(orphan))
                && !sample.children.contains(orphan)
        });
        let mut orphans: Vec<_> = sample.children.iter().copied().chain(unseen).collect();
        orphans.retain(|orphan| orphan.is_younger_than(self.since) && !self.is_daemon(*orphan));
        if !sample.is_shell {
            return orphans;
        }
        let pipeline = last_pipeline(&orphans);
        if self.is_background_pipeline(&pipeline) { Vec::new() } else { pipeline }
    }

    /// Returns whether several commands are a pipeline that was started with `&`. bash leaves it the stdin of the script.
    pub(super) fn is_background_pipeline(&self, pipeline: &[WatchedProcess]) -> bool {
        let shows_jobs = self.last_sample.as_ref().is_some_and(|sample| !sample.ignores_terminal);
        let mut processes = pipeline.iter().flat_map(|command| command.children().chain([*command]));
        shows_jobs && pipeline.len() > 1 && processes.all(|process| ignores_terminal(process) || process.has_ended())
    }

    /// Returns whether a descendant has left the session of the process.
    pub(super) fn is_daemon(&self, descendant: WatchedProcess) -> bool {
        self.last_sample.as_ref().is_some_and(|sample| getsid(Some(descendant.pid())) != Ok(sample.session))
    }

    /// Returns whether a child of a shell has begun since the last complete look, and is known to be no job of `&`.
    pub(super) fn is_new_command(&self, child: WatchedProcess) -> bool {
        let shows_jobs = self.last_sample.as_ref().is_some_and(|sample| sample.is_shell && !sample.ignores_terminal);
        shows_jobs
            && child.is_younger_than(self.since)
            && !ignores_terminal(child)
            && !self.is_daemon(child)
            && is_plain_command(child, self.process)
    }

    /// Returns whether a descendant is a job of `&` or a daemon.
    pub(super) fn is_detached(&self, descendant: WatchedProcess) -> bool {
        self.is_background_job(descendant) || self.is_daemon(descendant)
    }

    /// Returns whether a child was started with `&`. A job shows that only from its first sleep on.
    pub(super) fn is_background_job(&self, orphan: WatchedProcess) -> bool {
        has_marks_of_job(orphan) && self.last_sample.as_ref().is_some_and(|sample| !sample.ignores_terminal)
    }
}
