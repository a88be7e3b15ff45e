//! The functions of [`crate::config`] that take a released type of the command line.
#![expect(clippy::needless_pass_by_value, reason = "the signatures are released")]

use super::cli::{self, Released as _};
use crate::config::{self, AcquireOptions, GuardPlan, RunPlan, Settings};
use crate::exit::ExitError;
use crate::model::{Key, LeaseId};
use crate::output::{Format, Verbosity};

/// Returns how many messages to print.
#[must_use]
pub fn verbosity(global: &cli::Global) -> Verbosity {
    config::verbosity_of(&global.successor())
}

/// Returns the format of the messages.
#[must_use]
pub fn format(form: cli::LogFormat) -> Format {
    config::format_of(form.successor())
}

/// Returns the key and the lease id that a script passes as arguments, else in `DLOCK_KEY` and `DLOCK_LEASE`.
///
/// # Errors
/// An [`ExitError`] with code 64 if one of them is missing or invalid.
pub fn script_lease(args: &cli::LeaseArgs) -> Result<(Key, LeaseId), ExitError> {
    config::key_and_lease(&args.successor())
}

impl Settings {
    /// Resolves the settings: from a flag, else the environment, else the config file, else the default.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 for an invalid argument, or 78 for an invalid configuration.
    pub fn read(global: &cli::Global) -> Result<Self, ExitError> {
        Self::from_args(&global.successor())
    }
}

impl AcquireOptions {
    /// Parses the options of a request. `program` is the name of the command, if one is run.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 if an option is invalid.
    pub fn read(
        key: Key,
        terms: cli::AcquireArgs,
        program: Option<String>,
        settings: &Settings,
    ) -> Result<Self, ExitError> {
        Self::from_args(key, terms.successor(), program, settings)
    }
}

impl RunPlan {
    /// Resolves the arguments of `run` with `settings`.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 if an argument is invalid.
    pub fn read(run: cli::Run, settings: &Settings) -> Result<Self, ExitError> {
        Self::from_args(run.successor(), settings)
    }
}

impl GuardPlan {
    /// Resolves the arguments of `guard` with the environment and the config file.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 for an invalid argument, or 78 for an invalid configuration.
    pub fn read(guard: cli::Guard, global: &cli::Global) -> Result<Self, ExitError> {
        Self::from_args(guard.successor(), &global.successor())
    }
}
