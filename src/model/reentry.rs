//! Requests that enter a lease which holds the key already.
//!
//! The runs inside one lease take turns. Only a chain of calls, or shared runs, are inside at the same time.

use super::fields::Unknown;
use super::participants::{InnerRun, Step};
use super::{AcquireRequest, Decision, Holder, Level, Mode, Record, Refusal, Terms, Timestamp};

impl Record {
    pub(super) fn reenter(&mut self, now: Timestamp, request: &AcquireRequest) -> Decision {
        if let Some(obstacle) = self.obstacle(request) {
            return Decision::Obstructed(obstacle);
        }
        let terms = request.terms();
        let Some(index) =
            self.holders.iter().position(|holder| holder.lease == request.lease && holder.is_open_to(terms))
        else {
            return Decision::Refused(Refusal::Lost);
        };
        if let Some(answer) = self.deny_reentry(now, &self.holders[index], request) {
            return answer;
        }
        if let Some(owner) = &terms.owner {
            // An older version may have acquired the lease.
            self.note_owner(owner, self.holders[index].fence);
        }
        let mut level = Level::new(request.level, self.next_ticket(), request.ttl.map(|ttl| now.after(ttl)));
        level.run = request.inner_run();
        if terms.is_step() {
            let fence = self.next_fence(now, request.proposal);
            let process = request.info.process.clone();
            level.step =
                Some(Box::new(Step { fence, process, sequence: terms.sequence, unknown: serde_json::Map::new() }));
            if terms.sequence.is_some() {
                self.holders[index].sequence_before = self.sequence;
            }
        }
        self.apply_terms(request.lease, terms);
        let holder = &mut self.holders[index];
        holder.levels.push(level);
        let at_least = (!request.min_hold.is_zero()).then(|| now.after(request.min_hold));
        holder.hold_until = holder.hold_until.max(at_least);
        if (terms.owner.is_some() || terms.nested) && !holder.attended {
            (holder.attended, holder.entered) = (true, true);
        }
        holder.grant(request.level, self.pauses_seen)
    }

    /// Returns the answer to a request that cannot enter this lease now.
    fn deny_reentry(&self, now: Timestamp, holder: &Holder, request: &AcquireRequest) -> Option<Decision> {
        let refusal = if self.has_unexpected_fence(request) {
            Refusal::Fence(self.fence)
        } else if !holder.mode.contains(request.mode) {
            Refusal::Narrower(holder.mode)
        } else if holder.depth_of(request.terms()) > request.max_reentry as usize {
            Refusal::TooDeep(request.max_reentry)
        } else if holder.rivals(request).next().is_some() {
            return Some(Decision::Busy { holders: vec![holder.clone()], waiting: 0 });
        } else {
            self.proposal_refusal(now, request.proposal?)?
        };
        Some(Decision::Refused(refusal))
    }

    /// Adds a level that most of the other nodes already have.
    pub(super) fn add_missing_level(&mut self, now: Timestamp, request: &AcquireRequest) -> Decision {
        let ticket = self.next_ticket();
        let Some(holder) = self.holders.iter_mut().find(|holder| holder.lease == request.lease) else {
            return Decision::Refused(Refusal::Lost);
        };
        holder.levels.push(Level::new(request.level, ticket, request.ttl.map(|ttl| now.after(ttl))));
        holder.grant(request.level, self.pauses_seen)
    }
}

impl AcquireRequest {
    /// Returns the run that this re-entry adds to a lease. Returns `None` if dlock only enters for a moment, to set a term.
    pub(super) fn inner_run(&self) -> Option<Box<InnerRun>> {
        let run = || InnerRun { info: self.info.clone(), shared: self.shares_turn(), unknown: Unknown::new() };
        self.terms().is_inner_run().then(|| Box::new(run()))
    }

    /// Returns whether the run may be inside beside other shared runs. A step may not, because it has a fencing token of its own.
    fn shares_turn(&self) -> bool {
        self.mode == Mode::Shared && !self.terms().is_step()
    }
}

impl Holder {
    /// Returns the levels for whose end a re-entry has to wait.
    pub(crate) fn rivals<'a>(&'a self, request: &'a AcquireRequest) -> impl Iterator<Item = &'a Level> {
        self.levels_beside(request.terms()).filter(|level| !(request.shares_turn() && level.is_shared()))
    }

    /// Returns the number of levels around a re-entry with these terms. The lease itself always counts.
    pub(crate) fn depth_of(&self, terms: &Terms) -> usize {
        (self.levels.len() - self.levels_beside(terms).count()).max(1)
    }

    /// Returns whether a re-entry needs the lease for itself, although a run around it shares the lease with another run.
    ///
    /// Such a request must not wait: the other run may make the same request, and both would wait for ever.
    pub(crate) fn is_shared_around(&self, request: &AcquireRequest) -> bool {
        let shares_with = |rival: &Level, around: &Level| {
            rival.run.as_ref().is_some_and(|run| run.shared && !run.info.terms.inside.contains(&around.id))
        };
        let mut around =
            self.levels.iter().filter(|level| level.is_shared() && request.terms().inside.contains(&level.id));
        around.any(|around| self.rivals(request).any(|rival| shares_with(rival, around)))
    }

    /// Returns the levels that are not around a re-entry with these terms.
    fn levels_beside<'a>(&'a self, terms: &'a Terms) -> impl Iterator<Item = &'a Level> {
        // Below an outermost run of version 0.7.0 or earlier, the runs of those versions do not pass on their levels.
        let knows_all_around = terms.inside.contains(&self.lease) || self.terms().ttl_ms.is_some();
        // Such runs take no turns. If two are inside, the runs below each of them must not wait for the other one.
        let is_old = |level: &Level| level.id != self.lease && level.run.is_none();
        let is_below_old = self.levels.iter().any(|level| is_old(level) && terms.inside.contains(&level.id));
        let waits_for_old = knows_all_around && !is_below_old;
        self.levels.iter().filter(move |level| {
            let is_around = level.id == self.lease || terms.inside.contains(&level.id);
            terms.is_inner_run() && !is_around && (waits_for_old || level.run.is_some())
        })
    }
}
