//! Raises the alarms and the recoveries of the loop, from its polls and from its own errors.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use super::outages::Outages;
use super::outbox::Outbox;
use super::progress::JobTable;
use super::protocol::{ChildId, Effects};
use super::reports::Reports;
use crate::codes::MessageCode;
use crate::job::{Message, Poll};
use crate::model::{Fence, HostTime, Key, Timestamp};
use crate::os::clock::BootInstant;
use crate::output::Level;
use crate::scheduler::alarm_process::{Delivery, Receipt};
use crate::scheduler::alarm_text::{Sender, Text};
use crate::scheduler::jobs::{Job, Jobs, by_notifier};
use crate::scheduler::moment::Moment;
use crate::scheduler::notification::{Incident, IncidentKind, Notification, Subject};
use crate::scheduler::reload::Refusal;
use crate::view::messages;

/// How long the store may fail before that is an alarm.
const LONG_OUTAGE: Duration = Duration::from_mins(5);

/// When that alarm is repeated. A store may refuse some keys for good, and further jobs may join them.
const REMINDER: Duration = Duration::from_hours(24);

/// How long the loop looks for further lost or unstarted jobs, so that one alarm has them all.
const SEARCH: Duration = Duration::from_secs(3);

/// By how much a probe that still reads can prolong that search.
const MAX_EXTENSION: Duration = Duration::from_secs(30);

/// How many unstarted jobs get alarms of their own.
const MAX_SINGLES: usize = 3;

/// The alarms of all jobs that have one.
pub(super) struct Alarms {
    sender: Sender,
    pub(super) outbox: Outbox,
    /// The end of the output of each job's last failed attempt on this host.
    outputs: BTreeMap<Key, (Fence, String)>,
    search: Option<Search>,
    /// The beginning of the last incident that has got an alarm, by its lock.
    incidents: BTreeMap<Key, Timestamp>,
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
            incidents: BTreeMap::new(),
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
            self.post(notification);
        }
    }

    /// Adds a notification, unless it is about an incident that has had one.
    fn post(&mut self, notification: Notification) {
        if let Subject::Incident(Incident { lock, since, .. }) = &notification.subject
            && self.incidents.insert(lock.clone(), *since) == Some(*since)
        {
            return;
        }
        self.outbox.post(notification);
    }

    /// Keeps the output of an attempt that has failed on this host.
    pub(super) fn note_failure(&mut self, key: &Key, fence: Fence, output: String) {
        self.outputs.insert(key.clone(), (fence, output));
    }

    /// Takes the result of a poll. After the first sign of an alarm that jobs may share, the other jobs get a poll, too.
    pub(super) fn learn(&mut self, job: &Job, poll: &Poll, text: Option<Text>, states: &mut JobTable, now: Moment) {
        let key = &job.key;
        let Some(state) = states.get_mut(key) else { return };
        self.has_store_failed = false;
        let message = state.poller.learn(*poll);
        if let Some((since, command)) = poll.conflict_since.zip(job.notifier(false)) {
            // Each crontab may have its own readers.
            let lock = Key::of_alarm(&[key.as_str().as_bytes(), b"\n\n", command.as_encoded_bytes()].concat());
            let subject = Subject::Incident(Incident { lock, since, kind: IncidentKind::Conflict });
            self.post(Notification::alarm(subject, vec![key.clone()], self.sender.of_conflict(job, since)));
        }
        if poll.is_lost {
            if self.search.as_ref().is_none_or(|search| search.lost.is_empty()) {
                for state in states.values_mut() {
                    state.poller.hurry();
                }
                self.search(now.boot).end = now.boot.after(SEARCH);
            }
            self.search(now.boot).lost.insert(key.clone());
        }
        let Some((message, mut text)) = message.zip(text) else { return };
        let Message::Alarm(alarm) = message else {
            return self.outbox.post(Notification::of_job(key.clone(), message, text));
        };
        if let Some((_, output)) = self.outputs.get(key).filter(|(fence, _)| Some(*fence) == alarm.failure) {
            text.output.clone_from(output);
        }
        text.remedy = self.sender.remedy(key, alarm);
        let notification = Notification::of_job(key.clone(), message, text);
        if !alarm.is_unstarted {
            self.outbox.post(notification);
        } else if !self.outbox.has_alarm_for(key) {
            if self.search.is_none() {
                states
                    .values_mut()
                    .filter(|state| state.poller.is_due(now.wall))
                    .for_each(|state| state.poller.hurry());
            }
            self.search(now.boot).unstarted.insert(key.clone(), notification);
        }
    }

    fn search(&mut self, now: BootInstant) -> &mut Search {
        let end = now.after(SEARCH);
        self.search.get_or_insert_with(|| Search { lost: BTreeSet::new(), unstarted: BTreeMap::new(), end })
    }

    pub(super) const fn is_searching(&self) -> bool {
        self.search.is_some()
    }

    /// Raises the alarms about lost and unstarted jobs once the search for them is over. It waits a while for a probe that `is_reading`.
    pub(super) fn end_search(&mut self, jobs: &Jobs, is_reading: bool, effects: &mut Effects) {
        let extension = if is_reading { MAX_EXTENSION } else { Duration::ZERO };
        let is_over = |search: &mut Search| search.end.after(extension) <= effects.now.boot;
        let Some(Search { lost, unstarted, .. }) = self.search.take_if(is_over) else { return };
        if !lost.is_empty() {
            let names = messages::names(&lost.iter().cloned().collect::<Vec<_>>());
            let message = format!(
                "the data of these jobs is gone or older than before, so check whether they have done their work: {names}"
            );
            effects.log(Level::Error, MessageCode::RecordLost, message);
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
    pub(super) fn check_outages(&mut self, jobs: &Jobs, outages: &mut Outages, states: &JobTable, now: HostTime) {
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
    pub(super) fn send(&mut self, jobs: &Jobs, may_log_in: bool, effects: &mut Effects) {
        self.outbox.send(jobs.for_alarms(), may_log_in && !self.has_store_failed, effects);
    }

    /// Takes the result of a `child`, if that has tried to send a notification.
    pub(super) fn hear(
        &mut self,
        child: ChildId,
        receipt: &Receipt,
        jobs: &Jobs,
        states: &mut JobTable,
        reports: &mut Reports,
        effects: &mut Effects,
    ) {
        let Some(notification) = self.outbox.settle(child, &receipt.delivery, effects) else { return };
        if receipt.has_store_failed
            && let Some(state) = states.get_mut(&notification.keys[0])
        {
            // The polls tell when the store works again.
            state.poller.hurry();
            self.has_store_failed = true;
        }
        let Delivery::Sent { at, needless } = &receipt.delivery else { return };
        effects.tell(Level::Info, MessageCode::AlarmSent, format!("{} is sent", notification.name()));
        if let (Subject::Hosts(notice), Some(at)) = (&notification.subject, at) {
            reports.note_sent(notice, *at);
        }
        for (index, (key, message)) in notification.keys.iter().zip(notification.messages()).enumerate() {
            if let Some(state) = states.get_mut(key).filter(|_| !needless.contains(&index)) {
                let sequel = notification.sequel(&jobs.all[state.index]);
                state.poller.note_sent(*message, sequel, *at, effects.now.wall);
            }
        }
        if !notification.is_recovery && matches!(notification.subject, Subject::Store(_) | Subject::File) {
            // A reminder may begin with another job.
            let command = |alarm: &Notification| alarm.receiver(jobs.for_alarms()).map(|(_, command)| command);
            self.unresolved
                .retain(|old| old.reason() != notification.reason() || command(old) != command(&notification));
            self.unresolved.push(notification);
        }
    }
}
