//! Makes the request of a run for each of its keys.

use super::confirm;
use super::lease::acquire;
use crate::config::{EnclosingLeases, RequestOptions, RunOptions};
use crate::exit::ExitError;
use crate::model::{AcquireRequest, Key};
use crate::store::Store;

/// All that the requests of a run depend on.
pub(super) struct Requests<'a> {
    pub(super) plan: &'a RunOptions,
    pub(super) enclosing: &'a EnclosingLeases,
    pub(super) store: &'a dyn Store,
}

impl Requests<'_> {
    /// Returns the options of the run for one of its keys.
    pub(super) fn options_for(&self, key: &Key) -> RequestOptions {
        let main = &self.plan.request.key;
        let mut options = RequestOptions { key: key.clone(), ..self.plan.request.clone() };
        let info = &mut options.requester;
        if let Some(lease) = self.enclosing.lease(self.store.identity(), key) {
            // The enclosing run has entered for the owner.
            info.terms.owner = None;
            info.terms.nested = true;
            info.terms.inside = self.enclosing.levels(lease);
            options.is_in_script = self.enclosing.is_of_script(lease);
        }
        if key == main && confirm::tentative_number(self.plan).is_some() {
            info.terms.tentative = true;
        }
        if self.plan.also.contains(key) {
            // The run is no attempt of this key's job, and its build number does not count here: others may use the key, too.
            info.is_resource = true;
            if info.is_scheduled {
                info.is_scheduled = false;
                info.job_of = Some(main.clone());
            }
            info.build_of = info.terms.sequence.take().map(|number| (main.clone(), number));
        }
        options
    }

    /// Returns the request of the run for a new lease, or for that of an enclosing run.
    pub(super) fn request(&self, options: &RequestOptions) -> Result<AcquireRequest, ExitError> {
        let request = acquire::new_request(options, self.store)?;
        let lease = self.enclosing.lease(self.store.identity(), &options.key).unwrap_or(request.lease);
        Ok(AcquireRequest { lease, max_reentry: self.plan.max_reentry, attended: true, ..request })
    }
}
