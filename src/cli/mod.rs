//! Defines and parses the command line. [`crate::config`] resolves the values.

pub(crate) mod args;
mod flock;
mod help;
mod job_options;
mod lease_args;
pub(crate) mod parser;
pub(crate) mod shorthands;
mod suggestions;

use clap::{Command, CommandFactory as _};

/// Returns whether any subcommand has an option of this name, with or without dashes before it.
#[must_use]
pub fn is_option(name: &str) -> bool {
    let name = name.trim_start_matches(['-', '\u{2013}', '\u{2014}', '\u{2212}']);
    let definition = args::Cli::command();
    let verbs = definition.get_subcommands().flat_map(Command::get_arguments);
    verbs.chain(definition.get_arguments()).any(|argument| {
        argument.get_long() == Some(name) || argument.get_short().is_some_and(|short| name == short.to_string())
    })
}

/// Returns the definition of the command line, for completions and man pages.
#[must_use]
pub fn definition() -> Command {
    args::Cli::command()
}
