//! `dlock release`: releases a lease of `dlock acquire`.

use super::lease::{release_notice, script_lease};
use crate::cli;
use crate::config::{self, Settings};
use crate::exit::{ExitError, ExitStatus};
use crate::holder;
use crate::model::{self, Released};
use crate::store::OpenMode;

/// Releases the lease. The key stays taken for the rest of `--min-hold`.
pub(super) fn release(release: &cli::LeaseArgs, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let (key, lease) = config::script_lease(release)?;
    let _notice = release_notice::send(&key, lease);
    let store = super::open(settings, OpenMode::Look)?;
    if !script_lease::is_script_held(settings, &*store, &key, lease)? {
        return Ok(script_lease::report_lost(&key, lease));
    }
    let command_exit = model::CommandExit::default();
    match holder::release(&*store, &key, lease, Some(&command_exit), settings.store_timeout.value)? {
        Released::NotYours => Ok(script_lease::report_lost(&key, lease)),
        _ => Ok(ExitStatus::OK),
    }
}
