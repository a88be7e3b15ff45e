//! Makes the request of a run for each of its keys.

use super::confirm;
use crate::command::lease::acquire;
use crate::config::{AcquireOptions, EnclosingLeases, RunPlan};
use crate::exit::ExitError;
use crate::model::{AcquireRequest, Key};
use crate::store::Store;

/// All that the requests of a run depend on.
pub(super) struct Requests<'a> {
    pub(super) plan: &'a RunPlan,
    pub(super) enclosing: &'a EnclosingLeases,
    pub(super) store: &'a dyn Store,
}

impl Requests<'_> {
    /// Returns the options of the run for one of its keys.
    pub(super) fn options_for(&self, key: &Key) -> AcquireOptions {
        let mut options = AcquireOptions { key: key.clone(), ..self.plan.terms.clone() };
        if let Some(lease) = self.enclosing.lease(self.store.identity(), key) {
            // The enclosing run has entered for the owner.
            options.info.change_terms(|terms| {
                terms.owner = None;
                terms.inside = self.enclosing.levels(lease);
            });
        }
        if *key == self.plan.terms.key && confirm::tentative_number(self.plan).is_some() {
            options.info.change_terms(|terms| terms.tentative = true);
        }
        if self.plan.also.contains(key) {
            options.info.set_job_of(&self.plan.terms.key);
            options.info.set_build_of(&self.plan.terms.key);
        }
        options
    }

    /// Returns the request of the run for a new lease, or for that of an enclosing run.
    pub(super) fn request(&self, options: &AcquireOptions) -> Result<AcquireRequest, ExitError> {
        let request = acquire::new_request(options, self.store)?;
        let lease = self.enclosing.lease(self.store.identity(), &options.key).unwrap_or(request.lease);
        Ok(AcquireRequest { lease, max_reentry: self.plan.max_reentry, attended: true, ..request })
    }
}
