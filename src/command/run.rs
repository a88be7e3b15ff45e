//! `dlock run`: holds one or several keys while a command runs.

use std::ops::ControlFlow;

use super::lease::job::Job;
use super::lease::pool::KeyPool;
use super::lease::report::{self, RunReport};
use super::lease::run_command::{Admission, PreparedRun};
use super::lease::{acquire, confirm, replace};
use crate::child::Environment;
use crate::cli::args;
use crate::config::{self, EnclosingLeases, RunPlan, Settings};
use crate::exit::{ExitError, ExitStatus};
use crate::model::Mode;

/// Runs a command under a key. Writes a report if the user wants one.
pub(super) fn run(run: args::Run, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let (file, key) = (run.report.clone(), run.key.clone());
    report::with_report(file.as_deref(), &key, |report| run_with_key(run, global, report))
}

/// Acquires the keys, runs the command and releases the keys.
fn run_with_key(run: args::Run, global: &args::Global, report: &mut RunReport) -> Result<ExitStatus, ExitError> {
    let settings = Settings::from_args(global)?;
    let rule = config::job_rule(&run, &settings)?.map(|rule| (rule, super::lease::emptied_file::find()));
    let done_code = run.done_exit_code;
    let option = if run.schedule.is_some() { "--schedule" } else { "--once-per" };
    let pool = KeyPool::read(&run)?;
    let has_pool = pool.is_some();
    for key in [&run.key].into_iter().chain(&run.also).chain(&run.or) {
        config::warn_of_lock_file(key);
        config::warn_of_own_path(key, &run.command);
    }
    let replaces = run.replace;
    let mut plan = RunPlan::from_args(run, &settings)?;
    let mut job = rule.map(|(rule, emptied_file)| Job::new(rule, &plan, emptied_file, done_code));
    plan.terms.info.set_scheduled(job.as_ref().is_some_and(Job::is_scheduled));
    if replaces {
        replace::demand(&mut plan.terms)?;
    }
    report.set_plan(&plan);
    let mut enclosing = EnclosingLeases::read()?;
    let mut prepared = PreparedRun::prepare(&plan, pool)?;
    let store = match prepared.open(&plan, &settings)? {
        ControlFlow::Continue(store) => store,
        ControlFlow::Break(signal) => {
            report.set_outcome(report::Outcome::Signal, None);
            return Ok(ExitStatus::Signal(signal as i32));
        }
    };
    report.set_store(store.identity());
    let key = &plan.terms.key;
    if job.is_some() && enclosing.lease(store.identity(), key).is_some() {
        let message = format!("'{option}' has no effect inside another run of '{key}'; use it for the outer run");
        return Err(ExitError::usage(message));
    }
    let leases = match prepared.acquire(&plan, job.as_mut(), &settings, &enclosing, &store, report)? {
        Admission::Leases(leases) => leases,
        Admission::GaveUp(status) => return Ok(status),
    };
    let done = prepared.check_store(&settings, &leases).and_then(|()| {
        // Another run may have succeeded while this one waited, and a later scheduled time may have come.
        if let Some(job) = &mut job
            && let Some(status) = job.check(&plan.terms, &*store, report)?
        {
            return Ok(Some(status));
        }
        confirm::build_number(&plan, &settings, &leases, report)
    });
    if !matches!(done, Ok(None)) {
        acquire::release_all(leases, &|_| None, done.is_err());
        return Ok(done?.unwrap_or(ExitStatus::OK));
    }
    if let Some(lease) = leases.iter().next().filter(|_| has_pool) {
        plan.terms.key = lease.key().clone();
    }
    let key = &plan.terms.key;
    let lease = &leases[key];
    let mut env: Environment = vec![
        ("DLOCK_KEY".into(), Some(key.as_str().into())),
        ("DLOCK_LEASE".into(), Some(lease.id().secret().into())),
        ("DLOCK_FENCE".into(), Some(lease.fence().to_string().into())),
    ];
    if let Some((_, time)) = job.as_ref().and_then(Job::occurrence) {
        env.push(("DLOCK_SCHEDULED".into(), Some(time.into())));
    }
    if let Some(number) = job.as_ref().and_then(Job::attempt) {
        env.push(("DLOCK_ATTEMPT".into(), Some(number.to_string().into())));
    }
    if let Mode::Slots(_) = plan.terms.mode {
        env.push(("DLOCK_SLOT".into(), lease.slot().map(|slot| slot.to_string().into())));
    }
    let held: Vec<_> = leases.iter().map(|lease| (lease.key(), lease.id())).collect();
    for lease in leases.iter() {
        if lease.is_step() || !enclosing.levels(lease.id()).is_empty() {
            enclosing.add_level(lease.id(), lease.level());
        }
    }
    env.extend(enclosing.with(store.identity(), &held, plan.terms.info.process.as_deref()));
    env.extend(settings.for_command());
    prepared.run(&plan, job.as_mut(), leases, env, report)
}
