//! Ends a level on all nodes.

use std::time::Duration;

use super::node::{Answered, Node, Round, timeout_errors};
use super::past::ALL_NODES;
use super::{GRACE, Quorum, SEND_TIMEOUT};
use crate::model::{CommandExit, Key, LevelId, Released};
use crate::os::clock::BootInstant;
use crate::store::{Cx, StoreError, WaitFor, lock};

/// How often dlock looks whether a node has been sent its request.
const SEND_CHECK: Duration = Duration::from_millis(2);

impl Quorum {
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
        let adds_to_past = must_be_recorded || self.state().builds.contains_key(&level) && ending.is_some();
        let mut round = {
            let mut state = self.state();
            state.ended.insert(level);
            let complete = state.nodes_with_pauses.clone();
            state.waiting.remove(&level);
            state.idle_waits.retain(|wait| !wait.is_for(key, &WaitFor::Hold(level)));
            Round::begin_with_index(&self.nodes, 0..self.nodes.len(), until, move |index, node, within| {
                let mut ending = ending.clone();
                // A node that may lack a pause must go on asking clients to read the list, because that corrects it.
                if let Some(exit) = &mut ending {
                    exit.pauses_seen &= complete.contains(&index);
                }
                node.release(Cx::within(within), &asked, level, ending.as_ref())
            })
        };
        let (mut answers, mut errors) = (Vec::new(), Vec::new());
        let mut collect = |(index, answer): Answered<Released>| match answer {
            Ok(answer) => answers.push(answer),
            Err(error) => errors.push((index, error)),
        };
        let mut count = 0;
        while let Some(answered) = round.next(until) {
            count += usize::from(answered.1.as_ref().is_ok_and(counts));
            collect(answered);
            if count == self.majority() {
                break;
            }
        }
        if count == self.majority() {
            if adds_to_past {
                let until = until.min(BootInstant::now().after(ALL_NODES));
                std::iter::from_fn(|| round.next(until)).for_each(&mut collect);
            }
            self.finish_sending(&mut round, level, collect);
        }
        let gone = answers.iter().filter(|answer| **answer == Released::NotYours).count();
        if count < self.majority() && gone < self.majority() {
            errors.extend(timeout_errors(&self.nodes, &round.silent));
            return Err(self.majority_error(errors));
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
    /// after it.
    pub(super) fn finish_sending(
        &self,
        round: &mut Round<Released>,
        level: LevelId,
        mut collect: impl FnMut(Answered<Released>),
    ) {
        let voted = lock(&self.voted).clone();
        let all_late = round.cancel_late(&self.nodes, |index| voted.contains(&(index, level)));
        let mut wait_while = |round: &mut Round<Released>, span, is_awaited: fn(&Node) -> bool| {
            let until = BootInstant::now().after(span);
            while round.silent.iter().any(|index| is_awaited(&self.nodes[*index])) && !until.left().is_zero() {
                round.next(BootInstant::now().after(SEND_CHECK)).map(&mut collect);
            }
        };
        if !all_late {
            // To cancel an earlier request would close the connection that this one needs.
            wait_while(round, SEND_TIMEOUT, Node::has_backlog);
            wait_while(round, GRACE, |_| true);
            round.cancel_all(&self.nodes);
        }
        // A cancelled request ends as soon as it is written. A node that accepts no connection must not delay each run.
        wait_while(round, SEND_TIMEOUT, |node| !node.store.connections().is_connecting());
    }
}
