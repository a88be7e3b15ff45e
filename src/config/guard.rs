//! Turns the arguments and settings of `dlock guard` into a [`GuardPlan`].

use std::env;
use std::ffi::OsStr;
use std::path::PathBuf;

use super::origin::{Setting, config};
use super::run_options::RunOptions;
use super::settings::Settings;
use super::store::default_directory;
use crate::cli::args;
use crate::exit::ExitError;
use crate::model::Fence;
use crate::store::StoreUrl;

/// The variable in which `dlock run` passes its fencing token to the command.
const FENCE_VARIABLE: &str = "DLOCK_FENCE";

/// The parsed arguments and settings of `dlock guard`.
#[derive(Debug)]
pub(crate) struct GuardPlan {
    /// How to lock the resource on this machine, and the command to run.
    pub(crate) run: RunOptions,
    /// The fencing token of the lock that protects the command.
    pub(crate) fence: Fence,
    /// The directory that stores the highest token of each resource.
    pub(crate) directory: PathBuf,
    /// The settings that all subcommands share.
    pub(crate) settings: Settings,
}

impl GuardPlan {
    /// Resolves the arguments of `guard` with the environment and the config file.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 for an invalid argument, or 78 for an invalid configuration.
    pub(crate) fn from_args(guard: args::Guard, global: &args::Global) -> Result<Self, ExitError> {
        let mut settings = Settings::read_for_guard(global)?;
        if settings.store.value.directory().is_none() {
            if global.store.is_some() || global.store_file.is_some() {
                let message = "guard stores fencing tokens on this machine; name a directory with '--store file:DIR'";
                return Err(config(message));
            }
            // An enclosing run sets the variables to the store of its lock. The resource is on this machine.
            settings.store = Setting::default(StoreUrl::File(default_directory()?.0));
        }
        let directory = settings.store.value.directory().map_or_default(PathBuf::from);
        let fence = match (guard.fence, env::var_os(FENCE_VARIABLE)) {
            (Some(text), _) => parse_fence("--fence", &text),
            (None, Some(text)) => parse_fence(FENCE_VARIABLE, &text),
            (None, None) => Err(ExitError::usage(format!(
                "{FENCE_VARIABLE} is not set, but guard needs the fencing token of the lock that protects the \
                 command; run it inside 'dlock run', or use '--fence N'"
            ))),
        }?;
        let run = args::Run { key: guard.resource, command: guard.command, close: guard.close, ..args::Run::default() };
        let mut run = RunOptions::from_args(run, &settings)?;
        // The owner in the environment is that of the lock, not of the resource.
        run.request.requester.terms.owner = None;
        Ok(Self { run, fence, directory, settings })
    }
}

/// Parses a fencing token. Errors name `source`, an option or a variable.
fn parse_fence(source: &str, text: &OsStr) -> Result<Fence, ExitError> {
    let digits = text.to_str().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    match digits.and_then(|digits| digits.parse().ok()) {
        Some(0) => Err(ExitError::usage(format!("{source} is 0, but the fencing token of a held lock is at least 1"))),
        Some(number) => Ok(Fence(number)),
        None => {
            let text = text.to_string_lossy();
            Err(ExitError::usage(format!(
                "{source} '{text}' is not a fencing token, which is a number from 1 to {}",
                u64::MAX
            )))
        }
    }
}
