//! `dlock renew`: extends a lease of `dlock acquire`.

use crate::cli::args;
use crate::config::LeaseName;
use crate::config::settings::{Settings, brief_ttl};
use crate::connect;
use crate::exit::{ExitError, ExitStatus};
use crate::holder;
use crate::model::Renewed;
use crate::run::lease::{acquire, script_lease};
use crate::store::{Cx, OpenMode, Store};

/// Extends the lease to the ttl from now. A lease with an owner has a ttl of its own.
pub(super) fn renew(renew: &args::Renew, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let name = LeaseName::read(&renew.mine)?;
    let setting = settings.ttl(renew.ttl.as_deref())?;
    let cx = script_lease::context(&name);
    let store = connect::open_in(cx, settings, OpenMode::Look)?;
    let Some(hold) = script_lease::read(settings, &*store, &name)? else { return Ok(script_lease::report_lost(&name)) };
    let own_ttl = hold.terms().ttl().filter(|_| renew.ttl.is_none());
    let ttl = acquire::effective_ttl(own_ttl.unwrap_or(setting.value), &*store);
    let (key, timeout) = (name.key.clone(), settings.store_timeout.value);
    let attempt = move |store: &dyn Store, cx: Cx| store.renew(cx, &key, hold.lease, ttl);
    match holder::send_briefly(&store, own_ttl.unwrap_or_else(|| brief_ttl(&setting)), timeout, attempt)?.result {
        Renewed::Until(_) => Ok(ExitStatus::OK),
        Renewed::Revoked | Renewed::NotYours => Ok(script_lease::report_lost(&name)),
    }
}
