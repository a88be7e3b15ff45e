//! The items of [`crate::config`] that take a released type of the command line or the released settings, and their results.
#![expect(clippy::needless_pass_by_value, reason = "the signatures are released")]

use std::path::PathBuf;
use std::time::Duration;

use super::cli::{self, Released as _};
use super::settings::Settings;
use crate::child::{Policy, Program};
use crate::config::{self, RequestOptions, RunOptions, guard};
use crate::exit::ExitError;
use crate::holder::Timeouts;
use crate::model::{Fence, Key, LeaseId, Mode, OwnerInfo};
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

/// The options of a request for a key.
#[derive(Clone, Debug)]
pub struct AcquireOptions {
    /// The key.
    pub key: Key,
    /// Whether the lease is exclusive, shared or one of several slots.
    pub mode: Mode,
    /// How long the lease lasts without a renewal.
    pub ttl: Duration,
    /// How long to wait for the key and for the store.
    pub limits: Timeouts,
    /// The exit code if the key cannot be acquired.
    pub conflict: u8,
    /// The fencing token that the key must still have, if any.
    pub if_fence: Option<Fence>,
    /// The minimum time for which the key stays taken.
    pub min_hold: Duration,
    /// The host, process and user that others see as the holder.
    pub info: OwnerInfo,
}

/// The parsed arguments and settings of `dlock run`.
#[derive(Clone, Debug)]
pub struct RunPlan {
    /// The options of the request for the key.
    pub terms: AcquireOptions,
    /// The other keys that the run needs, in the byte order of their names.
    pub also: Vec<Key>,
    /// The command.
    pub program: Program,
    /// Skip the run if a run has succeeded within this time.
    pub once_per: Option<Duration>,
    /// How many nested runs may hold the key besides the outermost one.
    pub max_reentry: u32,
    /// When and how to stop the command.
    pub policy: Policy,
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
        RequestOptions::from_args(key, terms.successor(), program, &settings.successor()).map(Self::of)
    }

    fn of(options: RequestOptions) -> Self {
        let info = options.info();
        let RequestOptions { key, mode, ttl, limits, conflict, if_fence, min_hold, .. } = options;
        Self { key, mode, ttl, limits, conflict, if_fence, min_hold, info }
    }
}

impl RunPlan {
    /// Returns all keys that the run needs, in the byte order of their names.
    #[must_use]
    pub fn keys(&self) -> Vec<&Key> {
        let mut keys: Vec<&Key> = self.also.iter().chain([&self.terms.key]).collect();
        keys.sort_unstable();
        keys
    }

    /// Resolves the arguments of `run` with `settings`.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 if an argument is invalid.
    pub fn read(run: cli::Run, settings: &Settings) -> Result<Self, ExitError> {
        RunOptions::from_args(run.successor(), &settings.successor()).map(Self::of)
    }

    fn of(RunOptions { request, also, program, once_per, max_reentry, policy }: RunOptions) -> Self {
        Self { terms: AcquireOptions::of(request), also, program, once_per, max_reentry, policy }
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
        Ok(Self { run: RunPlan::of(run), fence, directory, settings: Settings::of(settings)? })
    }
}
