//! `dlock cron --test-alarm`: runs each alarm command and each recovery command once, as the loop would. It uses no store.

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::alarm_process::{self, Delivery, Receipt, SendOptions};
use super::alarm_text::Sender;
use super::file::CrontabFile;
use super::jobs::{ALARM, Job, Jobs, RECOVERY, by_notifier};
use super::notification::{Notification, Subject};
use super::reader;
use crate::cli::args;
use crate::crontab::Remark;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::output::{self, print};

/// The exit status if a command has failed.
const FAILED: ExitStatus = ExitStatus::Code(1);

/// Runs the commands one after another, and prints how each has ended.
pub(crate) fn run(file: &CrontabFile, has_prefix: bool, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let jobs = match reader::load(file, &file.read()?, global) {
        Ok((jobs, _)) => jobs,
        Err(status) => return Ok(status),
    };
    if jobs.all.iter().all(|job| job.alarm.is_none()) {
        let message = format!("no job of '{}' has an alarm; set {ALARM} above the jobs", file.path().display());
        return Err(ExitError::new(Code::Config, message));
    }
    let sender = &Sender::new(file, global);
    let mut status = ExitStatus::OK;
    for (variable, is_recovery) in [(ALARM, false), (RECOVERY, true)] {
        let mut groups = by_notifier(jobs.all.iter(), is_recovery);
        for job in &jobs.all {
            let Some(keys) = job.notifier(is_recovery).and_then(|command| groups.remove(command)) else { continue };
            let text = sender.of_test(variable, &keys);
            let notification = Notification { subject: Subject::Test, is_recovery, keys, text };
            let failure = send(&jobs, job, &notification, SendOptions { sender, has_prefix, may_log_in: false })?;
            if failure.is_some() {
                status = FAILED;
            }
            let result = format!("{variable}: {}", failure.as_deref().unwrap_or("exit 0"));
            let place = Remark::new(jobs.line_of(variable, job).unwrap_or_default(), result);
            print(&format!("{}\n", output::escape(&file.describe(&place))))?;
        }
    }
    Ok(status)
}

/// Sends a notification and waits for its command. Returns how that has failed, or `None` if it has succeeded.
fn send(
    jobs: &Jobs,
    job: &Job,
    notification: &Notification,
    options: SendOptions,
) -> Result<Option<String>, ExitError> {
    let mut process = alarm_process::start(jobs, job, notification, false, options)
        .map_err(|error| ExitError::os("cannot start a process", &error))?;
    while let Some(channel) = process.channel() {
        poll(&mut [PollFd::new(channel, PollFlags::POLLIN)], PollTimeout::NONE)
            .map_err(|errno| ExitError::os("cannot wait for the command", &errno.into()))?;
        match process.receive() {
            Some(Receipt { delivery: Delivery::Failed(why), .. }) => return Ok(Some(why)),
            Some(_) => return Ok(None),
            None => {}
        }
    }
    Ok(Some("its process has died".into()))
}
