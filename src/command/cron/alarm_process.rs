//! A child of the loop that runs an alarm command once. For a job, it holds a lock meanwhile, and notes the alarm in the store.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{self, Command};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, setsid};
use serde::{Deserialize, Serialize};

use super::alarms::{Letter, Subject};
use super::job_output::JobOutput;
use super::jobs::{Job, Jobs};
use super::{fork, probe};
use crate::codes::log_error;
use crate::command::lease::acquire::{effective_ttl, new_id, plain_request};
use crate::command::retry;
use crate::command::view::messages;
use crate::config;
use crate::exit::ExitError;
use crate::holder::REQUEST_TIMEOUT;
use crate::job::{JobState, Sent};
use crate::model::{AcquireResult, Details, JobNote, Key, Terms, Timestamp, WaitMode};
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

/// Forks the process that hands a `letter` to the alarm command of a `job`.
pub(super) fn start(jobs: &Jobs, job: &Job, letter: &Letter, has_prefix: bool) -> io::Result<fork::Child> {
    fork::start(c"lock-alarm", |send: &dyn Fn(Delivery)| {
        // Ctrl-C at a terminal must reach only the loop. This fails only for the leader of a group.
        let _ = setsid();
        let alarm = Alarm { jobs, job, letter, has_prefix };
        let result = match letter.subject {
            Subject::Job { time, .. } => alarm.send_once(time),
            _ => alarm.run(false).map(|()| Delivery::Sent),
        };
        send(result.unwrap_or_else(|error| Delivery::Failed(output::redact(&format!("{error:#}")))));
    })
}

struct Alarm<'a> {
    jobs: &'a Jobs,
    job: &'a Job,
    letter: &'a Letter,
    has_prefix: bool,
}

impl Alarm<'_> {
    /// Runs the command under the lock, unless another host has done that for this scheduled `time` or within an hour.
    fn send_once(&self, time: Timestamp) -> anyhow::Result<Delivery> {
        log::set_max_level(log::LevelFilter::Error);
        let settings = &self.jobs.settings;
        let store = &*probe::open_again(settings).map_err(|it| it.error)?;
        let lock = Key::of_alarm(&self.job.key);
        let mut request = plain_request(new_id().map_err(|it| it.error)?, effective_ttl(TTL, store), WaitMode::None);
        // An older version may have paused all keys.
        let terms = Terms { ignore_pause: true, ..Terms::default() };
        request.info = request.info.with_details(&Details { terms, ..Details::default() });
        let acquired = retry(settings, store, || store.acquire(&lock, &request, REQUEST_TIMEOUT))?;
        if !matches!(acquired, AcquireResult::Granted(_)) {
            return Ok(Delivery::Busy);
        }
        let result = self.send_unless_sent(store, time);
        // The lease ends by itself, too.
        let _ = store.release(&lock, request.level, None, REQUEST_TIMEOUT);
        store.close();
        result
    }

    fn send_unless_sent(&self, store: &dyn Store, time: Timestamp) -> anyhow::Result<Delivery> {
        let (settings, key) = (&self.jobs.settings, &self.job.key);
        let (mut records, clocks) = retry(settings, store, || probe::read(store, std::slice::from_ref(key)))?;
        let record = records.remove(0)?;
        let state = JobState::of(&record, clocks.store);
        let sent = Sent { time, at: clocks.store };
        if !Sent::of(state).allows(sent) {
            return Ok(Delivery::Needless);
        }
        self.run(state.success().is_some_and(|success| success.occurrence.time >= time))?;
        for note in sent.marks().map(JobNote::Mark) {
            if let Err(error) = retry(settings, store, || store.note_job(key, &note, REQUEST_TIMEOUT)) {
                log_error!(AlarmFailed, "another host may repeat the alarm for '{key}': {error}");
                break;
            }
        }
        Ok(Delivery::Sent)
    }

    /// Runs the command, and fails unless it exits with 0 in time.
    fn run(&self, has_succeeded: bool) -> anyhow::Result<()> {
        let mut command = self.command(has_succeeded).context("cannot prepare its input")?;
        let spawn = || command.spawn().map_err(|error| ExitError::os("cannot start its shell", &error));
        let name = self.has_prefix.then(|| "alarm".into());
        let (mut output, child) = JobOutput::capture(name, spawn).map_err(|it| it.error)?;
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
        let Self { jobs, job, letter, .. } = *self;
        // With a pipe, a command that reads nothing would block this process.
        let mut input = File::from(memfd_create(c"alarm", MFdFlags::MFD_CLOEXEC)?);
        input.write_all(letter.text(has_succeeded).as_bytes())?;
        input.rewind()?;
        let mut command = Command::new(&job.command[0]);
        command.arg("-c").args(job.alarm.as_ref().map(|alarm| &alarm.command)).stdin(input).process_group(0);
        command.envs(jobs.variables_of(job));
        let (key, scheduled) = match letter.subject {
            Subject::Job { time, .. } => (job.key.to_string(), job.timetable().calendar.format(time)),
            _ => (format!("dlock@{}", config::info(None, None).host), String::new()),
        };
        for (name, value) in jobs.settings.for_command() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.env("DLOCK_KEY", key).env("DLOCK_SCHEDULED", scheduled).env("DLOCK_REASON", letter.subject.word());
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
