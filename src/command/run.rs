//! `dlock run`: holds one or several keys while a command runs.

use crate::cli::args;
use crate::exit::{ExitError, ExitStatus};
use crate::run::advice::{self, Manner};
use crate::run::lease::stop::Stop;
use crate::run::outage::Window;
use crate::run::{Plan, dry_run, perform, with_report};

/// Runs a command under a key. Writes a report if the user wants one.
pub(super) fn run(args: args::Run, global: &args::Global) -> Result<ExitStatus, ExitError> {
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
