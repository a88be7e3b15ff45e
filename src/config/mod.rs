//! Resolves arguments, environment variables and config files into settings.
//!
//! All errors in them are found here, before dlock opens a store or starts a command.

mod catch_up;
mod config_file;
mod directory;
mod duration;
mod enclosing;
mod flock_keys;
mod guard;
mod once;
mod origin;
mod overlooked;
mod pinned_store;
mod pipe;
mod run_options;
mod secret_file;
mod spelling;
mod store;
mod store_id;
mod terms;
mod time_zone;
mod user_name;
mod variables;

use std::env;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) use self::catch_up::CatchUp;
pub use self::duration::parse_duration;
pub use self::enclosing::EnclosingLeases;
pub(crate) use self::flock_keys::{warn_of_descriptor, warn_of_lock_file, warn_of_own_path};
pub use self::guard::GuardPlan;
pub(crate) use self::once::job_rule;
pub use self::origin::{Origin, Setting};
pub use self::overlooked::overlooked;
use self::pinned_store::Files;
pub use self::run_options::{AcquireOptions, RunPlan, info, operator, pause_duration};
pub use self::spelling::nearest;
pub use self::store::{STATE_HOME, home_directory};
pub(crate) use self::terms::LeaseName;
pub(crate) use self::time_zone::load_zone;
use crate::cli;
use crate::cli::args::{self, LogFormat};
use crate::codes::log_warn;
#[doc(hidden)]
pub use crate::compat::aliases::config::*;
pub use crate::compat::config::{format, script_lease, verbosity};
use crate::exit::{Code, ExitError};
use crate::model::{Key, LeaseId};
use crate::output::{Format, Verbosity};
use crate::store::StoreUrl;

/// The settings that all subcommands share.
#[derive(Clone)]
pub struct Settings {
    /// The store.
    pub store: Setting<StoreUrl>,
    /// The variables that pass the store and the config file on to the command. A variable without a value is removed
    /// from its environment.
    pub handed_on: [(&'static str, Option<OsString>); 4],
    /// How long to retry an unreachable store.
    pub store_timeout: Setting<Duration>,
    /// The path of the config file, if one is in use.
    pub config: Option<Setting<PathBuf>>,
    /// What determines the default directory: `XDG_STATE_HOME`, `HOME` or `root`. `None` if the user named a store.
    pub default_by: Option<&'static str>,
    /// The config file of the machine, if its store is not used because another config file is in use.
    pub hidden: Option<PathBuf>,
    /// The ids of findings that the config file accepts, each with its path and line number.
    pub accept: Vec<(String, String)>,
    /// The names of the stores in the config file, if dlock uses the default directory nevertheless.
    pub(crate) unused_stores: Vec<String>,
    /// The id that the store must have.
    pub(crate) store_id: Option<Setting<String>>,
    /// The ttl in the config file.
    ttl: Option<Setting<Duration>>,
    /// The time between SIGTERM and SIGKILL in the config file.
    kill_after: Option<Setting<Duration>>,
    /// The name of the time zone in the config file. Only a run with a schedule loads the zone.
    pub(crate) time_zone: Option<Setting<String>>,
}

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

impl Settings {
    /// Resolves the settings: from a flag, else the environment, else the config file, else the default.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 for an invalid argument, or 78 for an invalid configuration.
    pub(crate) fn from_args(global: &args::Global) -> Result<Self, ExitError> {
        Self::resolve(global, true)
    }

    /// Resolves the settings for `guard`. It keeps its own records, so it may use another store than the pinned one.
    fn read_for_guard(global: &args::Global) -> Result<Self, ExitError> {
        Self::resolve(global, false)
    }

    fn resolve(global: &args::Global, must_match_pin: bool) -> Result<Self, ExitError> {
        variables::warn_about_misspellings(global);
        // A deleted directory only matters if the store has a relative path. Opening that store then fails.
        let current_dir = env::current_dir().unwrap_or_default();
        let store_timeout = flag("--store-timeout", global.store_timeout.as_deref(), duration::positive)?;
        let named = global.config.clone().or_else(|| env::var_os(config_file::VARIABLE));
        if named.is_some_and(|path| store::is_url(&path)) {
            return Err(config("the config file must be a path, not a URL; use --store to name a store"));
        }
        let named = store::named(global)?;
        let files = Files::find(global.config.as_deref(), &current_dir, named.as_ref())?;
        let (store, handed_on) = files.store(named, &current_dir, must_match_pin)?;
        let default_by = match store.from {
            Origin::Default => Some(store::default_directory()?.1),
            _ => None,
        };
        let hidden = files.hidden(&store);
        let store_id = store_id::find(files.read.iter().chain(files.pinning_file()))?;
        let file = files.read;
        let in_file = |read: fn(&config_file::File) -> Option<Duration>| {
            let file = file.as_ref()?;
            Some(Setting { value: read(file)?, from: file.origin() })
        };
        let store_timeout = store_timeout.or_else(|| in_file(|file| file.store_timeout));
        let (ttl, kill_after) = (in_file(|file| file.ttl), in_file(|file| file.kill_after));
        let accept = |file: &config_file::File| {
            file.accept.iter().map(|line| (line.value.clone(), file.location(line))).collect::<Vec<_>>()
        };
        let accept = file.as_ref().map(accept).unwrap_or_default();
        let time_zone =
            file.as_ref().and_then(|file| Some(Setting { value: file.time_zone.clone()?, from: file.origin() }));
        let time_zone = time_zone.or_else(time_zone::of_crontab);
        let unused_stores = file.iter().filter(|_| store.from == Origin::Default);
        let unused_stores = unused_stores.flat_map(|file| file.stores.keys().cloned()).collect();
        let config = file.map(|file| file.path);
        Ok(Self {
            store,
            handed_on,
            store_timeout: store_timeout.unwrap_or_else(|| Setting::default(Duration::from_secs(10))),
            config,
            default_by,
            hidden,
            accept,
            unused_stores,
            store_id,
            ttl,
            kill_after,
            time_zone,
        })
    }

    /// Reads the URL of the store again. It may have another password by now.
    ///
    /// # Errors
    /// An [`ExitError`] with code 78 if a file cannot be read or is invalid.
    pub fn read_store_again(&self) -> Result<StoreUrl, ExitError> {
        let mut url = store::read_again(&self.handed_on)?;
        if let Some(resolved) = self.store.value.resolved(false) {
            url.inherit(&resolved);
        }
        Ok(url)
    }

    /// Returns all variables that pass the store on to a command. A variable without a value is removed from its environment.
    pub(crate) fn for_command(&self) -> impl Iterator<Item = (String, Option<OsString>)> {
        let resolved = store::inheritable_place(&self.store.value, &self.handed_on);
        self.handed_on.clone().into_iter().chain([resolved]).map(|(name, value)| (name.into(), value))
    }

    /// Returns the ttl. `arg` is the value of `--ttl`.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 if `arg` is invalid.
    pub fn ttl(&self, arg: Option<&str>) -> Result<Setting<Duration>, ExitError> {
        let setting = flag("--ttl", arg, duration::parse_ttl)?.or_else(|| self.ttl.clone());
        Ok(setting.unwrap_or_else(|| Setting::default(Duration::from_secs(30))))
    }

    /// Returns the time between SIGTERM and SIGKILL for a lease of `ttl`. `arg` is the value of `--kill-after`.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64, or with 78 if both values come from the config file or a default.
    pub fn kill_after(&self, arg: Option<&str>, ttl: &Setting<Duration>) -> Result<Setting<Duration>, ExitError> {
        let setting = flag("--kill-after", arg, duration::positive)?.or_else(|| self.kill_after.clone());
        let setting = setting.unwrap_or_else(|| Setting::default((ttl.value / 3).min(Duration::from_secs(5))));
        // The rest of the ttl must fit three heartbeats.
        if setting.value <= ttl.value * 2 / 3 {
            return Ok(setting);
        }
        let describe =
            |setting: &Setting<Duration>| format!("{} ({})", humantime::format_duration(setting.value), setting.from);
        let message = format!(
            "the kill-after of {} must be at most two thirds of the ttl of {}",
            describe(&setting),
            describe(ttl)
        );
        let is_from_flag = [&setting.from, &ttl.from].iter().any(|from| matches!(from, Origin::Flag(_)));
        Err(if is_from_flag { ExitError::usage(message) } else { config(message) })
    }
}

/// Omits the variables for the command, because one of them may hold a password.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { store, store_timeout, config, ttl, kill_after, .. } = self;
        let mut shown = f.debug_struct("Settings");
        shown.field("store", store).field("store_timeout", store_timeout).field("config", config);
        shown.field("ttl", ttl).field("kill_after", kill_after);
        shown.finish_non_exhaustive()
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
            "'{word}' in the key '{key}' mixes two alphabets; the same word in one of them is another lock"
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
