//! Sets what counts for a key only once a run has all its keys: the minimum hold time and the build number.
//!
//! Neither may count if dlock gives up or is killed while it waits for a further key. A re-entry sets them. Only the release
//! of the whole run, without a command, takes them back.

use std::time::Duration;

use super::lease::stop::Stop;
use super::lease::{acquire, obstacle};
use super::report::{Outcome, RunReport};
use crate::codes::log_error;
use crate::config::RunOptions;
use crate::config::settings::Settings;
use crate::connect::retry;
use crate::exit::{Code, ExitError};
use crate::holder::{Lease, LeaseSet, REQUEST_TIMEOUT};
use crate::model::{AcquireRequest, Decision, Key, Terms};
use crate::store::{Cx, Store, StoreError};

/// Returns the build number of a run that takes a further key after its main key.
pub(super) fn tentative_number(plan: &RunOptions) -> Option<u64> {
    if plan.also.iter().all(|further| *further <= plan.request.key) {
        return None;
    }
    plan.request.requester.terms.sequence
}

/// Sets the minimum hold time of all keys but the last one, whose request has set it. Returns a key that is lost.
pub(super) fn min_hold(plan: &RunOptions, settings: &Settings, leases: &LeaseSet) -> Result<Option<Key>, ExitError> {
    let store = &**leases.store();
    let last = plan.keys().pop();
    for lease in leases.iter().filter(|lease| Some(lease.key()) != last) {
        let entry = entry(plan, Terms::default(), store, lease)?;
        if !enter_and_leave(settings, store, lease.key(), &entry)? {
            return Ok(Some(lease.key().clone()));
        }
    }
    Ok(None)
}

/// Lets a tentative build number count. Ends the run if the store refuses that.
pub(super) fn build_number(
    plan: &RunOptions,
    settings: &Settings,
    leases: &LeaseSet,
    report: &mut RunReport,
) -> Result<(), Stop> {
    let Some(number) = tentative_number(plan) else { return Ok(()) };
    let store = &**leases.store();
    let key = &plan.request.key;
    let terms = Terms { sequence: Some(number), ..Terms::default() };
    let entry = AcquireRequest { min_hold: Duration::ZERO, ..entry(plan, terms, store, &leases[key])? };
    if enter_and_leave(settings, store, key, &entry)? {
        return Ok(());
    }
    // With `--slots`, a newer build may have started beside this one.
    let record = retry(settings, store, || store.inspect_head(key))?;
    let newer = record.and_then(|record| record.obstacle(&entry));
    match newer.and_then(|newer| obstacle::skip(&newer, &plan.request)) {
        Some(skip) => Err(skip.into()),
        None => Err(report_loss(key, report)),
    }
}

/// Reports that the store has refused the last write before the start.
pub(super) fn report_loss(key: &Key, report: &mut RunReport) -> Stop {
    let message = format!("'{key}' was lost or unlocked before the command started");
    log_error!(Lost, "{message}");
    report.set_outcome(Outcome::Lost, message);
    Stop::Status(Code::Lost.into())
}

/// Returns the request for a re-entry with these terms in place of those of the run.
fn entry(plan: &RunOptions, terms: Terms, store: &dyn Store, lease: &Lease) -> Result<AcquireRequest, ExitError> {
    let mut options = plan.request.clone();
    options.requester.terms = terms;
    let request = acquire::new_request(&options, store)?;
    Ok(AcquireRequest { lease: lease.id(), max_reentry: u32::MAX, if_fence: None, attended: true, ..request })
}

/// Returns `false` if the store refuses the re-entry.
fn enter_and_leave(
    settings: &Settings,
    store: &dyn Store,
    key: &Key,
    entry: &AcquireRequest,
) -> Result<bool, StoreError> {
    let Decision::Granted { .. } = retry(settings, store, || store.acquire(Cx::within(REQUEST_TIMEOUT), key, entry))?
    else {
        return Ok(false);
    };
    retry(settings, store, || store.release(Cx::within(REQUEST_TIMEOUT), key, entry.level, None))?;
    Ok(true)
}
