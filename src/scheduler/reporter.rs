//! Plans the reports of a loop whose crontab has `DLOCK_HOSTS`, and raises the notifications about its group.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::fd::BorrowedFd;
use std::time::Duration;
use std::{io, mem};

use serde::{Deserialize, Serialize};

use super::alarm_text::Text;
use super::fork::{self, Parent};
use super::jobs::{Jobs, by_notifier};
use super::notification::{HostsNotice, Notification, Subject};
use super::outage::Fault;
use crate::codes::{MessageCode, log_warn};
use crate::connect::retry;
use crate::exit::{Code, ExitError};
use crate::holder::{REQUEST_TIMEOUT, host_time};
use crate::job::{Headcount, HostGroup, HostsMessageKind, Sent, Shortage};
use crate::model::{
    AcquireRequest, CommandExit, Decision, Holder, HostReport, HostTime, Key, LeaseId, Mode, OwnerInfo, Record,
    Renewed, Timestamp, WaitMode,
};
use crate::os::clock::{BootInstant, jitter};
use crate::output::{self, Level};
use crate::run::lease::acquire::{hidden_request, new_id};
use crate::store::{Cx, Edit, Store, StoreError};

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
        match start_process(Task { jobs, since: *since, report: self.report.as_ref(), joined, shortage }) {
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
        for (lock, keys) in audiences(jobs, group) {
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

// A child of the loop that keeps the loop's entry on the key of its group, and counts the hosts there.
//
// It finds the loop's entries in the record. So it also mends what an earlier process has left half done.

/// What the loop wants.
#[derive(Clone, Copy)]
pub(super) struct Task<'a> {
    pub(super) jobs: &'a Jobs,
    /// The start of the loop. Together with its process id, that tells its entries from all others.
    pub(super) since: Timestamp,
    /// This is `None` if the loop belongs to no group any more.
    pub(super) report: Option<&'a HostReport>,
    /// The groups in which the loop may have an entry.
    pub(super) joined: &'a BTreeSet<Key>,
    pub(super) shortage: &'a Shortage,
}

/// What a report has found.
#[derive(Serialize, Deserialize)]
pub(super) struct Census {
    pub(super) count: Headcount,
    pub(super) now: Timestamp,
    /// The stored messages for each lock of an alarm command that has any.
    pub(super) sent: BTreeMap<Key, Sent>,
}

/// The only message of the process.
pub(super) type Answer = Result<Option<Census>, Fault>;

struct Reporting<'a> {
    task: Task<'a>,
    store: &'a dyn Store,
    pid: u32,
}

/// Forks the process.
fn start_process(task: Task) -> io::Result<fork::Child> {
    let pid = std::process::id();
    fork::start(c"lock-report", |parent| {
        Parent::share_fate();
        log::set_max_level(log::LevelFilter::Error);
        let answer = fork::with_store(&task.jobs.settings, |store| Reporting { task, store, pid }.perform());
        let answer: Answer = answer.map_err(|error| Fault::of(&error));
        parent.send(&answer);
    })
}

/// Returns the jobs of each alarm command, by its lock for the alarms about a `group`. The record of that lock has their marks.
fn audiences(jobs: &Jobs, group: &Key) -> BTreeMap<Key, Vec<Key>> {
    let commands = by_notifier(jobs.all.iter(), false);
    // The only command needs no name. So it may be edited, and differ from host to host.
    let is_single = commands.len() == 1;
    let lock = |command: &OsStr| {
        let name = if is_single { &[] } else { command.as_encoded_bytes() };
        Key::of_alarm(&[group.as_str().as_bytes(), b"\n", name].concat())
    };
    commands.into_iter().map(|(command, keys)| (lock(command), keys)).collect()
}

impl Reporting<'_> {
    fn perform(&self) -> Result<Option<Census>, ExitError> {
        let census = self.task.report.map(|report| self.report(report)).transpose()?;
        for group in self.task.joined.iter().filter(|group| self.task.report.is_none_or(|it| it.group != **group)) {
            let (record, _) = self.read(Key::of_hosts(group))?;
            self.remove_entries(&record, None)?;
        }
        Ok(census)
    }

    /// Renews the entry of the loop, or replaces it if the `report` has changed.
    fn report(&self, report: &HostReport) -> Result<Census, ExitError> {
        let key = Key::of_hosts(&report.group);
        let (record, _) = self.read(key.clone())?;
        let had_entry = self.entries(&record).next().is_some();
        let mut lease = None;
        if let Some(same) = self.entries(&record).find(|entry| entry.info.host_report.as_deref() == Some(report)) {
            let renewed =
                self.retry(|| self.store.renew(Cx::within(REQUEST_TIMEOUT), &key, same.lease, HostReport::TTL))?;
            lease = matches!(renewed.result, Renewed::Until(_)).then_some(same.lease);
        }
        let lease = lease.map_or_else(|| self.add_entry(&key, report), Ok)?;
        self.remove_entries(&record, Some(lease))?;

        let (record, now) = self.read(key)?;
        let gone = || ExitError::new(Code::Unreachable, "the store has lost the entry at once");
        let count = self.task.shortage.count(&HostGroup::of(&record, now).ok_or_else(gone)?, had_entry);
        Ok(Census { count, now, sent: self.exchange_marks(&report.group)? })
    }

    fn entries<'r>(&self, record: &'r Record) -> impl Iterator<Item = &'r Holder> {
        let is_own = |info: &OwnerInfo| {
            info.pid == self.pid && info.host_report.as_ref().is_some_and(|report| report.since == self.task.since)
        };
        record.holders.iter().filter(move |holder| is_own(&holder.info))
    }

    fn add_entry(&self, key: &Key, report: &HostReport) -> Result<LeaseId, ExitError> {
        let request = hidden_request(new_id()?, HostReport::TTL, WaitMode::None);
        let info = OwnerInfo { pid: self.pid, host_report: Some(Box::new(report.clone())), ..request.info };
        let request = AcquireRequest { mode: Mode::Shared, info, ..request };
        match self.retry(|| self.store.acquire(Cx::within(REQUEST_TIMEOUT), key, &request))? {
            Decision::Granted { .. } => Ok(request.lease),
            _ => Err(ExitError::new(Code::Busy, format!("the key '{key}' is taken; see 'dlock status {key}'"))),
        }
    }

    /// Removes the entries of the loop, except one that is `kept`.
    fn remove_entries(&self, record: &Record, kept: Option<LeaseId>) -> Result<(), ExitError> {
        // A release without an exit would leave no event, and a group without hosts would vanish.
        let exit = CommandExit { exit: Some(0), ..CommandExit::default() };
        for entry in self.entries(record).filter(|entry| Some(entry.lease) != kept) {
            self.retry(|| self.store.release(Cx::within(REQUEST_TIMEOUT), &record.key, entry.lease, Some(&exit)))?;
        }
        Ok(())
    }

    /// Returns the stored messages for each alarm command, and stores those that only the loop knows.
    fn exchange_marks(&self, group: &Key) -> Result<BTreeMap<Key, Sent>, ExitError> {
        let keys: Vec<Key> = audiences(self.task.jobs, group).into_keys().collect();
        let mut all = BTreeMap::new();
        if keys.is_empty() {
            return Ok(all);
        }
        let (records, clocks) = self.retry(|| fork::read_records(self.store, &keys))?;
        // Without its marks, an alarm may come twice. That does less harm than none.
        for record in records.iter().flatten() {
            for mark in self.task.shortage.known(&record.key).marks().filter(|mark| !record.has_reached(mark)) {
                let _ = self.store.edit(Cx::within(REQUEST_TIMEOUT), &record.key, &Edit::mark(mark));
            }
            if !record.marks.is_empty() {
                all.insert(record.key.clone(), Shortage::stored(record, clocks.store));
            }
        }
        Ok(all)
    }

    fn read(&self, key: Key) -> Result<(Record, Timestamp), ExitError> {
        let keys = [key];
        let (mut records, clocks) = self.retry(|| fork::read_records(self.store, &keys))?;
        Ok((records.remove(0)?, clocks.store))
    }

    fn retry<T>(&self, work: impl FnMut() -> Result<T, StoreError>) -> Result<T, ExitError> {
        Ok(retry(&self.task.jobs.settings, self.store, work)?)
    }
}
