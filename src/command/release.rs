//! `dlock release`: releases a lease of `dlock acquire`.

use super::lease::{release_notice, script_lease};
use crate::cli;
use crate::config::{LeaseName, Settings};
use crate::exit::{ExitError, ExitStatus};
use crate::holder;
use crate::model::{self, Released};
use crate::store::OpenMode;

/// Releases the lease. The key stays taken for the rest of `--min-hold`, and while a run is inside.
pub(super) fn release(release: &cli::LeaseArgs, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let name = LeaseName::read(release)?;
    // With an owner, only the store can tell whether the lease is meant.
    let notice = name.id.filter(|_| name.owner.is_none()).map(|id| release_notice::send(&name.key, id));
    let store = super::open(settings, OpenMode::Look)?;
    let Some(hold) = script_lease::read(settings, &*store, &name)? else { return Ok(script_lease::report_lost(&name)) };
    let _notice = notice.unwrap_or_else(|| release_notice::send(&name.key, hold.lease));
    let command_exit = model::CommandExit::default();
    match holder::release(&*store, &name.key, hold.lease, Some(&command_exit), settings.store_timeout.value)? {
        Released::NotYours => Ok(script_lease::report_lost(&name)),
        _ => Ok(ExitStatus::OK),
    }
}
