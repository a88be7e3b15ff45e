//! The alarms and recoveries of the loop: it collects them from its polls and from its own errors, and tries each until its
//! command has succeeded.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use super::alarm_process::{self, Delivery, Receipt, SendOptions};
use super::alarm_text::{Sender, Text};
use super::fork;
use super::job_process::AttemptResult;
use super::jobs::{Job, Jobs, by_notifier};
use super::notification::{Notification, Subject};
use super::outage::{Backoff, Outages};
use super::probe::Report;
use super::reload::Refusal;
use super::reporter::Reporter;
use super::state::JobTable;
use crate::codes::{MessageCode, log_error};
use crate::holder::host_time;
use crate::job::Message;
use crate::model::{Fence, Key};
use crate::os::clock::BootInstant;
use crate::output::tell;
use crate::view::messages;

/// How long the store may fail before that is an alarm.
const LONG_OUTAGE: Duration = Duration::from_mins(5);

/// When that alarm is repeated. A store may refuse some keys for good, and further jobs may join them.
const REMINDER: Duration = Duration::from_hours(24);

/// How long the loop looks for further lost or unstarted jobs, so that one alarm has them all.
const SEARCH: Duration = Duration::from_secs(3);

/// How many unstarted jobs get alarms of their own.
const MAX_SINGLES: usize = 3;

/// The alarms of all jobs that have one.
pub(super) struct Alarms {
    sender: Sender,
    outbox: Outbox,
    /// The end of the output of each job's last failed attempt on this host.
    outputs: BTreeMap<Key, (Fence, String)>,
    search: Option<Search>,
    /// The delivered alarms about the store and the file that wait for their recoveries.
    unresolved: Vec<Notification>,
    is_file_broken: bool,
    /// Whether a process could not use the store, and no poll has succeeded since.
    has_store_failed: bool,
}

/// The jobs that may share an alarm.
struct Search {
    lost: BTreeSet<Key>,
    /// The overdue jobs without any attempt.
    unstarted: BTreeMap<Key, Notification>,
    end: BootInstant,
}

impl Alarms {
    pub(super) fn new(sender: Sender) -> Self {
        Self {
            sender,
            outbox: Outbox::default(),
            outputs: BTreeMap::new(),
            search: None,
            unresolved: Vec::new(),
            is_file_broken: false,
            has_store_failed: false,
        }
    }

    /// Follows a file that was loaded again. `is_edit` tells that the user may have corrected a command.
    pub(super) fn reload(&mut self, states: &JobTable, is_edit: bool) {
        self.outputs.retain(|key, _| states.contains_key(key));
        self.is_file_broken = false;
        if is_edit {
            self.outbox.hurry();
        }
    }

    pub(super) const fn is_file_broken(&self) -> bool {
        self.is_file_broken
    }

    /// Takes the notifications that a report has raised. Such a report also shows that the store works.
    pub(super) fn note_hosts(&mut self, notifications: Vec<Notification>) {
        for notification in notifications {
            self.has_store_failed = false;
            self.outbox.post(notification);
        }
    }

    /// Keeps the output of an attempt on this host, if that has failed.
    pub(super) fn note_end(&mut self, job: &Job, attempt: AttemptResult) {
        if let AttemptResult::Failed { fence, output } = attempt {
            self.outputs.insert(job.key.clone(), (fence, output));
        }
    }

    /// Takes the result of a poll. After the first sign of an alarm that jobs may share, the other jobs get a poll, too.
    pub(super) fn learn(&mut self, key: &Key, Report { poll, text }: Report, states: &mut JobTable) {
        let Some(state) = states.get_mut(key) else { return };
        let now = host_time();
        self.has_store_failed = false;
        let message = state.poller.learn(poll);
        if poll.is_lost {
            if self.search.as_ref().is_none_or(|search| search.lost.is_empty()) {
                for state in states.values_mut() {
                    state.poller.hurry();
                }
                self.search().end = BootInstant::now().after(SEARCH);
            }
            self.search().lost.insert(key.clone());
        }
        let Some((message, mut text)) = message.zip(text) else {
            self.search.iter_mut().for_each(|search| drop(search.unstarted.remove(key)));
            return;
        };
        let Message::Alarm(alarm) = message else {
            return self.outbox.post(Notification::of_job(key.clone(), message, text));
        };
        if let Some((_, output)) = self.outputs.get(key).filter(|(fence, _)| Some(*fence) == alarm.failure) {
            text.output.clone_from(output);
        }
        text.remedy = self.sender.remedy(key, alarm.reason);
        let notification = Notification::of_job(key.clone(), message, text);
        if !alarm.is_unstarted {
            self.outbox.post(notification);
        } else if !self.outbox.has_alarm_for(key) {
            if self.search.is_none() {
                states.values_mut().filter(|state| state.poller.is_due(now)).for_each(|state| state.poller.hurry());
            }
            self.search().unstarted.insert(key.clone(), notification);
        }
    }

    fn search(&mut self) -> &mut Search {
        let end = BootInstant::now().after(SEARCH);
        self.search.get_or_insert_with(|| Search { lost: BTreeSet::new(), unstarted: BTreeMap::new(), end })
    }

    /// Raises the alarms about lost and unstarted jobs once the search for them is over. No probe must be running.
    pub(super) fn end_search(&mut self, jobs: &Jobs) {
        let Some(Search { lost, unstarted, .. }) = self.search.take_if(|search| search.end.left().is_zero()) else {
            return;
        };
        if !lost.is_empty() {
            let names = messages::names(&lost.iter().cloned().collect::<Vec<_>>());
            log_error!(
                RecordLost,
                "the data of these jobs is gone or older than before, so check whether they have done their work: {names}"
            );
        }
        for keys in by_notifier(jobs.all.iter().filter(|job| lost.contains(&job.key)), false).into_values() {
            let text = self.sender.of_loss(&keys);
            self.outbox.post(Notification::alarm(Subject::Loss, keys, text));
        }
        if unstarted.len() <= MAX_SINGLES {
            return unstarted.into_values().for_each(|notification| self.outbox.post(notification));
        }
        for keys in jobs.by_audience(|job| unstarted.contains_key(&job.key)) {
            if let [key] = &keys[..] {
                self.outbox.post(unstarted[key].clone());
                continue;
            }
            let messages = keys.iter().flat_map(|key| unstarted[key].messages()).copied().collect();
            // The process writes the text, because it may leave out the jobs that another host has told of.
            self.outbox.post(Notification::alarm(Subject::Group(messages), keys, Text::default()));
        }
    }

    /// Raises the alarm about a file that the loop has refused, unless it has refused the last version, too.
    pub(super) fn note_broken_file(&mut self, jobs: &Jobs, refusal: &Refusal) {
        if !mem::replace(&mut self.is_file_broken, true) {
            for keys in by_notifier(jobs.for_alarms().all.iter(), false).into_values() {
                let text = self.sender.of_file(refusal, &keys);
                self.outbox.post(Notification::alarm(Subject::File, keys, text));
            }
        }
    }

    /// Raises the alarm about each long outage that keeps a due job from its work.
    pub(super) fn check_outages(&mut self, jobs: &Jobs, outages: &mut Outages, states: &JobTable) {
        let now = host_time();
        for (kind, outage) in outages.iter_mut().filter(|(_, outage)| now.since(outage.since) >= LONG_OUTAGE) {
            let is_kept_out = |job: &&Job| {
                let state = &states[&job.key];
                state.poller.is_due(now) && (kind.is_of_login() || state.fault.as_ref() == Some(kind))
            };
            for (command, due) in by_notifier(jobs.all.iter().filter(is_kept_out), false) {
                if outage.alarmed.get(command).is_none_or(|at| now.distance(*at) >= REMINDER) {
                    outage.alarmed.insert(command.into(), now);
                    let text = self.sender.of_outage(now.since(outage.since), &outage.message, &due);
                    self.outbox.post(Notification::alarm(Subject::Store(kind.clone()), due, text));
                }
            }
        }
    }

    /// Raises the recoveries for the faults of this host that are over.
    pub(super) fn check_recoveries(&mut self, jobs: &Jobs, outages: &Outages, states: &JobTable) {
        let has_fault = |key: &Key| states.get(key).is_some_and(|state| state.fault.is_some());
        let is_over = |alarm: &mut Notification| match &alarm.subject {
            // Another error may have taken the place of the first one.
            Subject::Store(kind) => !outages.has(kind) && !alarm.keys.iter().any(has_fault),
            _ => !self.is_file_broken,
        };
        for alarm in self.unresolved.extract_if(.., is_over) {
            for keys in by_notifier(jobs.for_alarms().all.iter().filter(|job| alarm.keys.contains(&job.key)), true)
                .into_values()
            {
                let is_file = matches!(alarm.subject, Subject::File);
                let text = if is_file { self.sender.of_mended_file() } else { self.sender.of_ended_outage() };
                self.outbox.post(Notification { subject: alarm.subject.clone(), is_recovery: true, keys, text });
            }
        }
    }

    /// Starts a process for each notification whose delay is over.
    pub(super) fn send(&mut self, jobs: &Jobs, has_prefix: bool, may_log_in: bool) {
        let may_log_in = may_log_in && !self.has_store_failed;
        self.outbox.send(jobs.for_alarms(), SendOptions { sender: &self.sender, has_prefix, may_log_in });
    }

    /// Returns whether a notification is on its way.
    pub(super) fn is_sending(&self) -> bool {
        self.outbox.is_sending()
    }

    /// Logs the notifications that a loop which ends has not sent.
    pub(super) fn log_unsent(&self) {
        for notification in self.outbox.unsent() {
            log_error!(AlarmFailed, "{} was not sent before the end", notification.name());
        }
    }

    /// Takes the results of the processes.
    pub(super) fn listen(&mut self, jobs: &Jobs, states: &mut JobTable, reporter: &mut Reporter) {
        self.outbox.listen(|notification, receipt| {
            if receipt.has_store_failed
                && let Some(state) = states.get_mut(&notification.keys[0])
            {
                // The polls tell when the store works again.
                state.poller.hurry();
                self.has_store_failed = true;
            }
            let Delivery::Sent { at, needless } = &receipt.delivery else { return };
            tell(MessageCode::AlarmSent, &format!("{} is sent", notification.name()));
            if let (Subject::Hosts(notice), Some(at)) = (&notification.subject, at) {
                reporter.note_sent(notice, *at);
            }
            for (index, (key, message)) in notification.keys.iter().zip(notification.messages()).enumerate() {
                if let Some(state) = states.get_mut(key).filter(|_| !needless.contains(&index)) {
                    let sequel = notification.sequel(&jobs.all[state.index]);
                    state.poller.note_sent(*message, sequel, *at, host_time());
                }
            }
            if !notification.is_recovery && matches!(notification.subject, Subject::Store(_) | Subject::File) {
                // A reminder may begin with another job.
                let command = |alarm: &Notification| alarm.receiver(jobs.for_alarms()).map(|(_, command)| command);
                self.unresolved
                    .retain(|old| old.reason() != notification.reason() || command(old) != command(notification));
                self.unresolved.push(notification.clone());
            }
        });
    }
}

// The notifications that have yet to be sent. Each is tried until its command has succeeded.

/// The first delay after a command has failed, and the longest one. The first retry comes before the other hosts try.
const DELAYS: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(3600)];

/// The delay after another host had the lock.
const BUSY_DELAY: Duration = Duration::from_secs(5);

/// How many notifications for single jobs are on their way to one command at once. Each has a connection to the store.
const MAX_PROCESSES: usize = 8;

#[derive(Default)]
pub(super) struct Outbox(Vec<Pending>);

struct Pending {
    notification: Notification,
    has_failed: bool,
    backoff: Backoff,
    not_before: Option<BootInstant>,
    /// The process that sends it, and when that counts as stuck.
    process: Option<(fork::Child, BootInstant)>,
}

impl Pending {
    /// Returns how the try of its process has ended, once it has.
    fn receipt(&mut self) -> Option<Receipt> {
        let (process, deadline) = self.process.as_mut()?;
        Some(process.outcome(*deadline)?.unwrap_or_else(|failure| Receipt {
            delivery: Delivery::Failed(failure.to_string()),
            has_store_failed: failure == fork::NoAnswer::Stuck,
        }))
    }

    fn fail(&mut self, why: &str) {
        self.has_failed = true;
        let delay = messages::span(self.backoff.double(DELAYS, host_time()));
        log_error!(AlarmFailed, "{} has failed: {why}; dlock tries again in {delay}", self.notification.name());
    }

    fn is_ready(&self) -> bool {
        self.process.is_none() && self.backoff.is_over(host_time()) && self.not_before <= Some(BootInstant::now())
    }
}

impl Outbox {
    /// Adds a notification. It takes the place and the delay of an unsent one of its kind about the same job.
    pub(super) fn post(&mut self, notification: Notification) {
        let is_related = |old: &Pending| old.notification.has_subject_of(&notification);
        if !notification.is_recovery {
            // The fault is back, so an unsent recovery would be untrue.
            self.0.retain(|old| !is_related(old) || !old.notification.is_recovery || old.process.is_some());
        }
        match self.0.iter_mut().find(|old| is_related(old) && old.notification.is_recovery == notification.is_recovery)
        {
            Some(old) if old.process.is_some() => {}
            Some(old) => old.notification = notification,
            None => self.0.push(Pending {
                notification,
                has_failed: false,
                backoff: Backoff::default(),
                not_before: None,
                process: None,
            }),
        }
    }

    /// Returns whether an unsent alarm tells that this job is overdue.
    fn has_alarm_for(&self, key: &Key) -> bool {
        let mut all = self.0.iter().map(|pending| &pending.notification);
        all.any(|it| !it.is_recovery && !it.messages().is_empty() && it.keys.contains(key))
    }

    /// Ends the delays after failed commands.
    pub(super) fn hurry(&mut self) {
        self.0.iter_mut().for_each(|pending| pending.backoff = Backoff::default());
    }

    /// Starts a process for each notification whose delay is over. Drops those whose jobs have no command any more.
    pub(super) fn send(&mut self, jobs: &Jobs, options: SendOptions) {
        let on_their_way = self.0.iter().filter(|pending| pending.process.is_some());
        let mut running: Vec<_> = on_their_way.filter_map(|it| Some(it.notification.receiver(jobs)?.1)).collect();
        self.0.retain_mut(|pending| {
            if !pending.is_ready() {
                return true;
            }
            let Some((job, command)) = pending.notification.receiver(jobs) else { return false };
            let is_full = running.iter().filter(|other| **other == command).count() >= MAX_PROCESSES;
            if is_full && matches!(pending.notification.subject, Subject::Job(_)) {
                return true;
            }
            match alarm_process::start(jobs, job, &pending.notification, pending.has_failed, options) {
                Ok(process) => {
                    pending.process = Some((process, BootInstant::now().after(alarm_process::longest_life(jobs))));
                }
                Err(error) => pending.fail(&format!("cannot start a process: {error}")),
            }
            running.push(command);
            true
        });
    }

    /// Returns whether a notification is on its way.
    pub(super) fn is_sending(&self) -> bool {
        self.0.iter().any(|pending| pending.process.is_some())
    }

    pub(super) fn unsent(&self) -> impl Iterator<Item = &Notification> {
        self.0.iter().filter(|pending| pending.process.is_none()).map(|pending| &pending.notification)
    }

    /// Passes the result of each try that has ended to `note`, and kills the processes that are stuck.
    pub(super) fn listen(&mut self, mut note: impl FnMut(&Notification, &Receipt)) {
        let mut failed = Vec::new();
        for mut pending in mem::take(&mut self.0) {
            let Some(receipt) = pending.receipt() else {
                self.0.push(pending);
                continue;
            };
            pending.process = None;
            note(&pending.notification, &receipt);
            match receipt.delivery {
                Delivery::Sent { .. } | Delivery::Needless => continue,
                Delivery::Busy => pending.not_before = Some(BootInstant::now().after(BUSY_DELAY)),
                Delivery::Failed(why) => pending.fail(&why),
            }
            failed.push(pending);
        }
        // The other notifications get their turn first.
        self.0.extend(failed);
    }
}
