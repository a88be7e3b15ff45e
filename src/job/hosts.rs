//! The hosts that run a crontab, as the record of their group shows them. Each loop has a shared lease there: its *entry*.
//!
//! A group gets an alarm if it has had too few hosts for 20 minutes in which the loop could use the store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::silence::Witness;
use super::{JobState, Sent};
use crate::model::{EventKind, HostReport, Key, OwnerInfo, Record, Timestamp};

/// By how much a report may be delayed before its loop counts as late.
const TOLERANCE: Duration = Duration::from_secs(60);

/// How long the group may have too few hosts.
pub(crate) const SHORTAGE_GRACE: Duration = Duration::from_mins(20);

/// How long the group must have enough hosts for a recovery. A rollout has one more host for a moment.
///
/// After an outage, the other loops also get that long for their reports.
const CONFIRMATION: Duration = Duration::from_secs(60);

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

/// What a loop remembers of its group. Each alarm command has its own messages, by the key of its lock.
#[derive(Clone, Default)]
pub(crate) struct Shortage {
    /// The last count, unless the store has failed since.
    last: Option<Headcount>,
    last_time: Timestamp,
    /// The first count since which the loop has always had its entry.
    present_since: Option<Timestamp>,
    /// The first count of the loop, or the first one after an outage that has cost it a report.
    working_since: Option<Timestamp>,
    /// For how long there have been too few hosts.
    lasted: Duration,
    /// Since when there have been enough hosts that are not ending.
    complete_since: Option<Timestamp>,
    trend: Trend,
    sent: BTreeMap<Key, Sent>,
}

/// The number of hosts over time. A restart or a rollout changes it only for a moment.
#[derive(Clone, Copy, Default)]
struct Trend {
    present: usize,
    since: Timestamp,
    /// The last number that has lasted for a whole grace.
    lasting: usize,
    /// When the last such number began that was lower than the one before.
    dropped_at: Timestamp,
}

/// What one report of a loop has found.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Headcount {
    now: Timestamp,
    /// Whether the loop still had its entry. If not, the entries of the other loops may be gone for the same reason.
    had_entry: bool,
    hosts: usize,
    is_short: bool,
    is_complete: bool,
    /// The last moment since the count before at which there may have been enough hosts.
    was_enough_at: Option<Timestamp>,
}

/// What a loop has to send about its group, after the `previous` messages.
#[derive(Clone, Copy)]
pub(crate) struct HostsMessage {
    pub(crate) kind: HostsMessageKind,
    previous: Sent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostsMessageKind {
    Alarm,
    Reminder,
    Recovery,
}

impl Shortage {
    /// Counts the hosts of a `group` for [`Self::learn`].
    pub(crate) fn count(&self, group: &HostGroup, had_entry: bool) -> Headcount {
        let ends: Vec<_> = group.gone.iter().map(HostEntry::end).filter(|end| *end > self.last_time).collect();
        let staying: BTreeSet<_> =
            group.loops.iter().filter(|it| !it.report.is_ending).map(|it| &it.info.host).collect();
        Headcount {
            now: group.now,
            had_entry,
            hosts: group.hosts().len(),
            is_short: group.is_short(),
            is_complete: staying.len() >= group.minimum,
            was_enough_at: ends.iter().copied().max().filter(|_| group.hosts().len() + ends.len() >= group.minimum),
        }
    }

    /// Notes that the store has failed, so that the time between the counts before and after is left out.
    pub(crate) const fn interrupt(&mut self) {
        self.last = None;
    }

    /// Takes the count of a report.
    pub(crate) fn learn(&mut self, count: Headcount) {
        let now = count.now;
        self.lasted = self.lasted_at(count);
        self.trend.note(count.hosts, now);
        self.present_since = Some(self.present_since.filter(|_| count.had_entry).unwrap_or(now).min(now));
        let had_outage = self.last.is_none() && now.since(self.last_time) > HostReport::INTERVAL + TOLERANCE;
        self.working_since = Some(self.working_since.filter(|_| !had_outage).unwrap_or(now).min(now));
        // The clock may have been set back.
        self.complete_since = count.is_complete.then(|| self.complete_since.unwrap_or(now).min(now));
        self.last = Some(count);
        self.last_time = now;
    }

    /// Returns for how long there have been too few hosts at a new `count`.
    fn lasted_at(&self, count: Headcount) -> Duration {
        if !count.is_short || !count.had_entry {
            return Duration::ZERO;
        }
        match (self.last, count.was_enough_at) {
            (Some(_), Some(at)) => count.now.since(at),
            (Some(last), None) if last.is_short => self.lasted + count.now.since(last.now),
            // No entry has ended, so an edit has raised the minimum.
            (Some(_), None) => Duration::ZERO,
            // The store has failed since the last count, so the time between them is left out.
            (None, was_enough_at) => was_enough_at.map_or(self.lasted, |_| Duration::ZERO),
        }
    }

    /// Returns the message for the alarm command with this `lock` after a count. The store has the marks `stored` for it.
    pub(crate) fn message(&mut self, lock: &Key, stored: Sent) -> Option<HostsMessage> {
        let now = self.last?.now;
        self.note_sent(lock, stored, now);
        let previous = self.known(lock);
        let has_news = !previous.is_open() || self.trend.dropped_at > previous.at;
        let kind = if self.lasted >= SHORTAGE_GRACE && now >= previous.next_alarm(has_news) {
            if has_news { HostsMessageKind::Alarm } else { HostsMessageKind::Reminder }
        } else if previous.is_open() && now.since(self.complete_since?) >= CONFIRMATION {
            HostsMessageKind::Recovery
        } else {
            return None;
        };
        Some(HostsMessage { kind, previous })
    }

    /// Returns after how long a further count may lead to a message, if the hosts stay as they are.
    pub(crate) fn next_change(&self) -> Option<Duration> {
        let last = self.last?;
        if last.is_short {
            return (self.lasted < SHORTAGE_GRACE)
                .then(|| SHORTAGE_GRACE.saturating_sub(self.lasted).max(CONFIRMATION));
        }
        let is_unconfirmed = last.now.since(self.complete_since?) < CONFIRMATION;
        (is_unconfirmed && self.sent.values().any(|sent| sent.is_open())).then_some(CONFIRMATION)
    }

    /// Returns what the last count means for the alarm about a silent loop, for the alarm command with this `lock`.
    pub(crate) fn witness(&self, lock: &Key) -> Option<Witness> {
        let Headcount { now, is_short, .. } = self.last?;
        let (present_since, working_since) = self.present_since.zip(self.working_since)?;
        Some(Witness { now, present_since, working_since, is_short, last_alarm: self.known(lock).at })
    }

    /// Returns the messages for an alarm command that the loop has sent or seen. The store may have lost their marks.
    pub(crate) fn known(&self, lock: &Key) -> Sent {
        self.sent.get(lock).copied().unwrap_or_default()
    }

    /// Remembers the messages for an alarm command.
    pub(crate) fn note_sent(&mut self, lock: &Key, sent: Sent, now: Timestamp) {
        self.sent.insert(lock.clone(), self.known(lock).merge(sent, now));
    }

    /// Returns the messages that the marks of a `record` tell of.
    pub(crate) fn stored(record: &Record, now: Timestamp) -> Sent {
        Sent::of(JobState::of(record, now))
    }
}

impl Trend {
    fn note(&mut self, hosts: usize, now: Timestamp) {
        if hosts != self.present || now < self.since {
            self.present = hosts;
            self.since = now;
        } else if now.since(self.since) >= SHORTAGE_GRACE {
            if hosts < self.lasting {
                self.dropped_at = self.since;
            }
            self.lasting = hosts;
        }
    }
}

impl HostsMessage {
    /// Returns whether the `group` still calls for the message, and no host has `sent` it since the count.
    pub(crate) fn is_needed(self, group: &HostGroup, sent: Sent) -> bool {
        let sent = sent.merge(self.previous, group.now);
        let is_true = match self.kind {
            HostsMessageKind::Recovery => !group.is_short() && sent.is_open(),
            _ => group.is_short(),
        };
        is_true && sent.at == self.previous.at
    }

    /// Returns the change that tells that the message was sent `now`.
    pub(crate) fn sent(self, now: Timestamp) -> Sent {
        match self.kind {
            HostsMessageKind::Recovery => self.previous.closing(now),
            kind => Sent::of_alarm_at(now, kind == HostsMessageKind::Reminder),
        }
    }
}
