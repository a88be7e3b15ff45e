//! `dlock run`: holds one or several keys while a command runs.
//!
//! [`perform`] lists the steps, and each has a file of its name. If a step ends the run, [`Run::step`] announces a
//! skip and releases the keys. `dlock guard` and `dlock cron` use some of the steps, too.

mod acquire;
mod admit;
mod advice;
mod all_keys;
mod confirm;
mod dry_run;
mod emptied_file;
mod finish;
mod job;
mod job_messages;
pub(crate) mod lease;
pub(crate) mod lints;
mod open;
mod outage;
mod overlap;
mod plan;
mod pool;
mod report;
mod report_file;
mod requests;
mod start;
mod start_error;

use std::mem;
use std::sync::Arc;

use self::advice::Manner;
pub(crate) use self::dry_run::program::{Search, check as check_program};
use self::lease::acquire::release_all;
use self::lease::stop::Stop;
pub(crate) use self::open::Supervision;
use self::outage::Window;
pub(crate) use self::plan::Plan;
pub(crate) use self::report::{RunReport, check_file as check_report_file, with_report};
use crate::cli::args;
use crate::exit::{ExitError, ExitStatus};
use crate::holder::LeaseSet;
use crate::store::Store;

/// Runs a command under a key. Writes a report if the user wants one.
pub(crate) fn run(args: args::Run, global: &args::Global) -> Result<ExitStatus, ExitError> {
    if args.dry_run {
        return dry_run::dry_run(args, global);
    }
    let file = args.report.clone();
    let key = args.key.clone();
    let manner = Manner { is_cron: args.cron, is_catch_up: args.catch_up };
    with_report(file.as_deref(), &key, |report| {
        let plan = Plan::read(args, global, report)?;
        let window = if manner.is_cron { Window::of(&plan) } else { None };
        let result = perform(plan, report);
        let has_store = !matches!(result, Err(Stop::Error(_)));
        let result = match (result, window) {
            (Err(Stop::Error(error)), Some(window)) => Err(window.excuse(error)),
            (result, _) => result,
        };
        let result = report.conclude(result);
        advice::explain_skip(manner, report, has_store);
        result
    })
}

/// Takes the steps of a run that follow its plan.
pub(crate) fn perform(plan: Plan, report: &mut RunReport) -> Result<ExitStatus, Stop> {
    let mut run = Run::open(plan, report)?;
    run.step(Run::acquire)?;
    run.step(Run::admit)?;
    run.step(Run::start)?;
    Ok(run.finish())
}

/// A run with an open store.
pub(crate) struct Run<'a> {
    plan: Plan,
    pub(crate) leases: LeaseSet,
    store: Arc<dyn Store>,
    supervision: Supervision,
    report: &'a mut RunReport,
}

impl Run<'_> {
    /// Takes a step before the command runs. If the run ends there, this announces a skip and releases the keys.
    pub(crate) fn step(&mut self, step: impl FnOnce(&mut Self) -> Result<(), Stop>) -> Result<(), Stop> {
        let mut result = step(self);
        if let Err(Stop::Skip(skip)) = &mut result {
            if !self.plan.options.also.is_empty() {
                skip.trace_at(&self.plan.options.request);
            }
            skip.announce(&*self.store, self.supervision.limit.last_requests());
            if self.plan.pool.is_some() && self.leases.is_empty() {
                // The threads that have watched the keys may keep the store from being dropped.
                self.store.connections().close();
            }
        }
        if let Err(stop) = &result {
            let leases = mem::replace(&mut self.leases, LeaseSet::new(Arc::clone(&self.store)));
            release_all(leases, &|_| None, matches!(stop, Stop::Error(_)));
        }
        result
    }
}
