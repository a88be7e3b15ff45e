//! Defines the options that the public structs of [`super::args`] lack. A new field there would break Rust programs.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, value_parser};

const ATTEMPTS: &str = "attempts";
const START_WITHIN: &str = "start_within";
const REPLACE: &str = "replace";
const FURTHER_KEYS: &str = "keys";
const SINCE: &str = "since";
const TIMELINE: &str = "timeline";

/// The values of those options.
#[derive(Debug, Default)]
pub(crate) struct Additions {
    pub(crate) attempts: Option<String>,
    pub(crate) start_within: Option<String>,
    pub(crate) replace: bool,
    /// All keys and patterns of `dlock history`.
    pub(crate) keys: Vec<OsString>,
    pub(crate) since: Option<String>,
    pub(crate) timeline: bool,
}

/// Returns those of `dlock run`.
pub(super) fn run_options() -> [Arg; 2] {
    let option = |id, long| Arg::new(id).long(long).allow_hyphen_values(true).help_heading("Once");
    [
        option(ATTEMPTS, "attempts").value_name("N").help("Start at most N times for one scheduled time"),
        option(START_WITHIN, "start-within").value_name("DUR").help("Start at most DUR after the scheduled time"),
    ]
}

/// Returns the option of `dlock run` and `dlock acquire`.
pub(super) fn replace_option() -> Arg {
    let option = Arg::new(REPLACE).long("replace").action(ArgAction::SetTrue).help_heading("Pipelines");
    option.conflicts_with_all(["nonblock", "shared", "if_fence"]).help("Stop the holders, and go first in the queue")
}

/// Returns those of `dlock history`.
pub(super) fn history_options() -> [Arg; 3] {
    let keys = Arg::new(FURTHER_KEYS).index(2).value_name("KEY").num_args(1..).action(ArgAction::Append);
    let since = Arg::new(SINCE).long("since").value_name("DUR").allow_hyphen_values(true);
    let timeline = Arg::new(TIMELINE).long("timeline").action(ArgAction::SetTrue).conflicts_with("json");
    [
        keys.value_parser(value_parser!(OsString)).help("Further locks or patterns"),
        since.help("Only the last DUR [default with --timeline: 24h]"),
        timeline.help("Draw the runs, with a line for each lock"),
    ]
}

impl Additions {
    pub(super) fn from_matches(matches: &ArgMatches) -> Self {
        if let Some(("history", history)) = matches.subcommand() {
            let typed = ["key", FURTHER_KEYS]
                .into_iter()
                .filter(|id| history.value_source(id) == Some(ValueSource::CommandLine));
            let keys = typed.flat_map(|id| history.get_many(id).unwrap_or_default()).cloned().collect();
            return Self {
                keys,
                since: history.get_one(SINCE).cloned(),
                timeline: history.get_flag(TIMELINE),
                ..Self::default()
            };
        }
        let of_run = |id| matches.subcommand_matches("run")?.get_one::<String>(id).cloned();
        let replace = matches!(matches.subcommand(), Some(("run" | "acquire", verb)) if verb.get_flag(REPLACE));
        Self { attempts: of_run(ATTEMPTS), start_within: of_run(START_WITHIN), replace, ..Self::default() }
    }
}
