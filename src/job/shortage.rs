//! When a group of hosts gets an alarm: it has had too few hosts for 20 minutes in which the loop could use the store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::hosts::{HostEntry, HostGroup};
use super::{JobState, Sent};
use crate::model::{Record, Timestamp};

/// How long the group may have too few hosts.
pub(crate) const SHORTAGE_GRACE: Duration = Duration::from_secs(20 * 60);

/// How long the group must have enough hosts for a recovery. A rollout has one more host for a moment.
///
/// After an outage, the other loops also get that long for their reports.
const CONFIRMATION: Duration = Duration::from_secs(60);

/// What a loop remembers of its group. The alarm commands of its file are numbered, and each has its own messages.
#[derive(Clone, Default)]
pub(crate) struct Shortage {
    /// The last count, unless the store has failed since.
    last: Option<Headcount>,
    last_time: Timestamp,
    /// For how long there have been too few hosts.
    lasted: Duration,
    /// Since when there have been enough hosts that are not ending.
    complete_since: Option<Timestamp>,
    sent: BTreeMap<usize, Sent>,
}

/// What one report of a loop has found.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Headcount {
    now: Timestamp,
    /// Whether the loop still had its entry. If not, the entries of the other loops may be gone for the same reason.
    had_entry: bool,
    is_short: bool,
    is_complete: bool,
    /// The last moment since the count before at which there may have been enough hosts.
    was_enough_at: Option<Timestamp>,
    /// When the last host has fallen silent.
    last_silence: Timestamp,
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
            is_short: group.is_short(),
            is_complete: staying.len() >= group.minimum,
            was_enough_at: ends.iter().copied().max().filter(|_| group.hosts().len() + ends.len() >= group.minimum),
            last_silence: group.silent().map(HostEntry::end).max().unwrap_or_default(),
        }
    }

    /// Notes that the store has failed, so that the time between the counts before and after is left out.
    pub(crate) const fn interrupt(&mut self) {
        self.last = None;
    }

    pub(crate) fn learn(&mut self, count: Headcount) {
        let Headcount { now, had_entry, is_short, is_complete, was_enough_at, .. } = count;
        if !is_short || !had_entry || was_enough_at.is_some() {
            self.lasted = Duration::ZERO;
        }
        if let Some(last) = self.last.filter(|_| is_short && had_entry) {
            // Without the end of an entry, a new shortage comes from an edit of the minimum.
            self.lasted += now.since(was_enough_at.unwrap_or(if last.is_short { last.now } else { now }));
        }
        // The clock may have been set back.
        self.complete_since = is_complete.then(|| self.complete_since.unwrap_or(now).min(now));
        (self.last, self.last_time) = (Some(count), now);
    }

    /// Returns the message for an alarm command after a count. The store has the marks `stored` for that command.
    pub(crate) fn message(&mut self, command: usize, stored: Sent) -> Option<HostsMessage> {
        let Headcount { now, last_silence, .. } = self.last?;
        self.note_sent(command, stored, now);
        let previous = self.known(command);
        let has_news = !previous.is_open() || last_silence > previous.at;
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

    /// Returns the messages for an alarm command that the loop has sent or seen. The store may have lost their marks.
    pub(crate) fn known(&self, command: usize) -> Sent {
        self.sent.get(&command).copied().unwrap_or_default()
    }

    /// Remembers the messages for an alarm command.
    pub(crate) fn note_sent(&mut self, command: usize, sent: Sent, now: Timestamp) {
        self.sent.insert(command, self.known(command).merge(sent, now));
    }

    /// Returns the messages that the marks of a `record` tell of.
    pub(crate) fn stored(record: &Record, now: Timestamp) -> Sent {
        Sent::of(JobState::of(record, now))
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
