//! A child of the loop that keeps the loop's entry on the key of its group, and counts the hosts there.
//!
//! It finds the loop's entries in the record. So it also mends what an earlier process has left half done.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;

use serde::{Deserialize, Serialize};

use super::fault::Fault;
use super::fork::{self, Parent};
use super::jobs::{Jobs, by_notifier};
use crate::connect::retry;
use crate::exit::{Code, ExitError};
use crate::holder::REQUEST_TIMEOUT;
use crate::job::{Headcount, HostGroup, Sent, Shortage, SilentLoop};
use crate::model::{
    AcquireRequest, CommandExit, Decision, Holder, HostReport, Key, LeaseId, Mode, OwnerInfo, Record, Renewed,
    Timestamp, WaitMode,
};
use crate::run::lease::acquire::{hidden_request, new_id};
use crate::store::{Cx, Edit, Store, StoreError};

/// How many silent loops fit into one message. The last ones to fall silent count.
const MAX_SILENT: usize = 32;

/// What the loop wants.
#[derive(Clone)]
pub(super) struct ReportTask {
    /// The start of the loop. Together with its process id, that tells its entries from all others.
    pub(super) since: Timestamp,
    /// This is `None` if the loop belongs to no group any more.
    pub(super) report: Option<HostReport>,
    /// The groups in which the loop may have an entry.
    pub(super) joined: BTreeSet<Key>,
    pub(super) shortage: Shortage,
}

/// What a report has found.
#[derive(Serialize, Deserialize)]
pub(super) struct Census {
    pub(super) count: Headcount,
    pub(super) now: Timestamp,
    /// The stored messages for each lock of an alarm command that has any.
    pub(super) sent: BTreeMap<Key, Sent>,
    pub(super) silent: Vec<SilentLoop>,
}

/// The only message of the process.
pub(super) type ReportAnswer = Result<Option<Census>, Fault>;

struct Reporting<'a> {
    jobs: &'a Jobs,
    task: &'a ReportTask,
    store: &'a dyn Store,
    pid: u32,
}

/// Forks the process.
pub(super) fn start(jobs: &Jobs, task: &ReportTask) -> io::Result<fork::Child> {
    let pid = std::process::id();
    fork::start(c"lock-report", |parent| {
        Parent::share_fate();
        log::set_max_level(log::LevelFilter::Error);
        let answer = fork::with_store(&jobs.settings, |store| Reporting { jobs, task, store, pid }.perform());
        let answer: ReportAnswer = answer.map_err(|error| Fault::of(&error));
        parent.send(&answer);
    })
}

/// Returns the jobs of each alarm command, by its lock for the alarms about a `group`. The record of that lock has their marks.
pub(super) fn audiences(jobs: &Jobs, group: &Key) -> BTreeMap<Key, Vec<Key>> {
    let commands = by_notifier(jobs.all.iter(), false);
    // The only command needs no name. So it may be edited, and differ from host to host. But all crontabs share `NO_GROUP`.
    let is_single = commands.len() == 1 && group.as_str() != HostReport::NO_GROUP;
    let lock = |command: &OsStr| {
        let name = if is_single { &[] } else { command.as_encoded_bytes() };
        Key::of_alarm(&[group.as_str().as_bytes(), b"\n", name].concat())
    };
    commands.into_iter().map(|(command, keys)| (lock(command), keys)).collect()
}

impl Reporting<'_> {
    fn perform(&self) -> Result<Option<Census>, ExitError> {
        let census = self.task.report.as_ref().map(|report| self.report(report)).transpose()?;
        for group in
            self.task.joined.iter().filter(|group| self.task.report.as_ref().is_none_or(|it| it.group != **group))
        {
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
        let mut silent = SilentLoop::find(&record, now);
        for other in &mut silent {
            other.jobs.retain(|job| report.own_jobs.contains(job));
        }
        silent.retain(|other| !other.jobs.is_empty());
        silent.drain(..silent.len().saturating_sub(MAX_SILENT));
        let sent = if report.minimum > 0 { self.exchange_marks(&report.group)? } else { BTreeMap::new() };
        Ok(Census { count, now, sent, silent })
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
        let keys: Vec<Key> = audiences(self.jobs, group).into_keys().collect();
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
        Ok(retry(&self.jobs.settings, self.store, work)?)
    }
}
