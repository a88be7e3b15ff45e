//! Defines and parses the command line. [`crate::config`] resolves the values.
#![expect(clippy::doc_markdown, reason = "these comments are the help texts, which know no Markdown")]

mod additions;
mod args;
mod flock;
mod suggestions;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args, Command, CommandFactory, FromArgMatches, Parser, ValueEnum};

pub(crate) use self::additions::Additions;
pub use self::args::{
    Acquire, AcquireArgs, Completions, Doctor, Fence, Forget, Guard, History, Keys, LeaseArgs, Man, Metrics, OnLost,
    Overdue, Pause, Renew, Resume, Run, Setup, Status, Unlock, Wait,
};
#[doc(hidden)]
pub use crate::compat::aliases::cli::*;
use crate::exit::ExitError;

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "dlock",
    bin_name = "dlock",
    version,
    about = "Run a command while holding a named lock, on one machine or on many",
    disable_help_subcommand = true,
    max_term_width = 100,
    subcommand_value_name = "VERB",
    subcommand_help_heading = "Verbs",
    override_usage = "dlock VERB [OPTIONS]\n       dlock run KEY -- CMD [ARG]..."
)]
pub struct Cli {
    /// The options of all verbs.
    #[command(flatten)]
    pub global: Global,
    /// The subcommand.
    #[command(subcommand)]
    pub verb: Subcommand,
}

/// Options of every verb.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Where the locks are kept: a URL such as redis://HOST, or a name from the config file (or DLOCK_STORE) [default: a
    /// directory of this user]
    #[arg(short = 'S', long, global = true, value_name = "URL", conflicts_with = "store_file")]
    pub store: Option<OsString>,
    /// Read that URL from FILE (or DLOCK_STORE_FILE)
    #[arg(long, global = true, value_name = "FILE")]
    pub store_file: Option<OsString>,
    /// Read settings from FILE (or DLOCK_CONFIG)
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<OsString>,
    /// Retry an unreachable store for DUR [default: 10s]
    #[arg(long, global = true, value_name = "DUR")]
    pub store_timeout: Option<String>,
    /// Print only errors
    #[arg(short, long, global = true, conflicts_with = "verbose")]
    pub quiet: bool,
    /// Print more messages
    #[arg(short, long, global = true)]
    pub verbose: bool,
    /// Print messages as text or json [default: text]
    #[arg(long, global = true, value_name = "FORM", hide_possible_values = true)]
    pub log_format: Option<LogFormat>,
}

/// The format of the messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Lines of text.
    #[default]
    Text,
    /// One JSON object in each line.
    Json,
}

/// The subcommands, which the help calls verbs.
#[derive(Debug, clap::Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is one value, and its variants are public")]
pub enum Subcommand {
    /// Run a command while holding a lock
    Run(Run),
    /// Show who holds locks and who waits for them
    Status(Status),
    /// Stop the holder of a lock and free it
    Unlock(Unlock),
    /// Keep locks from being acquired, say during maintenance
    Pause(Pause),
    /// End a pause
    Resume(Resume),
    /// Wait until a lock is free, without taking it
    Wait(Wait),
    /// List the jobs that have not succeeded for their schedule
    Overdue(Overdue),
    /// Remove the success, schedule, build number and history of a free lock
    Forget(Forget),
    /// Print the last fencing token of a lock (0: never held)
    Fence(Fence),
    /// Acquire a lock for a script, and print the id of the lease
    Acquire(Acquire),
    /// Renew a lease of a script
    Renew(Renew),
    /// Release a lease of a script
    Release(LeaseArgs),
    /// Print how many seconds a lease of a script is still valid
    Check(LeaseArgs),
    /// Run a command unless its fencing token is outdated
    Guard(Guard),
    /// Show who held locks and how each run ended, also as a timeline
    History(History),
    /// Print metrics of all locks for Prometheus
    Metrics(Metrics),
    /// Check whether the store is safe for locks
    Doctor(Doctor),
    /// Create what a store needs, and print its id
    Setup(Setup),
    /// Print the keys that complete the last word of a command line
    #[command(hide = true)]
    Keys(Keys),
    /// Print a completion script for a shell
    #[command(hide = true)]
    Completions(Completions),
    /// Print a man page
    #[command(hide = true)]
    Man(Man),
}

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

/// The names of the arguments that are keys, for all subcommands.
pub(crate) const KEY_ARGUMENTS: [&str; 4] = ["key", "keys", "also", "or"];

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
    // A placeholder that no user types. It begins with a dash if the word does, so that it parses the same way.
    let placeholder = OsString::from(if typed.starts_with('-') { "-\u{1}" } else { "\u{1}" });
    let line = before.iter().chain([&placeholder]);
    // Ignore errors, because the user may still type the missing arguments.
    let matches = Cli::command().ignore_errors(true).try_get_matches_from(line).ok()?;
    let (verb, matches) = matches.subcommand()?;
    let last = |id| matches.try_get_many::<OsString>(id).ok().flatten().and_then(Iterator::last);
    let found = KEY_ARGUMENTS.iter().any(|id| last(id) == Some(&placeholder));
    let global = Global::from_arg_matches(matches).ok()?;
    found.then(|| KeyPlace { verb: verb.to_owned(), global })
}

/// Parses the arguments.
///
/// # Errors
/// An [`ExitError`] with a message of one line, which suggests a correction if possible.
pub fn parse(args: &[OsString]) -> Result<Parsed, ExitError> {
    parse_all(args).map(|(parsed, _)| parsed)
}

/// Parses the arguments like [`parse`], and also returns the options for which [`Parsed`] has no field.
pub(crate) fn parse_all(args: &[OsString]) -> Result<(Parsed, Additions), ExitError> {
    if let Some((run, additions)) =
        parse_plain_run(args).map(|run| (run, Additions::default())).or_else(|| parse_run(args))
    {
        return Ok((Parsed::Verb(Box::new(run)), additions));
    }
    match Cli::command().try_get_matches_from(args).and_then(|matches| from_matches(&matches)) {
        Ok((cli, additions)) => Ok((Parsed::Verb(Box::new(cli)), additions)),
        Err(error) if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
            Ok((Parsed::Text(error.render().to_string()), Additions::default()))
        }
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand
            ) =>
        {
            Err(ExitError::usage("a verb is missing; see 'dlock --help'"))
        }
        Err(error) if suggestions::unknown_verb(&error) == Some("help") => {
            // The help lists no verb for this, so `dlock help VERB` is read as `dlock VERB --help`.
            let verb = args.iter().skip(1).skip_while(|word| *word != "help").nth(1).filter(|verb| *verb != "help");
            parse_all(&args.iter().take(1).chain(verb).cloned().chain(["--help".into()]).collect::<Vec<_>>())
        }
        Err(error) => Err(ExitError::usage(suggestions::explain(&error, args))),
    }
}

/// Converts the arguments that clap has found. The string of `-c` becomes the command.
fn from_matches(matches: &ArgMatches) -> Result<(Cli, Additions), clap::Error> {
    let mut cli = Cli::from_arg_matches(matches)?;
    if let (Subcommand::Run(run), Some(command)) = (&mut cli.verb, flock::shell_command(matches)) {
        run.command = command;
    }
    Ok((cli, Additions::from_matches(matches)))
}

/// Parses `dlock run KEY -- CMD [ARG]...`. Returns `None` for any other line, also for one with options.
///
/// Most runs have no options. To define them takes a tenth of the time that dlock needs for a short command.
fn parse_plain_run(args: &[OsString]) -> Option<Cli> {
    let [_, verb, key, dashes, command @ ..] = args else { return None };
    let is_plain = verb == "run" && dashes == "--" && !key.as_encoded_bytes().starts_with(b"-") && !command.is_empty();
    let run = || Run { key: key.clone(), command: command.to_vec(), ..Run::default() };
    is_plain.then(|| Cli { global: Global::default(), verb: Subcommand::Run(run()) })
}

/// Parses a valid line of `dlock run`. Returns `None` for any other.
///
/// To define all subcommands takes longer than to parse a line. A run is what happens thousands of times.
fn parse_run(args: &[OsString]) -> Option<(Cli, Additions)> {
    // It may follow options, or be the value of one.
    args.split(|word| word == "--").next()?.iter().find(|word| *word == "run")?;
    let definition = Global::augment_args(Command::new("dlock")).subcommand(Run::augment_args(Command::new("run")));
    from_matches(&definition.try_get_matches_from(args).ok()?).ok()
}

/// Returns the format of the messages, as far as invalid arguments show it.
#[must_use]
pub fn log_format(args: &[OsString]) -> LogFormat {
    let own_args = args.split(|arg| arg == "--").next().unwrap_or_default();
    let json = own_args.iter().any(|arg| arg == "--log-format=json")
        || own_args.windows(2).any(|pair| pair[0] == "--log-format" && pair[1] == "json");
    if json { LogFormat::Json } else { LogFormat::Text }
}

/// Returns whether any subcommand has an option of this name, with or without dashes before it.
#[must_use]
pub fn is_option(name: &str) -> bool {
    let name = name.trim_start_matches(['-', '\u{2013}', '\u{2014}', '\u{2212}']);
    let definition = Cli::command();
    let verbs = definition.get_subcommands().flat_map(Command::get_arguments);
    verbs.chain(definition.get_arguments()).any(|argument| {
        argument.get_long() == Some(name) || argument.get_short().is_some_and(|short| name == short.to_string())
    })
}

/// Returns the definition of the command line, for completions and man pages.
#[must_use]
pub fn definition() -> Command {
    Cli::command()
}

#[cfg(test)]
mod tests {
    use super::{Cli, key_place, parse_plain_run};
    use clap::{CommandFactory, Parser};

    #[test]
    fn the_place_of_a_key_is_found_on_a_line_that_is_not_whole() {
        let place = |line: &str| {
            let (before, typed) = line.rsplit_once(' ').expect("a blank");
            let before: Vec<_> = before.split(' ').map(Into::into).collect();
            key_place(&before, typed).map(|place| (place.verb, place.global.store.unwrap_or_default()))
        };
        let at = |verb: &str, store: &str| Some((verb.to_owned(), store.into()));
        for line in
            ["dlock unlock ", "dlock unlock k", "dlock unlock -w 5 ", "dlock unlock -- -k", "dlock unlock --yes "]
        {
            assert_eq!(place(line), at("unlock", ""), "{line}");
        }
        for (line, verb) in [
            ("dlock run -n -w 5 ", "run"),
            ("dlock run k --also ", "run"),
            ("dlock run k --or ", "run"),
            ("dlock run --also a --also b", "run"),
            ("dlock status a b ", "status"),
            ("dlock renew ", "renew"),
            ("dlock check k", "check"),
            ("dlock acquire --slots 3 ", "acquire"),
        ] {
            assert_eq!(place(line), at(verb, ""), "{line}");
        }
        for line in ["dlock -S x: fence ", "dlock fence -Sx: ", "dlock fence --store=x: ", "dlock fence --store x: "] {
            assert_eq!(place(line), at("fence", "x:"), "{line}");
        }
        for line in [
            "dlock ",
            "dlock unl",
            "dlock unlock k ",
            "dlock unlock -",
            "dlock unlock --lease ",
            "dlock unlock --lease=",
            "dlock acquire --slots ",
            "dlock renew k ",
            "dlock run k -- ",
            "dlock run k -- dlock unlock ",
            "dlock --store ",
            "dlock completions ",
            "dlock nonsense ",
            "dlock unlock --help ",
        ] {
            assert_eq!(place(line), None, "{line}");
        }
    }

    #[test]
    fn a_run_without_options_is_parsed_as_the_definition_says() {
        let parse = |line: &str| {
            let args: Vec<_> = line.split(' ').map(Into::into).collect();
            (format!("{:?}", parse_plain_run(&args)), format!("{:?}", Cli::try_parse_from(args).ok()))
        };
        for line in ["dlock run k -- true", "dlock run -- -- a", "dlock run é=* -- -n -- dlock run", "x run  --  a"] {
            let (plain, defined) = parse(line);
            assert_eq!(plain, defined, "{line}");
        }
        for line in ["dlock run k --", "dlock run -n -- a", "dlock run k a -- b", "dlock run k", "dlock status k -- a"]
        {
            assert_eq!(parse(line).0, "None", "{line}");
        }
    }

    #[test]
    fn the_definition_of_the_command_line_is_sound() {
        Cli::command().debug_assert();
    }
}
