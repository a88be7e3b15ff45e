//! The fourth step of a run: checks, with all keys held, whether the command still has to start.

use super::lease::stop::Stop;
use super::{Plan, Run, confirm};
use crate::connect;
use crate::store::Cx;

impl Run<'_> {
    /// Ends the run if something has happened during the wait that skips it.
    pub(crate) fn admit(&mut self) -> Result<(), Stop> {
        let Plan { options, settings, job, .. } = &mut self.plan;
        if self.supervision.limit.has_waited() {
            // The store may have lost its data.
            for lease in self.leases.iter() {
                connect::check_id(settings, &*self.store, Cx::default(), Some(lease.key()))?;
            }
        }
        if let Some(job) = job {
            // Another run may have succeeded, and a later scheduled time may have come.
            job.check_as_holder(&options.request, &*self.store, self.report)?;
        }
        confirm::build_number(options, settings, &self.leases, self.report)
    }
}
