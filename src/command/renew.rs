//! `dlock renew`: extends a lease of `dlock acquire`.

use super::lease::{acquire, script_lease};
use crate::cli;
use crate::config::{self, Settings};
use crate::exit::{ExitError, ExitStatus};
use crate::holder;
use crate::model::Renewed;
use crate::store::OpenMode;

/// Extends the lease to the ttl from now.
pub(super) fn renew(renew: &cli::Renew, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let (key, lease) = config::script_lease(&renew.mine)?;
    let ttl = settings.ttl(renew.ttl.as_deref())?.value;
    let store = super::open(settings, OpenMode::Look)?;
    let ttl = acquire::effective_ttl(ttl, &*store);
    if !script_lease::is_script_held(settings, &*store, &key, lease)? {
        return Ok(script_lease::report_lost(&key, lease));
    }
    let timeout = holder::REQUEST_TIMEOUT.min(settings.store_timeout.value);
    match super::retry(settings, || store.renew(&key, lease, ttl, timeout))? {
        Renewed::Until(_) => Ok(ExitStatus::OK),
        Renewed::Revoked | Renewed::NotYours => Ok(script_lease::report_lost(&key, lease)),
    }
}
