//! The runs inside one lease take turns. Only a chain of calls, or shared runs, are inside at the same time.

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::participants::{Holder, Level};
use super::{AcquireRequest, Mode, OwnerInfo, Terms};

/// A run that has entered a lease.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct InnerRun {
    /// Its process and its terms.
    pub(crate) info: OwnerInfo,
    /// Whether other shared runs may be inside beside it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    shared: bool,
    #[serde(flatten)]
    unknown: Unknown,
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

impl Level {
    fn is_shared(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.shared)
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
