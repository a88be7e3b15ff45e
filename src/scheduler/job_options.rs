//! The options of a job, and the arguments of `dlock run` that follow from them.

use std::ffi::OsString;

use crate::cli::args::{self, LogFormat};
use crate::cli::parser::GivenOption;
use crate::config;
use crate::model::Key;

/// How long a run with `--replace` waits for the holders that it has asked to end. The next minute has a new run.
const WAIT_TO_REPLACE: &str = "45s";

/// The options of a job, with their values as the user has typed them.
pub(super) struct JobOptions {
    schedule: String,
    attempts: String,
    start_within: Option<String>,
    retry_after: String,
    store_timeout: Option<String>,
    pub(super) replaces: bool,
    /// `dlock run` lacks these three options.
    pub(super) overlaps: bool,
    pub(super) grace: Option<String>,
    pub(super) alarm_after: Option<String>,
    /// The options that `dlock cron` only passes on.
    others: Vec<GivenOption>,
}

/// What the arguments of a run are for.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// dlock only checks the line of the job.
    Check,
    /// A loop with these options starts the job.
    Loop(&'a args::Global),
    /// A user starts the job with `--run`.
    ByHand,
}

impl JobOptions {
    /// Returns the `given` options, with the defaults that make a job behave much as under cron.
    pub(super) fn new(schedule: &str, given: Vec<GivenOption>, global: &args::Global) -> Result<Self, String> {
        let mut options = Self {
            schedule: schedule.into(),
            attempts: "1".into(),
            start_within: None,
            retry_after: "1m".into(),
            store_timeout: global.store_timeout.clone(),
            replaces: false,
            overlaps: false,
            grace: None,
            alarm_after: None,
            others: Vec::new(),
        };
        for GivenOption { name, value } in given {
            match (name, value) {
                ("attempts", Some(value)) => options.attempts = value,
                ("start-within", value) => options.start_within = value,
                ("retry-after", Some(value)) => options.retry_after = value,
                ("store-timeout", value) => options.store_timeout = value,
                ("replace", _) => options.replaces = true,
                ("overlap", _) => options.overlaps = true,
                ("grace", value) => options.grace = value,
                ("alarm-after", value) => options.alarm_after = value,
                (name, value) => options.others.push(GivenOption { name, value }),
            }
        }
        if options.overlaps && options.replaces {
            return Err("'--overlap' lets the last run go on, and '--replace' stops it; give only one of them".into());
        }
        if options.overlaps && options.others.iter().any(|option| option.name == "also") {
            return Err(
                "with '--overlap', the command would go on without the keys of '--also'; give only one of them".into(),
            );
        }
        let has_retries = options.attempts.parse() != Ok(1_u32);
        if !has_retries && options.start_within.is_none() {
            options.start_within = Some("10m".into());
        }
        if let Some(timeout) = &options.store_timeout {
            config::positive_duration("--store-timeout", timeout)?;
        }
        Ok(options)
    }

    /// Returns the arguments of a run, beginning with `run`.
    pub(super) fn arguments(&self, key: &Key, command: &[OsString], purpose: Purpose) -> Vec<OsString> {
        let mut words = vec!["run".into(), key.as_str().into(), format!("--schedule={}", self.schedule)];
        words.extend(self.others.iter().map(GivenOption::word));
        if self.replaces {
            words.push("--replace".into());
        }
        // A wait for background work would let a command that has failed run on, which counts as a success.
        if self.overlaps && self.others.iter().all(|option| option.name != "wait-for-background") {
            words.push("--close".into());
        }
        words.push(format!("--attempts={}", self.attempts));
        if let Some(window) = &self.start_within {
            words.push(format!("--start-within={window}"));
        }
        words.push(format!("--retry-after={}", self.retry_after));
        if let Some(timeout) = &self.store_timeout {
            words.push(format!("--store-timeout={timeout}"));
        }
        match purpose {
            Purpose::Check => {}
            Purpose::Loop(global) => {
                words.push("--cron".into());
                if self.replaces {
                    words.push(format!("--wait={WAIT_TO_REPLACE}"));
                }
                if global.verbose {
                    words.push("--verbose".into());
                }
                if global.log_format == Some(LogFormat::Json) {
                    words.push("--log-format=json".into());
                }
            }
            Purpose::ByHand => words.push("--catch-up".into()),
        }
        words.push("--".into());
        words.into_iter().map(OsString::from).chain(command.iter().cloned()).collect()
    }
}
