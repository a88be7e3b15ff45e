//! Keeps the past of a key on all nodes: its successes, its schedule, its attempts, its month, its owners and its build number.
//!
//! Like a pause, the past has no heartbeat that would bring it to a new node. So each client that reads a record completes
//! the nodes that lack a part of it, or have missed its removal.

use std::time::Duration;

use super::{Quorum, SEND_TIMEOUT};
use crate::model::{CommandExit, Event, Key, LevelId, Record, Terms};
use crate::os::clock::BootInstant;
use crate::store::{Cx, Edit, Inspected, Store as _};

/// How long a node may take to be read or completed, after the majority has answered.
const SLOW_NODE: Duration = Duration::from_secs(2);

/// How long a run waits for all nodes, to complete them. A node that is silent delays each such run by this time.
pub(super) const ALL_NODES: Duration = Duration::from_millis(800);

impl Quorum {
    /// Completes all nodes, also those that are always too slow to be a part of a majority. Errors are ignored.
    ///
    /// A run calls this at its end, if it has added to the past of its key or was left out because of it.
    pub(super) fn complete_all_nodes(&self, cx: Cx, key: &Key) {
        let (asked, until) = (key.clone(), BootInstant::now().after(cx.shorten(ALL_NODES)));
        let records = self.ask(self.all(), until, move |node, _| node.inspect(Cx::default(), &asked)).finish();
        if records.len() >= self.majority() {
            self.merge(cx, key, &records);
        }
    }

    /// Reads keys on the nodes that were too slow to be among those `seen`, if a key has a past that runs depend on.
    ///
    /// Users list the keys to complete a node that they have replaced, and that node may be far away.
    pub(super) fn read_slow_nodes(
        &self,
        cx: Cx,
        keys: &[Key],
        seen: &[(usize, Vec<Inspected>)],
    ) -> Vec<(usize, Vec<Inspected>)> {
        let is_needed = |record: &Record| {
            let ending = record.last_success().and_then(|success| success.ending.as_ref());
            record.is_kept() || ending.is_some_and(CommandExit::must_be_recorded)
        };
        if !seen.iter().flat_map(|(_, records)| records).flatten().flatten().any(is_needed) {
            return Vec::new();
        }
        let slow = self.all().filter(|index| seen.iter().all(|(other, _)| other != index));
        let (keys, until) = (keys.to_vec(), BootInstant::now().after(cx.shorten(SLOW_NODE)));
        // A node that is down cannot be completed now.
        self.ask(slow, until, move |node, _| node.inspect_keys(Cx::default(), &keys)).finish()
    }

    /// Gives the past in the `merged` record to the nodes that lack a part of it.
    ///
    /// `seen` has the records of the nodes that answered. Errors are ignored: the next reader tries again.
    pub(super) fn restore_past(&self, cx: Cx, merged: &Record, seen: &[(usize, Option<Record>)]) {
        let mut past = merged.clone();
        past.sequence = self.lasting_sequence(merged, seen);
        let blank = Record::new(merged.key.clone());
        let behind = seen.iter().filter(|(_, own)| lacks(own.as_ref().unwrap_or(&blank), &past));
        let behind: Vec<usize> = behind.map(|(index, _)| *index).collect();
        let until = BootInstant::now().after(cx.shorten(SLOW_NODE));
        // The process may exit right after this.
        self.ask(behind, until, move |node, within| node.restore_past(&past, within)).finish();
    }

    /// Removes the past of a key from the nodes that have missed that, and know nothing newer.
    ///
    /// Such a node would keep a schedule for ever, and the other nodes keep the note that it is outdated only for a time.
    /// `seen` has the records of the nodes that answered. Errors are ignored: the next reader tries again.
    pub(super) fn repeat_forget(&self, key: &Key, seen: &[(usize, Option<Record>)]) {
        let records = || seen.iter().filter_map(|(index, record)| Some((*index, record.as_ref()?)));
        let Some(state) = records().filter_map(|(_, record)| record.forgotten).max() else { return };
        let is_outdated = |record: &Record| {
            let mut current = record.clone();
            current.catch_up_with(state);
            record.is_kept() && current.is_free() && !current.has_past()
        };
        let outdated: Vec<usize> =
            records().filter(|(_, record)| is_outdated(record)).map(|(index, _)| index).collect();
        let (key, until) = (key.clone(), BootInstant::now().after(SEND_TIMEOUT));
        self.ask(outdated, until, move |node, _| node.edit(Cx::default(), &key, &Edit::Forget(state))).finish();
    }

    /// Gives the build number of a level to the `nodes` that have lost that level. Errors are ignored.
    ///
    /// A restored lease brings only the number with which it was acquired, and readers do not spread that of a running step.
    pub(super) fn restore_build_number(&self, merged: &Record, level: LevelId, nodes: &[usize], within: Duration) {
        let Some(number) = self.levels().builds.get(&level).and_then(Terms::counted_sequence) else { return };
        let mut past = merged.clone();
        past.sequence = Some(number);
        let until = BootInstant::now().after(within);
        // Each node handles its requests in order, so the caller need not wait.
        self.ask(nodes.iter().copied(), until, move |node, within| node.restore_past(&past, within));
    }

    /// Returns the highest build number that a majority has got, or may have lost with its data.
    ///
    /// The number of a request that a minority has agreed to must not spread.
    fn lasting_sequence(&self, merged: &Record, seen: &[(usize, Option<Record>)]) -> Option<u64> {
        let mut numbers: Vec<u64> = Vec::new();
        for mut record in seen.iter().filter_map(|(_, record)| record.clone()) {
            if let Some(forgotten) = merged.forgotten {
                record.catch_up_with(forgotten);
            }
            numbers.extend(record.settled_sequence());
        }
        // A run without a number may have given a replaced node a new record.
        let blank = seen.len() - numbers.len();
        let has_reached = |number: u64| numbers.iter().filter(|other| **other >= number).count();
        numbers.iter().copied().filter(|number| has_reached(*number) + blank >= self.majority()).max()
    }
}

/// Returns whether the record of a node lacks a part of the `past`.
fn lacks(own: &Record, past: &Record) -> bool {
    // A node that still has the lease is about to hear of its end.
    let is_held = |event: &Event| own.holders.iter().any(|holder| holder.fence == event.fence && !holder.is_cooling());
    let is_older = |own: Option<&Event>, latest: Option<&Event>| {
        latest.is_some_and(|latest| own.map(|own| own.fence) < Some(latest.fence) && !is_held(latest))
    };
    let start = |record: &Record| record.starts.as_ref().map(|starts| starts.fence);
    let stored_at = |record: &Record| record.schedule.as_ref().map(|schedule| schedule.at);
    let dismissed = |record: &Record| record.dismissals().map(|dismissed| dismissed.until);
    is_older(own.last_success(), past.last_success())
        || is_older(own.scheduled_success.as_deref(), past.scheduled_success.as_deref())
        || is_older(own.attempt.as_deref(), past.attempt.as_deref())
        || start(own) < start(past)
        || stored_at(own) < stored_at(past)
        || dismissed(own) < dismissed(past)
        || own.sequence < past.sequence
        || lacks_start_of_month(own, past)
        || lacks_last_owner(own, past)
}

/// Returns whether the node can take the owners of the others now, because it has missed the last one.
fn lacks_last_owner(own: &Record, past: &Record) -> bool {
    let last = |record: &Record| record.owners.iter().map(|owner| owner.fence).max();
    own.holders.is_empty() && past.holders.is_empty() && last(own) < last(past)
}

/// Returns whether the node can take the tally of the others now, because it has missed its start or a `dlock forget`.
fn lacks_start_of_month(own: &Record, past: &Record) -> bool {
    let Some(tally) = past.tally() else { return false };
    own.holders.is_empty() && past.holders.is_empty() && own.tally().is_none_or(|own| own.fence != tally.fence)
}
