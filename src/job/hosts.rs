//! The hosts that run a crontab, as the record of their group shows them. Each loop has a shared lease there: its *entry*.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::model::{EventKind, HostReport, Key, OwnerInfo, Record, Timestamp};

/// By how much a report may be delayed before its loop counts as late.
const TOLERANCE: Duration = Duration::from_secs(60);

/// A group of hosts at one moment.
pub(crate) struct HostGroup {
    pub(crate) name: Key,
    /// The highest number that a loop demands. So a host with an old file hides no loss.
    pub(crate) minimum: usize,
    pub(crate) now: Timestamp,
    /// The loops with an entry, in the order of their hosts.
    pub(crate) loops: Vec<HostEntry>,
    /// The last entry of each other host that the history has, in the same order.
    pub(crate) gone: Vec<HostEntry>,
}

/// The present or past entry of a loop.
pub(crate) struct HostEntry {
    pub(crate) info: OwnerInfo,
    pub(crate) report: HostReport,
    pub(crate) state: HostState,
    pub(crate) last_report: Timestamp,
}

/// How a loop stands. The first state that applies counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostState {
    /// It has removed its entry.
    Ended,
    /// Its entry has expired.
    Silent,
    /// It has missed a report, but still counts.
    Late,
    Ending,
    Broken,
    Running,
}

impl HostGroup {
    /// Returns `None` if the record has no entry, not even in its history.
    pub(crate) fn of(record: &Record, now: Timestamp) -> Option<Self> {
        let mut loops = Vec::new();
        for holder in &record.holders {
            let Some((report, end)) = holder.info.host_report.as_deref().cloned().zip(holder.ends_at()) else {
                continue;
            };
            let last_report = end.before(HostReport::TTL);
            let state = match report {
                _ if now.since(last_report) > HostReport::INTERVAL + TOLERANCE => HostState::Late,
                HostReport { is_ending: true, .. } => HostState::Ending,
                HostReport { is_broken: true, .. } => HostState::Broken,
                _ => HostState::Running,
            };
            loops.push(HostEntry { info: holder.info.clone(), report, state, last_report });
        }
        loops.sort_by(|one, other| (&one.info.host, one.report.since).cmp(&(&other.info.host, other.report.since)));
        let gone = gone(record, &loops);
        let latest = loops.iter().chain(&gone).max_by_key(|entry| entry.last_report)?;
        let minimum = loops.iter().map(|entry| entry.report.minimum).max().unwrap_or(latest.report.minimum);
        Some(Self { name: latest.report.group.clone(), minimum: minimum as usize, now, loops, gone })
    }

    /// Returns the names of the live hosts.
    pub(crate) fn hosts(&self) -> BTreeSet<&str> {
        self.loops.iter().map(|entry| &*entry.info.host).collect()
    }

    pub(crate) fn is_short(&self) -> bool {
        self.hosts().len() < self.minimum
    }

    pub(crate) fn silent(&self) -> impl Iterator<Item = &HostEntry> {
        self.gone.iter().filter(|entry| entry.state == HostState::Silent)
    }

    /// Returns whether a loop has other jobs than most loops. Without a most common checksum, all loops differ.
    ///
    /// A loop that is ending or late has no vote, because its successor may have an entry already.
    pub(crate) fn differs(&self, entry: &HostEntry) -> bool {
        let mut votes = BTreeMap::from([(entry.report.checksum, 0)]);
        for other in &self.loops {
            let has_vote = matches!(other.state, HostState::Running | HostState::Broken);
            *votes.entry(other.report.checksum).or_default() += usize::from(has_vote);
        }
        let own = votes.remove(&entry.report.checksum).unwrap_or_default();
        votes.values().any(|count| *count >= own.max(1))
    }
}

impl HostEntry {
    /// Returns when a past entry has ended.
    pub(super) fn end(&self) -> Timestamp {
        if self.state == HostState::Silent { self.last_report.after(HostReport::TTL) } else { self.last_report }
    }
}

/// Returns the last entry of each host that is not among the `loops`.
fn gone(record: &Record, loops: &[HostEntry]) -> Vec<HostEntry> {
    let mut ends: Vec<_> = record.events.iter().filter(|event| event.kind != EventKind::Granted).collect();
    // The entry of a killed loop may outlast that of its successor.
    ends.sort_by_key(|end| end.fence);
    let mut by_host = BTreeMap::new();
    for end in ends {
        let Some(report) = end.info.host_report.as_deref().cloned() else { continue };
        let (state, last_report) = match end.kind {
            EventKind::Expired => (HostState::Silent, end.at.before(HostReport::TTL)),
            _ => (HostState::Ended, end.at),
        };
        by_host.insert(&end.info.host, HostEntry { info: end.info.clone(), report, state, last_report });
    }
    by_host.retain(|host, _| loops.iter().all(|entry| entry.info.host != **host));
    by_host.into_values().collect()
}
