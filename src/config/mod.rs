//! Resolves arguments, environment variables and config files into settings.
//!
//! All errors in them are found here, before dlock opens a store or starts a command.

mod catch_up;
mod config_file;
mod directory;
mod duration;
mod enclosing;
mod flock_keys;
pub(crate) mod guard;
pub(crate) mod lints;
mod once;
mod origin;
mod overlooked;
mod overrides;
mod pinned_store;
mod pipe;
mod run_options;
mod secret_file;
pub(crate) mod settings;
mod spelling;
mod store;
mod store_id;
mod terms;
mod time_zone;
mod user_name;
mod variables;
mod zone_hint;

use std::env;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::path::PathBuf;

pub(crate) use self::catch_up::CatchUp;
pub use self::duration::parse_duration;
pub(crate) use self::duration::{MAX_PERIOD, positive as positive_duration};
pub use self::enclosing::EnclosingLeases;
pub(crate) use self::flock_keys::{warn_of_descriptor, warn_of_lock_file, warn_of_own_path};
pub(crate) use self::once::{job_rule, retry_after};
pub use self::origin::{Origin, Setting};
pub(crate) use self::overlooked::overlooked_files;
pub(crate) use self::overrides::Overrides;
pub(crate) use self::run_options::{RequestOptions, RunOptions};
pub use self::run_options::{info, operator, pause_duration};
pub use self::spelling::nearest;
pub use self::store::{STATE_HOME, home_directory};
pub(crate) use self::terms::{LeaseName, check_store_of_owner};
pub(crate) use self::time_zone::{CRON_TZ, load_zone, zone_of_crontab};
pub(crate) use self::variables::intended as intended_variable;
use crate::cli;
use crate::cli::args::{self, LogFormat};
use crate::codes::log_warn;
use crate::exit::{Code, ExitError};
use crate::model::{Key, LeaseId};
use crate::output::{Format, Verbosity};
use crate::store::StoreUrl;

/// Returns how many messages to print.
pub(crate) fn verbosity_of(global: &args::Global) -> Verbosity {
    match (global.quiet, global.verbose) {
        (true, _) => Verbosity::Quiet,
        (_, true) => Verbosity::Verbose,
        _ => Verbosity::Normal,
    }
}

/// Returns the format of the messages.
pub(crate) fn format_of(form: LogFormat) -> Format {
    match form {
        LogFormat::Text => Format::Text,
        LogFormat::Json => Format::Json,
    }
}

/// Parses the value of a flag with `parse`.
fn flag<T>(
    name: &'static str,
    arg: Option<&str>,
    parse: impl Fn(&str, &str) -> Result<T, String>,
) -> Result<Option<Setting<T>>, ExitError> {
    let value = arg.map(|text| parse(name, text)).transpose().map_err(ExitError::usage)?;
    Ok(value.map(|value| Setting { value, from: Origin::Flag(name) }))
}

/// Returns the path in a variable. A relative path is ignored, as the XDG Base Directory specification demands.
fn absolute(value: Option<OsString>) -> Option<PathBuf> {
    value.map(PathBuf::from).filter(|path| path.is_absolute())
}

/// Parses a key.
///
/// Warns about characters that look like others, because a different spelling is a different lock.
///
/// # Errors
/// An [`ExitError`] with code 64 if the key is invalid.
pub fn key(text: &OsStr) -> Result<Key, ExitError> {
    let text = text.to_str().ok_or_else(|| ExitError::usage("the key is not valid UTF-8"))?;
    if StoreUrl::is_store(text) && StoreUrl::holds_password(text) {
        // All users of the store could read the password in the name of the key.
        return Err(ExitError::usage("the key is a store URL with a password; use --store to name a store"));
    }
    if let Some(option) = text.strip_prefix(['\u{2013}', '\u{2014}', '\u{2212}']).filter(|rest| cli::is_option(rest)) {
        let option = option.trim_start_matches(['-', '\u{2013}', '\u{2014}', '\u{2212}']);
        let dashes = if option.chars().count() == 1 { "-" } else { "--" };
        return Err(ExitError::usage(format!("'{text}' begins with a typographic dash; write '{dashes}{option}'")));
    }
    let key = Key::parse(text).map_err(|error| {
        if text.ends_with(['\n', '\r']) {
            return ExitError::usage(format!("{error}; this key ends with a line break"));
        }
        ExitError::usage(error)
    })?;
    if let Some((character, name)) = text.chars().find_map(|c| confusable_name(c).map(|name| (c, name))) {
        let code = u32::from(character);
        log_warn!(OddKey, "the key '{key}' has {name} (U+{code:04X}); the same key without it is another lock");
    } else if let Some(word) = mixed_word(text) {
        log_warn!(
            OddKey,
            "'{word}' in the key '{key}' mixes two alphabets; the same word in a single alphabet is another lock"
        );
    }
    Ok(key)
}

/// Returns a word with Latin letters and with Cyrillic or Greek ones, many of which look the same.
fn mixed_word(text: &str) -> Option<&str> {
    let looks_latin = |letter: char| matches!(letter, '\u{370}'..='\u{52f}');
    let mut words = text.split(|c: char| !c.is_alphabetic());
    words.find(|word| word.contains(looks_latin) && word.contains(|c: char| c.is_ascii_alphabetic()))
}

/// Returns the name of a character that is invisible or looks like another one.
fn confusable_name(character: char) -> Option<&'static str> {
    Some(match character {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
        '\u{2000}'..='\u{2006}' | '\u{2008}'..='\u{200a}' | '\u{205f}' => "a space of another width",
        '\u{feff}' => "a byte order mark",
        '\u{ad}' => "a soft hyphen",
        '\u{200b}'..='\u{200d}' | '\u{2060}'..='\u{2064}' | '\u{180e}' => "a zero-width character",
        '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => "a text direction mark",
        '\u{300}'..='\u{36f}' | '\u{1100}'..='\u{11ff}' | '\u{3099}' | '\u{309a}' => "a decomposed letter",
        '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => "a typographic quote",
        '\u{2010}'..='\u{2015}' | '\u{2212}' => "a dash that is not '-'",
        '\u{ff01}'..='\u{ff5e}' => "a full-width character",
        _ => return None,
    })
}

/// Returns the key and the lease id that a script passes as arguments, else in `DLOCK_KEY` and `DLOCK_LEASE`.
///
/// # Errors
/// An [`ExitError`] with code 64 if one of them is missing or invalid.
pub(crate) fn key_and_lease(args: &args::LeaseArgs) -> Result<(Key, LeaseId), ExitError> {
    let key_text = args.key.clone().or_else(|| env::var_os("DLOCK_KEY"));
    let id = args.lease.clone().or_else(|| env::var_os("DLOCK_LEASE"));
    let (Some(key_text), Some(id)) = (key_text, id) else {
        return Err(ExitError::usage("the lease is missing; give KEY and LEASE, or set DLOCK_KEY and DLOCK_LEASE"));
    };
    // The error does not repeat the id: a mistyped lease id is still almost a secret.
    let id = id.to_str().and_then(|id| LeaseId::parse(id).ok());
    let id =
        id.ok_or_else(|| ExitError::usage("invalid lease id; expected the 32 hex digits that 'dlock acquire' prints"))?;
    Ok((key(&key_text)?, id))
}

/// Returns an error in the configuration, with code 78.
fn config(message: impl fmt::Display) -> ExitError {
    ExitError::new(Code::Config, message)
}
