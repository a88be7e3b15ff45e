//! The types of the command line of version 0.4.0. `dlock VERB --help` explains their fields.
#![expect(missing_docs, reason = "the fields and variants are the options and verbs of the help")]

use std::ffi::OsString;

use clap_complete::Shell;

use super::convert::{Released, parsed_as_successor, released_structs, released_values};
use crate::cli::args;

released_structs! {
    /// Options of every verb.
    #[derive(Default)]
    Global {
        store: Option<OsString>,
        store_file: Option<OsString>,
        config: Option<OsString>,
        store_timeout: Option<String>,
        quiet: bool,
        verbose: bool,
        log_format: Option<LogFormat>,
    }

    /// `dlock run`.
    #[derive(Default)]
    Run {
        key: OsString,
        command: Vec<OsString>,
        terms: AcquireArgs,
        also: Vec<OsString>,
        or: Vec<OsString>,
        max_reentry: Option<u32>,
        kill_after: Option<String>,
        max_run: Option<String>,
        on_lost: Option<OnLost>,
        wait_for_background: bool,
        report: Option<OsString>,
        schedule: Option<String>,
        once_per: Option<String>,
        time_zone: Option<String>,
        done_exit_code: Option<u8>,
    }

    /// The options of a request for a lock.
    #[derive(Default)]
    AcquireArgs {
        nonblock: bool,
        wait: Option<String>,
        conflict_exit_code: Option<u8>,
        if_fence: Option<u64>,
        shared: bool,
        slots: Option<u32>,
        ttl: Option<String>,
        min_hold: Option<String>,
        note: Option<String>,
        sequence: Option<String>,
        owner: Option<OsString>,
        first: bool,
        ignore_pause: bool,
    }

    /// `dlock status`.
    Status { keys: Vec<OsString>, prefix: Option<String>, all: bool, json: bool, watch: bool }

    /// `dlock unlock`.
    Unlock { key: OsString, lease: Option<String>, wait: Option<String>, force: bool, note: Option<String>, yes: bool }

    /// `dlock pause`.
    Pause { keys: Vec<OsString>, duration: String, note: Option<String> }

    /// `dlock resume`.
    Resume { keys: Vec<OsString>, note: Option<String> }

    /// `dlock overdue`.
    Overdue { keys: Vec<OsString>, grace: Option<String>, json: bool }

    /// `dlock wait`.
    Wait { key: OsString, wait: Option<String> }

    /// `dlock fence`.
    Fence { key: OsString }

    /// `dlock acquire`.
    Acquire { key: OsString, terms: AcquireArgs, while_pid: Option<i32>, json: bool }

    /// `dlock renew`.
    Renew { mine: LeaseArgs, ttl: Option<String> }

    /// The key and the id of a lease that a script holds.
    LeaseArgs { key: Option<OsString>, lease: Option<OsString>, owner: Option<OsString> }

    /// `dlock guard`.
    Guard { resource: OsString, command: Vec<OsString>, fence: Option<OsString> }

    /// `dlock metrics`.
    Metrics { prefix: Option<String> }

    /// `dlock doctor`.
    Doctor { json: bool, accept: Vec<String> }

    /// `dlock setup`.
    Setup { wait: Option<String>, print: bool }

    /// `dlock keys`.
    Keys { bash: Option<String>, words: Vec<OsString> }

    /// `dlock man`.
    Man { verb: Option<String> }
}

released_values! {
    /// The format of the messages.
    LogFormat { Text: "Lines of text.", Json: "One JSON object in each line." }

    /// What a lost lease does to the command.
    OnLost { Stop: "Stop it.", Continue: "Let it continue. dlock still exits with 76." }
}

/// `dlock history`.
#[derive(Debug)]
pub struct History {
    /// The first key or pattern.
    pub key: OsString,
    pub json: bool,
}

impl Released for History {
    type Successor = args::History;

    fn of(history: args::History) -> Self {
        Self { key: history.keys.into_iter().next().unwrap_or_else(|| "*".into()), json: history.json }
    }

    fn successor(&self) -> args::History {
        args::History { keys: vec![self.key.clone()], json: self.json, ..args::History::default() }
    }
}

/// `dlock forget`.
#[derive(Debug)]
pub struct Forget {
    pub key: OsString,
    pub yes: bool,
}

impl Released for Forget {
    type Successor = args::Forget;

    fn novelty(forget: &args::Forget) -> Option<&'static str> {
        (forget.keys.len() > 1).then_some("forget KEY KEY")
    }

    fn of(forget: args::Forget) -> Self {
        Self { key: forget.keys.into_iter().next().unwrap_or_default(), yes: forget.yes }
    }

    fn successor(&self) -> args::Forget {
        args::Forget { keys: vec![self.key.clone()], yes: self.yes }
    }
}

/// `dlock completions`.
#[derive(Debug)]
pub struct Completions {
    pub shell: Shell,
}

impl Released for Completions {
    type Successor = args::Completions;

    fn of(completions: args::Completions) -> Self {
        Self { shell: completions.shell }
    }

    fn successor(&self) -> args::Completions {
        args::Completions { shell: self.shell }
    }
}

/// The command line.
#[derive(Debug)]
pub struct Cli {
    pub global: Global,
    pub verb: Subcommand,
}

impl Released for Cli {
    type Successor = args::Cli;

    fn novelty(cli: &args::Cli) -> Option<&'static str> {
        Subcommand::novelty(&cli.verb)
    }

    fn of(cli: args::Cli) -> Self {
        Self { global: Global::of(cli.global), verb: Subcommand::of(cli.verb) }
    }

    fn successor(&self) -> args::Cli {
        args::Cli { global: self.global.successor(), verb: self.verb.successor() }
    }
}

impl clap::Parser for Cli {}

impl clap::CommandFactory for Cli {
    fn command() -> clap::Command {
        args::Cli::command()
    }

    fn command_for_update() -> clap::Command {
        args::Cli::command_for_update()
    }
}

parsed_as_successor!(Args: History Forget Completions Cli);

/// Defines [`Subcommand`].
macro_rules! released_verbs {
    ($($verb:ident($options:ident),)*) => {
        /// The subcommands, which the help calls verbs.
        #[derive(Debug)]
        #[expect(clippy::large_enum_variant, reason = "the variants are released")]
        pub enum Subcommand {
            $($verb($options),)*
        }

        impl Released for Subcommand {
            type Successor = args::Subcommand;

            fn novelty(verb: &args::Subcommand) -> Option<&'static str> {
                match verb {
                    args::Subcommand::Jobs(_) => Some("jobs"),
                    args::Subcommand::Cron(_) => Some("cron"),
                    args::Subcommand::Prune(_) => Some("prune"),
                    args::Subcommand::Dismiss(_) => Some("dismiss"),
                    args::Subcommand::Hosts(_) => Some("hosts"),
                    args::Subcommand::Run(run) if run.dry_run => Some("--dry-run"),
                    args::Subcommand::Run(run) if run.catch_up => Some("--catch-up"),
                    args::Subcommand::Pause(pause) if pause.wait.is_some() => Some("--wait"),
                    args::Subcommand::Forget(forget) => Forget::novelty(forget),
                    _ => None,
                }
            }

            fn of(verb: args::Subcommand) -> Self {
                match verb {
                    $(args::Subcommand::$verb(options) => Self::$verb($options::of(options)),)*
                    args::Subcommand::Jobs(_)
                    | args::Subcommand::Cron(_)
                    | args::Subcommand::Prune(_)
                    | args::Subcommand::Hosts(_)
                    | args::Subcommand::Dismiss(_) => {
                        unreachable!("the callers refuse each novelty")
                    }
                }
            }

            fn successor(&self) -> args::Subcommand {
                match self {
                    $(Self::$verb(options) => args::Subcommand::$verb(options.successor()),)*
                }
            }
        }
    };
}

released_verbs! {
    Run(Run),
    Status(Status),
    Unlock(Unlock),
    Pause(Pause),
    Resume(Resume),
    Wait(Wait),
    Overdue(Overdue),
    Forget(Forget),
    Fence(Fence),
    Acquire(Acquire),
    Renew(Renew),
    Release(LeaseArgs),
    Check(LeaseArgs),
    Guard(Guard),
    History(History),
    Metrics(Metrics),
    Doctor(Doctor),
    Setup(Setup),
    Keys(Keys),
    Completions(Completions),
    Man(Man),
}

impl clap::Subcommand for Subcommand {
    fn augment_subcommands(command: clap::Command) -> clap::Command {
        args::Subcommand::augment_subcommands(command)
    }

    fn augment_subcommands_for_update(command: clap::Command) -> clap::Command {
        args::Subcommand::augment_subcommands_for_update(command)
    }

    fn has_subcommand(name: &str) -> bool {
        args::Subcommand::has_subcommand(name)
    }
}

parsed_as_successor!(FromArgMatches: Subcommand);
