//! A child of the loop that runs an alarm command once. For a job, it holds a lock meanwhile, and notes the alarm in the store.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{self, Command};
use std::slice;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, setsid};
use serde::{Deserialize, Serialize};

use super::alarms::{Notification, Subject};
use super::job_output::JobOutput;
use super::jobs::{Job, Jobs};
use super::runs::set_variables;
use super::{fork, probe};
use crate::codes::log_error;
use crate::command::lease::acquire::{effective_ttl, hidden_request, new_id};
use crate::command::retry;
use crate::command::view::messages;
use crate::config;
use crate::exit::ExitError;
use crate::holder::REQUEST_TIMEOUT;
use crate::job::{JobState, Sent};
use crate::model::{AcquireResult, JobNote, Key, Timestamp, WaitMode};
use crate::store::Store;
use crate::{output, signal};

/// How long the command may run.
const MAX_RUN: Duration = Duration::from_secs(60);

/// How long the lock lasts. Nothing renews it.
const TTL: Duration = Duration::from_secs(75);

/// How a try has ended.
#[derive(Serialize, Deserialize)]
pub(super) enum Delivery {
    Sent,
    /// Another host has sent the alarm.
    Needless,
    /// Another host is sending it.
    Busy,
    Failed(String),
}

/// The only message of the process.
#[derive(Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) delivery: Delivery,
    pub(super) has_store_failed: bool,
}

/// How to send an alarm.
#[derive(Clone, Copy)]
pub(super) struct SendOptions {
    pub(super) has_prefix: bool,
    /// Whether to try the store. A server may lock an account after a few refused logins.
    pub(super) may_log_in: bool,
}

/// Returns how long a process takes at most, unless it is stuck.
pub(super) fn longest_life(jobs: &Jobs) -> Duration {
    jobs.settings.store_timeout.value.saturating_mul(4).saturating_add(MAX_RUN * 2)
}

/// Forks the process that hands a `notification` to the alarm command of a `job`.
pub(super) fn start(
    jobs: &Jobs,
    job: &Job,
    notification: &Notification,
    options: SendOptions,
) -> io::Result<fork::Child> {
    fork::start(c"lock-alarm", |send: &dyn Fn(Receipt)| {
        // Ctrl-C at a terminal must reach only the loop. This fails only for the leader of a group.
        let _ = setsid();
        let mut alarm = Alarm { jobs, job, notification, has_prefix: options.has_prefix, output: None };
        let shared = match notification.subject {
            Subject::Job { time, .. } if options.may_log_in => Some(alarm.send_once(time)),
            _ => None,
        };
        let has_store_failed = matches!(shared, Some(Err(_)));
        // A second alarm does less harm than none.
        let shared = shared.and_then(|result| result.inspect_err(|error| alarm.warn_of_repetition(&error.error)).ok());
        send(Receipt { delivery: shared.unwrap_or_else(|| alarm.send(false)), has_store_failed });
        // The command may have left a process that still delivers the alarm.
        if let Some(output) = alarm.output {
            output.drain();
        }
    })
}

struct Alarm<'a> {
    jobs: &'a Jobs,
    job: &'a Job,
    notification: &'a Notification,
    has_prefix: bool,
    output: Option<JobOutput>,
}

impl Alarm<'_> {
    /// Sends the alarm under its lock, or without one that the store refuses. After an error, the command has not run.
    fn send_once(&mut self, time: Timestamp) -> Result<Delivery, ExitError> {
        log::set_max_level(log::LevelFilter::Error);
        let settings = &self.jobs.settings;
        let store = &*probe::open_again(settings)?;
        let lock = Key::of_alarm(&self.job.key);
        let request = hidden_request(new_id()?, effective_ttl(TTL, store), WaitMode::None);
        let result = match retry(settings, store, || store.acquire(&lock, &request, REQUEST_TIMEOUT)) {
            Ok(AcquireResult::Granted(_)) => {
                let result = self.send_unless_sent(store, time);
                // The lease ends by itself, too.
                let _ = store.release(&lock, request.level, None, REQUEST_TIMEOUT);
                result
            }
            Ok(_) => Ok(Delivery::Busy),
            Err(error) if error.is_temporary() => Err(error.into()),
            Err(error) => self.send_unless_sent(store, time).inspect(|_| self.warn_of_repetition(&error)),
        };
        store.close();
        result
    }

    /// Sends the alarm, unless a host has done that for this scheduled `time` or within an hour.
    fn send_unless_sent(&mut self, store: &dyn Store, time: Timestamp) -> Result<Delivery, ExitError> {
        let (settings, key) = (&self.jobs.settings, &self.job.key);
        let (mut records, clocks) = retry(settings, store, || probe::read(store, slice::from_ref(key)))?;
        let record = records.remove(0)?;
        let state = JobState::of(&record, clocks.store);
        let sent = Sent { time, at: clocks.store };
        if !Sent::of(state).allows(sent) {
            return Ok(Delivery::Needless);
        }
        let delivery = self.send(state.success().is_some_and(|success| success.occurrence.time >= time));
        let note = |note| retry(settings, store, || store.note_job(key, &note, REQUEST_TIMEOUT)).map(drop);
        if matches!(delivery, Delivery::Sent)
            && let Err(error) = sent.marks().map(JobNote::Mark).into_iter().try_for_each(note)
        {
            self.warn_of_repetition(&error);
        }
        Ok(delivery)
    }

    fn warn_of_repetition(&self, error: &dyn Display) {
        log_error!(AlarmFailed, "the alarm for '{}' may come from several hosts: {error:#}", self.job.key);
    }

    fn send(&mut self, has_succeeded: bool) -> Delivery {
        match self.run(has_succeeded) {
            Ok(()) => Delivery::Sent,
            Err(error) => Delivery::Failed(output::redact(&format!("{error:#}"))),
        }
    }

    /// Runs the command, and fails unless it exits with 0 in time.
    fn run(&mut self, has_succeeded: bool) -> anyhow::Result<()> {
        let mut command = self.command(has_succeeded).context("cannot prepare its input")?;
        let spawn = || command.spawn().map_err(|error| ExitError::os("cannot start its shell", &error));
        let name = self.has_prefix.then(|| "alarm".into());
        let (output, child) = JobOutput::capture(name, spawn).map_err(|it| it.error)?;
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

    fn command(&self, has_succeeded: bool) -> io::Result<Command> {
        let Self { jobs, job, notification, .. } = *self;
        // With a pipe, a command that reads nothing would block this process.
        let mut input = File::from(memfd_create(c"alarm", MFdFlags::MFD_CLOEXEC)?);
        input.write_all(notification.text(has_succeeded).as_bytes())?;
        input.rewind()?;
        let mut command = Command::new(&job.command[0]);
        command.arg("-c").args(job.alarm.as_ref().map(|alarm| &alarm.command)).stdin(input).process_group(0);
        command.envs(jobs.variables_of(job));
        let (key, scheduled) = match notification.subject {
            Subject::Job { time, .. } => (job.key.to_string(), job.timetable().calendar.format(time)),
            _ => (format!("dlock@{}", config::info(None, None).host), String::new()),
        };
        set_variables(&mut command, jobs.settings.for_command());
        command
            .env("DLOCK_KEY", key)
            .env("DLOCK_SCHEDULED", scheduled)
            .env("DLOCK_REASON", notification.subject.word());
        Ok(command)
    }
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
