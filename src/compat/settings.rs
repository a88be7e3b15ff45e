//! The settings as version 0.4.0 has released them. They can only name the stores that a [`StoreUrl`] can.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::cli::{Global, Released as _};
use crate::config::{Setting, settings};
use crate::exit::{Code, ExitError};
use crate::store::{StoreAddress, StoreUrl};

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
    /// All settings as they were read. The program may have changed the fields above since.
    original: settings::Settings,
}

impl Settings {
    /// Resolves the settings: from a flag, else the environment, else the config file, else the default.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 for an invalid argument, or 78 for an invalid configuration.
    pub fn read(global: &Global) -> Result<Self, ExitError> {
        Self::of(settings::Settings::from_args(&global.successor())?)
    }

    /// Reads the URL of the store again. It may have another password by now.
    ///
    /// # Errors
    /// An [`ExitError`] with code 78 if a file cannot be read or is invalid.
    pub fn read_store_again(&self) -> Result<StoreUrl, ExitError> {
        released_url(&self.successor().read_store_again()?)
    }

    /// Returns the ttl. `arg` is the value of `--ttl`.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 if `arg` is invalid.
    pub fn ttl(&self, arg: Option<&str>) -> Result<Setting<Duration>, ExitError> {
        self.original.ttl(arg)
    }

    /// Returns the time between SIGTERM and SIGKILL for a lease of `ttl`. `arg` is the value of `--kill-after`.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64, or with 78 if both values come from the config file or a default.
    pub fn kill_after(&self, arg: Option<&str>, ttl: &Setting<Duration>) -> Result<Setting<Duration>, ExitError> {
        self.original.kill_after(arg, ttl)
    }

    pub(super) fn of(original: settings::Settings) -> Result<Self, ExitError> {
        let settings::Settings { store, handed_on, store_timeout, config, default_by, hidden, accept, .. } =
            original.clone();
        let store = Setting { value: released_url(&store.value)?, from: store.from };
        Ok(Self { store, handed_on, store_timeout, config, default_by, hidden, accept, original })
    }

    pub(super) fn successor(&self) -> settings::Settings {
        let Self { store, handed_on, store_timeout, config, default_by, hidden, accept, original } = self.clone();
        let store = Setting { value: store.value.into(), from: store.from };
        settings::Settings { store, handed_on, store_timeout, config, default_by, hidden, accept, ..original }
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.successor().fmt(f)
    }
}

fn released_url(address: &StoreAddress) -> Result<StoreUrl, ExitError> {
    let message = || format!("the store {address} is newer than the types of this program; use the dlock command");
    address.url().cloned().ok_or_else(|| ExitError::new(Code::Config, message()))
}
