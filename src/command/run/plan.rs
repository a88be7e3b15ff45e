//! The first step of a run: resolves its arguments. It finds their errors before dlock opens a store or starts a process.

use super::job::Job;
use super::pool::KeyPool;
use super::{RunReport, emptied_file};
use crate::cli::args;
use crate::command::lease::replace;
use crate::config::{self, EnclosingLeases, RunPlan, Settings};
use crate::exit::ExitError;
use crate::job::Rule;

/// What a run is going to do.
pub(in crate::command) struct Plan {
    pub(super) options: RunPlan,
    pub(super) settings: Settings,
    pub(super) enclosing: EnclosingLeases,
    /// The job of a run with `--once-per` or `--schedule`.
    pub(super) job: Option<Job>,
    /// The keys of a run with `--or`.
    pub(super) pool: Option<KeyPool>,
}

impl Plan {
    /// Resolves the arguments of `dlock run`.
    pub(super) fn read(args: args::Run, global: &args::Global, report: &mut RunReport) -> Result<Self, ExitError> {
        let settings = Settings::from_args(global)?;
        let rule = config::job_rule(&args, &settings)?;
        let emptied_file = if rule.is_some() { emptied_file::find() } else { None };
        let pool = KeyPool::read(&args)?;
        for key in [&args.key].into_iter().chain(&args.also).chain(&args.or) {
            config::warn_of_lock_file(key);
            config::warn_of_own_path(key, &args.command);
        }
        let args::Run { replace, done_exit_code, .. } = args;
        let option = if args.schedule.is_some() { "--schedule" } else { "--once-per" };
        let mut options = RunPlan::from_args(args, &settings)?;
        if let Some(Rule::Scheduled(_)) = rule {
            options.terms.info.set_scheduled();
        }
        if replace {
            replace::demand(&mut options.terms)?;
        }
        report.set_plan(&options);
        let job = rule.map(|rule| Job::new(option, rule, &options, emptied_file, done_exit_code));
        Ok(Self { job, pool, ..Self::plain(options, settings)? })
    }

    /// Returns the plan of a run without a job or a pool.
    pub(in crate::command) fn plain(options: RunPlan, settings: Settings) -> Result<Self, ExitError> {
        Ok(Self { options, settings, enclosing: EnclosingLeases::read()?, job: None, pool: None })
    }
}
