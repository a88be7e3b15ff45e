//! A child of the loop that sends one notification. For jobs and hosts, it holds a lock meanwhile, and notes the message in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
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

use super::alarm_text::{self, Sender, Text};
use super::fork::{self, set_variables};
use super::job_output::JobOutput;
use super::jobs::{Job, Jobs};
use super::notification::{HostsNotice, Incident, IncidentKind, Notification, Subject};
use crate::codes::log_error;
use crate::config;
use crate::connect::{change_each, retry};
use crate::exit::ExitError;
use crate::holder::REQUEST_TIMEOUT;
use crate::job::{HostGroup, JobState, Message, Sent, Shortage};
use crate::model::{Decision, Key, Timestamp, WaitMode};
use crate::os::{clock, signal};
use crate::output;
use crate::run::lease::acquire::{effective_ttl, hidden_request, new_id};
use crate::store::{Cx, Edit, Store, StoreError};
use crate::view::messages;

/// How long the lock lasts. Nothing renews it.
const TTL: Duration = Duration::from_secs(75);

/// How a try has ended.
#[derive(Serialize, Deserialize)]
pub(super) enum Delivery {
    Sent {
        /// The moment by the store's clock, if the process has used the store.
        at: Option<Timestamp>,
        /// The places of the jobs that it has left out.
        needless: BTreeSet<usize>,
    },
    /// Another host has sent the notification, or it is no longer true.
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

/// How to send a notification.
#[derive(Clone, Copy)]
pub(super) struct SendOptions<'a> {
    pub(super) sender: &'a Sender,
    pub(super) has_prefix: bool,
    /// Whether to try the store. A server may lock an account after a few refused logins.
    pub(super) may_log_in: bool,
}

/// Returns how long a process takes at most, unless it is stuck.
pub(super) fn longest_life(jobs: &Jobs) -> Duration {
    jobs.settings.store_timeout.value.saturating_mul(4).saturating_add(MAX_RUN * 2)
}

/// Forks the process that hands a `notification` to the command of a `job`.
pub(super) fn start(
    jobs: &Jobs,
    job: &Job,
    notification: &Notification,
    is_retry: bool,
    options: SendOptions,
) -> io::Result<fork::Child> {
    fork::start(c"lock-alarm", |parent| {
        // Ctrl-C at a terminal must reach only the loop. This fails only for the leader of a group.
        let _ = setsid();
        let mut sending = Sending {
            jobs,
            job,
            by_key: jobs.all.iter().map(|job| (&job.key, job)).collect(),
            notification,
            sender: options.sender,
            is_retry,
            command: AlarmCommand::new(options.has_prefix),
        };
        let is_about_hosts = matches!(notification.subject, Subject::Hosts(_));
        let is_shared = is_about_hosts
            || matches!(notification.subject, Subject::Incident(_))
            || !notification.messages().is_empty();
        let shared = (options.may_log_in && is_shared).then(|| {
            log::set_max_level(log::LevelFilter::Error);
            fork::with_store(&jobs.settings, |store| sending.send_once(store))
        });
        let has_store_failed = matches!(shared, Some(Err(_)));
        let delivery = match shared {
            Some(Ok(delivery)) => delivery,
            // The job may have failed again. If not, the next poll raises the recovery once more.
            _ if matches!(notification.subject, Subject::Job(Message::Recovery(_))) => Delivery::Needless,
            // Time without the store does not count for the hosts. The next report raises the message again.
            _ if is_about_hosts => Delivery::Needless,
            // A second alarm does less harm than none.
            _ => {
                shared.and_then(Result::err).inspect(|error| sending.warn_of_repetition(&error.error));
                sending.send(Review::default())
            }
        };
        parent.send(&Receipt { delivery, has_store_failed });
        sending.command.finish();
    })
}

struct Sending<'a> {
    jobs: &'a Jobs,
    job: &'a Job,
    by_key: BTreeMap<&'a Key, &'a Job>,
    notification: &'a Notification,
    sender: &'a Sender,
    is_retry: bool,
    command: AlarmCommand,
}

/// What the records say under the lock. By default, nothing is known.
#[derive(Default)]
struct Review {
    at: Option<Timestamp>,
    needless: BTreeSet<usize>,
    /// The jobs that have succeeded since their alarms were raised.
    succeeded: BTreeSet<Key>,
    /// Whether the store may have lost the attempt or the success for the time of an alarm.
    may_be_lost: bool,
}

impl<'a> Sending<'a> {
    /// Sends the notification under its lock, or without one that the store refuses. After an error, the command has not run.
    fn send_once(&mut self, store: &dyn Store) -> Result<Delivery, ExitError> {
        let settings = &self.jobs.settings;
        // The store may only just be back, and the host of the attempt may still try to record its success.
        let is_expired = matches!(self.notification.subject, Subject::Job(Message::Alarm(alarm)) if alarm.is_expired);
        if is_expired && !self.is_retry && store.capabilities().needs_heartbeat {
            clock::sleep(self.job.late_success_wait);
        }
        let lock = match &self.notification.subject {
            Subject::Group(_) => self.lock_of_group(),
            Subject::Hosts(HostsNotice { lock, .. }) | Subject::Incident(Incident { lock, .. }) => lock.clone(),
            _ => Key::of_alarm(self.job.key.as_str().as_bytes()),
        };
        let request = hidden_request(new_id()?, effective_ttl(TTL, store), WaitMode::None);
        let result = match retry(settings, store, || store.acquire(Cx::within(REQUEST_TIMEOUT), &lock, &request)) {
            Ok(Decision::Granted { .. }) => {
                let result = self.send_unless_sent(store);
                // The lease ends by itself, too.
                let _ = store.release(Cx::within(REQUEST_TIMEOUT), &lock, request.level, None);
                result
            }
            Ok(_) => Ok(Delivery::Busy),
            Err(error) if error.is_temporary() => Err(error),
            Err(error) => self.send_unless_sent(store).inspect(|_| self.warn_of_repetition(&error)),
        };
        Ok(result?)
    }

    const fn is_group(&self) -> bool {
        matches!(self.notification.subject, Subject::Group(_))
    }

    /// Returns the lock for all groups with the alarm command of the job. The hosts may have found different jobs.
    fn lock_of_group(&self) -> Key {
        Key::of_alarm(self.job.notifier(false).unwrap_or_default().as_encoded_bytes())
    }

    /// Sends the messages that the records still call for, and notes them there.
    fn send_unless_sent(&mut self, store: &dyn Store) -> Result<Delivery, StoreError> {
        match &self.notification.subject {
            Subject::Hosts(notice) => return self.send_about_hosts(store, notice),
            Subject::Incident(incident) => return self.send_about_incident(store, incident),
            _ => {}
        }
        // Another host may be half-way through the marks of a group that has this job.
        if matches!(self.notification.subject, Subject::Job(Message::Alarm(alarm)) if alarm.is_unstarted)
            && let Ok(Some(lock)) = store.inspect_head(&self.lock_of_group())
            && !lock.holders.is_empty()
        {
            return Ok(Delivery::Busy);
        }
        let review = self.review(store)?;
        let sent = self.messages(&review).map(|(job, message)| {
            (job.key.clone(), message.sent(review.at.unwrap_or_default(), self.notification.sequel(job)))
        });
        let sent: Vec<_> = sent.collect();
        if sent.is_empty() {
            return Ok(Delivery::Needless);
        }
        let delivery = self.send(review);
        if matches!(delivery, Delivery::Sent { .. }) {
            self.note(store, &sent);
        }
        Ok(delivery)
    }

    /// Sends a message about the hosts if their group still calls for it, and notes it in the record of its lock.
    fn send_about_hosts(&mut self, store: &dyn Store, notice: &HostsNotice) -> Result<Delivery, StoreError> {
        let HostsNotice { group, lock, message } = notice;
        let keys = [Key::of_hosts(group), lock.clone()];
        let (mut records, clocks) = retry(&self.jobs.settings, store, || fork::read_records(store, &keys))?;
        let now = clocks.store;
        let sent = records.remove(1).map_or_default(|record| Shortage::stored(&record, now));
        let Some(group) = HostGroup::of(&records.remove(0)?, now).filter(|group| message.is_needed(group, sent)) else {
            return Ok(Delivery::Needless);
        };
        let delivery =
            self.run(alarm_text::of_hosts(&group, message.kind), Review { at: Some(now), ..Review::default() });
        if matches!(delivery, Delivery::Sent { .. }) {
            self.note(store, &[(lock.clone(), message.sent(now))]);
        }
        Ok(delivery)
    }

    /// Sends the alarm about an incident unless the record of its lock has one, and notes it there.
    fn send_about_incident(&mut self, store: &dyn Store, incident: &Incident) -> Result<Delivery, StoreError> {
        let keys = [incident.lock.clone()];
        let (mut records, clocks) = retry(&self.jobs.settings, store, || fork::read_records(store, &keys))?;
        let now = clocks.store;
        if records.remove(0).is_ok_and(|record| Shortage::stored(&record, now).is_after(incident.since)) {
            return Ok(Delivery::Needless);
        }
        let delivery = self.send(Review::default());
        if matches!(delivery, Delivery::Sent { .. }) {
            self.note(store, &[(incident.lock.clone(), Sent::of_alarm_at(now, false))]);
        }
        Ok(delivery)
    }

    /// Raises the marks of the messages that were `sent`.
    fn note(&self, store: &dyn Store, sent: &[(Key, Sent)]) {
        let results = change_each(&self.jobs.settings, store, sent, &|key, sent| {
            sent.marks().try_for_each(|mark| store.edit(Cx::within(REQUEST_TIMEOUT), key, &Edit::mark(mark)).map(drop))
        });
        results.into_iter().find_map(Result::err).inspect(|error| self.warn_of_repetition(error));
    }

    /// Reads the records of the jobs. A record that cannot be read keeps its message.
    fn review(&self, store: &dyn Store) -> Result<Review, StoreError> {
        let mut review = Review::default();
        let mut messages = self.notification.messages().iter().enumerate();
        for keys in self.notification.keys.chunks(fork::KEYS_AT_ONCE) {
            let (records, clocks) = retry(&self.jobs.settings, store, || fork::read_records(store, keys))?;
            review.at = Some(clocks.store);
            let jobs = keys.iter().zip(&records).filter_map(|(key, record)| Some((*self.by_key.get(key)?, record)));
            let sides = fork::read_side_leases(store, jobs);
            for (record, (index, message)) in records.into_iter().zip(&mut messages) {
                let Ok(mut record) = record else { continue };
                sides.get(&record.key).inspect(|side| record.join(side));
                let Some(alarm) = self.by_key.get(&record.key).and_then(|job| job.alarm.as_ref()) else { continue };
                let job = JobState::of(&record, clocks.store).with_grace(alarm.rule.grace);
                if !message.is_needed(job) {
                    review.needless.insert(index);
                }
                if matches!(message, Message::Alarm(_)) && message.has_succeeded(job) {
                    review.succeeded.insert(record.key.clone());
                }
            }
        }
        let alarms = self.messages(&review).filter(|(_, message)| matches!(message, Message::Alarm(_)));
        if let Some(time) = alarms.map(|(_, message)| message.time()).min() {
            let key = if self.is_group() { None } else { Some(&self.job.key) };
            let read = || store.connections().recovery(Cx::within(REQUEST_TIMEOUT), key);
            review.may_be_lost = time < retry(&self.jobs.settings, store, read)?.lost_before;
        }
        Ok(review)
    }

    /// Returns the messages that are needed, unless their jobs have left the file.
    fn messages(&self, review: &Review) -> impl Iterator<Item = (&'a Job, Message)> {
        let all = self.notification.keys.iter().zip(self.notification.messages()).enumerate();
        let needed = all.filter(|(index, _)| !review.needless.contains(index));
        needed.filter_map(|(_, (key, message))| Some((*self.by_key.get(key)?, *message)))
    }

    fn warn_of_repetition(&self, error: &dyn Display) {
        log_error!(AlarmFailed, "{} may come from several hosts: {error:#}", self.notification.name());
    }

    fn send(&mut self, review: Review) -> Delivery {
        let text = if self.is_group() {
            self.sender.of_group(&self.messages(&review).collect::<Vec<_>>(), &review.succeeded)
        } else if review.succeeded.contains(&self.job.key) {
            self.notification.text.clone().after_success()
        } else {
            self.notification.text.clone()
        };
        self.run(if review.may_be_lost { text.after_loss() } else { text }, review)
    }

    fn run(&mut self, text: Text, review: Review) -> Delivery {
        let text = if self.is_retry { Text::for_retry(text) } else { text };
        match self.command.run(self.jobs, self.job, self.notification, &text) {
            Ok(()) => Delivery::Sent { at: review.at, needless: review.needless },
            Err(why) => Delivery::Failed(why),
        }
    }
}

// Runs an alarm command or a recovery command once, with its text and its variables.

/// How long the command may run.
const MAX_RUN: Duration = Duration::from_secs(60);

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
        Subject::Incident(Incident { kind: IncidentKind::Silence(host), .. }) => {
            (format!("dlock@{host}"), String::new())
        }
        Subject::Incident(_) => (job.key.to_string(), String::new()),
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
