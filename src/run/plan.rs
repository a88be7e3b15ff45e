//! The first step of a run: resolves its arguments. It finds their errors before dlock opens a store or starts a process.

use super::job::{self, Job, JobOptions};
use super::lease::enclosing::{self, Fate};
use super::lease::{replace, stop};
use super::overlap::OnRelease;
use super::pool::KeyPool;
use super::report::RunReport;
use super::{advice, lints};
use crate::child::Environment;
use crate::cli::args;
use crate::config::lints::Lint;
use crate::config::settings::Settings;
use crate::config::{self, CatchUp, EnclosingLeases, RunOptions};
use crate::connect::retry;
use crate::exit::ExitError;
use crate::job::programs::{checksum_with_paths, is_placeholder};
use crate::job::{Finding, Rule, Source};
use crate::model::{HostDirectory, Key, LeaseId, Record, Schedule};
use crate::store::{Cx, Store};

/// What a run is going to do.
pub(crate) struct Plan {
    pub(super) options: RunOptions,
    pub(super) settings: Settings,
    pub(super) enclosing: EnclosingLeases,
    /// Whether the run takes a new lease if the enclosing run has finished. `dlock guard` does not.
    pub(super) may_outlive: bool,
    /// The job of a run with `--once-per` or `--schedule`.
    pub(super) job: Option<Job>,
    /// The schedule in the options of a run with `--catch-up`. It has no job until it has read the stored one.
    pub(super) catch_up: Option<CatchUp>,
    job_options: Option<JobOptions>,
    /// The keys of a run with `--or`.
    pub(super) pool: Option<KeyPool>,
    /// The lints that are reported once for the key.
    pub(super) lints: Vec<Lint>,
    /// The changes to the environment of the command, before those of dlock.
    pub(super) variables: Environment,
    /// Whether a job that has succeeded runs once more, without counting for its schedule.
    pub(crate) repeats: bool,
    /// Whether the job has `--overlap`. The run calls this function once it has released the key of its running command.
    pub(crate) overlap: Option<OnRelease>,
    /// Whether the crontab itself has named the store, so that a run by hand cannot have another one.
    pub(crate) has_store_of_crontab: bool,
}

impl Plan {
    /// Resolves the arguments of `dlock run`.
    pub(crate) fn read(args: args::Run, global: &args::Global, report: &mut RunReport) -> Result<Self, ExitError> {
        Self::resolve(args, Some(global), Source::Run, Settings::from_args(global)?, report)
    }

    /// Resolves the arguments for a job of a crontab, whose lints `dlock cron` has reported.
    ///
    /// `look` is the finding for which the loop has started the run.
    pub(crate) fn of_crontab(
        args: args::Run,
        settings: Settings,
        variables: Environment,
        source: Source,
        look: Option<Finding>,
        report: &mut RunReport,
    ) -> Result<Self, ExitError> {
        let paths = args.command.last().and_then(|script| checksum_with_paths(&script.to_string_lossy()));
        let mut plan = Self::resolve(args, None, source, settings, report)?;
        let requester = &mut plan.options.request.requester;
        requester.paths = paths;
        requester.terms.replaces_own_job = requester.terms.replace;
        plan.catch_up.iter_mut().for_each(|catch_up| catch_up.may_differ = true);
        if let Some(job) = &mut plan.job {
            job.line.emptied_file = None;
            job.look = look;
        }
        Ok(Self { variables, ..plan })
    }

    /// Turns the run of a job that has succeeded into a plain run.
    pub(super) fn leave_schedule(&mut self) {
        self.variables.extend(self.job.take().iter().flat_map(Job::environment));
        let request = &mut self.options.request;
        request.requester.is_scheduled = false;
        request.requester.job_of = Some(request.key.clone());
    }

    /// Resolves the arguments. Looks for lints only if it gets the `global` options.
    fn resolve(
        args: args::Run,
        global: Option<&args::Global>,
        source: Source,
        settings: Settings,
        report: &mut RunReport,
    ) -> Result<Self, ExitError> {
        let catch_up = CatchUp::read(&args)?;
        let rule = if args.catch_up { None } else { config::job_rule(&args, &settings)? };
        let retry_after = config::retry_after(&args)?;
        let job_options = (rule.is_some() || args.catch_up).then(|| JobOptions {
            name: match &args.schedule {
                Some(_) => "--schedule",
                None if args.catch_up => "--catch-up",
                None => "--once-per",
            },
            is_catch_up: args.catch_up,
            is_dry_run: args.dry_run,
            emptied_file: if args.dry_run { None } else { job::find_emptied_file() },
            done_code: args.done_exit_code,
            retry_after,
            source,
        });
        let pool = KeyPool::read(&args)?;
        for key in [&args.key].into_iter().chain(&args.also).chain(&args.or) {
            config::warn_of_lock_file(key, &settings.store.value);
            config::warn_of_own_path(key, &args.command, &settings.store.value);
        }
        let replace = args.replace;
        let is_dry_run = args.dry_run;
        let lints = global.map(|global| config::lints::of_run(&args, rule.as_ref(), global, &settings));
        let mut options = RunOptions::from_args(args, &settings)?;
        let lints = lints::show(lints.unwrap_or_default(), is_dry_run);
        options.request.requester.is_scheduled = matches!(rule, Some(Rule::Scheduled(_))) || catch_up.is_some();
        if replace {
            replace::demand(&mut options.request)?;
        }
        report.set_plan(&options);
        let job = rule.zip(job_options.clone()).map(|(rule, job_options)| Job::new(rule, &options, job_options));
        Ok(Self { job, catch_up, job_options, pool, lints, may_outlive: true, ..Self::plain(options, settings)? })
    }

    /// Returns the plan of a run without a job or a pool.
    pub(crate) fn plain(options: RunOptions, settings: Settings) -> Result<Self, ExitError> {
        Ok(Self {
            options,
            settings,
            enclosing: EnclosingLeases::read()?,
            may_outlive: false,
            job: None,
            catch_up: None,
            job_options: None,
            pool: None,
            lints: Vec::new(),
            variables: Vec::new(),
            repeats: false,
            overlap: None,
            has_store_of_crontab: false,
        })
    }

    /// Gives a run with `--catch-up` its job, by the record of its key.
    pub(super) fn find_job(&mut self, record: Option<&Record>) -> Result<(), ExitError> {
        if let Some((catch_up, job_options)) = self.catch_up.take().zip(self.job_options.clone()) {
            let stored = record.and_then(|record| record.schedule.as_deref());
            if job_options.source == Source::ByHand {
                check_directory(&self.options.request.key, stored)?;
            }
            let timetable = catch_up.timetable(&self.options.request.key, stored, &self.settings)?;
            let is_unknown = stored.is_none_or(Schedule::is_by_hand) && !self.has_store_of_crontab;
            if is_unknown && !is_placeholder(&self.options.request.requester) {
                advice::warn_of_unknown_job(&self.options.request.key, &self.settings);
            }
            self.job = Some(Job::new(Rule::Scheduled(Box::new(timetable)), &self.options, job_options));
        }
        Ok(())
    }

    /// Returns the option that makes the run a job, if it is one.
    pub(super) fn job_option(&self) -> Option<&'static str> {
        self.job_options.as_ref().map(|options| options.name)
    }

    /// Returns whether an enclosing run holds the key.
    pub(super) fn is_nested(&self, store: &dyn Store) -> bool {
        self.enclosing.lease(store.identity(), &self.options.request.key).is_some()
    }

    /// Returns the keys that the run needs, or those of its pool.
    pub(super) fn keys(&self) -> Vec<Key> {
        self.pool.as_ref().map_or_else(|| self.options.keys().into_iter().cloned().collect(), |pool| pool.keys.clone())
    }

    /// Returns the keys of the run that an enclosing run has held, each with its lease.
    pub(super) fn enclosing_leases(&self, store: &dyn Store) -> Vec<(Key, LeaseId)> {
        self.keys()
            .into_iter()
            .filter_map(|key| self.enclosing.lease(store.identity(), &key).map(|lease| (key, lease)))
            .collect()
    }

    /// Lets the run enter the lease that its script holds on `key`. Fails if the run is the job of that key.
    pub(super) fn join_script(&mut self, store: &dyn Store, key: &Key, lease: LeaseId) -> Result<(), ExitError> {
        if let Some(option) = self.job_option().filter(|_| *key == self.options.request.key) {
            return Err(stop::job_inside_script(key, option));
        }
        self.enclosing.add_script(store.identity(), key, lease);
        Ok(())
    }

    /// Finds the leases that the run would enter, and calls [`Self::refuse_nested_job`]. This is for a dry run, which has no wait.
    pub(super) fn resolve_nesting_for_dry_run(&mut self, store: &dyn Store) -> Result<(), ExitError> {
        for (key, lease) in self.enclosing_leases(store) {
            if retry(&self.settings, store, || Fate::read(store, Cx::default(), &key, lease))? == Fate::Finished {
                self.enclosing.forget(lease);
            }
        }
        if let Some(lease) = self.enclosing.named() {
            let (keys, terms) = (self.keys(), &self.options.request.requester.terms);
            if let Some(key) =
                retry(&self.settings, store, || enclosing::key_of(store, Cx::default(), &keys, lease, terms))?
            {
                self.join_script(store, &key, lease)?;
            }
        }
        self.refuse_nested_job(store)
    }

    /// Fails if the run is a job inside another run of its key.
    pub(super) fn refuse_nested_job(&self, store: &dyn Store) -> Result<(), ExitError> {
        let Some(option) = self.job_option().filter(|_| self.is_nested(store)) else { return Ok(()) };
        let key = &self.options.request.key;
        Err(ExitError::usage(format!(
            "'{option}' has no effect inside another run of '{key}'; use it for the outer run"
        )))
    }
}

/// Fails if the loops start a job in other directories than that of this process. Its relative paths would name other files.
///
/// dlock does not enter such a directory, because each user of the store can change that text.
fn check_directory(key: &Key, stored: Option<&Schedule>) -> Result<(), ExitError> {
    let Some(terms) = stored.and_then(|stored| stored.crontab.as_deref()) else { return Ok(()) };
    let here = config::working_directory();
    if here.is_some_and(|here| terms.has_directory(&here)) {
        return Ok(());
    }
    let own_host = config::info(None, None).host;
    let Some(HostDirectory { host, path }) = terms.directories.iter().max_by_key(|known| known.host == own_host) else {
        return Ok(());
    };
    Err(ExitError::usage(format!(
        "dlock cron on {host} starts '{key}' in the directory '{path}'; change to that directory, and run it there"
    )))
}
