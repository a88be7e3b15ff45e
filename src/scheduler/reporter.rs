//! Plans the reports of a loop whose crontab has `DLOCK_HOSTS`, and raises the notifications about its group.

use std::collections::BTreeSet;
use std::mem;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use super::alarm_text::Text;
use super::fork;
use super::jobs::Jobs;
use super::notification::{HostsNotice, Notification, Subject};
use super::outage::Fault;
use super::report_process::{self, Answer, Census, Task};
use crate::codes::{MessageCode, log_warn};
use crate::exit::{Code, ExitError};
use crate::holder::host_time;
use crate::job::{HostsMessageKind, Shortage};
use crate::model::{HostReport, HostTime, Key, Timestamp};
use crate::os::clock::{BootInstant, jitter};
use crate::output::{self, Level};

/// The time after a report for which the store was unreachable.
const RETRY: Duration = Duration::from_secs(30);

/// For how much longer than `--store-timeout` a process may run.
const MAX_LIFE: Duration = Duration::from_secs(60);

/// How long the end of a loop waits for the removal of its entry.
const TIME_TO_LEAVE: Duration = Duration::from_secs(2);

/// How the loop stands.
#[derive(Clone, Copy)]
pub(super) struct Condition {
    pub(super) is_broken: bool,
    pub(super) is_ending: bool,
}

pub(super) struct Reporter {
    since: Timestamp,
    /// When in each interval this loop reports.
    offset: Duration,
    /// The last report that was tried, and the groups in which the loop may have an entry.
    report: Option<HostReport>,
    joined: BTreeSet<Key>,
    /// The process of that report, and when it counts as stuck.
    process: Option<(fork::Child, BootInstant)>,
    began: HostTime,
    next: HostTime,
    /// Since when the reports have failed, and whether the log has that.
    failing_since: Option<HostTime>,
    has_logged: bool,
    leave_by: Option<BootInstant>,
    shortage: Shortage,
}

impl Reporter {
    /// Returns the reporter of a loop that starts `now`.
    pub(super) fn new(now: HostTime) -> Self {
        Self {
            since: now.reading(),
            offset: jitter(HostReport::INTERVAL),
            report: None,
            joined: BTreeSet::new(),
            process: None,
            began: now,
            next: now,
            failing_since: None,
            has_logged: false,
            leave_by: None,
            shortage: Shortage::default(),
        }
    }

    pub(super) fn channel(&self) -> Option<BorrowedFd<'_>> {
        self.process.as_ref()?.0.channel()
    }

    /// Starts a report if it is time for one, or if its text has changed.
    pub(super) fn report(&mut self, jobs: &Jobs, Condition { is_broken, is_ending }: Condition) {
        let report = jobs.hosts.as_ref().map(|line| HostReport {
            group: line.group.clone(),
            minimum: line.minimum,
            version: env!("CARGO_PKG_VERSION").into(),
            since: self.since,
            checksum: line.checksum,
            is_broken,
            is_ending,
            unknown: serde_json::Map::new(),
        });
        let now = host_time();
        // A clock that is set back must not delay the report.
        let is_due = !self.joined.is_empty() && !(self.began..self.next).contains(&now);
        if is_due || report != self.report {
            self.start(jobs, report);
        }
    }

    /// Removes the entry of a loop that is about to end. Returns until when the loop has to wait for that.
    pub(super) fn leave(&mut self, jobs: &Jobs, may_log_in: bool) -> Option<BootInstant> {
        let deadline = *self.leave_by.get_or_insert_with(|| BootInstant::now().after(TIME_TO_LEAVE));
        if may_log_in && self.report.is_some() {
            self.start(jobs, None);
        }
        if self.process.is_some() && !deadline.left().is_zero() {
            return Some(deadline);
        }
        self.process.iter_mut().for_each(|(process, _)| process.kill());
        if let Some(group) = self.joined.first()
            && !self.has_logged
        {
            log_warn!(
                NotReported,
                "cannot remove this host from '{group}' in time; 'dlock hosts' may show it as silent"
            );
        }
        None
    }

    fn start(&mut self, jobs: &Jobs, report: Option<HostReport>) {
        if self.process.is_some() {
            return;
        }
        let group = |report: &Option<HostReport>| report.as_ref().map(|report| report.group.clone());
        if group(&report) != group(&self.report) {
            self.shortage = Shortage::default();
        }
        self.joined.extend(group(&report));
        self.report = report;
        self.began = host_time();
        self.next = self.began.next_step(HostReport::INTERVAL, self.offset);
        let Self { since, joined, shortage, .. } = &*self;
        match report_process::start(Task { jobs, since: *since, report: self.report.as_ref(), joined, shortage }) {
            Ok(process) => {
                let life = jobs.settings.store_timeout.value.saturating_add(MAX_LIFE);
                self.process = Some((process, BootInstant::now().after(life)));
            }
            Err(error) => self.fail(&Fault::of(&ExitError::os("cannot start a process", &error))),
        }
    }

    /// Takes the answer of the process, and returns the notifications that follow from it.
    pub(super) fn listen(&mut self, jobs: &Jobs) -> Vec<Notification> {
        match self.answer() {
            Some(Ok(census)) => {
                self.failing_since = None;
                self.has_logged = false;
                self.joined.retain(|group| self.report.as_ref().is_some_and(|report| report.group == *group));
                return census.map_or_default(|census| self.learn(jobs, &census));
            }
            Some(Err(fault)) => self.fail(&fault),
            None => {}
        }
        Vec::new()
    }

    fn answer(&mut self) -> Option<Answer> {
        let (process, deadline) = self.process.as_mut()?;
        let answer = process.outcome(*deadline)?;
        self.process = None;
        Some(answer.unwrap_or_else(|why| Err(Fault::new(Code::Unreachable, why.to_string()))))
    }

    fn learn(&mut self, jobs: &Jobs, Census { count, now, sent }: &Census) -> Vec<Notification> {
        self.shortage.learn(*count);
        let mut notifications = Vec::new();
        let Some(group) = self.joined.first() else { return notifications };
        for (lock, keys) in report_process::audiences(jobs, group) {
            let stored = sent.get(&lock).copied().unwrap_or_default();
            let Some(message) = self.shortage.message(&lock, stored) else { continue };
            let subject = Subject::Hosts(HostsNotice { group: group.clone(), lock: lock.clone(), message });
            let is_recovery = message.kind == HostsMessageKind::Recovery;
            // The process writes the text, from the hosts that it finds.
            let notification = Notification { subject, is_recovery, keys, text: Text::default() };
            if notification.receiver(jobs).is_some() {
                notifications.push(notification);
            } else {
                // The alarm ends without a recovery command, too. The next report stores that.
                self.shortage.note_sent(&lock, message.sent(*now), *now);
            }
        }
        if let Some(span) = self.shortage.next_change() {
            self.next = self.next.min(host_time().after(span));
        }
        notifications
    }

    /// Logs the first refusal. An outage is logged only once it has cost the entry, because the probes tell of it.
    fn fail(&mut self, fault: &Fault) {
        let now = host_time();
        self.shortage.interrupt();
        let is_passing = fault.kind.is(Code::Unreachable) || fault.kind.is(Code::Os);
        if is_passing {
            self.next = self.next.min(now.after(RETRY));
        }
        let since = *self.failing_since.get_or_insert(now);
        let matters = !is_passing || now.since(since) >= HostReport::TTL;
        if matters && self.leave_by.is_none() && !mem::replace(&mut self.has_logged, true) {
            let message = format!(
                "cannot report this host for DLOCK_HOSTS: {}; the jobs do not depend on that report, and dlock keeps trying",
                fault.message
            );
            output::print_always(Level::Warn, MessageCode::NotReported, &message);
        }
    }

    /// Notes that the loop does not report, because the store has refused its last login.
    pub(super) fn note_refused_login(&mut self, jobs: &Jobs) {
        if jobs.hosts.is_some() {
            self.fail(&Fault::new(Code::Refused, "the store has refused the login".into()));
        }
    }

    /// Remembers a message that this loop has sent `at` a moment of the store.
    pub(super) fn note_sent(&mut self, HostsNotice { group, lock, message }: &HostsNotice, at: Timestamp) {
        if self.report.as_ref().is_some_and(|report| report.group == *group) {
            self.shortage.note_sent(lock, message.sent(at), at);
        }
    }
}
