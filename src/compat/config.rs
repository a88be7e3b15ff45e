//! The items of [`crate::config`] that take a released type of the command line, or the released settings.
#![expect(clippy::needless_pass_by_value, reason = "the signatures are released")]

use std::path::PathBuf;

use super::cli::{self, Released as _};
use super::settings::Settings;
use crate::config::{self, AcquireOptions, RunPlan, guard};
use crate::exit::ExitError;
use crate::model::{Fence, Key, LeaseId};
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

/// Returns the files that look like config files of dlock, but that it never reads.
#[must_use]
pub fn overlooked(settings: &Settings) -> Vec<PathBuf> {
    config::overlooked_files(&settings.successor())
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
        Self::from_args(key, terms.successor(), program, &settings.successor())
    }
}

impl RunPlan {
    /// Resolves the arguments of `run` with `settings`.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 if an argument is invalid.
    pub fn read(run: cli::Run, settings: &Settings) -> Result<Self, ExitError> {
        Self::from_args(run.successor(), &settings.successor())
    }
}

/// The parsed arguments and settings of `dlock guard`.
#[derive(Debug)]
pub struct GuardPlan {
    /// How to lock the resource on this machine, and the command to run.
    pub run: RunPlan,
    /// The fencing token of the lock that protects the command.
    pub fence: Fence,
    /// The directory that stores the highest token of each resource.
    pub directory: PathBuf,
    /// The settings that all subcommands share.
    pub settings: Settings,
}

impl GuardPlan {
    /// Resolves the arguments of `guard` with the environment and the config file.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 for an invalid argument, or 78 for an invalid configuration.
    pub fn read(guard: cli::Guard, global: &cli::Global) -> Result<Self, ExitError> {
        let guard::GuardPlan { run, fence, directory, settings } =
            guard::GuardPlan::from_args(guard.successor(), &global.successor())?;
        Ok(Self { run, fence, directory, settings: Settings::of(settings)? })
    }
}
