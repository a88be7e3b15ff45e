//! `dlock release`: releases a lease of `dlock acquire`.

use crate::cli::args;
use crate::codes::log_warn;
use crate::config::settings::Settings;
use crate::config::{self, LeaseName};
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::{self, RequestLimits};
use crate::keeper::{kept, release_notice};
use crate::model::{self, Key, Released};
use crate::run::lease::script_lease;
use crate::store::{Edit, OpenMode};

/// Releases the lease. The key stays taken for the rest of `--min-hold`, and while a run is inside.
pub(super) fn release(release: &args::LeaseArgs, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let name = LeaseName::read(release)?;
    // With an owner, only the store can tell whether the lease is meant.
    let notice = name.id.filter(|_| name.owner.is_none()).map(|id| release_notice::send(&name.key, id));
    if notice.as_ref().is_some_and(|notice| is_put_off(notice, &name.key)) {
        return Ok(ExitStatus::OK);
    }
    let cx = script_lease::context(&name);
    let store = connect::open_in(cx, settings, OpenMode::Look)?;
    let Some(hold) = script_lease::read(settings, &*store, &name)? else { return Ok(script_lease::report_lost(&name)) };
    if name.id.is_none() && kept::is_for_stranger(&hold) {
        let (key, process) = (&name.key, &hold.info);
        log_warn!(
            Lost,
            "'{key}' is not held for this script, but for {process} until it ends; 'dlock unlock' stops that process"
        );
        return Ok(Code::Lost.into());
    }
    let notice = notice.unwrap_or_else(|| release_notice::send(&name.key, hold.lease));
    if is_put_off(&notice, &name.key) {
        return Ok(ExitStatus::OK);
    }
    let command_exit = model::CommandExit::default();
    let timeout = settings.store_timeout.value;
    // The ttl of the lease is not known here. This one has the timeout as the limit of its release.
    let limits = RequestLimits::brief(timeout.saturating_mul(3), timeout, timeout);
    let released = holder::release_until(&store, &name.key, hold.lease, Some(&command_exit), limits)?;
    if released == Released::NotYours {
        return Ok(script_lease::report_lost(&name));
    }
    if hold.has_keeper() {
        // The notice may not reach the keeper, and a busy key soon forgets its events. This note stays until the keeper has ended.
        let by = config::operator(None);
        connect::retry(settings, &*store, || {
            store.edit(cx, &name.key, &Edit::RemoveWaiter { waiter: hold.lease, by: by.clone() })
        })?;
    }
    Ok(ExitStatus::OK)
}

/// Returns whether the keeper releases the lease later, and tells the user so.
fn is_put_off(notice: &release_notice::Sent, key: &Key) -> bool {
    let Some(command) = notice.awaited else { return false };
    log_warn!(
        NotReleased,
        "process {command} of this script still runs; '{key}' stays held until that process ends, unless the script \
         continues or exits by itself"
    );
    true
}
