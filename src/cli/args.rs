//! Defines the arguments of each subcommand.
#![expect(clippy::doc_markdown, reason = "these comments are the help texts, which know no Markdown")]

use std::ffi::OsString;

use clap::{Args, ValueEnum};
use clap_complete::Shell;

use super::{additions, flock};

/// `dlock run`.
#[derive(Debug, Default, Args)]
#[command(
    override_usage = "dlock run KEY [OPTIONS] -- CMD [ARG]...\n       dlock run KEY [OPTIONS] -c STRING",
    args = flock::command_options(),
    args = additions::run_options(),
    arg = additions::replace_option().conflicts_with("or"),
    arg = flock::exclusive_option()
)]
pub struct Run {
    /// The name of the lock, 1 to 200 bytes
    pub key: OsString,
    /// The command to run while the lock is held
    #[arg(last = true, required_unless_present = flock::SHELL_STRING, value_name = "CMD")]
    pub command: Vec<OsString>,

    /// The options of the request for the lock.
    #[command(flatten)]
    pub terms: AcquireArgs,

    /// Hold KEY as well, and start only with all; can be repeated
    #[arg(long, value_name = "KEY", help_heading = "Several locks", conflicts_with = "if_fence")]
    pub also: Vec<OsString>,
    /// Take KEY instead if it is free first; can be repeated
    #[arg(
        long,
        value_name = "KEY",
        help_heading = "Several locks",
        conflicts_with_all = ["also", "if_fence", "schedule", "once_per", "sequence", "first"]
    )]
    pub or: Vec<OsString>,
    /// Let runs inside this one enter the same lock up to N levels deep [default: 16]
    #[arg(long, value_name = "N", help_heading = "Lease", allow_negative_numbers = true)]
    pub max_reentry: Option<u32>,
    /// Time between SIGTERM and SIGKILL when the command is stopped [default: 5s, or a third of --ttl if that is less]
    #[arg(short, long, value_name = "DUR", help_heading = "Command", allow_hyphen_values = true)]
    pub kill_after: Option<String>,
    /// Stop the command after DUR, and exit with 124
    #[arg(long, value_name = "DUR", help_heading = "Command", allow_hyphen_values = true)]
    pub max_run: Option<String>,
    /// If the lock is lost, stop the command or let it continue: stop, continue [default: stop]
    #[arg(long, value_name = "WHAT", help_heading = "Command", hide_possible_values = true)]
    pub on_lost: Option<OnLost>,
    /// Hold the lock until the background processes of the command have ended, too
    #[arg(long, help_heading = "Command")]
    pub wait_for_background: bool,
    /// Write a JSON report of the run to FILE
    #[arg(long, value_name = "FILE", help_heading = "Command")]
    pub report: Option<OsString>,

    /// Succeed once for each time of CRON, on any host: '0 3 * * *', @daily
    #[arg(long, value_name = "CRON", help_heading = "Once", conflicts_with_all = ["shared", "slots", "once_per"])]
    pub schedule: Option<String>,
    /// Succeed once in each minute, hour, day, week, month or year, or within DUR
    #[arg(
        long,
        value_name = "DUR",
        help_heading = "Once",
        allow_hyphen_values = true,
        conflicts_with_all = ["shared", "slots"]
    )]
    pub once_per: Option<String>,
    /// The zone of the schedule, such as Europe/Berlin [default: the local one]
    #[arg(long, value_name = "NAME", help_heading = "Once")]
    pub time_zone: Option<String>,
    /// Exit with N if the job has succeeded already [default: as -E]
    #[arg(long, value_name = "N", help_heading = "Once", allow_negative_numbers = true)]
    pub done_exit_code: Option<u8>,
}

/// The options of a request for a lock.
#[derive(Debug, Default, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct AcquireArgs {
    /// Do not wait if the lock is held
    #[arg(
        short,
        long,
        aliases = ["nb", "nonblocking"],
        overrides_with = "nonblock",
        help_heading = "Waiting",
        conflicts_with = "wait"
    )]
    pub nonblock: bool,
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
    pub wait: Option<String>,
    /// Exit with N if the lock stayed busy [default: 75]
    #[arg(
        short = 'E',
        long,
        overrides_with = "conflict_exit_code",
        value_name = "N",
        help_heading = "Waiting",
        allow_negative_numbers = true
    )]
    pub conflict_exit_code: Option<u8>,
    /// Acquire the lock only if it is free and its last fencing token is N
    #[arg(long, value_name = "N", help_heading = "Waiting", allow_negative_numbers = true)]
    pub if_fence: Option<u64>,

    /// Share the lock with other --shared holders
    #[arg(short, long, overrides_with = "shared", help_heading = "Lease", conflicts_with = "slots")]
    pub shared: bool,
    /// Let up to N holders have the lock at once
    #[arg(long, value_name = "N", help_heading = "Lease", allow_negative_numbers = true)]
    pub slots: Option<u32>,
    /// Time after which the lock is free if its holder no longer renews it, at least 500ms [default: 30s]
    #[arg(long, value_name = "DUR", help_heading = "Lease", allow_hyphen_values = true)]
    pub ttl: Option<String>,
    /// Keep the lock for at least DUR, even if the command ends sooner
    #[arg(long, value_name = "DUR", help_heading = "Lease", allow_hyphen_values = true)]
    pub min_hold: Option<String>,
    /// A note for others, shown by status (or DLOCK_NOTE)
    #[arg(long, value_name = "TEXT", help_heading = "Lease")]
    pub note: Option<String>,

    /// Build number: give up if a higher one waits or has had the lock
    #[arg(long, value_name = "N", help_heading = "Pipelines", allow_hyphen_values = true)]
    pub sequence: Option<String>,
    /// Use the lease that acquire takes for NAME (or DLOCK_OWNER)
    #[arg(long, value_name = "NAME", help_heading = "Pipelines")]
    pub owner: Option<OsString>,
    /// Queue ahead of all ordinary waiters
    #[arg(long, help_heading = "Pipelines", conflicts_with = "if_fence")]
    pub first: bool,
    /// Get the lock although it is paused
    #[arg(long, help_heading = "Pipelines")]
    pub ignore_pause: bool,
}

/// What a lost lease does to the command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OnLost {
    /// Stop it.
    #[default]
    Stop,
    /// Let it continue. dlock still exits with 76.
    Continue,
}

/// `dlock status`.
#[derive(Debug, Args)]
pub struct Status {
    /// The locks to show; '*' stands for any text [default: all that are held]
    pub keys: Vec<OsString>,
    /// Only locks whose names begin with PREFIX
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Option<String>,
    /// Also show locks that are free
    #[arg(long)]
    pub all: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    /// Keep showing the state as it changes; with --json, one object for each change
    #[arg(long)]
    pub watch: bool,
}

/// `dlock unlock`.
#[derive(Debug, Args)]
pub struct Unlock {
    /// The name of the lock
    pub key: OsString,
    /// Only this holder, or remove this waiter: the id of its lease, or at least the first 8 digits
    #[arg(long, value_name = "ID")]
    pub lease: Option<String>,
    /// Give the holder at most DUR to stop [default: the time until its lease ends]
    #[arg(short, long, value_name = "DUR", allow_hyphen_values = true)]
    pub wait: Option<String>,
    /// Do not wait for the holder to stop
    #[arg(long)]
    pub force: bool,
    /// The reason, shown by history and to the holder
    #[arg(long, value_name = "TEXT")]
    pub note: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

/// `dlock pause`.
#[derive(Debug, Args)]
pub struct Pause {
    /// The names of the locks; '*' stands for any text
    #[arg(required = true, value_name = "KEY")]
    pub keys: Vec<OsString>,
    /// How long, at most 30d
    #[arg(long = "for", value_name = "DUR", allow_hyphen_values = true)]
    pub duration: String,
    /// The reason, shown by status and to all who want the lock
    #[arg(long, value_name = "TEXT")]
    pub note: Option<String>,
}

/// `dlock resume`.
#[derive(Debug, Args)]
pub struct Resume {
    /// The same names as for pause, or single locks
    #[arg(required = true, value_name = "KEY")]
    pub keys: Vec<OsString>,
    /// A note for history
    #[arg(long, value_name = "TEXT")]
    pub note: Option<String>,
}

/// `dlock overdue`.
#[derive(Debug, Args)]
pub struct Overdue {
    /// The names of the jobs; '*' stands for any text [default: all]
    #[arg(value_name = "PATTERN")]
    pub keys: Vec<OsString>,
    /// Give a job DUR after its scheduled time to succeed [default: 1h]
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    pub grace: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// `dlock wait`.
#[derive(Debug, Args)]
pub struct Wait {
    /// The name of the lock
    pub key: OsString,
    /// Wait for at most DUR [default: no limit]
    #[arg(short, long, alias = "timeout", value_name = "DUR", allow_hyphen_values = true)]
    pub wait: Option<String>,
}

/// `dlock forget`.
#[derive(Debug, Args)]
pub struct Forget {
    /// The name of the lock
    pub key: OsString,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

/// `dlock fence`.
#[derive(Debug, Args)]
pub struct Fence {
    /// The name of the lock
    pub key: OsString,
}

/// `dlock acquire`.
#[derive(Debug, Args)]
#[command(arg = flock::exclusive_option(), arg = additions::replace_option())]
pub struct Acquire {
    /// The name of the lock, 1 to 200 bytes
    pub key: OsString,
    /// The options of the request for the lock.
    #[command(flatten)]
    pub terms: AcquireArgs,
    /// Renew the lease until the process PID ends, and stop that process if the lease is lost
    #[arg(
        long = "while",
        value_name = "PID",
        help_heading = "Lease",
        allow_negative_numbers = true,
        value_parser = clap::value_parser!(i32).range(1..)
    )]
    pub while_pid: Option<i32>,
    /// Print key, lease, fence and end as JSON
    #[arg(long)]
    pub json: bool,
}

/// `dlock renew`.
#[derive(Debug, Args)]
pub struct Renew {
    /// The lease.
    #[command(flatten)]
    pub mine: LeaseArgs,
    /// Let the lease last DUR from now, at least 500ms; never shortens it [default: 30s; with an owner, its own ttl]
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    pub ttl: Option<String>,
}

/// The key and the id of a lease that a script holds.
#[derive(Debug, Args)]
pub struct LeaseArgs {
    /// The name of the lock (or DLOCK_KEY)
    pub key: Option<OsString>,
    /// The id of the lease (or DLOCK_LEASE, which other users of this machine cannot read)
    pub lease: Option<OsString>,
    /// The owner of the lease, in place of its id (or DLOCK_OWNER)
    #[arg(long, value_name = "NAME")]
    pub owner: Option<OsString>,
}

/// `dlock guard`.
#[derive(Debug, Args)]
#[command(override_usage = "dlock guard RESOURCE [--fence N] -- CMD [ARG]...")]
pub struct Guard {
    /// The name of the resource to protect, 1 to 200 bytes
    pub resource: OsString,
    /// The command to run unless the fencing token is outdated
    #[arg(last = true, required = true, value_name = "CMD")]
    pub command: Vec<OsString>,
    /// The fencing token of the lock that the command runs under [default: DLOCK_FENCE]
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    pub fence: Option<OsString>,
}

/// `dlock history`.
#[derive(Debug, Args)]
#[command(override_usage = "dlock history [OPTIONS] [KEY|PATTERN]...", args = additions::history_options())]
pub struct History {
    /// The name of a lock; '*' stands for any text [default: all]
    #[arg(index = 1, default_value = "*", hide_default_value = true)]
    pub key: OsString,
    /// Print all events as JSON
    #[arg(long)]
    pub json: bool,
}

/// `dlock metrics`.
#[derive(Debug, Args)]
pub struct Metrics {
    /// Only locks whose names begin with PREFIX
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Option<String>,
}

/// `dlock doctor`.
#[derive(Debug, Args)]
pub struct Doctor {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    /// Accept the finding with this id: it is still shown, but does not change the exit code; can be repeated
    #[arg(long, value_name = "ID")]
    pub accept: Vec<String>,
}

/// `dlock setup`.
#[derive(Debug, Args)]
pub struct Setup {
    /// Wait at most DUR for holders whose locks move to another server [default: half of --store-timeout]
    #[arg(short, long, value_name = "DUR", allow_hyphen_values = true)]
    pub wait: Option<String>,
    /// Change nothing; print the commands for an administrator
    #[arg(long)]
    pub print: bool,
}

/// `dlock keys`.
#[derive(Debug, Args)]
pub struct Keys {
    /// The part of the line that bash replaces. The words are then one word: the whole line
    #[arg(long, value_name = "TEXT")]
    pub bash: Option<String>,
    /// The words of the line, ending with the one being typed
    #[arg(last = true, required = true, value_name = "WORD")]
    pub words: Vec<OsString>,
}

/// `dlock completions`.
#[derive(Debug, Args)]
pub struct Completions {
    /// The shell
    pub shell: Shell,
}

/// `dlock man`.
#[derive(Debug, Args)]
pub struct Man {
    /// The verb whose page to print [default: dlock's own]
    pub verb: Option<String>,
}
