//! Runs an alarm command or a recovery command once, with its text and its variables.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{self, Command};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::alarm_text::Text;
use super::job_output::JobOutput;
use super::jobs::{Job, Jobs};
use super::notification::{Notification, Subject};
use super::runs::set_variables;
use crate::config;
use crate::exit::ExitError;
use crate::os::signal;
use crate::output;
use crate::view::messages;

/// How long the command may run.
pub(super) const MAX_RUN: Duration = Duration::from_secs(60);

/// One run of a command, with its output.
pub(super) struct AlarmCommand {
    has_prefix: bool,
    output: Option<JobOutput>,
}

impl AlarmCommand {
    pub(super) const fn new(has_prefix: bool) -> Self {
        Self { has_prefix, output: None }
    }

    /// Runs the command of a `job`. Unless that exits with 0 in time, returns how it has ended.
    pub(super) fn run(
        &mut self,
        jobs: &Jobs,
        job: &Job,
        notification: &Notification,
        text: &Text,
    ) -> Result<(), String> {
        let command = prepare(jobs, job, notification, text).context("cannot prepare its input");
        let name = if notification.is_recovery { "recovery" } else { "alarm" };
        command.and_then(|command| self.spawn(command, name)).map_err(|error| output::redact(&format!("{error:#}")))
    }

    fn spawn(&mut self, mut command: Command, name: &str) -> anyhow::Result<()> {
        let spawn = || command.spawn().map_err(|error| ExitError::os("cannot start its shell", &error));
        let (output, child) = JobOutput::capture(self.has_prefix.then(|| name.into()), spawn).map_err(|it| it.error)?;
        let output = self.output.insert(output);
        output.prepare().map_err(|it| it.error)?;
        output.begin();
        let status = wait(child);
        output.flush();
        match status?.map(|status| (status.code(), status.signal())) {
            Some((Some(0), _)) => Ok(()),
            Some((Some(code), _)) => bail!("exit {code}"),
            Some((None, signal)) => bail!("signal {}", signal.unwrap_or_default()),
            None => bail!("it was killed after {}", messages::span(MAX_RUN)),
        }
    }

    /// Passes on the output of the processes that the command has left. One of them may still deliver the alarm.
    pub(super) fn finish(self) {
        if let Some(output) = self.output {
            output.drain();
        }
    }
}

fn prepare(jobs: &Jobs, job: &Job, notification: &Notification, text: &Text) -> io::Result<Command> {
    // With a pipe, a command that reads nothing would block this process.
    let mut input = File::from(memfd_create(c"alarm", MFdFlags::MFD_CLOEXEC)?);
    input.write_all(text.whole().as_bytes())?;
    input.rewind()?;
    let mut command = Command::new(&job.command[0]);
    command.arg("-c").args(job.notifier(notification.is_recovery)).stdin(input).process_group(0);
    command.envs(jobs.variables_of(job));
    let (key, scheduled) = match &notification.subject {
        Subject::Job(message) => (job.key.to_string(), job.timetable().calendar.format(message.time())),
        // The recovery may come from another host than the alarm.
        Subject::Hosts(notice) => (format!("dlock@{}", notice.group), String::new()),
        _ => (format!("dlock@{}", config::info(None, None).host), String::new()),
    };
    set_variables(&mut command, jobs.settings.for_command());
    command.env("DLOCK_KEY", key).env("DLOCK_SCHEDULED", scheduled);
    command.env("DLOCK_REASON", notification.reason()).env("DLOCK_SUMMARY", &text.summary);
    Ok(command)
}

/// Waits for a command. Returns `None` after it has killed the command's group, because [`MAX_RUN`] is over.
fn wait(mut child: process::Child) -> io::Result<Option<process::ExitStatus>> {
    let group = Pid::from_raw(child.id().cast_signed());
    let (sender, ended) = mpsc::channel();
    signal::spawn("alarm", move || drop(sender.send(child.wait())))?;
    if let Ok(status) = ended.recv_timeout(MAX_RUN) {
        return status.map(Some);
    }
    killpg(group, Signal::SIGKILL)?;
    Ok(None)
}
