//! The command line as version 0.4.0 has released it. It accepts today's options, and has no fields for the newer ones.

mod convert;
mod types;

use std::ffi::OsString;

pub(super) use self::convert::Released;
pub use self::types::*;
use crate::cli::parser;
use crate::exit::ExitError;

/// The parsed command line.
#[derive(Debug)]
pub enum Parsed {
    /// A subcommand with its options.
    Verb(Box<Cli>),
    /// A text to print: the help or the version.
    Text(String),
}

/// The names of the arguments that are keys, as far as version 0.2.0 has them.
pub const KEYS: [&str; 3] = ["key", "keys", "also"];

/// The context of a key in an unfinished command line.
pub struct KeyPlace {
    /// The subcommand.
    pub verb: String,
    /// The global options, which may name the store.
    pub global: Global,
}

/// Returns the context of `typed`, the last word of an unfinished command line, or `None` if it is not a key.
#[must_use]
pub fn key_place(before: &[OsString], typed: &str) -> Option<KeyPlace> {
    let place = parser::key_place(before, typed)?;
    Some(KeyPlace { verb: place.verb, global: Global::of(place.global) })
}

/// Parses the arguments.
///
/// # Errors
/// An [`ExitError`] with a message of one line, which suggests a correction if possible.
pub fn parse(args: &[OsString]) -> Result<Parsed, ExitError> {
    Ok(match parser::parse(args)? {
        parser::Parsed::Verb(cli) => Parsed::Verb(Box::new(Cli::checked(*cli).map_err(ExitError::usage)?)),
        parser::Parsed::Text(text) => Parsed::Text(text),
    })
}

/// Returns the format of the messages, as far as invalid arguments show it.
#[must_use]
pub fn log_format(args: &[OsString]) -> LogFormat {
    LogFormat::of(parser::log_format(args))
}
