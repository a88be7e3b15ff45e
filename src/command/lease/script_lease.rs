//! Checks the lease that a script passes to `renew`, `release` and `check`.

use super::keeper;
use crate::config::Settings;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::message_code::log_warn;
use crate::model::{Key, LeaseId};
use crate::store::Store;

/// Returns whether the lease holds the key.
///
/// # Errors
/// An [`ExitError`] with code 64 if the lease belongs to a `dlock run`, which renews and releases it itself.
pub(in crate::command) fn is_script_held(
    settings: &Settings,
    store: &dyn Store,
    key: &Key,
    lease: LeaseId,
) -> Result<bool, ExitError> {
    let record = crate::command::retry(settings, || store.inspect_head(key))?;
    let Some(hold) = record.as_ref().and_then(|record| record.hold(lease)) else { return Ok(false) };
    if hold.attended && !keeper::is_kept(hold) {
        let message =
            format!("lease {} of '{key}' belongs to a 'dlock run', which renews and releases it itself", lease.short());
        return Err(ExitError::usage(message));
    }
    // A keeper releases a revoked lease itself, after it has stopped the script.
    let is_stopped = hold.revoked && keeper::is_kept(hold);
    Ok(!hold.is_cooling() && !is_stopped)
}

/// Reports that the lease does not hold the key any more.
pub(in crate::command) fn report_lost(key: &Key, lease: LeaseId) -> ExitStatus {
    log_warn!(Lost, "'{key}' is not held by lease {} any more", lease.short());
    Code::Lost.into()
}
