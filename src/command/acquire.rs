//! `dlock acquire`: takes a lease for a script that `dlock run` cannot wrap.
//!
//! The lease outlives dlock and expires unless it is renewed, on every store. The script renews and releases it by its
//! id.

use std::sync::Arc;
use std::time::SystemTime;

use nix::unistd::{Pid, getppid};
use serde_json::json;

use super::lease::acquire;
use super::lease::terms::{Again, Answer, Claim};
use super::view::json::{SCHEMA, millis, rfc3339};
use crate::cli;
use crate::clock::{BootInstant, Deadline};
use crate::config::{self, AcquireOptions, EnclosingLeases, Settings};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::{Acquired, Lease, LeaseSet};
use crate::model::{Fence, Key, LeaseId, Refusal};
use crate::output;
use crate::store::OpenMode;
use crate::sys;

/// Acquires a lease for the calling process and prints its id.
pub(super) fn acquire(acquire: cli::Acquire, settings: &Settings) -> Result<ExitStatus, ExitError> {
    if !sys::has_stdout() {
        return Err(ExitError::new(Code::Os, "cannot print the lease id: stdout is closed or cannot be written to"));
    }
    let (caller, program) = caller();
    let has_ttl = acquire.terms.ttl.is_some();
    let mut options = AcquireOptions::read(config::key(&acquire.key)?, acquire.terms, program, settings)?;
    if let Some(pid) = caller {
        options.info.pid = pid.as_raw().unsigned_abs();
    }
    // The lease belongs to no process, so no later one has to recognise its holder.
    options.info.process = None;
    let enclosing = EnclosingLeases::read()?;
    let (mut events, signals) = super::listen_to_signals()?;
    let store = super::open(settings, OpenMode::Lock)?;
    acquire::check_mode(&options, &*store)?;
    if enclosing.lease(store.identity(), &options.key).is_some() {
        // The enclosing run holds the key until this process ends, so waiting would never succeed.
        return Ok(acquire::report_refusal(&options, Refusal::TooDeep(0)).0);
    }
    let mut request = acquire::new_request(&options, &*store)?;
    request.info.change_terms(|terms| terms.ttl_ms = terms.owner.as_ref().and(request.ttl).map(millis));
    let wait_until = options.limits.wait.map(|wait| BootInstant::now().after(wait));
    let held = &mut LeaseSet::new(Arc::clone(&store));
    let mut claim = Claim { settings, options: &options, held, events: &mut events, wait_until };
    let acquired = loop {
        match claim.request(request.clone())? {
            Answer::Acquired(acquired) => break acquired,
            Answer::LeftOut(left_out) => return Ok(left_out.report(&options, &*store).0),
            Answer::Owned(holder) => {
                let ttl = holder.info.terms().ttl().filter(|_| !has_ttl).or(request.ttl).unwrap_or(options.ttl);
                match claim.take_again(&request, &holder, ttl)? {
                    Again::Renewed(deadline) => {
                        let text = lease_text(&options.key, holder.lease, holder.fence, Some(deadline), acquire.json);
                        return super::print(&text).map(|()| ExitStatus::OK);
                    }
                    Again::LeftOut(left_out) => return Ok(left_out.report(&options, &*store).0),
                    Again::Failed(acquired) => break acquired,
                    Again::Ended => {}
                }
            }
        }
        request.lease = acquire::new_id()?;
        request.level = request.lease;
    };
    match acquired {
        Acquired::Lease(lease) => {
            // The signal ends the caller, too, so it will not use the id.
            if let Some(signal) = signals.signal() {
                acquire::release(lease);
                return Ok(ExitStatus::Signal(signal as i32));
            }
            print_lease(&options.key, lease, acquire.json)
        }
        Acquired::Busy(holders, waiting) => Ok(acquire::report_busy(&options, settings, &*store, &holders, waiting).0),
        Acquired::Refused(refusal) => Ok(acquire::report_refusal(&options, refusal).0),
        Acquired::Signal(signal) => Ok(ExitStatus::Signal(signal as i32)),
    }
}

/// Returns the line that tells the caller its lease.
fn lease_text(key: &Key, id: LeaseId, fence: Fence, deadline: Option<Deadline>, json: bool) -> String {
    let id = id.secret();
    if !json {
        return format!("{id}\n");
    }
    let until = deadline.map(|deadline| rfc3339(SystemTime::now() + deadline.moment().left()));
    let object = json!({ "schema": SCHEMA, "key": key.as_str(), "lease": id, "fence": fence, "until": until });
    format!("{}\n", output::escape_json(&object.to_string()))
}

/// Prints the lease id. From then on the lease belongs to the caller.
///
/// If the id cannot be written, the lease is released.
fn print_lease(key: &Key, lease: Lease, json: bool) -> Result<ExitStatus, ExitError> {
    match output::write(&lease_text(key, lease.id(), lease.fence(), lease.deadline(), json)) {
        Ok(()) => Ok(ExitStatus::OK),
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
