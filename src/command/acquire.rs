//! `dlock acquire`: takes a lease for a script that `dlock run` cannot wrap.
//!
//! The lease outlives dlock and expires unless it is renewed, on every store. The script renews and releases it by its
//! id. With `--while`, a [`Keeper`] does that.

use std::sync::Arc;
use std::time::SystemTime;

use nix::unistd::{Pid, getppid};
use serde_json::json;

use super::lease::background_process::Forked;
use super::lease::keeper::Keeper;
use super::lease::{acquire, enclosing_run};
use super::view::json::{SCHEMA, rfc3339};
use crate::cli;
use crate::config::{self, AcquireOptions, EnclosingLeases, Settings};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::{self, Acquired, Lease, LeaseSet};
use crate::model::{Key, Refusal};
use crate::output;
use crate::store::OpenMode;
use crate::sys;

/// Acquires a lease for the calling process and prints its id.
pub(super) fn acquire(acquire: cli::Acquire, settings: &Settings) -> Result<ExitStatus, ExitError> {
    if !sys::has_stdout() {
        return Err(ExitError::new(Code::Os, "cannot print the lease id: stdout is closed or cannot be written to"));
    }
    let (caller, program) = caller();
    let ttl = acquire.terms.ttl.clone();
    let mut options = AcquireOptions::read(config::key(&acquire.key)?, acquire.terms, program, settings)?;
    if let Some(pid) = caller {
        options.info.pid = pid.as_raw().unsigned_abs();
    }
    // The lease belongs to no process, so no later one has to recognise its holder.
    options.info.process = None;
    let enclosing = EnclosingLeases::read()?;
    let mut keeper = match acquire.while_pid.map(|pid| Keeper::fork(pid, ttl.as_deref(), settings)).transpose()? {
        Some(Forked::Parent(status)) => return Ok(status),
        Some(Forked::Child(keeper)) => Some(keeper),
        None => None,
    };
    let (mut events, signals) = super::listen_to_signals()?;
    let store = super::open(settings, OpenMode::Lock)?;
    acquire::check_mode(&options, &*store)?;
    if enclosing.lease(store.identity(), &options.key).is_some() {
        // The enclosing run holds the key until this process ends, so waiting would never succeed.
        return Ok(acquire::report_refusal(&options, Refusal::TooDeep(0)).0);
    }
    let mut request = acquire::new_request(&options, &*store)?;
    if let Some(keeper) = &mut keeper {
        keeper.prepare(&options.key, &mut request, &mut events);
    }
    let start_wait = || enclosing_run::start_wait(settings, &*store, &options.key, request.lease);
    let mut held = LeaseSet::new(Arc::clone(&store));
    match holder::acquire(&mut held, &options.key, &request, options.limits, &mut events, &start_wait)? {
        Acquired::Lease(lease) => {
            // The signal ends the caller, too, so it will not use the id.
            if let Some(signal) = signals.signal() {
                acquire::release(lease);
                return Ok(ExitStatus::Signal(signal as i32));
            }
            let lease = print_lease(&options.key, lease, acquire.json)?;
            if let Some(keeper) = keeper {
                keeper.keep(lease, held, &mut events);
            }
            Ok(ExitStatus::OK)
        }
        Acquired::Busy(holders, waiting) => Ok(acquire::report_busy(&options, settings, &*store, &holders, waiting).0),
        Acquired::Refused(refusal) => Ok(acquire::report_refusal(&options, refusal).0),
        Acquired::Signal(signal) => {
            Ok(keeper.and_then(|keeper| keeper.report_early_end(&options)).unwrap_or(ExitStatus::Signal(signal as i32)))
        }
    }
}

/// Prints the lease id. From then on the lease belongs to the caller.
///
/// If the id cannot be written, the lease is released.
fn print_lease(key: &Key, lease: Lease, json: bool) -> Result<Lease, ExitError> {
    let (id, fence) = (lease.id().secret(), lease.fence());
    let until = lease.deadline().map(|deadline| rfc3339(SystemTime::now() + deadline.moment().left()));
    let text = if json {
        let object = json!({ "schema": SCHEMA, "key": key.as_str(), "lease": id, "fence": fence, "until": until });
        output::escape_json(&object.to_string())
    } else {
        id
    };
    match output::write(&format!("{text}\n")) {
        Ok(()) => Ok(lease),
        Err(error) => {
            acquire::release(lease);
            Err(ExitError::os("cannot print the lease id, so the lease was released", &error))
        }
    }
}

/// Returns the process that called dlock, which will own the lease, and the name of its program.
fn caller() -> (Option<Pid>, Option<String>) {
    // The process id is 0 if the caller is in another process namespace.
    let caller = Some(getppid()).filter(|pid| pid.as_raw() > 0);
    (caller, caller.and_then(|pid| crate::process::program(pid.as_raw())))
}
