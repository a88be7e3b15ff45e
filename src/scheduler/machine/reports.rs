//! Plans the reports of a loop that has `DLOCK_HOSTS` or jobs of its own, and raises the notifications about the other hosts.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use super::protocol::{Action, ChildId, Effects, Task};
use crate::codes::MessageCode;
use crate::exit::Code;
use crate::job::{HostsMessageKind, Shortage, SilentLoop};
use crate::model::{HostReport, HostTime, Key, Timestamp};
use crate::os::clock::BootInstant;
use crate::output::Level;
use crate::scheduler::alarm_text::{self, Text};
use crate::scheduler::fault::Fault;
use crate::scheduler::jobs::{Job, Jobs};
use crate::scheduler::notification::{HostsNotice, Incident, IncidentKind, Notification, Subject};
use crate::scheduler::report_process::{Census, ReportAnswer, ReportTask, audiences};

/// The time after a report for which the store was unreachable.
const RETRY: Duration = Duration::from_secs(30);

/// For how much longer than `--store-timeout` a process may run.
const MAX_LIFE: Duration = Duration::from_secs(60);

/// How long the end of a loop waits for the removal of its entry.
const TIME_TO_LEAVE: Duration = Duration::from_secs(5);

/// How many jobs of its own a report names. The record of a group has many reports.
const MAX_OWN_JOBS: usize = 64;

/// How the loop stands.
#[derive(Clone, Copy)]
pub(super) struct Condition {
    pub(super) is_broken: bool,
    pub(super) is_ending: bool,
}

pub(super) struct Reports {
    /// The task of the last report that was tried.
    task: ReportTask,
    /// The report for the present file, in a loop that is neither broken nor ending.
    wanted: Option<HostReport>,
    /// When in each interval this loop reports.
    offset: Duration,
    /// The process of that report, and when it counts as stuck.
    process: Option<(ChildId, BootInstant)>,
    began: HostTime,
    next: HostTime,
    /// Since when the reports have failed, and whether the log has that.
    failing_since: Option<HostTime>,
    has_logged: bool,
    leave_by: Option<BootInstant>,
}

impl Reports {
    /// Returns the reports of a loop that starts now.
    pub(super) fn new(jobs: &Jobs, effects: &mut Effects) -> Self {
        let now = effects.now.wall;
        let task =
            ReportTask { since: now.reading(), report: None, joined: BTreeSet::new(), shortage: Shortage::default() };
        let mut reports = Self {
            task,
            wanted: None,
            offset: effects.jitter(HostReport::INTERVAL),
            process: None,
            began: now,
            next: now,
            failing_since: None,
            has_logged: false,
            leave_by: None,
        };
        reports.load(jobs);
        reports
    }

    /// Follows a new version of the file.
    pub(super) fn load(&mut self, jobs: &Jobs) {
        let mut own_jobs: Vec<u32> = jobs.all.iter().filter_map(Job::checksum_in_report).collect();
        own_jobs.sort_unstable();
        own_jobs.truncate(MAX_OWN_JOBS);
        let line = jobs.hosts.as_ref();
        self.wanted = (line.is_some() || !own_jobs.is_empty()).then(|| HostReport {
            group: line
                .map_or_else(|| Key::parse(HostReport::NO_GROUP).expect("it is a key"), |line| line.group.clone()),
            minimum: line.map_or(0, |line| line.minimum),
            version: env!("CARGO_PKG_VERSION").into(),
            since: self.task.since,
            checksum: line.map_or(0, |line| line.checksum),
            is_broken: false,
            is_ending: false,
            own_jobs,
            unknown: serde_json::Map::new(),
        });
    }

    /// Starts a report if it is time for one, or if its text has changed.
    pub(super) fn report(&mut self, jobs: &Jobs, Condition { is_broken, is_ending }: Condition, effects: &mut Effects) {
        let report = self.wanted.clone().map(|report| HostReport { is_broken, is_ending, ..report });
        // A clock that is set back must not delay the report.
        let is_due = !self.task.joined.is_empty() && !(self.began..self.next).contains(&effects.now.wall);
        if is_due || report != self.task.report {
            self.start(jobs, report, effects);
        }
    }

    pub(super) const fn is_leaving(&self) -> bool {
        self.leave_by.is_some()
    }

    /// Removes the entry of a loop that is about to end. Returns until when the loop has to wait for that.
    pub(super) fn leave(&mut self, jobs: &Jobs, may_log_in: bool, effects: &mut Effects) -> Option<BootInstant> {
        let now = effects.now.boot;
        let deadline = *self.leave_by.get_or_insert(now.after(TIME_TO_LEAVE));
        if may_log_in && self.task.report.is_some() {
            self.start(jobs, None, effects);
        }
        if let Some((process, _)) = self.process {
            if now < deadline {
                return Some(deadline);
            }
            effects.push(Action::Kill(process));
        }
        if let Some(group) = self.task.joined.first().filter(|_| !self.has_logged) {
            let message = match group.as_str() {
                HostReport::NO_GROUP => {
                    "cannot tell the store of this end in time; another host may take this one for dead".into()
                }
                group => format!("cannot remove this host from '{group}' in time; 'dlock hosts' may show it as silent"),
            };
            effects.tell(Level::Warn, MessageCode::NotReported, message);
        }
        None
    }

    fn start(&mut self, jobs: &Jobs, report: Option<HostReport>, effects: &mut Effects) {
        if self.process.is_some() {
            return;
        }
        let group = |report: &Option<HostReport>| report.as_ref().map(|report| report.group.clone());
        if group(&report) != group(&self.task.report) {
            self.task.shortage = Shortage::default();
        }
        self.task.joined.extend(group(&report));
        self.task.report = report;
        self.began = effects.now.wall;
        self.next = self.began.next_step(HostReport::INTERVAL, self.offset);
        let life = jobs.settings.store_timeout.value.saturating_add(MAX_LIFE);
        self.process = Some((effects.start(Task::Report(self.task.clone())), effects.now.boot.after(life)));
    }

    /// Gives up a process that is stuck.
    pub(super) fn expire(&mut self, effects: &mut Effects) {
        if let Some((process, _)) = self.process.take_if(|(_, deadline)| *deadline <= effects.now.boot) {
            effects.push(Action::Kill(process));
            self.fail(&Fault::new(Code::Unreachable, "its process was stuck".into()), effects);
        }
    }

    /// Takes the answer of a `child`, if that is the process. Returns the notifications that follow from it.
    pub(super) fn hear(
        &mut self,
        child: ChildId,
        answer: ReportAnswer,
        jobs: &Jobs,
        effects: &mut Effects,
    ) -> Vec<Notification> {
        if self.process.take_if(|(process, _)| *process == child).is_none() {
            return Vec::new();
        }
        match answer {
            Ok(census) => {
                self.failing_since = None;
                self.has_logged = false;
                let ReportTask { report, joined, .. } = &mut self.task;
                joined.retain(|group| report.as_ref().is_some_and(|report| report.group == *group));
                census.map_or_default(|census| self.learn(jobs, &census, effects.now.wall))
            }
            Err(fault) => {
                self.fail(&fault, effects);
                Vec::new()
            }
        }
    }

    fn learn(
        &mut self,
        jobs: &Jobs,
        Census { count, now, sent, silent }: &Census,
        wall: HostTime,
    ) -> Vec<Notification> {
        let ReportTask { joined, shortage, .. } = &mut self.task;
        shortage.learn(*count);
        let mut notifications = Vec::new();
        let Some(group) = joined.first() else { return notifications };
        for (lock, keys) in audiences(jobs, group) {
            let message = shortage.message(&lock, sent.get(&lock).copied().unwrap_or_default());
            let is_news =
                |other: &&SilentLoop| shortage.witness(&lock).is_some_and(|witness| other.needs_alarm(witness));
            notifications
                .extend(silent.iter().filter(is_news).filter_map(|other| of_silence(other, &lock, &keys, jobs)));
            let Some(message) = message else { continue };
            let subject = Subject::Hosts(HostsNotice { group: group.clone(), lock: lock.clone(), message });
            let is_recovery = message.kind == HostsMessageKind::Recovery;
            // The process writes the text, from the hosts that it finds.
            let notification = Notification { subject, is_recovery, keys, text: Text::default() };
            if notification.receiver(jobs).is_some() {
                notifications.push(notification);
            } else {
                // The alarm ends without a recovery command, too. The next report stores that.
                shortage.note_sent(&lock, message.sent(*now), *now);
            }
        }
        if let Some(span) = shortage.next_change() {
            self.next = self.next.min(wall.after(span));
        }
        notifications
    }

    /// Logs the first refusal. An outage is logged only once it has cost the entry, because the probes tell of it.
    fn fail(&mut self, fault: &Fault, effects: &mut Effects) {
        let now = effects.now.wall;
        self.task.shortage.interrupt();
        if fault.kind.is_passing() {
            self.next = self.next.min(now.after(RETRY));
        }
        let since = *self.failing_since.get_or_insert(now);
        let matters = !fault.kind.is_passing() || now.since(since) >= HostReport::TTL;
        if matters && self.leave_by.is_none() && !mem::replace(&mut self.has_logged, true) {
            let has_group = self.wanted.as_ref().is_none_or(|report| report.minimum > 0);
            let message = format!(
                "cannot report this host for {}: {}; the jobs do not depend on that report, and dlock keeps trying",
                if has_group { "DLOCK_HOSTS" } else { "its jobs with %H" },
                fault.message
            );
            effects.log(Level::Warn, MessageCode::NotReported, message);
        }
    }

    /// Notes that the loop does not report, because the store has refused its last login.
    pub(super) fn note_refused_login(&mut self, effects: &mut Effects) {
        if self.wanted.is_some() {
            self.fail(&Fault::new(Code::Refused, "the store has refused the login".into()), effects);
        }
    }

    /// Remembers a message that this loop has sent `at` a moment of the store.
    pub(super) fn note_sent(&mut self, HostsNotice { group, lock, message }: &HostsNotice, at: Timestamp) {
        if self.task.report.as_ref().is_some_and(|report| report.group == *group) {
            self.task.shortage.note_sent(lock, message.sent(at), at);
        }
    }
}

/// Returns the alarm about a silent loop for the alarm command with this `lock`, if that loop had one of its `keys`.
fn of_silence(silent: &SilentLoop, lock: &Key, keys: &[Key], jobs: &Jobs) -> Option<Notification> {
    let had =
        |job: &&Job| job.checksum_in_report().is_some_and(|it| silent.jobs.contains(&it)) && keys.contains(&job.key);
    let on_its_host =
        |job: &Job| Some((job.key.clone(), Key::parse(&job.per_host.as_ref()?.replace("%H", &silent.host)).ok()?));
    let (own, names): (Vec<Key>, Vec<Key>) = jobs.all.iter().filter(had).filter_map(on_its_host).unzip();
    let incident = Incident {
        lock: Key::of_alarm(format!("{lock}\n{}\n{}", silent.host, silent.started.micros()).as_bytes()),
        since: silent.last_report,
        kind: IncidentKind::Silence(silent.host.clone()),
    };
    let text = alarm_text::of_silence(silent, &names);
    (!own.is_empty()).then(|| Notification::alarm(Subject::Incident(incident), own, text))
}
