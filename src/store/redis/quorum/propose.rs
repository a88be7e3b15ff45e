//! Acquires a lease: proposes fences to the nodes until a majority agrees, or until it is clear who has the key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::node::Round;
use super::tally::{Tally, VoteDecision};
use super::voter::Vote;
use super::{GRACE, Quorum, SEND_TIMEOUT, lock, wait};
use crate::model::{AcquireRequest, Decision, Fence, Grant, Key, LevelId, Proposal, Refusal, Released, WaitMode};
use crate::os::clock::{BootInstant, Deadline};
use crate::store::{Cx, ErrorKind, StoreError};

/// The longest pause after a vote that has collided with another one, on nodes that are near.
const SPLIT_PAUSE: Duration = Duration::from_millis(12);

/// How often a request votes again after a split vote.
const MAX_SPLITS: u32 = 3;

/// The least time after a split vote: for the pause, the withdrawal and the next vote on nodes that are far away.
const REVOTE_TIME: Duration = Duration::from_millis(800);

impl Quorum {
    /// Runs one round of votes, after a split one with the `earlier` votes. Returns `None` if the level was released meanwhile.
    fn vote(
        &self,
        key: &Key,
        ask: &AcquireRequest,
        earlier: Vec<(usize, Vote)>,
        until: BootInstant,
    ) -> Option<(Tally, VoteDecision)> {
        // A nested run shares the fencing token of the run around it.
        let fence = ask.proposal.filter(|_| !ask.terms().nested).map(|proposal| proposal.fence);
        // A node that has forgotten the entries of hosts does no harm, so it may vote at once.
        let ttl = if key.has_only_entries() { Duration::ZERO } else { ask.ttl.unwrap_or_default().max(ask.min_hold) };
        let mut tally = Tally::new(self.nodes.len(), fence, ttl);
        tally.earlier = earlier;
        let mut round = {
            let levels = self.levels();
            if levels.ended.contains(&ask.level) {
                return None;
            }
            self.ask_for_votes(key, ask, self.all(), until)
        };
        let began = BootInstant::now();
        // The rest of the time is for founding the quorum.
        let half_time = began.after(until.left() / 2);
        loop {
            let deadline = match tally.judge(true) {
                _ if tally.may_found() => half_time,
                // A silent node has had its time. Other clients would take votes that stay for those of a holder.
                VoteDecision::Split | VoteDecision::Busy { .. } | VoteDecision::Queued(_)
                    if !tally.earlier.is_empty() =>
                {
                    until.min(BootInstant::now().after(GRACE + BootInstant::now().since(began)))
                }
                _ => until,
            };
            let Some((index, vote)) = round.next(deadline) else {
                tally.errors.extend(round.timeout_errors(&self.nodes));
                let decision = tally.judge(true);
                return Some((tally, decision));
            };
            tally.count(index, vote);
            match tally.judge(round.silent.is_empty()) {
                VoteDecision::Open => {}
                VoteDecision::Queued(ahead) => {
                    // A waiter has the time to learn which nodes have it in their queues.
                    let until = until.min(BootInstant::now().after(GRACE));
                    while let Some((index, vote)) = round.next(until) {
                        tally.count(index, vote);
                    }
                    return Some((tally, VoteDecision::Queued(ahead)));
                }
                decision => return Some((tally, decision)),
            }
        }
    }

    pub(super) fn ask_for_votes(
        &self,
        key: &Key,
        ask: &AcquireRequest,
        nodes: impl IntoIterator<Item = usize>,
        until: BootInstant,
    ) -> Round<Option<Vote>> {
        let (key, ask, voted) = (key.clone(), ask.clone(), Arc::clone(&self.voted));
        self.ask_with_index(nodes, until, move |index, node, within| {
            let vote = node.vote(&key, &ask, within);
            if let Ok(Some(_)) = vote {
                lock(&voted).insert((index, ask.level));
            }
            vote
        })
    }

    /// Withdraws a request from nodes.
    ///
    /// The caller need not wait for the answers, because each node handles its requests in order.
    fn withdraw(&self, key: &Key, level: LevelId, nodes: impl IntoIterator<Item = usize>) -> Round<Released> {
        let key = key.clone();
        let until = BootInstant::now().after(self.timeout);
        self.ask(nodes, until, move |node, within| node.withdraw(&key, level, within))
    }

    /// Withdraws a request, but keeps the places in the queues.
    fn withdraw_votes(&self, key: &Key, level: LevelId, tally: &Tally) {
        let has_not_granted = |index: usize| {
            tally.votes.iter().any(|(other, vote)| *other == index && !matches!(vote.answer, Decision::Granted { .. }))
        };
        self.withdraw(key, level, self.all().filter(|index| !has_not_granted(*index)));
    }

    /// Acquires a lease by proposing fences until a majority agrees or the votes show who has the key.
    pub(super) fn propose(&self, key: &Key, ask: &AcquireRequest, within: Duration) -> Result<Decision, StoreError> {
        let mut until = BootInstant::now().after(within);
        let is_waiter = self.levels().waiting.contains_key(&ask.level);
        let mut seen = Fence::default();
        if let Some(expected) = ask.if_fence {
            seen = self.inspect(Cx::default(), key)?.map_or_default(|record| record.fence);
            if seen != expected {
                return Ok(Decision::Refused(Refusal::Fence(seen)));
            }
        }
        let mut started = BootInstant::now();
        let mut fence = next_fence(seen);
        let (mut too_low, mut has_corrected) = (false, false);
        let mut splits = 0;
        let mut earlier = Vec::new();
        loop {
            let proposed = AcquireRequest { proposal: Some(Proposal { fence, again: false }), ..ask.clone() };
            let Some((mut tally, mut decision)) = self.vote(key, &proposed, std::mem::take(&mut earlier), until) else {
                return Ok(Decision::Refused(Refusal::Lost));
            };
            earlier = std::mem::take(&mut tally.earlier);
            // Clients that split the votes would wait for each other. A waiter keeps its places in the queues, though.
            let may_start_again = !is_waiter && splits < MAX_SPLITS;
            if matches!(decision, VoteDecision::Queued(_)) && may_start_again && tally.is_queued_by_minority() {
                decision = VoteDecision::Split;
            }
            // While a node is down, another one that has missed the end of a pause prevents a majority.
            let may_be_stale = matches!(decision, VoteDecision::Busy { .. } | VoteDecision::Queued(_))
                && !tally.errors.is_empty()
                && tally.agreed().next().is_some()
                && !std::mem::replace(&mut has_corrected, true);
            let has_ended_pause = may_be_stale && self.end_stale_pause(key, ask.level, &tally);
            match decision {
                _ if has_ended_pause && until.left() > GRACE => fence = next_fence(fence),
                VoteDecision::Won(grant)
                    if Deadline::of_lease(started, ask.ttl.unwrap_or_default()).moment().left().is_zero() =>
                {
                    // The lease would be over already, because the votes took too long.
                    self.withdraw(key, ask.level, self.all());
                    fence = next_fence(grant.fence);
                }
                VoteDecision::Won(grant) => return Ok(self.complete(key, ask, &tally, grant)),
                VoteDecision::Founding(founders) => {
                    self.make_founders(founders, until)?;
                    continue;
                }
                VoteDecision::TooLow(highest) if until.left() > GRACE => {
                    self.withdraw(key, ask.level, self.all());
                    if ask.if_fence.is_some_and(|expected| highest > expected) {
                        return Ok(Decision::Refused(Refusal::Fence(highest)));
                    }
                    // The first time, just propose a higher fence. After that, other clients are proposing as well, so
                    // pause.
                    if std::mem::replace(&mut too_low, true) {
                        wait::pause(SPLIT_PAUSE);
                    }
                    fence = next_fence(highest);
                }
                VoteDecision::Split if splits < MAX_SPLITS => {
                    splits += 1;
                    earlier = tally.votes;
                    // The wait for a silent node may have used up the time. The next round does not wait for that node.
                    until = until.max(BootInstant::now().after(REVOTE_TIME));
                    self.withdraw(key, ask.level, self.all());
                    // After several round trips, the client that returns first is likely to be alone.
                    wait::pause((SPLIT_PAUSE + BootInstant::now().since(started) * 4).min(REVOTE_TIME / 4));
                    fence = next_fence(fence);
                }
                VoteDecision::Queued(ahead) => {
                    self.withdraw_votes(key, ask.level, &tally);
                    self.prepare_wait(key, ask.level, &tally);
                    return Ok(Decision::Queued { place: ahead, kept: None });
                }
                decision => {
                    let mut round = self.withdraw(key, ask.level, self.all());
                    self.finish_sending(&mut round, ask.level);
                    return match decision {
                        VoteDecision::Busy { holders, waiting } => Ok(Decision::Busy { holders, waiting }),
                        VoteDecision::Split | VoteDecision::TooLow(_) => Err(Self::split_error()),
                        VoteDecision::Refused(refusal) => Ok(Decision::Refused(refusal)),
                        VoteDecision::OtherList(index) => Err(self.other_list_error(index)),
                        _ => Err(self.vote_error(&tally)),
                    };
                }
            }
            started = BootInstant::now();
        }
    }

    /// Ends a pause on the nodes that have missed its end. Returns whether there was such a pause.
    fn end_stale_pause(&self, key: &Key, level: LevelId, tally: &Tally) -> bool {
        // Another client would take votes that stay during the read for those of a holder.
        self.withdraw_votes(key, level, tally);
        self.read_nodes(Cx::within(SEND_TIMEOUT), key).is_ok_and(|records| self.correct_pauses(key, &records).has_ended)
    }

    /// Completes a lease that a majority has granted.
    fn complete(&self, key: &Key, ask: &AcquireRequest, tally: &Tally, grant: Grant) -> Decision {
        let mut levels = self.levels();
        levels.waiting.remove(&ask.level);
        if levels.ended.contains(&ask.level) {
            return Decision::Refused(Refusal::Lost);
        }
        // Nodes that have this client in their queues must grant the lease, too. A node where the key is free would
        // offer it to others.
        let queued = tally.votes.iter().filter(|(_, vote)| matches!(vote.answer, Decision::Queued { .. }));
        let proposal = Some(Proposal { fence: grant.fence, again: true });
        let ask = AcquireRequest { proposal, wait_mode: WaitMode::None, if_fence: None, ..ask.clone() };
        let until = BootInstant::now().after(ask.ttl.unwrap_or_default() / 4);
        self.ask_for_votes(key, &ask, queued.map(|(index, _)| *index), until);
        for (index, life) in tally.new_founders() {
            let life = life.to_owned();
            self.ask([index], until, move |node, within| node.found(&life, within));
        }
        Decision::Granted { grant, slot: None }
    }

    /// Makes these nodes founders of the quorum. From now on they remember all leases.
    fn make_founders(&self, founders: BTreeMap<usize, String>, until: BootInstant) -> Result<(), StoreError> {
        let nodes: Vec<usize> = founders.keys().copied().collect();
        let mut round =
            self.ask_with_index(nodes, until, move |index, node, within| node.found(&founders[&index], within));
        if round.finish().len() < self.majority() { Err(self.round_error(round)) } else { Ok(()) }
    }

    /// Returns the error for votes that have collided with those of other clients each time. The caller tries again.
    fn split_error() -> StoreError {
        StoreError::new(
            ErrorKind::Contended,
            "redis quorum: every vote failed, because other clients asked at the same time",
        )
    }

    fn other_list_error(&self, index: usize) -> StoreError {
        let node = &self.nodes[index].store.info.name;
        let message = "it votes for another list of nodes until the leases of that list have ended; use the same URL \
                       on all machines";
        StoreError::new(ErrorKind::Unfit, format_args!("redis quorum: {node}: {message}"))
    }

    /// Returns the error for a vote without a majority.
    ///
    /// It lists the nodes that did not answer, and those that may have forgotten a lease.
    fn vote_error(&self, tally: &Tally) -> StoreError {
        let longest = tally.longest();
        let forgetful = tally.votes.iter().filter(|(_, vote)| !vote.tenure.is_trusted(longest)).map(|(index, vote)| {
            let [age, longest] = [vote.tenure.age, longest].map(|span| Duration::from_secs(span.as_secs()));
            let [age, longest] = [age, longest].map(humantime::format_duration);
            let message = format!(
                "{}: its vote does not count yet: it was started {age} ago, and may have lost a lease of {longest}",
                self.nodes[*index].store.info.name
            );
            (*index, StoreError::new(ErrorKind::Unreachable, message))
        });
        self.majority_error(tally.errors.iter().cloned().chain(forgetful).collect())
    }
}

/// Returns the next fence to propose.
///
/// It is higher than `seen`, and higher than the proposals of clients that read the clock earlier.
fn next_fence(seen: Fence) -> Fence {
    let now = crate::os::clock::wall_clock();
    Fence(u64::try_from(now.as_micros()).unwrap_or_default().max(seen.0 + 1))
}
