//! Finds the time zone of a schedule. A zone that is named but cannot be loaded is an error, and never replaced by UTC.

use std::io::ErrorKind;
use std::{env, fs};

use jiff::tz::{self, TimeZone};

use super::{Origin, Setting, config, zone_hint};
use crate::exit::ExitError;
use crate::job::Zone;
use crate::os::zone_files::{self, LOCAL_FILE};

/// What to do on a machine without zone files.
const INSTALL: &str = "install the package 'tzdata'";

/// What to do about a local zone that cannot be loaded. The variable works for each verb, and in a crontab.
const NAME_A_ZONE: &str = "name a zone in CRON_TZ, or in the option '--time-zone' of the job";

pub(crate) const CRON_TZ: &str = "CRON_TZ";

/// Returns the zone that `CRON_TZ` names. Some cron daemons read the times of a crontab in it.
pub(super) fn of_crontab() -> Option<Setting<String>> {
    zone_of_crontab(&env::var_os(CRON_TZ)?.to_string_lossy())
}

/// Returns the zone for a `value` of `CRON_TZ`, or `None` if that is empty.
pub(crate) fn zone_of_crontab(value: &str) -> Option<Setting<String>> {
    // The C library allows a colon before the name.
    let name = value.strip_prefix(':').unwrap_or(value);
    (!name.is_empty()).then(|| Setting { value: name.into(), from: Origin::Variable(CRON_TZ) })
}

/// Loads the zone that a flag, the config file or `CRON_TZ` names, or else the zone of this machine.
///
/// # Errors
/// An [`ExitError`] with code 64 if a flag names an unknown zone, and with 78 for all other problems.
pub(crate) fn load_zone(named: Option<&Setting<String>>) -> Result<Zone, ExitError> {
    let wanted = named.map(|named| named.value.clone()).or_else(|| env::var("TZ").ok()).unwrap_or_default();
    zone_files::check(&wanted).map_err(config)?;
    let Some(Setting { value: name, from }) = named else { return local() };
    let found = if matches!(from, Origin::Variable(_)) { Zone::named_or_rule(name) } else { Zone::named(name) };
    if let Some(zone) = found {
        return Ok(zone);
    }
    if tz::db().is_definitively_empty() {
        return Err(config(format!(
            "cannot load the time zone '{name}' ({from}): this machine has no zone files; {INSTALL}, or use the zone UTC"
        )));
    }
    // The hint reads all files.
    let hint = zone_files::check_all().map_or_else(|why| why, |()| zone_hint::hint(name));
    let message = format!("unknown time zone '{name}' ({from}); {hint}");
    Err(if matches!(from, Origin::Flag(_)) { ExitError::usage(message) } else { config(message) })
}

/// Returns the zone in `TZ`, or else that of `/etc/localtime`. Without both, it is UTC, as for the C library.
fn local() -> Result<Zone, ExitError> {
    let variable = env::var_os("TZ").map(|value| value.to_string_lossy().into_owned());
    if let Some(zone) = variable.as_deref().and_then(Zone::named) {
        return Ok(zone);
    }
    zone_files::check_local()
        .map_err(|why| config(format!("cannot load the local time zone: {why}; {NAME_A_ZONE}")))?;
    let Some(rules) = TimeZone::try_system().ok().filter(|rules| !rules.is_unknown()) else {
        if variable.is_none() && is_utc_without_file() {
            return Ok(Zone { name: "UTC".into(), rules: TimeZone::UTC });
        }
        let source = variable.map_or_else(|| format!("'{LOCAL_FILE}'"), |value| format!("TZ='{value}'"));
        let remedy = if tz::db().is_definitively_empty() {
            format!("{INSTALL}, or set {CRON_TZ}=UTC")
        } else {
            NAME_A_ZONE.into()
        };
        return Err(config(format!("cannot load the local time zone from {source}; {remedy}")));
    };
    let name = rules.iana_name().map(str::to_owned).or(variable).unwrap_or_else(|| "local time".into());
    Ok(Zone { name, rules })
}

/// Returns whether the file of the local zone is missing, or is a link to UTC. A small image may keep only that link.
fn is_utc_without_file() -> bool {
    match fs::read_link(LOCAL_FILE) {
        Ok(target) => target.ends_with("UTC"),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}
