//! `dlock guard`: runs a command unless its fencing token is stale.
//!
//! The resource is locked as a key on this machine. Its record stores the highest token that was accepted.

use std::sync::Arc;

use super::lease::acquire;
use super::lease::report::RunReport;
use super::lease::run_command::{Admission, PreparedRun};
use crate::child::Environment;
use crate::cli::args;
use crate::codes::log_error;
use crate::config::{EnclosingLeases, GuardPlan};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::model::{Fence, FenceCheck};
use crate::store::{self, Store};

/// Locks a resource and runs a command, unless its fencing token is stale.
pub(super) fn guard(guard: args::Guard, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let plan = GuardPlan::from_args(guard, global)?;
    let enclosing = EnclosingLeases::read()?;
    let mut prepared = PreparedRun::prepare(&plan.run, None)?;
    let guards = store::open_guards(&plan.directory)?;
    let store: Arc<dyn Store> = Arc::clone(&guards) as _;
    let key = &plan.run.terms.key;
    // Reject a stale token at once, without waiting for the resource.
    let highest = store.inspect(key)?.map_or(Fence::default(), |record| record.passed);
    if plan.fence < highest {
        return Ok(report_stale(&plan, highest, &*store));
    }
    let mut report = RunReport::default();
    let leases = match prepared.acquire(&plan.run, None, &plan.settings, &enclosing, &store, &mut report)? {
        Admission::Leases(leases) => leases,
        Admission::GaveUp(status) => return Ok(status),
    };
    // The token is checked while the resource is locked, so no newer one is accepted before the command ends.
    match guards.pass(key, leases[key].level(), plan.fence) {
        Ok(FenceCheck::Open) => {
            let mut env: Environment = vec![("DLOCK_FENCE".into(), Some(plan.fence.to_string().into()))];
            env.extend(enclosing.with(
                store.identity(),
                &[(key, leases[key].id())],
                plan.run.terms.info.process.as_deref(),
            ));
            prepared.run(&plan.run, None, leases, env, &mut report)
        }
        Ok(FenceCheck::Stale(highest)) => {
            acquire::release_all(leases, &|_| None, false);
            Ok(report_stale(&plan, highest, &*store))
        }
        Ok(FenceCheck::NotYours) => {
            log_error!(Lost, "lost '{key}' before the command was started: its file was deleted");
            Ok(Code::Lost.into())
        }
        Err(error) => {
            acquire::release_all(leases, &|_| None, true);
            Err(error.into())
        }
    }
}

/// Reports that the fencing token is stale.
fn report_stale(plan: &GuardPlan, highest: Fence, store: &dyn Store) -> ExitStatus {
    let (key, fence) = (&plan.run.terms.key, plan.fence);
    log_error!(
        StaleFence,
        "fencing token {fence} is stale: '{key}' has already accepted {highest} in {}, so the lock was lost; \
         not running the command",
        store.describe()
    );
    Code::Lost.into()
}
