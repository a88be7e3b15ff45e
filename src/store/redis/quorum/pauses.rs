//! Keeps the pauses of a key on all nodes.
//!
//! A pause has no heartbeat that would bring it back to a node after a restart. So it counts as long as one node has it and
//! no node knows of its end, and each client that reads a record corrects the nodes that differ.

use std::time::Duration;

use super::node::Round;
use super::tally::majority;
use super::{Quorum, SEND_TIMEOUT};
use crate::model::{Holder, Key, LeaseId, MAX_INTERVENTIONS, OwnerInfo, Pause, Record, Timestamp, matches};
use crate::os::clock::BootInstant;
use crate::store::{Connections as _, Cx, Edit, Scope, Store as _, StoreError};

/// A pause that ends sooner than this is not worth a correction. The nodes end it at slightly different times.
const MIN_LEFT: Duration = Duration::from_secs(1);

/// Returns the pauses that are in force, by the records of the nodes that answered. The quorum has `nodes` nodes.
pub(super) fn in_force(nodes: usize, records: &[&Record]) -> Vec<Holder> {
    let mut leases: Vec<LeaseId> = records.iter().flat_map(|record| record.pauses()).map(|pause| pause.lease).collect();
    leases.sort_unstable();
    leases.dedup();
    let mut pauses: Vec<Holder> =
        leases.into_iter().filter_map(|lease| decide(nodes, records, lease)).cloned().collect();
    pauses.sort_by_key(|pause| pause.fence);
    pauses
}

/// Returns a pause if it is in force. A majority decides that, or else the node that has heard of the pause last.
fn decide<'a>(nodes: usize, records: &[&'a Record], lease: LeaseId) -> Option<&'a Holder> {
    let latest = |records: &[&'a Record]| records.iter().copied().max_by_key(|record| last_news(record, lease));
    let (with, without): (Vec<&Record>, Vec<&Record>) = records.iter().partition(|record| record.hold(lease).is_some());
    // A node that has lost its data knows nothing. One with a full list of later events may have dropped the end.
    let knows_of_end =
        |record: &&&Record| last_news(record, lease).is_some() || record.interventions.len() >= MAX_INTERVENTIONS;
    if with.len() >= majority(nodes) {
        latest(&with)?.hold(lease)
    } else if without.iter().filter(knows_of_end).count() >= majority(nodes) {
        None
    } else {
        latest(records)?.hold(lease)
    }
}

/// Returns when a node was last told to begin, change or end a pause.
fn last_news(record: &Record, lease: LeaseId) -> Option<Timestamp> {
    record.last_intervention(lease).map(|event| event.at).or(record.hold(lease).map(|pause| pause.granted_at))
}

/// What a client has corrected on some node.
#[derive(Default)]
pub(super) struct Corrections {
    pub(super) has_added: bool,
    pub(super) has_ended: bool,
}

impl Quorum {
    /// Returns the list of pauses, and remembers the nodes that had all of them.
    ///
    /// A node that lacked one is corrected, but only the next read shows that this has worked.
    pub(super) fn read_pauses(&self, cx: Cx) -> Result<Option<Record>, StoreError> {
        let seen = self.read_nodes(cx, &Key::pauses())?;
        let records: Vec<&Record> = seen.iter().filter_map(|(_, record)| record.as_ref()).collect();
        let pauses = in_force(self.nodes.len(), &records);
        let has_all =
            |own: Option<&Record>| pauses.iter().all(|pause| own.is_some_and(|own| own.hold(pause.lease).is_some()));
        let complete = seen.iter().filter(|(_, own)| has_all(own.as_ref()));
        self.levels().nodes_with_pauses = complete.map(|(index, _)| *index).collect();
        Ok(self.merge(cx, &Key::pauses(), &seen))
    }

    /// Gives the pauses in force to the nodes that lack them, and ends all others.
    ///
    /// `seen` has the records of the nodes that answered. Errors are ignored: the next reader tries again.
    pub(super) fn correct_pauses(&self, key: &Key, seen: &[(usize, Option<Record>)]) -> Corrections {
        let records: Vec<&Record> = seen.iter().filter_map(|(_, record)| record.as_ref()).collect();
        let pauses = in_force(self.nodes.len(), &records);
        let (mut rounds, mut corrections) = (Vec::new(), Corrections::default());
        let until = BootInstant::now().after(SEND_TIMEOUT);
        for (index, record) in seen {
            let now = self.now();
            let lasts = |pause: &&Holder| pause.hold_until.is_some_and(|end| end.since(now) >= MIN_LEFT);
            // A node that has heard of the end only now is ahead of the others.
            let lacks = |pause: &&Holder| {
                let news = |record: &Record| last_news(record, pause.lease);
                let is_behind = |own: &Record| records.iter().any(|other| news(other) > news(own));
                record.as_ref().is_none_or(|own| own.hold(pause.lease).is_none() && is_behind(own))
            };
            let missing: Vec<_> =
                pauses.iter().filter(lasts).filter(lacks).filter_map(|pause| pause.as_pause(now)).collect();
            let own = record.iter().flat_map(Record::pauses).filter(lasts).map(|pause| pause.lease);
            let over: Vec<LeaseId> = own.filter(|lease| pauses.iter().all(|pause| pause.lease != *lease)).collect();
            if missing.is_empty() && over.is_empty() {
                continue;
            }
            let (key, by) = (key.clone(), ended_by(&records, &over));
            rounds.push(self.ask([*index], until, move |node, _| {
                for pause in &missing {
                    node.edit(Cx::default(), &key, &Edit::pause(pause.clone()))?;
                }
                if !over.is_empty() {
                    node.edit(Cx::default(), &key, &Edit::resume(over.clone(), by.clone()))?;
                }
                Ok(Corrections { has_added: !missing.is_empty(), has_ended: !over.is_empty() })
            }));
        }
        // The process may exit right after this.
        for (_, made) in rounds.iter_mut().flat_map(Round::finish) {
            corrections.has_added |= made.has_added;
            corrections.has_ended |= made.has_ended;
        }
        corrections
    }

    /// Corrects all keys that the pauses of the `list` include, after a node has lacked one of them. Errors are ignored.
    pub(super) fn correct_all_keys(&self, cx: Cx, list: &Record) {
        let mut keys = self.list(cx, Scope::All, None).map_or_default(|page| page.keys);
        let patterns: Vec<&str> = list.pauses().filter_map(|pause| pause.pause.as_deref()).collect();
        keys.retain(|key| *key != list.key && patterns.iter().any(|pattern| matches(pattern, key)));
        for record in self.inspect_all(cx, &keys).into_iter().flatten().flatten().flatten() {
            if list.pauses().any(|pause| record.was_resumed(pause.lease)) {
                self.correct_exceptions(cx, &record.key, list);
            }
        }
    }

    /// Tells the nodes that have lost it which pauses of the `list` a key was taken out of. Errors are ignored.
    pub(super) fn correct_exceptions(&self, cx: Cx, key: &Key, list: &Record) {
        let includes = |pause: &Pause| matches(&pause.pattern, key);
        let pauses: Vec<Pause> =
            list.pauses().filter_map(|pause| pause.as_pause(self.now())).filter(includes).collect();
        let seen = if pauses.is_empty() { Vec::new() } else { self.read_nodes(cx, key).unwrap_or_default() };
        let records: Vec<&Record> = seen.iter().filter_map(|(_, record)| record.as_ref()).collect();
        for pause in pauses {
            let latest = records.iter().max_by_key(|record| last_news(record, pause.lease));
            if !latest.is_some_and(|record| record.was_resumed(pause.lease)) {
                continue;
            }
            let is_unaware = |record: &Option<Record>| record.iter().all(|own| last_news(own, pause.lease).is_none());
            let unaware: Vec<usize> = seen.iter().filter(|(_, own)| is_unaware(own)).map(|(index, _)| *index).collect();
            let (key, by) = (key.clone(), ended_by(&records, &[pause.lease]));
            let until = BootInstant::now().after(SEND_TIMEOUT);
            // A node notes only the end of a pause that it has. If this process dies in between, that one ends by itself.
            let pause = Pause { left: MIN_LEFT, ..pause };
            self.ask(unaware, until, move |node, _| {
                node.edit(Cx::default(), &key, &Edit::pause(pause.clone()))?;
                node.edit(Cx::default(), &key, &Edit::resume(vec![pause.lease], by.clone()))
            })
            .finish();
        }
    }
}

/// Returns the user who has ended one of these pauses, as far as a node knows.
fn ended_by(records: &[&Record], leases: &[LeaseId]) -> OwnerInfo {
    let mut users = records.iter().flat_map(|record| leases.iter().filter_map(|lease| record.unlocked_by(*lease)));
    users.next().cloned().unwrap_or_default()
}
