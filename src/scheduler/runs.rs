//! The processes that the loop has started for its jobs, as the loop sees them, and their end together with the loop.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::Command;
use std::time::Duration;
use std::{io, mem};

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::job_process::{self, Halt, News, Order, STOP_SIGNAL};
use super::jobs::{Job, Jobs, OF_JOB};
use crate::child::SAME_SENDER;
use crate::cli::args;
use crate::codes::{MessageCode, log_warn};
use crate::job::Finding;
use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::os::{channel, sys};
use crate::output::tell;
use crate::view::messages;

/// The processes whose jobs have not ended.
#[derive(Default)]
pub(super) struct Runs(Vec<Process>);

struct Process {
    pid: Pid,
    key: Key,
    /// The channel, until the process has closed it.
    channel: Option<OwnedFd>,
    stage: Stage,
}

/// How far a process has got.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The command has not started.
    Asking,
    Holding,
    /// The command runs without the key. Its end says nothing about the job, which may have a later run.
    RunningOn,
}

impl Runs {
    /// Starts a `dlock run` for a job that a `look` has found due.
    pub(super) fn start(
        &mut self,
        jobs: &Jobs,
        job: &Job,
        look: Option<Finding>,
        has_prefix: bool,
        global: &args::Global,
    ) -> io::Result<()> {
        let (channel, other_end) = channel::pair()?;
        let order = Order { look, has_prefix, is_quiet: global.quiet, ..Order::new(jobs, job) };
        let mut command = job_process::send(&channel, job, global)?;
        channel::send(&channel, &order, &[])?;
        set_variables(&mut command, jobs.settings.for_dlock());
        command.envs(jobs.variables_of(job).into_iter().filter(|(name, _)| OF_JOB.contains(name)));
        // The loop waits for all its children in one place, because it may be process 1.
        let pid = Pid::from_raw(command.stdin(other_end).spawn()?.id().cast_signed());
        self.0.push(Process { pid, key: job.key.clone(), channel: Some(channel), stage: Stage::Asking });
        Ok(())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the keys of the processes that have started their commands, or of those that have not.
    pub(super) fn keys(&self, has_started: bool) -> impl Iterator<Item = &Key> {
        self.0.iter().filter(move |process| (process.stage != Stage::Asking) == has_started).map(|process| &process.key)
    }

    pub(super) fn channels(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.0.iter().filter_map(|process| process.channel.as_ref()).map(AsFd::as_fd)
    }

    /// Returns the messages that have arrived, and forgets the processes whose jobs have ended.
    pub(super) fn news(&mut self) -> Vec<(Key, News)> {
        let mut all = Vec::new();
        self.0.retain_mut(|process| {
            while let Some(channel) = process.channel.as_ref().filter(|channel| channel::is_ready(*channel)) {
                let Ok(Some((news, _))) = channel::receive(channel) else {
                    process.channel = None;
                    break;
                };
                match news {
                    News::Starting => process.stage = Stage::Holding,
                    News::RanOn => process.stage = Stage::RunningOn,
                    News::Ended { .. } if process.stage == Stage::RunningOn => return false,
                    News::Found(_) | News::Ended { .. } => {}
                }
                let has_ended = matches!(news, News::Ended { .. });
                all.push((process.key.clone(), news));
                if has_ended {
                    return false;
                }
            }
            true
        });
        all
    }

    /// Forgets a child that has died. Returns its key and its stage, unless it has told of its end.
    pub(super) fn remove(&mut self, pid: Pid) -> Option<(Key, Stage)> {
        let process = self.0.swap_remove(self.0.iter().position(|process| process.pid == pid)?);
        Some((process.key, process.stage))
    }

    /// Ends the processes that have not started their commands.
    fn halt(&mut self) {
        for channel in self.0.iter().filter_map(|process| process.channel.as_ref()) {
            // This fails only if the process has ended.
            let _ = channel::send(channel, &Halt, &[]);
        }
        self.news();
        self.0
            .iter()
            .filter(|process| process.stage == Stage::Asking)
            .for_each(|process| process.signal(Signal::SIGTERM));
    }

    /// Stops all commands. They get SIGTERM, and SIGKILL after their `--kill-after`.
    pub(super) fn stop(&self) {
        self.0.iter().for_each(|process| process.signal(STOP_SIGNAL));
    }
}

impl Process {
    fn signal(&self, signal: Signal) {
        // The loop has not waited for this child yet, so the id is still its own.
        let _ = sys::kill(self.pid, signal as i32);
        // A stopped process would never end.
        let _ = sys::kill(self.pid, Signal::SIGCONT as i32);
    }
}

/// Gives a command these variables, and removes those without a value.
pub(super) fn set_variables(command: &mut Command, variables: impl Iterator<Item = (String, Option<OsString>)>) {
    for (name, value) in variables {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
}

// The end of the loop: after a first signal it waits for its jobs, and after a second one or `--stop-after` it stops them.

/// The state after the first request to end.
pub(super) struct Ending {
    /// The last request, and its time.
    last: (Signal, BootInstant),
    /// When to stop the jobs that still run.
    stop_at: Option<BootInstant>,
    has_stopped: bool,
}

impl Ending {
    /// Ends the runs that have not started their commands, and logs which jobs the loop waits for.
    pub(super) fn begin(signal: Signal, stop_after: Option<Duration>, runs: &mut Runs) -> Self {
        let now = BootInstant::now();
        runs.halt();
        let message = match (running_jobs(runs), stop_after) {
            (None, _) => "ending; no job runs".into(),
            (Some(jobs), None) => format!("ending, but waiting for {jobs}; a second signal stops the jobs"),
            (Some(jobs), Some(span)) => format!("ending, but waiting up to {} for {jobs}", messages::span(span)),
        };
        tell(MessageCode::Stopping, &message);
        Self { last: (signal, now), stop_at: stop_after.map(|span| now.after(span)), has_stopped: false }
    }

    /// Notes a further request to end.
    pub(super) fn repeat(&mut self, signal: Signal) {
        let now = BootInstant::now();
        let (last, at) = mem::replace(&mut self.last, (signal, now));
        // timeout(1) signals dlock and then its group, and that is one request.
        if last != signal || now.since(at) >= SAME_SENDER {
            self.stop_at = Some(now);
        }
    }

    /// Returns whether the jobs were told to stop.
    pub(super) const fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    /// Stops the jobs if it is time for that. Returns that time if it is still to come.
    pub(super) fn stop_if_due(&mut self, runs: &Runs) -> Option<BootInstant> {
        if self.stop_at.take_if(|at| at.left().is_zero()).is_some() && !mem::replace(&mut self.has_stopped, true) {
            runs.stop();
            if let Some(jobs) = running_jobs(runs) {
                log_warn!(Stopping, "stopping {jobs}");
            }
        }
        self.stop_at
    }
}

fn running_jobs(runs: &Runs) -> Option<String> {
    let names: BTreeSet<String> = runs.keys(true).map(|key| format!("'{key}'")).collect();
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}
