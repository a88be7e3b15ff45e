//! Parses the options of a job in a crontab. Apart from `--overlap` and those of the alarm, they are options of `dlock run`.

use std::ffi::OsString;

use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, FromArgMatches as _};

use super::args::{Global, Run};
use super::suggestions;

/// The options that fit a job, by their long names.
const FITTING: [&str; 21] = [
    "alarm-after",
    "also",
    "attempts",
    "close",
    "grace",
    "ignore-pause",
    "kill-after",
    "max-reentry",
    "max-run",
    "min-hold",
    "note",
    "on-lost",
    "overlap",
    "replace",
    "report",
    "retry-after",
    "start-within",
    "store-timeout",
    "time-zone",
    "ttl",
    "wait-for-background",
];

/// An option that a user has given to a job.
#[derive(Clone)]
pub(crate) struct GivenOption {
    /// The long name, without its dashes.
    pub(crate) name: &'static str,
    /// This is `None` if the option takes no value.
    pub(crate) value: Option<String>,
}

impl GivenOption {
    /// Returns the option as one word, such as `--ttl=5s`.
    pub(crate) fn word(&self) -> String {
        match &self.value {
            Some(value) => format!("--{}={value}", self.name),
            None => format!("--{}", self.name),
        }
    }
}

/// The parser for the options of jobs. To define them takes longer than to parse a line, so all jobs share one.
pub(crate) struct JobParser(Command);

impl JobParser {
    pub(crate) fn new() -> Self {
        let options = Global::augment_args(Run::augment_args(Command::new("run")));
        let options = options.mut_arg("command", |command| command.required_unless_present(Resettable::Reset));
        let options = options.args(["grace", "alarm-after"].map(|name| Arg::new(name).long(name).value_name("DUR")));
        let options = options.arg(Arg::new("overlap").long("overlap").action(ArgAction::SetTrue));
        Self(options.args_override_self(true).disable_help_flag(true))
    }

    /// Returns the options in `words`. Of a repeated option, the last value counts.
    ///
    /// Only the keys of `--also` add up.
    pub(crate) fn options(&mut self, words: &[String]) -> Result<Vec<GivenOption>, String> {
        if words.iter().any(|word| word == "--") {
            return Err("the options have '--'; the command belongs into the line with the schedule".into());
        }
        let line = ["run", "KEY"].into_iter().chain(words.iter().map(String::as_str));
        let matches = self.matches(&line.map(OsString::from).collect::<Vec<_>>())?;
        let is_given = |option: &&Arg| matches.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine);
        let mut options = Vec::new();
        for option in self.0.get_arguments().filter(is_given) {
            let Some(name) = option.get_long() else { continue };
            let Some(name) = FITTING.into_iter().find(|fitting| *fitting == name) else {
                return Err(format!("'--{name}' does not fit a job of a crontab; {}", remedy(name)));
            };
            let values = matches.get_raw(option.get_id().as_str()).into_iter().flatten().map(|it| it.to_string_lossy());
            if !option.get_action().takes_values() {
                options.push(GivenOption { name, value: None });
                continue;
            }
            for value in values {
                // Other schedulers count in minutes.
                if takes_duration(option) && value.trim().parse::<f64>().is_ok_and(|number| number != 0.0) {
                    return Err(format!("--{name} '{value}' needs a unit; write '{value}h', '{value}m' or '{value}s'"));
                }
                options.push(GivenOption { name, value: Some(value.into()) });
            }
        }
        Ok(options)
    }

    /// Returns the errors in `words` that [`Self::options`] refuses: those of each option, or else that of their combination.
    pub(crate) fn errors(&mut self, words: &[String]) -> Vec<String> {
        let Err(first) = self.options(words) else { return Vec::new() };
        let each = words.chunk_by(|_, next| !next.starts_with("--")).filter_map(|option| self.options(option).err());
        let all: Vec<String> = each.collect();
        if all.contains(&first) { all } else { vec![first] }
    }

    /// Parses a line that begins with `run`.
    pub(crate) fn parse(&mut self, line: &[OsString]) -> Result<(Run, Global), String> {
        let matches = self.matches(line)?;
        let parsed = Run::from_arg_matches(&matches).and_then(|run| Ok((run, Global::from_arg_matches(&matches)?)));
        parsed.map_err(|error| explain(&error))
    }

    fn matches(&mut self, line: &[OsString]) -> Result<ArgMatches, String> {
        self.0.try_get_matches_from_mut(line).map_err(|error| explain(&error))
    }
}

fn explain(error: &clap::Error) -> String {
    suggestions::one_line(error, &["dlock".into(), "cron".into()])
}

fn takes_duration(option: &Arg) -> bool {
    option.get_value_names().is_some_and(|names| names.iter().any(|name| name == "DUR"))
}

/// Returns what to do in place of an option that does not fit.
fn remedy(name: &str) -> &'static str {
    match name {
        "schedule" | "once-per" => "the line below the name has the schedule",
        "wait" => "dlock asks each minute while a key is busy, so use '--start-within'",
        "store" | "store-file" | "config" => "set DLOCK_STORE, DLOCK_STORE_FILE or DLOCK_CONFIG before the first job",
        "quiet" | "verbose" | "log-format" | "dry-run" => "give it to 'dlock cron' itself",
        "catch-up" => "use 'dlock cron FILE --run NAME'",
        _ => "leave it out",
    }
}
