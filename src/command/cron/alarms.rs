//! The alarms of the loop: it collects them from its looks and its own troubles, and tries each until its command has succeeded.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::mem;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::alarm_process::{self, Delivery, Receipt, SendOptions};
use super::alarm_text::Sender;
use super::job_process::AttemptResult;
use super::jobs::{Job, Jobs};
use super::outage::{Backoff, Kind, Outages};
use super::{fork, tell};
use crate::clock::BootInstant;
use crate::codes::{MessageCode, log_error};
use crate::command::view::messages;
use crate::holder::host_time;
use crate::job::{Lookout, Reason, Sighting};
use crate::model::{Fence, Key, Timestamp};

/// The first delay after a command has failed, and the longest one. The first retry comes before the other hosts try.
const DELAYS: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(3600)];

/// The delay after another host had the lock.
const BUSY_DELAY: Duration = Duration::from_secs(5);

/// How many alarms for jobs are on their way to one command at once. Each has a connection to the store.
const MAX_PROCESSES: usize = 8;

/// How long the store may fail before that is an alarm.
const LONG_OUTAGE: Duration = Duration::from_secs(5 * 60);

/// When that alarm is repeated. A store may refuse some keys for good, and further jobs may join them.
const REMINDER: Duration = Duration::from_secs(24 * 3600);

/// How long the loop looks for further lost jobs, so that one alarm has them all.
const SEARCH: Duration = Duration::from_secs(3);

/// The alarms of all jobs that have one.
pub(super) struct Alarms {
    sender: Sender,
    lookouts: BTreeMap<Key, Lookout>,
    /// The end of the output of each job's last failed attempt on this host.
    outputs: BTreeMap<Key, (Fence, String)>,
    pending: Vec<Notification>,
    /// The jobs that the store has lost, and when the search for further ones ends.
    lost: Option<(BTreeSet<Key>, BootInstant)>,
    is_file_broken: bool,
    /// Whether a process could not use the store, and no look has succeeded since.
    has_store_failed: bool,
}

/// What a probe has found for the alarm of a job.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) sighting: Sighting,
    pub(super) is_lost: bool,
    /// The alarm to raise, with its first lines.
    pub(super) alarm: Option<(Subject, String)>,
}

/// What an alarm is about.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Subject {
    Job { time: Timestamp, reason: Reason, failure: Option<Fence> },
    Store,
    Loss,
    File,
}

/// An alarm that has yet to be sent.
pub(super) struct Notification {
    pub(super) subject: Subject,
    /// The jobs that it is about. It goes to the present command of the first one that still has an alarm.
    keys: Vec<Key>,
    facts: String,
    remedy: String,
    output: String,
    backoff: Backoff,
    not_before: Option<BootInstant>,
    /// The process that sends it, and when that counts as stuck.
    process: Option<(fork::Child, BootInstant)>,
}

impl Subject {
    /// Returns the value of `DLOCK_REASON`.
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Job { .. } => "overdue",
            Self::Store => "store",
            Self::Loss => "lost",
            Self::File => "file",
        }
    }
}

impl Notification {
    fn new(subject: Subject, keys: Vec<Key>, facts: String) -> Self {
        let (remedy, output, backoff) = Default::default();
        Self { subject, keys, facts, remedy, output, backoff, not_before: None, process: None }
    }

    /// Returns the input of the command.
    pub(super) fn text(&self, has_succeeded: bool) -> String {
        let remedy = if has_succeeded { "The job has succeeded since.\n" } else { &self.remedy };
        let heading = if self.output.is_empty() { "" } else { "\nThe end of its output:\n" };
        [&self.facts, remedy, heading, &self.output].concat()
    }

    fn name(&self) -> String {
        match self.subject {
            Subject::Job { .. } => format!("the alarm for '{}'", self.keys[0]),
            Subject::Store | Subject::Loss => "the alarm about the store".into(),
            Subject::File => "the alarm about the crontab".into(),
        }
    }

    /// Returns how the try of its process has ended, once it has.
    fn receipt(&mut self) -> Option<Receipt> {
        let (process, deadline) = self.process.as_mut()?;
        if let Some(receipt) = process.receive() {
            return Some(receipt);
        }
        let is_alive = process.channel().is_some();
        let why = if !is_alive {
            "its process has died"
        } else if deadline.left().is_zero() {
            process.kill();
            "its process was stuck"
        } else {
            return None;
        };
        Some(Receipt { delivery: Delivery::Failed(why.into()), has_store_failed: is_alive })
    }

    fn fail(&mut self, why: &str) {
        let delay = messages::span(self.backoff.double(DELAYS, host_time()));
        log_error!(AlarmFailed, "{} has failed: {why}; dlock tries again in {delay}", self.name());
    }
}

impl Alarms {
    pub(super) fn new(sender: Sender) -> Self {
        Self {
            sender,
            lookouts: BTreeMap::new(),
            outputs: BTreeMap::new(),
            pending: Vec::new(),
            lost: None,
            is_file_broken: false,
            has_store_failed: false,
        }
    }

    /// Follows a file that was loaded. `is_edit` tells that the user may have corrected a command or changed a grace.
    pub(super) fn load(&mut self, jobs: &Jobs, is_edit: bool) {
        let now = host_time();
        let mut old = mem::take(&mut self.lookouts);
        for (job, alarm) in jobs.all.iter().filter_map(|job| Some((job, job.alarm.as_ref()?))) {
            let mut lookout = old.remove(&job.key).unwrap_or_else(|| Lookout::new(job.timetable(), alarm.grace, now));
            if is_edit && lookout.is_due(now) {
                lookout.look_after(Duration::ZERO, now);
            }
            self.lookouts.insert(job.key.clone(), lookout);
        }
        self.outputs.retain(|key, _| self.lookouts.contains_key(key));
        self.is_file_broken = false;
        if is_edit {
            self.pending.iter_mut().for_each(|notification| notification.backoff = Backoff::default());
        }
    }

    pub(super) fn lookout(&mut self, key: &Key) -> Option<&mut Lookout> {
        self.lookouts.get_mut(key)
    }

    /// Notes the end of an attempt on this host.
    pub(super) fn note_end(&mut self, job: &Job, attempt: AttemptResult) {
        let Some(lookout) = self.lookouts.get_mut(&job.key) else { return };
        match attempt {
            AttemptResult::Succeeded => lookout.succeeded(&job.timetable().calendar, host_time()),
            AttemptResult::Failed { fence, output } => {
                lookout.failed(fence, host_time());
                self.outputs.insert(job.key.clone(), (fence, output));
            }
        }
    }

    /// Takes the result of a look. Returns whether it is the first sign of a loss, so that all jobs need a look.
    pub(super) fn learn(&mut self, job: &Job, report: Report) -> bool {
        let Some(lookout) = self.lookouts.get_mut(&job.key) else { return false };
        self.has_store_failed = false;
        lookout.learn(report.sighting, host_time());
        if let Some((subject @ Subject::Job { reason, failure, .. }, facts)) = report.alarm {
            let mut notification = Notification::new(subject, vec![job.key.clone()], facts);
            notification.remedy = self.sender.remedy(job, reason);
            let own = self.outputs.get(&job.key).filter(|(fence, _)| Some(*fence) == failure);
            notification.output = own.map(|(_, output)| output.clone()).unwrap_or_default();
            self.post(notification);
        }
        let is_first = report.is_lost && self.lost.is_none();
        if report.is_lost {
            self.lost
                .get_or_insert_with(|| (BTreeSet::new(), BootInstant::now().after(SEARCH)))
                .0
                .insert(job.key.clone());
        }
        is_first
    }

    /// Raises the alarm about lost jobs once the search for them is over. No probe must be running.
    pub(super) fn end_search(&mut self, jobs: &Jobs) {
        let Some((lost, _)) = self.lost.take_if(|(_, end)| end.left().is_zero()) else { return };
        for keys in by_command(jobs.all.iter().filter(|job| lost.contains(&job.key))).into_values() {
            let facts = self.sender.of_loss(&keys);
            self.post(Notification::new(Subject::Loss, keys, facts));
        }
    }

    /// Raises the alarm about a file with this `error`, unless the last version was broken, too.
    pub(super) fn note_broken_file(&mut self, jobs: &Jobs, error: &str) {
        if !mem::replace(&mut self.is_file_broken, true) {
            for keys in by_command(jobs.all.iter()).into_values() {
                let facts = self.sender.of_file(error, &keys);
                self.post(Notification::new(Subject::File, keys, facts));
            }
        }
    }

    /// Raises the alarm about each long outage that keeps a due job from its work. `trouble` returns the last error of a job.
    pub(super) fn check_outages<'a>(
        &mut self,
        jobs: &Jobs,
        outages: &mut Outages,
        trouble: impl Fn(&Key) -> Option<&'a Kind>,
    ) {
        let now = host_time();
        for (kind, outage) in outages.iter_mut().filter(|(_, outage)| now.since(outage.since) >= LONG_OUTAGE) {
            let concerned = jobs.all.iter().filter(|job| kind.is_of_login() || trouble(&job.key) == Some(kind));
            for (command, keys) in by_command(concerned) {
                let is_due = |key: &&Key| self.lookouts.get(*key).is_some_and(|lookout| lookout.is_due(now));
                let due: Vec<Key> = keys.iter().filter(is_due).cloned().collect();
                if !due.is_empty() && outage.alarmed.get(command).is_none_or(|at| now.distance(*at) >= REMINDER) {
                    outage.alarmed.insert(command.into(), now);
                    let facts = self.sender.of_outage(now.since(outage.since), &outage.message, &due);
                    self.post(Notification::new(Subject::Store, due, facts));
                }
                for key in keys.iter().filter(|_| outage.alarmed.contains_key(command)) {
                    self.lookouts.entry(key.clone()).and_modify(|lookout| lookout.excuse_outage(outage.since, now));
                }
            }
        }
    }

    /// Adds a notification. It takes the place and the delay of an unsent one of its kind about the same job.
    fn post(&mut self, notification: Notification) {
        let is_same = |old: &&mut Notification| {
            old.subject.word() == notification.subject.word() && old.keys[0] == notification.keys[0]
        };
        match self.pending.iter_mut().find(is_same) {
            None => self.pending.push(notification),
            Some(old) if old.process.is_some() => {}
            Some(old) => *old = Notification { backoff: old.backoff, not_before: old.not_before, ..notification },
        }
    }

    /// Starts a process for each notification whose delay is over.
    pub(super) fn send<'a>(&mut self, jobs: &'a Jobs, mut options: SendOptions) {
        let now = host_time();
        options.may_log_in &= !self.has_store_failed;
        let job_of = |notification: &Notification| {
            jobs.all.iter().find(|job| job.alarm.is_some() && notification.keys.contains(&job.key))
        };
        let command_of = |job: &'a Job| job.alarm.as_ref().map(|alarm| &alarm.command);
        let mut running: Vec<_> =
            self.pending.iter().filter(|it| it.process.is_some()).filter_map(job_of).map(command_of).collect();
        self.pending.retain_mut(|notification| {
            if notification.process.is_some()
                || !notification.backoff.is_over(now)
                || notification.not_before > Some(BootInstant::now())
            {
                return true;
            }
            let Some(job) = job_of(notification) else { return false };
            let is_full = running.iter().filter(|command| **command == command_of(job)).count() >= MAX_PROCESSES;
            if is_full && matches!(notification.subject, Subject::Job { .. }) {
                return true;
            }
            match alarm_process::start(jobs, job, notification, options) {
                Ok(process) => {
                    notification.process = Some((process, BootInstant::now().after(alarm_process::longest_life(jobs))));
                }
                Err(error) => notification.fail(&format!("cannot start a process: {error}")),
            }
            running.push(command_of(job));
            true
        });
    }

    /// Returns whether an alarm is on its way.
    pub(super) fn is_sending(&self) -> bool {
        self.pending.iter().any(|notification| notification.process.is_some())
    }

    /// Takes the results of the processes, and kills those that are stuck.
    pub(super) fn listen(&mut self) {
        let mut failed = Vec::new();
        for mut notification in mem::take(&mut self.pending) {
            let Some(Receipt { delivery, has_store_failed }) = notification.receipt() else {
                self.pending.push(notification);
                continue;
            };
            notification.process = None;
            if has_store_failed && let Some(lookout) = self.lookouts.get_mut(&notification.keys[0]) {
                // The looks tell when the store works again.
                lookout.look_after(Duration::ZERO, host_time());
                self.has_store_failed = true;
            }
            match delivery {
                Delivery::Sent => self.finish(&notification, true),
                Delivery::Needless => self.finish(&notification, false),
                Delivery::Busy => {
                    failed
                        .push(Notification { not_before: Some(BootInstant::now().after(BUSY_DELAY)), ..notification });
                }
                Delivery::Failed(why) => {
                    notification.fail(&why);
                    failed.push(notification);
                }
            }
        }
        // The other notifications get their turn first.
        self.pending.extend(failed);
    }

    fn finish(&mut self, notification: &Notification, was_sent_here: bool) {
        if was_sent_here {
            tell(MessageCode::AlarmSent, &format!("{} is sent", notification.name()));
        }
        if let (Subject::Job { time, .. }, Some(lookout)) =
            (notification.subject, self.lookouts.get_mut(&notification.keys[0]))
        {
            lookout.delivered(time, was_sent_here, host_time());
        }
    }
}

/// Returns the names of the jobs for each alarm command.
fn by_command<'a>(jobs: impl Iterator<Item = &'a Job>) -> BTreeMap<&'a OsStr, Vec<Key>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (job, alarm) in jobs.filter_map(|job| Some((job, job.alarm.as_ref()?))) {
        groups.entry(&*alarm.command).or_default().push(job.key.clone());
    }
    groups
}
