//! Defines the options that dlock takes over from flock(1), and that need no field among the parsed arguments.

use std::ffi::OsString;

use clap::{Arg, ArgAction, ArgMatches, value_parser};

/// The id of the option `-c`.
pub(super) const SHELL_STRING: &str = "shell_string";

/// Returns `-x`, which asks for the default. As in flock, the last of `-s` and `-x` counts.
pub(super) fn exclusive_option() -> Arg {
    let flag = Arg::new("exclusive").short('x').short_alias('e').long("exclusive").action(ArgAction::SetTrue);
    flag.overrides_with_all(["exclusive", "shared"]).conflicts_with("slots").hide(true)
}

/// Returns `-c`.
pub(super) fn command_option() -> Arg {
    Arg::new(SHELL_STRING)
        .short('c')
        .long("command")
        .value_name("STRING")
        .value_parser(value_parser!(OsString))
        .conflicts_with("command")
        .help("Run STRING with sh -c, in place of CMD")
        .help_heading("Command")
}

/// Returns the command that runs the string of `-c`, or `None` if the line has no such option.
///
/// The shell does not depend on `SHELL`, so that a line means the same on each host and for each user.
pub(super) fn shell_command(matches: &ArgMatches) -> Option<Vec<OsString>> {
    let string = matches.subcommand_matches("run")?.get_one::<OsString>(SHELL_STRING)?;
    Some(vec!["/bin/sh".into(), "-c".into(), string.clone()])
}

/// Returns what to do in place of an option of flock that has no equivalent, or `None` for any other option.
pub(super) fn replacement(option: &str) -> Option<&'static str> {
    match option {
        "-u" | "--unlock" => Some(
            "'dlock run' releases its key when the command ends, and 'dlock release KEY LEASE' releases a lease of \
             'dlock acquire'",
        ),
        "-F" | "--no-fork" => {
            Some("leave it out: dlock stays beside the command to hold the lock, and passes signals on to it")
        }
        _ => None,
    }
}
