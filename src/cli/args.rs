//! Defines the verbs, the global options, and the arguments of the verbs that hold no lease.
#![expect(clippy::doc_markdown, reason = "these comments are the help texts, which know no Markdown")]

use std::ffi::OsString;

use clap::{Args, Command, CommandFactory as _, Parser, ValueEnum};
use clap_complete::Shell;

use super::help;
pub(crate) use super::lease_args::{Acquire, AcquireArgs, Guard, LeaseArgs, OnLost, Renew, Run};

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
    after_help = help::EXAMPLES,
    override_usage = "dlock VERB [OPTIONS]\n       dlock run KEY -- CMD [ARG]..."
)]
pub(crate) struct Cli {
    /// The options of all verbs.
    #[command(flatten)]
    pub(crate) global: Global,
    /// The subcommand.
    #[command(subcommand)]
    pub(crate) verb: Subcommand,
}

/// Options of every verb.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// The store's URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for 'cron']
    #[arg(short = 'S', long, global = true, value_name = "URL", conflicts_with = "store_file")]
    pub(crate) store: Option<OsString>,
    /// Read the store's URL from FILE (or DLOCK_STORE_FILE)
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) store_file: Option<OsString>,
    /// Read settings from FILE (or DLOCK_CONFIG)
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) config: Option<OsString>,
    /// Retry an unreachable store for DUR [default: 10s]
    #[arg(long, global = true, value_name = "DUR")]
    pub(crate) store_timeout: Option<String>,
    /// Print only errors and important warnings
    #[arg(short, long, global = true, conflicts_with = "verbose")]
    pub(crate) quiet: bool,
    /// Print more messages
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
    /// Print messages as text or json [default: text]
    #[arg(long, global = true, value_name = "FORM", hide_possible_values = true)]
    pub(crate) log_format: Option<LogFormat>,
    /// The verb, unless the line is a run without options.
    #[arg(skip)]
    pub(crate) verb: Option<String>,
    /// The ids of the arguments that the line has.
    #[arg(skip)]
    pub(crate) given: Vec<String>,
}

/// The format of the messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Lines of text.
    #[default]
    Text,
    /// One JSON object in each line.
    Json,
}

/// The subcommands, which the help calls verbs. Their order decides their groups in [`help`].
#[derive(Debug, clap::Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is only one value")]
pub(crate) enum Subcommand {
    /// Run a command while holding a lock
    #[command(after_help = help::RUN_EXAMPLES)]
    Run(Run),
    /// Run the jobs of a crontab, each on one of many hosts
    #[command(after_help = help::CRON_EXAMPLES)]
    Cron(Cron),
    /// Show who holds locks and who waits for them
    Status(Status),
    /// Show the state of all jobs, with problems first
    Jobs(Jobs),
    /// Show who held locks and how each run ended
    History(History),
    /// List the scheduled jobs that have not succeeded in time
    Overdue(Overdue),

    /// Stop the holder of a lock, and free the lock
    Unlock(Unlock),
    /// Keep all runs from acquiring a lock for some time
    Pause(Pause),
    /// End a pause
    Resume(Resume),
    /// Wait until a lock is free, without taking it
    Wait(Wait),
    /// Give up the times of a job that have passed without a success
    Dismiss(Dismiss),
    /// Remove the schedule, build number and past runs of free locks
    Forget(Forget),
    /// Delete the locks that no run has asked for in a long time
    Prune(Prune),
    /// Show the hosts that run each crontab
    Hosts(Hosts),

    /// Acquire a lock, and print the id of the lease
    Acquire(Acquire),
    /// Extend a lease from 'dlock acquire'
    Renew(Renew),
    /// End a lease from 'dlock acquire'
    Release(LeaseArgs),
    /// Print how many seconds a lease has left
    Check(LeaseArgs),
    /// Print the last fencing token of a lock, or 0 for a new lock
    Fence(Fence),
    /// Run a command unless its fencing token is outdated
    Guard(Guard),

    /// Create what a store needs, and print its id
    Setup(Setup),
    /// Check whether the store is safe for locks
    Doctor(Doctor),
    /// Print metrics of all locks for Prometheus
    Metrics(Metrics),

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

/// `dlock cron`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct Cron {
    /// The crontab, with a comment '# dlock: NAME [OPTIONS]' above each job
    pub(crate) file: OsString,
    /// Start nothing: check the file, the store and the commands, and list the jobs
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Run this job now, so that it counts for its latest scheduled time
    #[arg(long, value_name = "NAME", conflicts_with = "dry_run")]
    pub(crate) run: Option<String>,
    /// With --run: repeat a job that has succeeded
    #[arg(long, requires = "run")]
    pub(crate) again: bool,
    /// Print the file with a name above each job that has none, and warn of the lines that need an edit
    #[arg(long, conflicts_with_all = ["dry_run", "run"])]
    pub(crate) add_names: bool,
    /// With --add-names: print only the jobs of this user of a file like /etc/crontab, without the column of users
    #[arg(long, value_name = "NAME", requires = "add_names", conflicts_with_all = ["dry_run", "run", "test_alarm"])]
    pub(crate) user: Option<String>,
    /// Run each alarm command and recovery command once, with a test message
    #[arg(long, conflicts_with_all = ["dry_run", "run", "again", "add_names", "stop_after"])]
    pub(crate) test_alarm: bool,
    /// Pass the output of the jobs on as it is, without their names
    #[arg(long)]
    pub(crate) no_prefix: bool,
    /// After SIGTERM or SIGINT, wait at most DUR for running jobs, and then stop them [default: no limit]
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) stop_after: Option<String>,
}

/// `dlock status`.
#[derive(Debug, Default, Args)]
pub(crate) struct Status {
    /// The locks to show; '*' stands for any text [default: all that are held or waited for]
    pub(crate) keys: Vec<OsString>,
    /// Only locks whose names begin with PREFIX
    #[arg(long, value_name = "PREFIX")]
    pub(crate) prefix: Option<String>,
    /// Also show locks that are free
    #[arg(long)]
    pub(crate) all: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Keep showing the state as it changes; with --json, one object for each change
    #[arg(long)]
    pub(crate) watch: bool,
}

/// `dlock unlock`.
#[derive(Debug, Default, Args)]
pub(crate) struct Unlock {
    /// The name of the lock
    pub(crate) key: OsString,
    /// Stop only this holder, or remove this waiter; status shows the ID under LEASE
    #[arg(long, value_name = "ID")]
    pub(crate) lease: Option<String>,
    /// Give the holder at most DUR to stop [default: the time until its lease ends, or 30s in a directory]
    #[arg(short, long, value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) wait: Option<String>,
    /// Free the lock at once; the old command may then overlap with the next one
    #[arg(long)]
    pub(crate) force: bool,
    /// The reason, shown by history and to the holder
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
}

/// `dlock pause`.
#[derive(Debug, Default, Args)]
pub(crate) struct Pause {
    /// The names of the locks; '*' stands for any text
    #[arg(required = true, value_name = "KEY")]
    pub(crate) keys: Vec<OsString>,
    /// How long, at most 30d
    #[arg(long = "for", value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) duration: String,
    /// Wait at most DUR until the locks have no holder
    #[arg(short, long, value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) wait: Option<String>,
    /// The reason, shown by status and to all who want the lock
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
}

/// `dlock resume`.
#[derive(Debug, Default, Args)]
pub(crate) struct Resume {
    /// The same names as for pause, or single locks
    #[arg(required = true, value_name = "KEY")]
    pub(crate) keys: Vec<OsString>,
    /// A note for history
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
}

/// `dlock jobs`. With the same arguments as `dlock overdue`, it finds the same jobs overdue.
#[derive(Debug, Default, Args)]
pub(crate) struct Jobs {
    #[command(flatten)]
    pub(crate) list: Overdue,
    /// Print a web page that needs no further file
    #[arg(long, conflicts_with = "json")]
    pub(crate) html: bool,
}

/// `dlock hosts`.
#[derive(Debug, Args)]
pub(crate) struct Hosts {
    /// The names in DLOCK_HOSTS; '*' stands for any text [default: all]
    #[arg(value_name = "GROUP")]
    pub(crate) groups: Vec<OsString>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Remove a group that has no host any more
    #[arg(long, requires = "groups", conflicts_with = "json")]
    pub(crate) forget: bool,
}

/// `dlock overdue`.
#[derive(Debug, Default, Args)]
pub(crate) struct Overdue {
    /// The names of the jobs; '*' stands for any text [default: all]
    #[arg(value_name = "PATTERN")]
    pub(crate) keys: Vec<OsString>,
    /// Give a job DUR after its scheduled time to succeed [default: its own, or 1h]
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) grace: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dlock wait`.
#[derive(Debug, Default, Args)]
pub(crate) struct Wait {
    /// The name of the lock; '*' stands for any text
    pub(crate) key: OsString,
    /// Wait for at most DUR [default: no limit]
    #[arg(short, long, alias = "timeout", value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) wait: Option<String>,
}

/// `dlock dismiss`.
#[derive(Debug, Args)]
pub(crate) struct Dismiss {
    /// The names of the jobs; with '*', only failed and overdue jobs match
    #[arg(required = true, value_name = "KEY")]
    pub(crate) keys: Vec<OsString>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    /// A note for history
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
}

/// `dlock forget`.
#[derive(Debug, Args)]
pub(crate) struct Forget {
    /// The names of the locks
    #[arg(required = true, value_name = "KEY")]
    pub(crate) keys: Vec<OsString>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
}

/// `dlock prune`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct Prune {
    /// The names of the locks; '*' stands for any text
    #[arg(required = true, value_name = "PATTERN")]
    pub(crate) keys: Vec<OsString>,
    /// Only locks that no run has asked for during DUR, such as 30d
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) unused_for: String,
    /// Also delete locks with a build number; an old build can then get them again
    #[arg(long)]
    pub(crate) build_numbers: bool,
    /// Also delete locks with a success in the last 30 days, unless a recent run had --once-per
    #[arg(long)]
    pub(crate) successes: bool,
    /// Delete nothing; list the locks that would be deleted
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dlock fence`.
#[derive(Debug, Default, Args)]
pub(crate) struct Fence {
    /// The name of the lock
    pub(crate) key: OsString,
}

/// `dlock history`.
#[derive(Debug, Default, Args)]
#[command(override_usage = "dlock history [OPTIONS] [KEY|PATTERN]...")]
pub(crate) struct History {
    /// The names of the locks; '*' stands for any text [default: all]
    #[arg(value_name = "KEY")]
    pub(crate) keys: Vec<OsString>,
    /// Print all events, or the days, as JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Only the last DUR [default with --timeline: 24h]
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) since: Option<String>,
    /// Draw the runs, with a line for each lock
    #[arg(long, conflicts_with = "json")]
    pub(crate) timeline: bool,
    /// List the last 35 days with their numbers of runs and their longest run
    #[arg(long, conflicts_with = "timeline")]
    pub(crate) daily: bool,
    /// Give a job DUR after its scheduled time to succeed [default: its own, or 1h]
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) grace: Option<String>,
}

/// `dlock metrics`.
#[derive(Debug, Default, Args)]
pub(crate) struct Metrics {
    /// Only locks whose names begin with PREFIX
    #[arg(long, value_name = "PREFIX")]
    pub(crate) prefix: Option<String>,
    /// Give a job DUR after its scheduled time to succeed [default: its own, or 1h]
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) grace: Option<String>,
}

/// `dlock doctor`.
#[derive(Debug, Default, Args)]
pub(crate) struct Doctor {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Accept the warning with this id: it is still shown, but does not change the exit code; can be repeated
    #[arg(long, value_name = "ID")]
    pub(crate) accept: Vec<String>,
}

/// `dlock setup`.
#[derive(Debug, Default, Args)]
pub(crate) struct Setup {
    /// Wait at most DUR for holders whose locks move to another server [default: half of --store-timeout]
    #[arg(short, long, value_name = "DUR", allow_hyphen_values = true)]
    pub(crate) wait: Option<String>,
    /// Change nothing; print the commands for an administrator
    #[arg(long)]
    pub(crate) print: bool,
    /// Make an nfs: store on a local file system, as on the NFS server itself
    #[arg(long)]
    pub(crate) local: bool,
}

/// `dlock keys`.
#[derive(Debug, Default, Args)]
pub(crate) struct Keys {
    /// The part of the line that bash replaces. The words are then one word: the whole line
    #[arg(long, value_name = "TEXT")]
    pub(crate) bash: Option<String>,
    /// The words of the line, ending with the one being typed
    #[arg(last = true, required = true, value_name = "WORD")]
    pub(crate) words: Vec<OsString>,
}

/// `dlock completions`.
#[derive(Debug, Args)]
pub(crate) struct Completions {
    /// The shell
    pub(crate) shell: Shell,
}

/// `dlock man`.
#[derive(Debug, Default, Args)]
pub(crate) struct Man {
    /// The verb whose page to print [default: dlock's own]
    pub(crate) verb: Option<String>,
}

/// Returns whether any subcommand has an option of this name, with or without dashes before it.
pub(crate) fn is_option(name: &str) -> bool {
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
