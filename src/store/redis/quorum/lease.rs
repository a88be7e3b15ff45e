//! Re-enters, renews and releases a lease on all nodes, and notes the start of its command.

use std::time::Duration;

use super::node::{Node, Round};
use super::past::ALL_NODES;
use super::{GRACE, Quorum, SEND_TIMEOUT};
use crate::model::{
    AcquireRequest, CommandExit, Decision, Holder, Key, LevelId, Proposal, Refusal, Released, Renewed, WaitMode,
};
use crate::os::clock::BootInstant;
use crate::store::{Connections as _, Cx, Edit, Store as _, StoreError, WaitFor, lock};

/// How often dlock looks whether a node has been sent its request.
const SEND_CHECK: Duration = Duration::from_millis(2);

impl Quorum {
    /// Re-enters a lease on all nodes that have it, for a request that starts no command.
    pub(super) fn reenter(&self, key: &Key, ask: &AcquireRequest, within: Duration) -> Result<Decision, StoreError> {
        let until = BootInstant::now().after(within);
        let (key, request) = (key.clone(), ask.clone());
        let mut round =
            self.ask(self.all(), until, move |node, within| node.acquire(Cx::within(within), &key, &request));
        let (mut grants, mut refusals) = (Vec::new(), Vec::new());
        while let Some((_, answer)) = round.next_answer(until) {
            match answer {
                Decision::Granted { grant, .. } => grants.push(grant),
                Decision::Refused(refusal) => refusals.push(refusal),
                _ => refusals.push(Refusal::Lost),
            }
            if grants.len() == self.majority() {
                return Ok(Decision::Granted { grant: grants[0], slot: None });
            }
        }
        if refusals.len() <= self.minority() {
            return Err(self.round_error(round));
        }
        // A node that lost its data reports the lease as lost. Any other refusal tells more.
        let other = refusals.into_iter().find(|refusal| *refusal != Refusal::Lost);
        Ok(Decision::Refused(other.unwrap_or(Refusal::Lost)))
    }

    /// Renews a level, and gives it to the nodes that have lost it.
    pub(super) fn renew_on_all(
        &self,
        key: &Key,
        level: LevelId,
        ttl: Duration,
        within: Duration,
    ) -> Result<Renewed, StoreError> {
        let mut until = BootInstant::now().after(within);
        let asked = key.clone();
        let mut round =
            self.ask(self.all(), until, move |node, within| node.renew(Cx::within(within), &asked, level, ttl));
        let (mut renewed, mut lost) = (Vec::new(), Vec::new());
        while let Some((index, renewal)) = round.next_answer(until) {
            match renewal.result {
                Renewed::Until(until) => renewed.push(until),
                Renewed::Revoked => return Ok(Renewed::Revoked),
                Renewed::NotYours => lost.push(index),
            }
            if lost.len() > self.minority() {
                return Ok(Renewed::NotYours);
            }
            if renewed.len() == self.majority() {
                // The lease is renewed. Wait a little to learn which nodes have lost it.
                until = until.min(BootInstant::now().after(GRACE));
            }
        }
        if renewed.len() < self.majority() {
            return Err(self.round_error(round));
        }
        if !lost.is_empty() {
            self.levels().nodes_with_pauses.retain(|index| !lost.contains(index));
            self.restore(key, level, ttl, &lost);
        }
        Ok(Renewed::Until(renewed.into_iter().min().flatten()))
    }

    /// Grants a level of a lease to nodes that lost it or never had it.
    ///
    /// Without this, the lease would lose its majority if the nodes were restarted one after the other.
    fn restore(&self, key: &Key, level: LevelId, ttl: Duration, nodes: &[usize]) {
        let within = ttl / 8;
        // If this fails, the next heartbeat comes in time.
        let Ok(Some(record)) = self.inspect(Cx::within(within), key) else { return };
        let has_it = |hold: &&Holder| hold.levels.iter().any(|other| other.id == level);
        let Some(hold) = record.holders.iter().find(has_it) else { return };
        if level != hold.lease {
            self.restore_build_number(&record, level, nodes, within);
        }
        let ask = AcquireRequest {
            lease: hold.lease,
            level,
            mode: hold.mode,
            ttl: Some(ttl),
            wait_mode: WaitMode::None,
            if_fence: None,
            proposal: Some(Proposal { fence: hold.fence, again: true }),
            min_hold: hold.hold_until.map_or(Duration::ZERO, |until| until.since(self.now())),
            max_reentry: 0,
            attended: hold.attended && !hold.entered,
            info: hold.info.clone(),
        };
        // Hold this lock until the requests are queued, so that a release comes after them.
        let levels = self.levels();
        if levels.ended.contains(&level) {
            return;
        }
        let mut round = self.ask_for_votes(key, &ask, nodes.iter().copied(), BootInstant::now().after(within));
        drop(levels);
        // A process that only renews a lease exits right after this.
        let until = BootInstant::now().after(SEND_TIMEOUT.min(within));
        while round.next(until).is_some() {}
    }

    /// Notes the start of an attempt on all nodes, and returns whether a majority has taken it.
    pub(super) fn note_start(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<bool, StoreError> {
        let (key, edit, until) = (key.clone(), edit.clone(), BootInstant::now().after(self.time_left(cx)));
        let mut round = self.ask(self.all(), until, move |node, within| node.edit(Cx::within(within), &key, &edit));
        let (mut noted, mut lost) = (0, 0);
        while let Some((_, edited)) = round.next_answer(until) {
            if edited.has_effect {
                noted += 1;
            } else {
                lost += 1;
            }
            if noted == self.majority() || lost > self.minority() {
                return Ok(noted == self.majority());
            }
        }
        Err(self.round_error(round))
    }

    /// Releases a level, and returns the answer of the majority.
    pub(super) fn release_on_all(
        &self,
        key: &Key,
        level: LevelId,
        ending: Option<CommandExit>,
        within: Duration,
    ) -> Result<Released, StoreError> {
        let until = BootInstant::now().after(within);
        let asked = key.clone();
        // Each majority must know a success that later runs depend on.
        let must_be_recorded = ending.as_ref().is_some_and(CommandExit::must_be_recorded);
        let counts = |answer: &Released| !must_be_recorded || *answer != Released::NotYours;
        let adds_to_past = must_be_recorded || self.levels().builds.contains_key(&level) && ending.is_some();
        let mut round = {
            let mut levels = self.levels();
            levels.ended.insert(level);
            let complete = levels.nodes_with_pauses.clone();
            levels.waiting.remove(&level);
            levels.idle_waits.retain(|wait| !wait.is_for(key, &WaitFor::Hold(level)));
            self.ask_with_index(self.all(), until, move |index, node, within| {
                let mut ending = ending.clone();
                // A node that may lack a pause must go on asking clients to read the list, because that corrects it.
                if let Some(exit) = &mut ending {
                    exit.pauses_seen &= complete.contains(&index);
                }
                node.release(Cx::within(within), &asked, level, ending.as_ref())
            })
        };
        let (mut answers, mut count) = (Vec::new(), 0);
        while count < self.majority()
            && let Some((_, answer)) = round.next_answer(until)
        {
            count += usize::from(counts(&answer));
            answers.push(answer);
        }
        if count == self.majority() {
            if adds_to_past {
                let until = until.min(BootInstant::now().after(ALL_NODES));
                answers.extend(std::iter::from_fn(|| round.next_answer(until)).map(|(_, answer)| answer));
            }
            answers.extend(self.finish_sending(&mut round, level));
        }
        let gone = answers.iter().filter(|answer| **answer == Released::NotYours).count();
        if count < self.majority() && gone < self.majority() {
            return Err(self.round_error(round));
        }
        if adds_to_past && round.silent.is_empty() {
            self.complete_all_nodes(Cx::default(), key);
        }
        let is = |answer: Released| answers.contains(&answer);
        let best =
            [Released::Freed, Released::Cooling, Released::Left, Released::Unqueued].into_iter().find(|a| is(*a));
        Ok(best.filter(|_| gone < self.majority()).unwrap_or(Released::NotYours))
    }

    /// Waits until the request that ends a level is written to each node with an open connection. This process may exit right
    /// after it. Returns the answers that have arrived meanwhile.
    pub(super) fn finish_sending(&self, round: &mut Round<Released>, level: LevelId) -> Vec<Released> {
        let mut answers = Vec::new();
        let voted = lock(&self.voted).clone();
        let all_late = round.cancel_late(&self.nodes, |index| voted.contains(&(index, level)));
        let mut wait_while = |round: &mut Round<Released>, span, is_awaited: fn(&Node) -> bool| {
            let until = BootInstant::now().after(span);
            while round.silent.iter().any(|index| is_awaited(&self.nodes[*index])) && !until.left().is_zero() {
                if let Some((_, Ok(answer))) = round.next(BootInstant::now().after(SEND_CHECK)) {
                    answers.push(answer);
                }
            }
        };
        if !all_late {
            // To cancel an earlier request would close the connection that this one needs.
            wait_while(round, SEND_TIMEOUT, Node::has_backlog);
            wait_while(round, GRACE, |_| true);
            round.cancel_all(&self.nodes);
        }
        // A cancelled request ends as soon as it is written. A node that accepts no connection must not delay each run.
        wait_while(round, SEND_TIMEOUT, |node| !node.store.is_connecting());
        answers
    }
}
