//! Defines the arguments of the verbs that acquire or hold a lease, with those that they take over from flock(1).
#![expect(clippy::doc_markdown, reason = "these comments are the help texts, which know no Markdown")]

use std::ffi::OsString;

use clap::{Arg, ArgAction, ArgMatches, Args, ValueEnum, value_parser};

/// The options that `--replace` excludes.
const NOT_WITH_REPLACE: [&str; 3] = ["nonblock", "shared", "if_fence"];

/// `dlock run`.
#[derive(Debug, Default, Args)]
#[command(
    override_usage = "dlock run KEY [OPTIONS] -- CMD [ARG]...\n       dlock run KEY [OPTIONS] -c STRING",
    arg = command_option(),
    arg = exclusive_option()
)]
#[expect(clippy::struct_field_names, reason = "the fields have the names of the options")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct Run {
    /// The name of the lock, 1 to 200 bytes
    pub(crate) key: OsString,
    /// The command to run while the lock is held
    #[arg(last = true, required_unless_present = SHELL_STRING, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,

    /// The options of the request for the lock.
    #[command(flatten)]
    pub(crate) terms: AcquireArgs,

    /// Skip silently if the lock is held: short for -n -q -E 0
    #[arg(long, help_heading = "Waiting")]
    pub(crate) cron: bool,

    /// Hold KEY as well while the command runs; can be repeated
    #[arg(long, value_name = "KEY", help_heading = "Several locks", conflicts_with = "if_fence")]
    pub(crate) also: Vec<OsString>,
    /// Take KEY instead if it is free first; can be repeated
    #[arg(
        long,
        value_name = "KEY",
        help_heading = "Several locks",
        conflicts_with_all = ["also", "if_fence", "schedule", "once_per", "sequence", "first"]
    )]
    pub(crate) or: Vec<OsString>,
    /// Let the command call 'dlock run' with the same KEY, up to N levels deep; only the N of the inner run counts [default: 16]
    #[arg(long, value_name = "N", help_heading = "Lease", allow_negative_numbers = true)]
    pub(crate) max_reentry: Option<u32>,
    /// Time between SIGTERM and SIGKILL when the command is stopped [default: 5s, or a third of --ttl if that is less]
    #[arg(short, long, value_name = "DUR", help_heading = "Command", allow_hyphen_values = true)]
    pub(crate) kill_after: Option<String>,
    /// Stop the command after DUR, and exit with 124
    #[arg(long, value_name = "DUR", help_heading = "Command", allow_hyphen_values = true)]
    pub(crate) max_run: Option<String>,
    /// If the lock is lost, stop the command or let it continue: stop, continue [default: stop]
    #[arg(long, value_name = "WHAT", help_heading = "Command", hide_possible_values = true)]
    pub(crate) on_lost: Option<OnLost>,
    /// Release the lock when the command ends, even if background processes still have its output
    #[arg(
        short = 'o',
        long,
        help_heading = "Command",
        overrides_with = "close",
        conflicts_with = "wait_for_background"
    )]
    pub(crate) close: bool,
    /// Hold the lock until all background processes of the command have ended, even daemons
    #[arg(long, help_heading = "Command")]
    pub(crate) wait_for_background: bool,
    /// Write a JSON report of the run to FILE
    #[arg(long, value_name = "FILE", help_heading = "Command")]
    pub(crate) report: Option<OsString>,
    /// Start nothing: check this line, and tell what it would do now
    #[arg(long, help_heading = "Command")]
    pub(crate) dry_run: bool,

    /// When the job is due, such as '0 3 * * *'. After a success, all hosts skip it until it is due again. dlock does not wait
    /// for that time: cron or a timer must start dlock
    #[arg(long, value_name = "CRON", help_heading = "Schedule", conflicts_with_all = ["shared", "slots", "once_per"])]
    pub(crate) schedule: Option<String>,
    /// Skip runs for DUR after a success. In place of DUR, write minute, hour, day, week, month or year for one success in each
    /// calendar period
    #[arg(
        long,
        value_name = "DUR",
        help_heading = "Schedule",
        allow_hyphen_values = true,
        conflicts_with_all = ["shared", "slots"]
    )]
    pub(crate) once_per: Option<String>,
    /// The zone of the schedule, such as Europe/Berlin [default: the local one]
    #[arg(long, value_name = "NAME", help_heading = "Schedule")]
    pub(crate) time_zone: Option<String>,
    /// Exit with N if the job has succeeded already [default: as -E]
    #[arg(long, value_name = "N", help_heading = "Schedule", allow_negative_numbers = true)]
    pub(crate) done_exit_code: Option<u8>,
    /// Start the command at most N times for one scheduled time
    #[arg(long, value_name = "N", help_heading = "Schedule", allow_hyphen_values = true)]
    pub(crate) attempts: Option<String>,
    /// Start the command no later than DUR after the scheduled time
    #[arg(long, value_name = "DUR", help_heading = "Schedule", allow_hyphen_values = true)]
    pub(crate) start_within: Option<String>,
    /// After a failure, start no further attempt for DUR
    #[arg(long, value_name = "DUR", help_heading = "Schedule", allow_hyphen_values = true)]
    pub(crate) retry_after: Option<String>,
    /// Run a job now that has failed or missed its time; ignores --attempts, --start-within and --retry-after
    #[arg(long, help_heading = "Schedule", conflicts_with_all = ["shared", "slots", "or"])]
    pub(crate) catch_up: bool,

    /// Stop the holders, and go first in the queue
    #[arg(long, help_heading = "Pipelines", conflicts_with_all = NOT_WITH_REPLACE, conflicts_with = "or")]
    pub(crate) replace: bool,
}

/// The options of a request for a lock.
#[derive(Debug, Default, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct AcquireArgs {
    /// Do not wait if the lock is held
    #[arg(
        short,
        long,
        aliases = ["nb", "nonblocking"],
        overrides_with = "nonblock",
        help_heading = "Waiting",
        conflicts_with = "wait"
    )]
    pub(crate) nonblock: bool,
    /// Wait for the lock for at most DUR [default: no limit]
    #[arg(
        short,
        long,
        alias = "timeout",
        overrides_with = "wait",
        value_name = "DUR",
        help_heading = "Waiting",
        allow_hyphen_values = true
    )]
    pub(crate) wait: Option<String>,
    /// Exit with N if the lock stays busy or the run is skipped [default: 75]
    #[arg(
        short = 'E',
        long,
        overrides_with = "conflict_exit_code",
        value_name = "N",
        help_heading = "Waiting",
        allow_negative_numbers = true
    )]
    pub(crate) conflict_exit_code: Option<u8>,
    /// Acquire the lock only if it is free and its last fencing token is N
    #[arg(long, value_name = "N", help_heading = "Waiting", allow_negative_numbers = true)]
    pub(crate) if_fence: Option<u64>,

    /// Share the lock with other --shared holders
    #[arg(short, long, overrides_with = "shared", help_heading = "Lease", conflicts_with = "slots")]
    pub(crate) shared: bool,
    /// Let up to N holders have the lock at once
    #[arg(long, value_name = "N", help_heading = "Lease", allow_negative_numbers = true)]
    pub(crate) slots: Option<u32>,
    /// Time after which the lock is free if its holder no longer renews it, at least 500ms [default: 175s plus --kill-after; 30s on a quorum]
    #[arg(long, value_name = "DUR", help_heading = "Lease", allow_hyphen_values = true)]
    pub(crate) ttl: Option<String>,
    /// Keep the lock for at least DUR, even if it is released sooner
    #[arg(long, value_name = "DUR", help_heading = "Lease", allow_hyphen_values = true)]
    pub(crate) min_hold: Option<String>,
    /// A note for others, shown by status (or DLOCK_NOTE)
    #[arg(long, value_name = "TEXT", help_heading = "Lease")]
    pub(crate) note: Option<String>,

    /// The build number; skip this build if a newer build waits for the lock, holds it or has held it
    #[arg(long, value_name = "N", help_heading = "Pipelines", allow_hyphen_values = true)]
    pub(crate) sequence: Option<String>,
    /// Share a lease of 'dlock acquire' among all commands with this NAME (or DLOCK_OWNER)
    #[arg(long, value_name = "NAME", help_heading = "Pipelines")]
    pub(crate) owner: Option<OsString>,
    /// Queue ahead of all waiters without --first or --replace
    #[arg(long, help_heading = "Pipelines", conflicts_with = "if_fence")]
    pub(crate) first: bool,
    /// Get the lock although it is paused
    #[arg(long, help_heading = "Pipelines")]
    pub(crate) ignore_pause: bool,
}

/// What a lost lease does to the command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// Stop it.
    #[default]
    Stop,
    /// Let it continue. dlock still exits with 76.
    Continue,
}

/// `dlock acquire`.
#[derive(Debug, Default, Args)]
#[command(arg = exclusive_option())]
pub(crate) struct Acquire {
    /// The name of the lock, 1 to 200 bytes
    pub(crate) key: OsString,
    /// The options of the request for the lock.
    #[command(flatten)]
    pub(crate) terms: AcquireArgs,
    /// Renew the lease until the process PID ends, and stop that process if the lease is lost
    #[arg(
        long = "while",
        value_name = "PID",
        help_heading = "Lease",
        allow_negative_numbers = true,
        value_parser = clap::value_parser!(i32).range(1..)
    )]
    pub(crate) while_pid: Option<i32>,
    /// Print JSON with the fields key, lease, fence and until
    #[arg(long)]
    pub(crate) json: bool,
    /// Stop the holders, and go first in the queue
    #[arg(long, help_heading = "Pipelines", conflicts_with_all = NOT_WITH_REPLACE)]
    pub(crate) replace: bool,
}

/// `dlock renew`.
#[derive(Debug, Default, Args)]
pub(crate) struct Renew {
    /// The lease.
    #[command(flatten)]
    pub(crate) mine: LeaseArgs,
    /// Let the lease last DUR from now, at least 500ms; never shortens it [default: 3m, or 30s on a quorum; with --owner, the --ttl of acquire]
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) ttl: Option<String>,
}

/// The key and the id of a lease that a script holds.
#[derive(Debug, Default, Args)]
pub(crate) struct LeaseArgs {
    /// The name of the lock (or DLOCK_KEY)
    pub(crate) key: Option<OsString>,
    /// The id of the lease (or DLOCK_LEASE, which other users of this machine cannot read)
    pub(crate) lease: Option<OsString>,
    /// The owner of the lease, in place of its id (or DLOCK_OWNER)
    #[arg(long, value_name = "NAME")]
    pub(crate) owner: Option<OsString>,
}

/// `dlock guard`.
#[derive(Debug, Default, Args)]
#[command(override_usage = "dlock guard RESOURCE [--fence N] -- CMD [ARG]...")]
pub(crate) struct Guard {
    /// The name of the resource to protect, 1 to 200 bytes
    pub(crate) resource: OsString,
    /// The command to run unless the fencing token is outdated
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
    /// The fencing token of the lock that the command runs under [default: DLOCK_FENCE]
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    pub(crate) fence: Option<OsString>,
    /// Release the resource when the command ends, even if background processes still have its output
    #[arg(short = 'o', long)]
    pub(crate) close: bool,
}

// Defines the options that dlock takes over from flock(1), and that need no field among the parsed arguments.

/// The id of the option `-c`.
pub(super) const SHELL_STRING: &str = "shell_string";

/// Returns `-x`, which asks for the default. As in flock, the last of `-s` and `-x` counts.
fn exclusive_option() -> Arg {
    let flag = Arg::new("exclusive").short('x').short_alias('e').long("exclusive").action(ArgAction::SetTrue);
    flag.overrides_with_all(["exclusive", "shared"]).conflicts_with("slots").hide(true)
}

/// Returns `-c`.
fn command_option() -> Arg {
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
