//! `dlock run`: holds one or several keys while a command runs.

use super::support::report::{self, RunReport};
use super::support::run_command::PreparedRun;
use super::support::{acquire, once_per};
use crate::child::Environment;
use crate::cli;
use crate::config::{EnclosingLeases, RunPlan, Settings};
use crate::exit::{ExitError, ExitStatus};
use crate::store::OpenMode;

/// Runs a command under a key. Writes a report if the user wants one.
pub(super) fn run(run: cli::Run, global: &cli::Global) -> Result<ExitStatus, ExitError> {
    let (file, key) = (run.report.clone(), run.key.clone());
    report::with_report(file.as_deref(), &key, |report| run_with_key(run, global, report))
}

/// Acquires the keys, runs the command and releases the keys.
fn run_with_key(run: cli::Run, global: &cli::Global, report: &mut RunReport) -> Result<ExitStatus, ExitError> {
    let settings = Settings::read(global)?;
    let plan = RunPlan::read(run, &settings)?;
    report.set_plan(&plan);
    let enclosing = EnclosingLeases::read()?;
    let mut prepared = PreparedRun::prepare(&plan)?;
    let store = super::open(&settings, OpenMode::Lock)?;
    report.set_store(store.identity());
    if plan.once_per.is_some() && enclosing.lease(store.identity(), &plan.terms.key).is_some() {
        let message =
            format!("'--once-per' has no effect inside another run of '{}'; use it for the outer run", plan.terms.key);
        return Err(ExitError::usage(message));
    }
    // This only saves the wait for the key. If the store has a problem, the next step handles it.
    if let Ok(Some(status)) = once_per::status_if_done(&plan, &*store, report) {
        return Ok(status);
    }
    let leases = match prepared.acquire(&plan, &settings, &enclosing, &store, report)? {
        Ok(leases) => leases,
        Err(status) => return Ok(status),
    };
    let key = &plan.terms.key;
    // Another run may have succeeded while this one waited. No other run can succeed now.
    let done = super::retry(&settings, || once_per::status_if_done(&plan, &*store, report));
    if !matches!(done, Ok(None)) {
        acquire::release_all(leases, &|_| None, done.is_err());
        return Ok(done?.unwrap_or(ExitStatus::OK));
    }
    let lease = &leases[key];
    let mut env: Environment = vec![
        ("DLOCK_KEY".into(), Some(key.as_str().into())),
        ("DLOCK_LEASE".into(), Some(lease.id().secret().into())),
        ("DLOCK_FENCE".into(), Some(lease.fence().to_string().into())),
    ];
    let held: Vec<_> = leases.iter().map(|lease| (lease.key(), lease.id())).collect();
    env.extend(enclosing.with(store.identity(), &held, plan.terms.info.process.as_deref()));
    env.extend(settings.handed_on.iter().map(|(name, value)| ((*name).into(), value.clone())));
    prepared.run(&plan, leases, env, report)
}
