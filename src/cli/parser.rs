//! Parses a command line, or finds the place of a key in an unfinished one.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args as _, Command, CommandFactory as _, FromArgMatches as _, Id};

use super::args::{Cli, Global, LogFormat, Run, Subcommand};
pub(crate) use super::job_options::{GivenOption, JobParser};
use super::{help, lease_args, suggestions};
use crate::exit::ExitError;

/// The parsed command line.
#[derive(Debug)]
pub(crate) enum Parsed {
    /// A subcommand with its options.
    Verb(Box<Cli>),
    /// A text to print: the help or the version.
    Text(String),
}

/// The names of the arguments that are keys, for all subcommands.
pub(crate) const KEY_ARGUMENTS: [&str; 4] = ["key", "keys", "also", "or"];

/// The context of a key in an unfinished command line.
pub(crate) struct KeyPlace {
    /// The subcommand.
    pub(crate) verb: String,
    /// The global options, which may name the store.
    pub(crate) global: Global,
}

/// Returns the context of `typed`, the last word of an unfinished command line, or `None` if it is not a key.
pub(crate) fn key_place(before: &[OsString], typed: &str) -> Option<KeyPlace> {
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
pub(crate) fn parse(args: &[OsString]) -> Result<Parsed, ExitError> {
    refuse_schedule_after_cron(args)?;
    if let Some(run) = parse_plain_run(args).or_else(|| parse_run(args)) {
        return Ok(Parsed::Verb(Box::new(run)));
    }
    match help::group_verbs(Cli::command()).try_get_matches_from(args).and_then(|matches| from_matches(&matches)) {
        Ok(cli) => Ok(Parsed::Verb(Box::new(cli))),
        Err(error) if error.kind() == ErrorKind::DisplayHelp && !has_long_help(args) => {
            let short = help::shorten_run(help::group_verbs(Cli::command())).try_get_matches_from(args).err();
            Ok(Parsed::Text(short.unwrap_or(error).render().to_string()))
        }
        Err(error) if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
            Ok(Parsed::Text(error.render().to_string()))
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
            parse(&args.iter().take(1).chain(verb).cloned().chain(["--help".into()]).collect::<Vec<_>>())
        }
        Err(error) => Err(ExitError::usage(suggestions::explain(&error, args))),
    }
}

/// Returns whether the line has `--help` before the command. clap's error does not tell that option from `-h`.
fn has_long_help(args: &[OsString]) -> bool {
    args.iter().take_while(|word| *word != "--").any(|word| word == "--help")
}

/// Converts the arguments that clap has found. The string of `-c` becomes the command.
fn from_matches(matches: &ArgMatches) -> Result<Cli, clap::Error> {
    let mut cli = Cli::from_arg_matches(matches)?;
    if let Some((verb, matches)) = matches.subcommand() {
        let is_given = |id: &&str| matches.value_source(id) == Some(ValueSource::CommandLine);
        cli.global.verb = Some(verb.to_owned());
        cli.global.given = matches.ids().map(Id::as_str).filter(is_given).map(String::from).collect();
    }
    if let Subcommand::Run(run) = &mut cli.verb {
        if let Some(command) = lease_args::shell_command(matches) {
            run.command = command;
        }
        expand(run, &mut cli.global);
    }
    Ok(cli)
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
fn parse_run(args: &[OsString]) -> Option<Cli> {
    // It may follow options, or be the value of one.
    args.split(|word| word == "--").next()?.iter().find(|word| *word == "run")?;
    let definition = Global::augment_args(Command::new("dlock")).subcommand(Run::augment_args(Command::new("run")));
    from_matches(&definition.try_get_matches_from(args).ok()?).ok()
}

/// Returns the long names of the options that the verb of a line has, but the line lacks.
pub(crate) fn absent_options(global: &Global) -> Vec<String> {
    let definition = Cli::command();
    let own = definition
        .find_subcommand(global.verb.as_deref().unwrap_or("run"))
        .into_iter()
        .flat_map(Command::get_arguments);
    // A script may well keep the path of dlock in `DLOCK_COMMAND`.
    let is_absent = |option: &&Arg| {
        option.get_id() != lease_args::SHELL_STRING && !global.given.iter().any(|id| option.get_id() == id)
    };
    let absent = definition.get_arguments().chain(own).filter(is_absent);
    absent
        .flat_map(|option| option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default()))
        .map(String::from)
        .collect()
}

/// Returns the format of the messages, as far as invalid arguments show it.
pub(crate) fn log_format(args: &[OsString]) -> LogFormat {
    let own_args = args.split(|arg| arg == "--").next().unwrap_or_default();
    let json = own_args.iter().any(|arg| arg == "--log-format=json")
        || own_args.windows(2).any(|pair| pair[0] == "--log-format" && pair[1] == "json");
    if json { LogFormat::Json } else { LogFormat::Text }
}

// Expands the options of a run that stand for others.

/// The schedules of crontab(5) that have a name.
const NAMED_SCHEDULES: [&str; 8] =
    ["@reboot", "@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly"];

/// Sets the options that `--cron` and `--catch-up` imply, unless the line has others in their place.
pub(crate) fn expand(run: &mut Run, global: &mut Global) {
    // The user adds `--catch-up` to the line of the job, and does not mean to stop a run with it.
    run.replace &= !run.catch_up;
    if (run.cron || run.catch_up) && run.terms.wait.is_none() && !run.replace {
        run.terms.nonblock = true;
    }
    if run.cron {
        run.terms.conflict_exit_code.get_or_insert(0);
        global.quiet |= !global.verbose;
        global.given.extend(["nonblock", "quiet", "conflict_exit_code"].map(String::from));
    }
}

/// Fails if `--cron` is followed by a schedule, which would otherwise be taken for the key.
fn refuse_schedule_after_cron(args: &[OsString]) -> Result<(), ExitError> {
    let own = args.split(|word| word == "--").next().unwrap_or_default();
    let Some(at) = own.iter().position(|word| word.as_encoded_bytes().starts_with(b"--cron")) else { return Ok(()) };
    let words: Vec<_> = own[at..].iter().map(|word| word.to_string_lossy()).collect();
    // The user may have left out the quotes.
    let fields: Vec<&str> = words[1..].iter().flat_map(|word| word.split_whitespace()).take(2).collect();
    let is_time =
        |field: &&str| !field.starts_with('-') && field.chars().all(|c| c.is_ascii_digit() || "*/,-".contains(c));
    let is_name = fields.first().is_some_and(|word| NAMED_SCHEDULES.contains(word));
    if words[0].starts_with("--cron=") || is_name || fields.len() == 2 && fields.iter().all(is_time) {
        return Err(ExitError::usage(
            "'--cron' is short for '-n -q -E 0', and takes no schedule; write: --cron --schedule 'CRON'",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::{Cli, key_place, parse_plain_run};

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
