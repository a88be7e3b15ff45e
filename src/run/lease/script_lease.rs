//! Finds the lease that a script names for `renew`, `release` and `check`.

use crate::codes::log_warn;
use crate::config::LeaseName;
use crate::config::settings::Settings;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::model::{Holder, Record};
use crate::store::{Cx, Query, Store};

/// Returns the context of requests on behalf of the lease with this name.
pub(crate) fn context(name: &LeaseName) -> Cx<'_> {
    Cx { own_level: name.id.map(|id| (&name.key, id)), ..Cx::default() }
}

/// Returns the lease with this name, if it holds the key.
pub(crate) fn find<'a>(record: &'a Record, name: &LeaseName) -> Option<&'a Holder> {
    let is_meant = |hold: &&Holder| {
        let terms = hold.terms();
        // The name of an owner never means the lease of a run.
        name.id.map_or(terms.ttl_ms.is_some(), |id| id == hold.lease)
            && (name.owner.is_none() || terms.owner == name.owner)
    };
    // A run may finish inside a lease that its owner has released.
    let is_held = |hold: &&Holder| if hold.is_of_run() { !hold.is_cooling() } else { hold.has_first_level() };
    record.holders.iter().filter(is_meant).find(is_held)
}

/// Reads the lease with this name. Returns `None` if it does not hold the key.
///
/// # Errors
/// An [`ExitError`] with code 64 if the lease belongs to a `dlock run`, which renews and releases it itself.
pub(crate) fn read(settings: &Settings, store: &dyn Store, name: &LeaseName) -> Result<Option<Holder>, ExitError> {
    let read = || store.read_for_lease(context(name), Query::Head(&name.key), |record| find(record, name).is_none());
    let record = crate::connect::retry(settings, store, read)?;
    let hold = record.as_ref().and_then(|record| find(record, name));
    if let Some(hold) = hold.filter(|hold| hold.is_of_run()) {
        let (lease, key) = (hold.lease.short(), &name.key);
        let message = format!("lease {lease} of '{key}' belongs to a 'dlock run', which renews and releases it itself");
        return Err(ExitError::usage(message));
    }
    // A keeper releases a revoked lease itself, after it has stopped the script.
    Ok(hold.filter(|hold| !(hold.revoked && hold.has_keeper())).cloned())
}

/// Reports that the lease does not hold the key any more.
pub(crate) fn report_lost(name: &LeaseName) -> ExitStatus {
    let key = &name.key;
    match (&name.owner, name.id) {
        (None, Some(lease)) => log_warn!(Lost, "'{key}' is not held by lease {} any more", lease.short()),
        (owner, _) => log_warn!(Lost, "'{key}' is not held by the owner '{}'", owner.as_deref().unwrap_or_default()),
    }
    Code::Lost.into()
}
