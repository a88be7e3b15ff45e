//! Counts the votes on a proposal and decides what follows from them.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use super::voter::{Origin, Vote};
use crate::model::{Decision, Fence, Grant, Holder, LeaseId, Refusal};
use crate::store::StoreError;

/// The votes on one proposal so far.
pub(super) struct Tally {
    /// The number of nodes that may vote.
    nodes: usize,
    /// The proposed fence. `None` if the lease is re-entered, because it has a fence already.
    fence: Option<Fence>,
    /// The lease's time to live, or the minimum hold time of the key if that is longer.
    ttl: Duration,
    pub(super) votes: Vec<(usize, Vote)>,
    pub(super) errors: Vec<(usize, StoreError)>,
    /// A node that votes with a different node list.
    other_list: Option<usize>,
    /// The votes of the last round that was split.
    pub(super) earlier: Vec<(usize, Vote)>,
}

/// What follows from the votes.
#[derive(Debug, PartialEq)]
pub(super) enum VoteDecision {
    /// More votes are needed.
    Open,
    /// A majority agreed.
    Won(Grant),
    /// A majority of the nodes is new, and no node remembers earlier leases. The quorum has to be founded by the new
    /// nodes.
    ///
    /// Contains their indexes and lives (see [`NodeUptime::life`](super::voter::NodeUptime::life)).
    Founding(BTreeMap<usize, String>),
    /// The key is free, but nodes have seen fences as high as the proposed one. Contains the highest.
    TooLow(Fence),
    /// Other clients have the key or are about to get it. Contains the number of waiters ahead of this one.
    Queued(usize),
    /// Other clients have the key, and so many are `waiting`.
    Busy { holders: Vec<Holder>, waiting: usize },
    /// Other clients have votes, and none is known to have a majority. They may be about to withdraw.
    Split,
    /// A majority refused the request.
    Refused(Refusal),
    /// This node votes with a different node list.
    OtherList(usize),
    /// Too few nodes can vote.
    Unknown,
}

impl Vote {
    /// Returns the holders for which the node has refused the key.
    fn holders(&self) -> &[Holder] {
        if let Decision::Busy { holders, .. } = &self.answer { holders } else { &[] }
    }
}

/// Returns the size of the smallest majority.
pub(super) const fn majority(nodes: usize) -> usize {
    nodes / 2 + 1
}

impl Tally {
    pub(super) fn new(nodes: usize, fence: Option<Fence>, ttl: Duration) -> Self {
        Self { nodes, fence, ttl, votes: Vec::new(), errors: Vec::new(), other_list: None, earlier: Vec::new() }
    }

    pub(super) fn count(&mut self, index: usize, answer: Result<Option<Vote>, StoreError>) {
        match answer {
            Ok(Some(vote)) => self.votes.push((index, vote)),
            Ok(None) => self.other_list = Some(index),
            Err(error) => self.errors.push((index, error)),
        }
    }

    /// Returns the longest time for which a lease that a node has forgotten may still be valid.
    pub(super) fn longest(&self) -> Duration {
        self.votes.iter().map(|(_, vote)| vote.tenure.longest).max().unwrap_or_default().max(self.ttl)
    }

    fn is_trusted(&self, vote: &Vote) -> bool {
        vote.tenure.is_trusted(self.longest())
    }

    /// Returns the votes for exactly this proposal.
    pub(super) fn agreed(&self) -> impl Iterator<Item = (usize, &Vote, Grant)> {
        self.votes.iter().filter_map(|(index, vote)| match vote.answer {
            Decision::Granted { grant, .. } if self.fence.is_none_or(|fence| fence == grant.fence) => {
                Some((*index, vote, grant))
            }
            _ => None,
        })
    }

    /// Returns whether the quorum may have to be founded: a majority of the nodes is new, and no vote counts.
    ///
    /// In this case it is worth waiting for slow nodes, which may remember what the others have forgotten.
    pub(super) fn may_found(&self) -> bool {
        let new = self.votes.iter().filter(|(_, vote)| vote.tenure.origin == Origin::New).count();
        new >= majority(self.nodes) && !self.votes.iter().any(|(_, vote)| self.is_trusted(vote))
    }

    /// Returns the nodes that can become founders: any lease that they may have forgotten has ended by now.
    ///
    /// This is known only once all nodes have reported how long leases live.
    pub(super) fn new_founders(&self) -> impl Iterator<Item = (usize, &str)> {
        let all = self.votes.len() == self.nodes;
        let new_founders =
            move |vote: &&(usize, Vote)| all && self.is_trusted(&vote.1) && vote.1.tenure.origin != Origin::Founder;
        self.votes.iter().filter(new_founders).map(|(index, vote)| (*index, &*vote.tenure.life))
    }

    /// Decides by the votes so far. `all_in` means that there will be no more.
    pub(super) fn judge(&self, all_in: bool) -> VoteDecision {
        if let Some(index) = self.other_list {
            return VoteDecision::OtherList(index);
        }
        let enough = majority(self.nodes);
        let counted: Vec<Grant> =
            self.agreed().filter(|(_, vote, _)| self.is_trusted(vote)).map(|(.., grant)| grant).collect();
        // A node that has lost the step around a nested run gives the lower fencing token of its lease.
        if let Some(grant) = counted.iter().rev().max_by_key(|grant| grant.fence).filter(|_| counted.len() >= enough) {
            let certain = self.agreed().filter(|(_, vote, _)| vote.tenure.is_beyond_doubt()).count();
            // A slow node may know of a lease that lives longer than any that the others know of.
            let may_be_paused = self.agreed().any(|(.., grant)| grant.may_be_paused);
            let grant = Grant { may_be_paused, ..*grant };
            return if all_in || certain >= enough { VoteDecision::Won(grant) } else { VoteDecision::Open };
        }
        if self.may_found() && all_in {
            let new_nodes = self.votes.iter().filter(|(_, vote)| vote.tenure.origin == Origin::New);
            return VoteDecision::Founding(new_nodes.map(|(index, vote)| (*index, vote.tenure.life.clone())).collect());
        }
        let to_come = if all_in { 0 } else { self.nodes - self.votes.len() - self.errors.len() };
        if counted.len() + to_come >= enough || self.may_found() {
            return VoteDecision::Open;
        }
        // After so many errors, the other votes do not show who has the key.
        if self.votes.len() + to_come < enough {
            return VoteDecision::Unknown;
        }
        if self.votes.len() < enough {
            return VoteDecision::Open;
        }
        self.explain(all_in)
    }

    /// Returns why no majority agreed.
    fn explain(&self, all_in: bool) -> VoteDecision {
        let mut too_low = Vec::new();
        let (mut refusals, mut positions, mut busy) = (Vec::new(), Vec::new(), Vec::new());
        for (_, vote) in &self.votes {
            match &vote.answer {
                // The node agreed to an earlier proposal of this client.
                Decision::Granted { grant, .. } if self.fence.is_some_and(|fence| fence != grant.fence) => {
                    too_low.push(grant.fence);
                }
                Decision::Granted { .. } => {}
                Decision::Refused(Refusal::Fence(fence)) => too_low.push(*fence),
                Decision::Refused(refusal) => refusals.push(*refusal),
                // The nodes may name different obstacles, so the merged record tells the reason.
                Decision::Obstructed(_) => refusals.push(Refusal::Lost),
                Decision::Queued { place, .. } => positions.push(*place),
                Decision::Busy { holders, waiting } => busy.push((holders, *waiting)),
            }
        }
        positions.sort_unstable();
        // A node that has lost its data refuses each re-entry as lost. Any other refusal tells more.
        refusals.sort_by_key(|refusal| *refusal == Refusal::Lost);
        if let Some(refusal) = refusals.first().filter(|_| self.excludes_majority(refusals.len())) {
            return VoteDecision::Refused(*refusal);
        }
        if let Some(position) = positions.get(positions.len() / 2) {
            return VoteDecision::Queued(*position);
        }
        if !busy.is_empty() {
            let waiting = busy.iter().map(|(_, waiting)| *waiting).max().unwrap_or_default();
            let holders = self.holders(busy.iter().flat_map(|(holders, _)| *holders));
            return match &holders[..] {
                [(count, hold), ..] if *count >= majority(self.nodes) => {
                    VoteDecision::Busy { holders: vec![hold.clone()], waiting }
                }
                _ if !all_in => VoteDecision::Open,
                [] if waiting > 0 => VoteDecision::Busy { holders: Vec::new(), waiting },
                _ if !self.is_blocked_again() => match too_low.into_iter().max() {
                    // The free nodes are a majority, and only need a higher fence.
                    Some(fence) if !self.excludes_majority(busy.len() + self.unknown()) => VoteDecision::TooLow(fence),
                    _ => VoteDecision::Split,
                },
                [] => VoteDecision::Busy { holders: Vec::new(), waiting },
                [(_, hold), ..] => VoteDecision::Busy { holders: vec![hold.clone()], waiting },
            };
        }
        match too_low.into_iter().max() {
            Some(fence) => VoteDecision::TooLow(fence),
            None => match refusals.first() {
                // The lease of a nested run may still be on a majority, if the nodes that refuse have lost their data.
                Some(Refusal::Lost) if self.fence.is_none() => VoteDecision::Unknown,
                Some(refusal) => VoteDecision::Refused(*refusal),
                None => VoteDecision::Unknown,
            },
        }
    }

    /// Returns whether a node has agreed, and only a minority has put the request into its queue.
    pub(super) fn is_queued_by_minority(&self) -> bool {
        let queued = self.votes.iter().filter(|(_, vote)| matches!(vote.answer, Decision::Queued { .. })).count();
        queued < majority(self.nodes) && self.agreed().next().is_some()
    }

    /// Returns whether leases that the earlier round has seen, too, leave no majority.
    ///
    /// A client without a majority withdraws its lease at once, and proposes another fence the next time.
    fn is_blocked_again(&self) -> bool {
        let is_unchanged = |index: usize, vote: &Vote| {
            let mut before = self.earlier.iter().filter(|(other, _)| *other == index).flat_map(|(_, it)| it.holders());
            before.any(|holder| vote.holders().contains(holder))
        };
        let unchanged = self.votes.iter().filter(|(index, vote)| is_unchanged(*index, vote)).count();
        unchanged > 0 && self.excludes_majority(unchanged + self.unknown())
    }

    /// Returns the number of nodes that may have a lease without saying so: they are silent, or may have forgotten it.
    fn unknown(&self) -> usize {
        let is_reliable =
            |(_, vote): &&(usize, Vote)| matches!(vote.answer, Decision::Busy { .. }) || self.is_trusted(vote);
        self.nodes - self.votes.iter().filter(is_reliable).count()
    }

    /// Returns whether no majority is left without this many nodes.
    fn excludes_majority(&self, without: usize) -> bool {
        self.nodes - without < majority(self.nodes)
    }

    /// Returns the holders that may have a majority, and how many nodes confirm each of them. The most confirmed one
    /// comes first, and a pause before the holder that it lets finish.
    fn holders<'a>(&self, seen: impl Iterator<Item = &'a Holder>) -> Vec<(usize, Holder)> {
        let mut by_lease: HashMap<LeaseId, (usize, &Holder)> = HashMap::new();
        for hold in seen {
            by_lease.entry(hold.lease).or_insert((0, hold)).0 += 1;
        }
        let unknown = self.unknown();
        let may_hold = |(count, _): &(usize, &Holder)| count + unknown >= majority(self.nodes);
        let mut holders: Vec<_> = by_lease.into_values().filter(may_hold).collect();
        holders.sort_unstable_by_key(|(count, hold)| (std::cmp::Reverse(*count), hold.pause.is_none(), hold.lease));
        holders.into_iter().map(|(count, hold)| (count, hold.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Decision, Fence, Grant, Origin, Refusal, Tally, Vote, VoteDecision};
    use crate::store::redis::quorum::voter::NodeUptime;
    use crate::store::{ErrorKind, StoreError};

    const TTL: Duration = Duration::from_secs(30);

    fn tenure(origin: Origin, age: u64) -> NodeUptime {
        NodeUptime { life: "life".into(), origin, age: Duration::from_secs(age), longest: TTL }
    }

    fn granted(fence: u64) -> Decision {
        let grant = Grant { fence: Fence(fence), depth: 1, waited: Duration::ZERO, may_be_paused: false };
        Decision::Granted { grant, slot: None }
    }

    fn busy(waiting: usize) -> Decision {
        Decision::Busy { holders: Vec::new(), waiting }
    }

    /// Returns the decision after these answers of three nodes to a proposal with fence 7. `None` is an error.
    fn judge(answers: Vec<Option<(Decision, NodeUptime)>>, all_in: bool) -> VoteDecision {
        let mut tally = Tally::new(3, Some(Fence(7)), TTL);
        for (index, answer) in answers.into_iter().enumerate() {
            let vote = answer.map(|(answer, tenure)| Vote { answer, tenure });
            tally.count(index, vote.map(Some).ok_or_else(|| StoreError::new(ErrorKind::Unreachable, "it is away")));
        }
        tally.judge(all_in)
    }

    #[test]
    fn a_majority_must_agree_to_the_same_fence() {
        let old = |answer| Some((answer, tenure(Origin::Founder, 0)));
        assert_eq!(judge(vec![old(granted(7))], false), VoteDecision::Open);
        assert!(matches!(judge(vec![old(granted(7)), None, old(granted(7))], false), VoteDecision::Won(_)));
        assert_eq!(judge(vec![old(granted(7)), old(granted(6)), None], true), VoteDecision::TooLow(Fence(6)));
        let queued = |place| old(Decision::Queued { place, kept: None });
        let low = |fence| old(Decision::Refused(Refusal::Fence(Fence(fence))));
        assert_eq!(judge(vec![low(8), low(9)], false), VoteDecision::TooLow(Fence(9)));
        assert_eq!(judge(vec![old(busy(0)), low(8), low(9)], true), VoteDecision::TooLow(Fence(9)));
        assert_eq!(judge(vec![old(granted(7)), queued(2), queued(1)], true), VoteDecision::Queued(2));
    }

    #[test]
    fn without_enough_answers_the_result_is_unknown() {
        let old = |answer| Some((answer, tenure(Origin::Founder, 0)));
        assert_eq!(judge(vec![None, None, old(granted(7))], true), VoteDecision::Unknown);
        assert_eq!(judge(vec![None, None, old(busy(0))], true), VoteDecision::Unknown);
        assert_eq!(judge(vec![None, None], false), VoteDecision::Unknown);
    }

    #[test]
    fn a_node_that_may_have_forgotten_a_lease_has_no_vote() {
        let old = || Some((granted(7), tenure(Origin::Founder, 0)));
        for origin in [Origin::New, Origin::Restarted] {
            let after = |age| Some((granted(7), tenure(origin, age)));
            assert_eq!(judge(vec![old(), after(29), None], true), VoteDecision::Unknown, "{origin:?}");
            assert!(matches!(judge(vec![old(), after(30), None], true), VoteDecision::Won(_)), "{origin:?}");
        }
    }

    #[test]
    fn a_quorum_is_founded_if_a_majority_is_new_and_no_node_remembers_leases() {
        let new = || Some((granted(7), tenure(Origin::New, 0)));
        let founded = |decision| if let VoteDecision::Founding(new_nodes) = decision { new_nodes.len() } else { 0 };
        assert_eq!(judge(vec![new(), new()], false), VoteDecision::Open, "the third node may remember leases");
        assert_eq!(founded(judge(vec![new(), new(), None], true)), 2);
        assert_eq!(founded(judge(vec![new(), new(), new()], true)), 3);
        let restarted = || Some((granted(7), tenure(Origin::Restarted, 0)));
        assert_eq!(judge(vec![new(), restarted(), restarted()], true), VoteDecision::Unknown);
        let old = || Some((granted(7), tenure(Origin::Founder, 0)));
        assert_eq!(judge(vec![new(), new(), old()], true), VoteDecision::Unknown);
    }

    #[test]
    fn a_split_vote_grants_no_lease() {
        let old = |answer| Some((answer, tenure(Origin::Founder, 0)));
        assert_eq!(judge(vec![old(granted(7)), old(busy(0)), old(busy(0))], true), VoteDecision::Split);
        assert_eq!(judge(vec![old(busy(0)), old(busy(0))], false), VoteDecision::Open, "the third may show the holder");
        assert_eq!(
            judge(vec![old(busy(3)), old(busy(2)), None], true),
            VoteDecision::Busy { holders: Vec::new(), waiting: 3 }
        );
    }
}
