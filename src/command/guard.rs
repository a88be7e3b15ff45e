//! `dlock guard`: runs a command unless its fencing token is stale.
//!
//! The resource is locked as a key on this machine. Its record stores the highest token that was accepted.

use std::sync::Arc;

use crate::cli::args;
use crate::codes::log_error;
use crate::config::guard::GuardPlan;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::model::{Fence, FenceCheck, Key};
use crate::run::lease::stop::Stop;
use crate::run::{Plan, Run, RunReport, Supervision};
use crate::store::{self, Store};

/// Locks a resource and runs a command, unless its fencing token is stale.
pub(super) fn guard(guard: args::Guard, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let mut report = RunReport::default();
    let result = perform(GuardPlan::from_args(guard, global)?, &mut report);
    report.conclude(result)
}

fn perform(
    GuardPlan { run: options, fence, directory, settings }: GuardPlan,
    report: &mut RunReport,
) -> Result<ExitStatus, Stop> {
    let key = &options.request.key.clone();
    let plan = Plan::plain(options, settings)?;
    let supervision = Supervision::start(&plan)?;
    let guards = store::open_guards(&directory)?;
    // Reject a stale token at once, without waiting for the resource.
    let highest = (&*guards as &dyn Store).inspect(key)?.map_or(Fence::default(), |record| record.passed);
    if fence < highest {
        return Err(report_stale(key, fence, highest, &*guards));
    }
    let mut run = Run::new(plan, supervision, Arc::clone(&guards) as _, report);
    run.step(Run::acquire)?;
    // The token is checked while the resource is locked, so no newer one is accepted before the command ends.
    run.step(|run| match guards.pass(key, run.leases[key].level(), fence)? {
        FenceCheck::Open => Ok(()),
        FenceCheck::Stale(highest) => Err(report_stale(key, fence, highest, &*guards)),
        FenceCheck::NotYours => {
            log_error!(Lost, "lost '{key}' before the command was started: its file was deleted");
            Err(Stop::Status(Code::Lost.into()))
        }
    })?;
    let environment = vec![("DLOCK_FENCE".into(), Some(fence.to_string().into()))];
    run.step(|run| run.start_with(environment))?;
    Ok(run.finish())
}

/// Reports that the fencing token is stale.
fn report_stale(key: &Key, fence: Fence, highest: Fence, store: &dyn Store) -> Stop {
    log_error!(
        StaleFence,
        "fencing token {fence} is stale: '{key}' has already accepted {highest} in {}, so the lock was lost; \
         not running the command",
        store.describe()
    );
    Stop::Status(Code::Lost.into())
}
