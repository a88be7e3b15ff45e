//! The settings that all subcommands share.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fmt};

use super::config_file::{self, VARIABLE as CONFIG};
use super::origin::{Origin, Setting, config, flag};
use super::pinned_store::Files;
use super::store::{self, Overrides};
use super::{duration, time_zone, variables};
use crate::cli::args::{self, LogFormat};
use crate::exit::ExitError;
use crate::holder::SHORT_TTL;
use crate::output::{Format, Verbosity};
use crate::store::StoreUrl;

const STORE_TIMEOUT: Duration = Duration::from_secs(10);

const KILL_AFTER: Duration = Duration::from_secs(5);

/// The default ttl without `--kill-after`. A holder then survives an outage of 150 s, which covers a reboot of its store.
const UNTIL_STOP: Duration = Duration::from_secs(175);

/// The same for a quorum. It survives a failed node anyway, and a restarted node does not vote for a whole ttl.
const UNTIL_STOP_ON_QUORUM: Duration = Duration::from_secs(25);

/// The resolved settings.
#[derive(Clone)]
pub(crate) struct Settings {
    /// The store.
    pub(crate) store: Setting<StoreUrl>,
    /// The variables that pass the store and the config file on to the command. A variable without a value is removed
    /// from its environment.
    pub(crate) handed_on: [(&'static str, Option<OsString>); 4],
    /// How long to retry an unreachable store.
    pub(crate) store_timeout: Setting<Duration>,
    /// The path of the config file, if one is in use.
    pub(crate) config: Option<Setting<PathBuf>>,
    /// What determines the default directory: `XDG_STATE_HOME`, `HOME` or `root`. `None` if the user named a store.
    pub(crate) default_by: Option<&'static str>,
    /// Whether the store has the locks of a CI job, by the variable `CI`.
    is_for_ci: bool,
    /// The ids of findings that the config file accepts, each with its path and line number.
    pub(crate) accept: Vec<(String, String)>,
    /// The names of the stores in the config file, if dlock uses the default directory nevertheless.
    pub(crate) unused_stores: Vec<String>,
    /// The id that the store must have.
    pub(crate) store_id: Option<Setting<String>>,
    /// The ttl in the config file.
    pub(crate) ttl: Option<Setting<Duration>>,
    /// The time between SIGTERM and SIGKILL in the config file.
    pub(crate) kill_after: Option<Setting<Duration>>,
    /// The name of the time zone in the config file. Only a run with a schedule loads the zone.
    pub(crate) time_zone: Option<Setting<String>>,
}

impl Settings {
    /// Resolves the settings: from a flag, else the environment, else the config file, else the default.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 for an invalid argument, or 78 for an invalid configuration.
    pub(crate) fn from_args(global: &args::Global) -> Result<Self, ExitError> {
        Self::with_variables(global, &Overrides::default())
    }

    /// Does the same as [`Self::from_args`], with these `variables` in place of those in the environment.
    pub(crate) fn with_variables(global: &args::Global, variables: &Overrides) -> Result<Self, ExitError> {
        Self::resolve(global, variables, true)
    }

    /// Returns the settings without any flag, variable or file, to check options when the real ones have an error.
    pub(crate) fn defaults() -> Self {
        Self {
            store: Setting::default(StoreUrl::File("/".into())),
            handed_on: [(); 4].map(|()| ("", None)),
            store_timeout: Setting::default(STORE_TIMEOUT),
            config: None,
            default_by: None,
            is_for_ci: false,
            accept: Vec::new(),
            unused_stores: Vec::new(),
            store_id: None,
            ttl: None,
            kill_after: None,
            time_zone: None,
        }
    }

    /// Resolves the settings for `guard`. It keeps its own records, so it may use another store than the pinned one.
    pub(super) fn read_for_guard(global: &args::Global) -> Result<Self, ExitError> {
        Self::resolve(global, &Overrides::default(), false)
    }

    fn resolve(global: &args::Global, overrides: &Overrides, is_for_locks: bool) -> Result<Self, ExitError> {
        variables::warn_about_misspellings(global);
        // A deleted directory only matters if the store has a relative path. Opening that store then fails.
        let current_dir = env::current_dir().unwrap_or_default();
        let store_timeout = flag("--store-timeout", global.store_timeout.as_deref(), duration::positive)?;
        let config_path = match &global.config {
            Some(path) => Some(Setting { value: path.clone(), from: Origin::Flag("--config") }),
            None => overrides.get(CONFIG).map(|value| Setting { value, from: Origin::Variable(CONFIG) }),
        };
        if config_path.as_ref().is_some_and(|path| store::is_url(&path.value)) {
            return Err(config("the config file must be a path, not a URL; use --store to name a store"));
        }
        let named = store::named(global, overrides)?;
        let files = Files::find(config_path, &current_dir, named.as_ref())?;
        let (store, handed_on) = files.store(named, &current_dir, is_for_locks)?;
        let default_by = match store.from {
            Origin::Default => Some(store::default_directory()?.1),
            _ => None,
        };
        let store_id = store::find_id(overrides, files.with_store_id())?;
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
        let accept = file.as_ref().map_or_default(accept);
        let time_zone =
            file.as_ref().and_then(|file| Some(Setting { value: file.time_zone.clone()?, from: file.origin() }));
        let time_zone = time_zone.or_else(time_zone::of_crontab);
        let unused_stores = file.iter().filter(|_| store.from == Origin::Default);
        let unused_stores = unused_stores.flat_map(|file| file.stores.keys().cloned()).collect();
        let config = file.map(|file| file.path);
        Ok(Self {
            store,
            handed_on,
            store_timeout: store_timeout.unwrap_or_else(|| Setting::default(STORE_TIMEOUT)),
            config,
            default_by,
            is_for_ci: is_for_locks && env::var_os("CI").is_some_and(|value| !value.is_empty()),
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
    pub(crate) fn read_store_again(&self) -> Result<StoreUrl, ExitError> {
        let mut url = store::read_again(&self.handed_on)?;
        if let Some(resolved) = self.store.value.resolved(false) {
            url.inherit(&resolved);
        }
        Ok(url)
    }

    /// Returns the file with the URL of the store, if the user has named one.
    pub(crate) fn url_file(&self) -> Option<&Path> {
        self.handed_on.iter().find(|(name, _)| *name == store::FILE_VARIABLE)?.1.as_deref().map(Path::new)
    }

    /// Returns all variables that pass the store on to a command. A variable without a value is removed from its environment.
    pub(crate) fn for_command(&self) -> impl Iterator<Item = (String, Option<OsString>)> {
        let resolved = store::inheritable_place(&self.store.value, &self.handed_on);
        self.handed_on.clone().into_iter().chain([resolved]).map(|(name, value)| (name.into(), value))
    }

    /// Returns the variables that give another dlock the same store, and demand the same id of it.
    pub(crate) fn for_dlock(&self) -> impl Iterator<Item = (String, Option<OsString>)> {
        let id = self.store_id.as_ref().map(|id| (store::ID_VARIABLE.into(), Some(id.value.as_str().into())));
        self.for_command().chain(id)
    }

    /// Returns whether the store is the default directory, also if an enclosing run has passed that on.
    pub(crate) fn has_default_store(&self) -> bool {
        let is_marked = |(name, value): &(&str, Option<OsString>)| *name == store::DEFAULT_VARIABLE && value.is_some();
        self.store.from == Origin::Default || self.handed_on.iter().any(is_marked)
    }

    /// Returns the error, with code 78, for a use of the default directory that needs the store of other hosts.
    ///
    /// `problem` says what is wrong with that directory.
    pub(crate) fn unnamed_store_error(&self, problem: &str) -> ExitError {
        config(format!(
            "no store is named, and {problem}; set DLOCK_STORE, or give '-S {}' for a single machine",
            self.store.value.text().display()
        ))
    }

    /// Checks that a CI job names its store if it uses `option`, which orders the jobs of all runners.
    ///
    /// # Errors
    /// An [`ExitError`] with code 78 if the store is the default directory.
    pub(super) fn check_store_for(&self, option: &str) -> Result<(), ExitError> {
        if self.is_for_ci && self.has_default_store() {
            return Err(self.unnamed_store_error(&format!("CI is set, so {option} would count only on this runner")));
        }
        Ok(())
    }

    /// Returns the times of a lease, with these values of `--ttl` and `--kill-after`.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64, or with 78 if the values that do not fit each other come from the config file.
    pub(crate) fn lease_times(&self, ttl: Option<&str>, kill_after: Option<&str>) -> Result<LeaseTimes, ExitError> {
        let ttl = self.chosen_ttl(ttl)?;
        let kill_after = flag("--kill-after", kill_after, duration::positive)?.or_else(|| self.kill_after.clone());
        let Some(ttl) = ttl else {
            let kill_after = kill_after.unwrap_or_else(|| Setting::default(KILL_AFTER));
            return Ok(LeaseTimes { ttl: self.default_ttl(kill_after.value), kill_after });
        };
        let kill_after = kill_after.unwrap_or_else(|| Setting::default((ttl.value / 3).min(KILL_AFTER)));
        // The rest of the ttl must fit three heartbeats.
        if kill_after.value <= ttl.value * 2 / 3 {
            return Ok(LeaseTimes { ttl, kill_after });
        }
        let describe =
            |setting: &Setting<Duration>| format!("{} ({})", humantime::format_duration(setting.value), setting.from);
        let message = format!(
            "the kill-after of {} must be at most two thirds of the ttl of {}",
            describe(&kill_after),
            describe(&ttl)
        );
        let is_from_flag = [&kill_after.from, &ttl.from].iter().any(|from| matches!(from, Origin::Flag(_)));
        Err(if is_from_flag { ExitError::usage(message) } else { config(message) })
    }

    /// Returns the ttl of a lease without a command to stop. `arg` is the value of `--ttl`.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 if `arg` is invalid.
    pub(crate) fn ttl(&self, arg: Option<&str>) -> Result<Setting<Duration>, ExitError> {
        let kill_after = self.kill_after.as_ref().map_or(KILL_AFTER, |setting| setting.value);
        Ok(self.chosen_ttl(arg)?.unwrap_or_else(|| self.default_ttl(kill_after)))
    }

    fn chosen_ttl(&self, arg: Option<&str>) -> Result<Option<Setting<Duration>>, ExitError> {
        Ok(flag("--ttl", arg, duration::parse_ttl)?.or_else(|| self.ttl.clone()))
    }

    fn default_ttl(&self, kill_after: Duration) -> Setting<Duration> {
        let until_stop = if self.store.value.is_quorum() { UNTIL_STOP_ON_QUORUM } else { UNTIL_STOP };
        Setting::default(until_stop.saturating_add(kill_after))
    }
}

/// The length of a lease, and the time that a command has to end.
pub(crate) struct LeaseTimes {
    pub(crate) ttl: Setting<Duration>,
    pub(crate) kill_after: Setting<Duration>,
}

/// Returns the ttl from which the time limits of other requests than renewals follow.
///
/// The default ttl is long so that commands survive outages. That is no reason to keep the caller of dlock waiting.
pub(crate) fn brief_ttl(ttl: &Setting<Duration>) -> Duration {
    if ttl.from == Origin::Default { SHORT_TTL } else { ttl.value }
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

#[cfg(test)]
mod tests {
    use super::Settings;

    #[test]
    fn the_debug_output_has_no_variable_of_the_command() {
        let mut settings = Settings::defaults();
        settings.handed_on[0] = ("DLOCK_STORE", Some("redis://:hunter2@host".into()));
        assert!(!format!("{settings:?}").contains("hunter2"));
    }
}
