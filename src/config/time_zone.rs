//! Finds the time zone of a schedule. A zone that is named but cannot be loaded is an error, and never replaced by UTC.

use std::io::ErrorKind;
use std::{env, fs};

use jiff::tz::{self, TimeZone};

use super::origin::{Origin, Setting, config};
use super::spelling::nearest;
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
    let hint = zone_files::check_all().map_or_else(|why| why, |()| zone_hint(name));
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

// Proposes a time zone for a name that is unknown. A name that only looks alike may be hours off.

/// The length of the longest abbreviation, such as `CEST`. One letter tells `IST` from `EST`.
const LONGEST_ABBREVIATION: usize = 4;

/// Returns the end of the error about the unknown zone `name`.
fn zone_hint(name: &str) -> String {
    let hint = if name.contains(|letter: char| letter.is_ascii_digit()) { for_offset(name) } else { for_place(name) };
    hint.unwrap_or_else(|| "use a name such as 'Europe/Berlin' or 'UTC'".into())
}

/// Returns a warning if a zone of `TZ` or `CRON_TZ` looks like an offset. POSIX gives it the opposite sign.
pub(super) fn reversed_rule(name: &str) -> Option<String> {
    let hours = hours_ahead(name).filter(|hours| *hours != 0)?;
    Some(format!(
        "the time zone '{name}' is {:+03}:00, because POSIX reverses the sign; use a name such as 'Europe/Berlin'",
        -hours
    ))
}

fn for_place(name: &str) -> Option<String> {
    let known: Vec<String> = tz::db().available().map(|known| known.to_string()).collect();
    let places = || known.iter().map(String::as_str).filter(|known| !known.contains("GMT+") && !known.contains("GMT-"));
    let is_city = |known: &&str| known.rsplit('/').next().is_some_and(|city| city.eq_ignore_ascii_case(name));
    let similar = || nearest(name, places()).filter(|_| name.len() > LONGEST_ABBREVIATION);
    places().find(is_city).or_else(similar).map(|known| format!("did you mean '{known}'?"))
}

/// Proposes the zone that always has an offset. Such zones exist for whole hours, and their names have the opposite sign.
fn for_offset(name: &str) -> Option<String> {
    let hours = hours_ahead(name)?;
    if hours == 0 {
        return Some("did you mean 'UTC'?".into());
    }
    let zone = format!("Etc/GMT{:+}", -hours);
    tz::db().get(&zone).ok()?;
    Some(format!(
        "did you mean '{zone}'? It is {hours:+03}:00 all year, because such names have the opposite sign; \
         for daylight saving time, use a name such as 'Europe/Berlin'"
    ))
}

/// Parses an offset such as `GMT+2`, `UTC-05:00` or `+0200`. Returns `None` unless it is a whole number of hours.
fn hours_ahead(name: &str) -> Option<i16> {
    let text = name.to_ascii_uppercase().replace(' ', "").replace('\u{2212}', "-");
    let (base, digits) = text.split_once(['+', '-'])?;
    if !["", "GMT", "UTC", "UT"].contains(&base) {
        return None;
    }
    let hours = digits.strip_suffix(":00").or_else(|| digits.strip_suffix("00").filter(|hours| !hours.is_empty()));
    let hours = i16::from(hours.unwrap_or(digits).parse::<u8>().ok()?);
    Some(if text.contains('-') { -hours } else { hours })
}
