//! Resolves arguments, environment variables and config files into settings.
//!
//! All errors in them are found here, before dlock opens a store or starts a command.

mod config_file;
mod directory;
mod duration;
mod enclosing;
pub(crate) mod guard;
mod job_rule;
mod keys;
pub(crate) mod lints;
mod origin;
mod pinned_store;
mod pipe;
mod run_options;
mod secret_file;
pub(crate) mod settings;
mod spelling;
mod store;
mod terms;
mod time_zone;
mod variables;

pub(crate) use self::duration::{MAX_PERIOD, parse_duration, positive as positive_duration};
pub(crate) use self::enclosing::EnclosingLeases;
pub(crate) use self::job_rule::{CatchUp, job_rule, retry_after};
pub(crate) use self::keys::{key, keys, patterns, warn_of_descriptor, warn_of_lock_file, warn_of_own_path};
pub(crate) use self::lints::overlooked_files;
pub(crate) use self::origin::{Origin, Setting};
pub(crate) use self::run_options::{RequestOptions, RunOptions, info, operator, pause_duration, working_directory};
pub(crate) use self::spelling::nearest;
pub(crate) use self::store::{Overrides, STATE_HOME, home_directory};
pub(crate) use self::terms::{LeaseName, check_store_of_owner};
pub(crate) use self::time_zone::{CRON_TZ, load_zone, zone_of_crontab};
pub(crate) use self::variables::intended as intended_variable;
