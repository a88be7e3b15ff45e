//! A setting with the place that its value came from, and the errors in settings.

use std::fmt;
use std::path::PathBuf;

use crate::exit::{Code, ExitError};

/// The source of a setting.
///
/// It is displayed as something that a user can search for: a flag, a variable or a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A command-line flag, with its dashes.
    Flag(&'static str),
    /// An environment variable.
    Variable(&'static str),
    /// The config file.
    File(PathBuf),
    /// The built-in default.
    Default,
}

/// A setting and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting<T> {
    /// The value.
    pub(crate) value: T,
    /// The source of the value.
    pub(crate) from: Origin,
}

impl<T> Setting<T> {
    /// Returns a setting with its default value.
    pub(super) fn default(value: T) -> Self {
        Self { value, from: Origin::Default }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(name) | Self::Variable(name) => f.write_str(name),
            Self::File(path) => write!(f, "'{}'", path.display()),
            Self::Default => f.write_str("default"),
        }
    }
}

/// Parses the value of a flag with `parse`.
pub(super) fn flag<T>(
    name: &'static str,
    arg: Option<&str>,
    parse: impl Fn(&str, &str) -> Result<T, String>,
) -> Result<Option<Setting<T>>, ExitError> {
    let value = arg.map(|text| parse(name, text)).transpose().map_err(ExitError::usage)?;
    Ok(value.map(|value| Setting { value, from: Origin::Flag(name) }))
}

/// Returns an error in the configuration, with code 78.
pub(super) fn config(message: impl fmt::Display) -> ExitError {
    ExitError::new(Code::Config, message)
}
