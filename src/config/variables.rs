//! Finds `DLOCK_*` variables that dlock does not read: misspelled ones, and those that are named after options.

use std::env;
use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt as _;

use crate::cli::{args, parser};
use crate::codes::log_warn;
use crate::os::sys;

/// The variables that a user may set, each with names that are often used in its place.
///
/// The names are written without `DLOCK` and without underscores.
const VARIABLES: [(&str, &[&str]); 9] = [
    (
        "DLOCK_STORE",
        &[
            "URL",
            "URI",
            "DSN",
            "STOREURL",
            "STOREURI",
            "STORENAME",
            "STOREDIR",
            "STOREPATH",
            "STORAGE",
            "STORAGEURL",
            "BACKEND",
            "BACKENDURL",
            "SERVER",
            "SERVERURL",
            "DIR",
            "DIRECTORY",
            "LOCKDIR",
            "DATABASEURL",
            "DBURL",
            "REDIS",
            "REDISURL",
            "VALKEYURL",
            "POSTGRESURL",
            "NATSURL",
            "ETCDURL",
        ],
    ),
    ("DLOCK_STORE_FILE", &["URLFILE", "STOREURLFILE", "STOREFILEPATH", "STOREFILENAME"]),
    (
        "DLOCK_CONFIG",
        &["CONF", "CFG", "CONFFILE", "CONFIGFILE", "CONFIGPATH", "CONFIGTOML", "CONFIGURATION", "CONFIGURATIONFILE"],
    ),
    ("DLOCK_STORE_ID", &[]),
    ("DLOCK_NOTE", &[]),
    ("DLOCK_OWNER", &[]),
    ("DLOCK_KEY", &[]),
    ("DLOCK_LEASE", &["LEASEID"]),
    ("DLOCK_FENCE", &[]),
];

/// The other variables that dlock sets for a command.
const FOR_COMMANDS: [&str; 7] = [
    "DLOCK_HELD",
    "DLOCK_HELD_BY",
    "DLOCK_STORE_DEFAULT",
    "DLOCK_RESOLVED",
    "DLOCK_SLOT",
    "DLOCK_SCHEDULED",
    "DLOCK_ATTEMPT",
];

/// Warns about each variable whose name resembles that of a variable that dlock reads.
pub(super) fn warn_about_misspellings(global: &args::Global) {
    // A script may store the value of a flag in such a variable. That is no mistake.
    let flags = [&global.store, &global.store_file, &global.config];
    let is_used = |value: &OsStr, intended: &str| {
        flags.into_iter().flatten().any(|flag| flag == value) || env::var_os(intended).as_deref() == Some(value)
    };
    for (name, value) in candidates() {
        let Some(name) = name.to_str() else { continue };
        if let Some(intended) = intended(name).filter(|intended| !is_used(value, intended)) {
            log_warn!(UnknownVariable, "the variable {name} is not read; did you mean {intended}?");
        }
    }
}

/// Returns the names and values of the variables that may be meant for dlock. To split all others would slow each run.
fn candidates() -> impl Iterator<Item = (&'static OsStr, &'static OsStr)> {
    let entries = sys::environment().map(CStr::to_bytes).filter(|entry| matches!(entry.first(), Some(b'D' | b'd')));
    entries.filter_map(|entry| {
        let mut parts = entry.splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
        parts.next().zip(parts.next())
    })
}

/// Returns a warning if variables are named after options that the line lacks.
///
/// A line that has the option may have taken its value from the variable.
pub(super) fn named_after_options(global: &args::Global) -> Option<String> {
    let is_own = |name: &str| FOR_COMMANDS.contains(&name) || VARIABLES.iter().any(|(known, _)| *known == name);
    let names =
        candidates().filter(|(_, value)| !value.is_empty()).filter_map(|(name, _)| name.to_str().map(String::from));
    let mut names: Vec<String> =
        names.filter(|name| name.starts_with("DLOCK_") && !is_own(name) && intended(name).is_none()).collect();
    // To define the options takes time.
    if names.is_empty() {
        return None;
    }
    names.sort_unstable();
    let absent = parser::absent_options(global);
    let option_of = |name: &str| {
        let word = name["DLOCK_".len()..].replace('_', "");
        absent.iter().find(|option| option.replace('-', "").eq_ignore_ascii_case(&word))
    };
    let unread = names.iter().filter_map(|name| Some((name.as_str(), format!("'--{}'", option_of(name)?))));
    let (names, options): (Vec<&str>, Vec<String>) = unread.unzip();
    let variables = match names[..] {
        [] => return None,
        [name] => format!("variable {name} is"),
        _ => format!("variables {} are", names.join(", ")),
    };
    Some(format!("the {variables} not read; dlock takes that only from {}", options.join(", ")))
}

/// Returns the variable that `name` may be a misspelling of.
pub(crate) fn intended(name: &str) -> Option<&'static str> {
    if !name.starts_with(['D', 'd']) {
        return None;
    }
    let is_known =
        name == super::enclosing::EnclosingLeases::VARIABLE || VARIABLES.iter().any(|(known, _)| *known == name);
    // A user may number variables of their own, as in DLOCK_KEY2.
    let is_numbered = name.ends_with(|c: char| c.is_ascii_digit());
    if is_known || is_numbered || is_service_variable(name) {
        return None;
    }
    let normalize = |name: &str| name.replace('_', "").to_uppercase();
    let name = normalize(name);
    let word = name.strip_prefix("DLOCK");
    let by_synonym = VARIABLES.iter().find(|(_, synonyms)| word.is_some_and(|word| synonyms.contains(&word)));
    let by_spelling = || {
        let is_close = |known: &str| known.len().abs_diff(name.len()) <= 1 && strsim::osa_distance(&name, known) <= 1;
        VARIABLES.iter().find(|(known, _)| is_close(&known.replace('_', "")))
    };
    by_synonym.or_else(by_spelling).map(|(known, _)| *known)
}

/// Returns whether Kubernetes or Docker sets this variable for a service named `dlock` or `dlock-store`.
fn is_service_variable(name: &str) -> bool {
    name.ends_with("_SERVICE_HOST") || name.ends_with("_PORT") || name.contains("_PORT_")
}

#[cfg(test)]
mod tests {
    use super::intended;

    #[test]
    fn a_typo_is_known_from_a_name_of_something_else() {
        for (name, known) in [
            ("DLOCK_STOREFILE", "DLOCK_STORE_FILE"),
            ("DLOCK_STORE_FIEL", "DLOCK_STORE_FILE"),
            ("DLOCK_URL_FILE", "DLOCK_STORE_FILE"),
            ("DLOCK_URL", "DLOCK_STORE"),
            ("DLOCK_STORE_URL", "DLOCK_STORE"),
            ("DLOCK_SOTRE", "DLOCK_STORE"),
            ("DLOCKSTORE", "DLOCK_STORE"),
            ("DLCOK_STORE", "DLOCK_STORE"),
            ("dlock_store", "DLOCK_STORE"),
            ("D_LOCK_STORE", "DLOCK_STORE"),
            ("DLOCK_CONF", "DLOCK_CONFIG"),
            ("DLOCK_CONFIG_FILE", "DLOCK_CONFIG"),
            ("DLOCK_NOTES", "DLOCK_NOTE"),
        ] {
            assert_eq!(intended(name), Some(known), "{name}");
        }
        for name in [
            "DLOCK_STORE",
            "DLOCK_HELD",
            "DLOCK_HELD_BY",
            "DLOCK_PORT",
            "DLOCK_SERVICE_HOST",
            "DLOCK_SERVICE_PORT",
            "DLOCK_SERVICE_PORT_HTTP",
            "DLOCK_PORT_6379_TCP",
            "DLOCK_PORT_6379_TCP_ADDR",
            "DLOCK_STORE_PORT",
            "DLOCK_STORE_SERVICE_HOST",
            "DLOCK_STORE_SERVICE_PORT",
            "DLOCK_STORE_PORT_6379_TCP_PROTO",
            "DLOCK_URL_SERVICE_HOST",
            "DLOCK_TEST_REDIS",
            "DLOCK_KEY2",
            "DLOCK",
            "LOCK_STORE",
            "BLOCK_STORE",
            "DISPLAY",
        ] {
            assert_eq!(intended(name), None, "{name}");
        }
    }
}
