//! Defines and parses the command line. `config` resolves the values.

pub(crate) mod args;
mod help;
mod job_options;
mod lease_args;
pub(crate) mod parser;
mod suggestions;

pub use self::args::definition;
pub(crate) use self::args::is_option;
