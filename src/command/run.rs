//! `dlock run`: holds one or several keys while a command runs.

use super::lease::acquire;
use super::lease::job::Job;
use super::lease::pool::KeyPool;
use super::lease::report::{self, RunReport};
use super::lease::run_command::{Admission, PreparedRun};
use crate::child::Environment;
use crate::cli;
use crate::config::{self, EnclosingLeases, RunPlan, Settings};
use crate::exit::{ExitError, ExitStatus};
use crate::model::Mode;
use crate::store::OpenMode;

/// Runs a command under a key. Writes a report if the user wants one.
pub(super) fn run(run: cli::Run, global: &cli::Global) -> Result<ExitStatus, ExitError> {
    let (file, key) = (run.report.clone(), run.key.clone());
    report::with_report(file.as_deref(), &key, |report| run_with_key(run, global, report))
}

/// Acquires the keys, runs the command and releases the keys.
fn run_with_key(run: cli::Run, global: &cli::Global, report: &mut RunReport) -> Result<ExitStatus, ExitError> {
    let settings = Settings::read(global)?;
    let mut job = Job::read(&run, &settings)?;
    let option = if run.schedule.is_some() { "--schedule" } else { "--once-per" };
    let pool = KeyPool::read(&run)?;
    let has_pool = pool.is_some();
    [&run.key].into_iter().chain(&run.also).chain(&run.or).for_each(|key| config::warn_of_lock_file(key));
    let mut plan = RunPlan::read(run, &settings)?;
    plan.terms.info.set_scheduled(job.as_ref().is_some_and(Job::is_scheduled));
    report.set_plan(&plan);
    let enclosing = EnclosingLeases::read()?;
    let mut prepared = PreparedRun::prepare(&plan, pool)?;
    let store = super::open(&settings, OpenMode::Lock)?;
    report.set_store(store.identity());
    let key = &plan.terms.key;
    if let Some(job) = &mut job {
        if enclosing.lease(store.identity(), key).is_some() {
            let message = format!("'{option}' has no effect inside another run of '{key}'; use it for the outer run");
            return Err(ExitError::usage(message));
        }
        if let Some(status) = job.check_early(&plan.terms, &*store, report)? {
            return Ok(status);
        }
    }
    let leases = match prepared.acquire(&plan, job.as_mut(), &settings, &enclosing, &store, report)? {
        Admission::Leases(leases) => leases,
        Admission::GaveUp(status) => return Ok(status),
    };
    // Another run may have succeeded while this one waited, and a later scheduled time may have come.
    let done = job.as_mut().map_or(Ok(None), |job| job.check(&plan.terms, &*store, report));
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
    if let Mode::Slots(_) = plan.terms.mode {
        env.push(("DLOCK_SLOT".into(), lease.slot().map(|slot| slot.to_string().into())));
    }
    let held: Vec<_> = leases.iter().map(|lease| (lease.key(), lease.id())).collect();
    env.extend(enclosing.with(store.identity(), &held, plan.terms.info.process.as_deref()));
    env.extend(settings.handed_on.iter().map(|(name, value)| ((*name).into(), value.clone())));
    prepared.run(&plan, job.as_ref(), leases, env, report)
}
