//! `dlock check`: prints for how long a lease is still valid.

use crate::cli::args;
use crate::codes::log_warn;
use crate::config::LeaseName;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{ExitError, ExitStatus};
use crate::os::clock::{BootInstant, Deadline};
use crate::output;
use crate::run::lease::script_lease;
use crate::store::{OpenMode, Query};

/// The output for a lease that does not expire.
const NO_EXPIRY: &str = "inf";

/// Prints for how many whole seconds the lease is still valid. Returns code 76 if it is not.
///
/// Takes one round trip to the store.
pub(super) fn check(check: &args::LeaseArgs, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let name = LeaseName::read(check)?;
    let key = &name.key;
    let cx = script_lease::context(&name);
    let store = connect::open_in(cx, settings, OpenMode::Look)?;
    let mut sent = BootInstant::now();
    let record = connect::retry(settings, &*store, || {
        sent = BootInstant::now();
        store.read_for_lease(cx, Query::Head(key), |record| script_lease::find(record, &name).is_none())
    })?;
    let record = record.as_ref();
    let hold = record.and_then(|record| script_lease::find(record, &name));
    let Some(hold) = hold else { return Ok(script_lease::report_lost(&name)) };
    if hold.revoked {
        let by = record.and_then(|record| record.unlocked_by(hold.lease));
        let by = by.map_or_else(|| "an unknown user".into(), ToString::to_string);
        log_warn!(Revoked, "'{key}' was unlocked by {by}, and must be released");
        return Ok(crate::exit::Code::Lost.into());
    }
    let left = if hold.levels.iter().any(|level| level.until.is_none()) {
        None
    } else {
        let until = hold.levels.iter().filter_map(|level| level.until).max().unwrap_or_default();
        // The store may have read its clock as soon as the request was sent, so the whole round trip counts.
        let round_trip = BootInstant::now().since(sent);
        Some(Deadline::of_lease(BootInstant::now(), until.since(store.now().after(round_trip))).moment().left())
    };
    match left {
        Some(left) if left.is_zero() => Ok(script_lease::report_lost(&name)),
        Some(left) => output::print(&format!("{}\n", left.as_secs())).map(|()| ExitStatus::OK),
        None => output::print(&format!("{NO_EXPIRY}\n")).map(|()| ExitStatus::OK),
    }
}
