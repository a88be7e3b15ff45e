//! Writes what an alarm command gets on stdin.

use std::env;
use std::ffi::OsStr;
use std::time::Duration;

use super::file::CrontabFile;
use super::jobs::Job;
use crate::cli::args;
use crate::command::view::job_state::{self, LastAttempt};
use crate::command::view::messages;
use crate::job::{Fault, JobState, Reason};
use crate::model::{Key, OwnerInfo};
use crate::{config, output};

/// How many bytes of a job's output an alarm has.
pub(super) const MAX_OUTPUT: usize = 4 << 10;

/// How many jobs an alarm names.
const MAX_NAMES: usize = 100;

/// The loop that sends an alarm.
pub(super) struct Sender {
    host: String,
    user: String,
    /// The line of shell that starts `dlock cron` as this loop was started.
    command: String,
}

/// Returns the lines that say what has happened to a job, where and when.
pub(super) fn of_fault(job: &Job, state: JobState, fault: Fault) -> String {
    let calendar = &job.timetable().calendar;
    let why = match fault.reason {
        Reason::Attempts => "no attempt is left",
        Reason::Window => "it is too late for a start",
        Reason::Grace => "its grace is over",
        Reason::Running => "its attempt still runs",
    };
    let mut lines = vec![format!("'{}' has no success for {}, and {why}.", job.key, calendar.format(fault.time))];
    let attempt = LastAttempt::of(state).filter(|attempt| attempt.at >= fault.time || fault.reason == Reason::Running);
    lines.push(match (fault.failure, attempt) {
        (Some(end), _) => {
            let starts = state.starts().filter(|starts| starts.fence == end.fence);
            let attempt = starts.map_or_else(|| "An attempt".into(), |starts| format!("Attempt {}", starts.count));
            let took = end.duration_of_run().map(|took| format!(" after {}", messages::span(took))).unwrap_or_default();
            let (began, how) = (calendar.format(end.began()), job_state::ending_words(end));
            format!("{attempt} began on {} at {began}, and has failed{took}: {how}.", end.info.host)
        }
        (None, Some(LastAttempt { at, info, words, .. })) => {
            format!("The last try was on {} at {}: {words}.", info.host, calendar.format(at))
        }
        (None, None) => "No host has started it. The log of dlock cron may tell why.".into(),
    });
    plain(&lines.join("\n"))
}

/// Returns the end of the `output` of a job, without secrets.
pub(super) fn of_output(output: &[u8]) -> String {
    // An alarm has more readers than a log, so this also hides the job's own secrets. In a longer text, all from a URL up to
    // an '@' in a later line would count as a login.
    let text = String::from_utf8_lossy(output);
    let text = plain(&text.lines().map(|line| output::without_secrets(line) + "\n").collect::<String>());
    let start = (text.len().saturating_sub(MAX_OUTPUT)..text.len()).find(|start| text.is_char_boundary(*start));
    // The cut may have moved a tilde to the start of a line.
    plain(&text[start.unwrap_or_default()..])
}

impl Sender {
    pub(super) fn new(file: &CrontabFile, global: &args::Global) -> Self {
        let word = |text: &OsStr| quote(&output::without_secrets(&text.to_string_lossy()));
        // The jobs, and the paths in the file, may depend on the directory.
        let mut words: Vec<String> =
            env::current_dir().iter().map(|it| format!("cd {} &&", word(it.as_ref()))).collect();
        words.push("dlock cron".into());
        words.push(if file.is_stream() { "FILE".into() } else { word(file.path().as_ref()) });
        for (flag, value) in
            [("--store", &global.store), ("--store-file", &global.store_file), ("--config", &global.config)]
        {
            words.extend(value.as_ref().map(|value| format!("{flag} {}", word(value))));
        }
        let OwnerInfo { host, user, .. } = config::info(None, None);
        Self { host, user, command: words.join(" ") }
    }

    /// Returns the lines that say what to do about a job.
    pub(super) fn remedy(&self, job: &Job, reason: Reason) -> String {
        let Self { host, user, command } = self;
        let key = quote(job.key.as_str());
        let stop = if reason == Reason::Running {
            format!("To stop it, with DLOCK_STORE as for the crontab: dlock unlock {key}\n")
        } else {
            String::new()
        };
        plain(&format!("{stop}To run it again, as {user} on {host}: {command} --run {key}"))
    }

    /// Returns the text about a store that has failed for `span`.
    pub(super) fn of_outage(&self, span: Duration, error: &str, due: &[Key]) -> String {
        plain(&format!(
            "dlock cron on {} has not been able to use its store for {}: {error}\nJobs that are due: {}\n\
             dlock keeps trying. Times that jobs miss meanwhile raise no further alarm; afterwards, 'dlock overdue' lists them.",
            self.host,
            messages::span(span),
            names(due)
        ))
    }

    /// Returns the text about jobs that the store has lost.
    pub(super) fn of_loss(&self, lost: &[Key]) -> String {
        let Self { host, user, command } = self;
        plain(&format!(
            "dlock cron on {host} has found that its store has lost data.\nJobs that the store has lost: {}\n\
             They run again at their next times. Their last runs and their pauses may be missing, so see in the log whether they have done their work.\n\
             To run one now, as {user} on {host}: {command} --run NAME",
            names(lost)
        ))
    }

    /// Returns the text about a file that the loop cannot load.
    pub(super) fn of_file(&self, error: &str, kept: &[Key]) -> String {
        let Self { host, user, command } = self;
        plain(&format!(
            "dlock cron on {host} cannot load its crontab: {error}\nJobs that go on as before: {}\n\
             dlock would not start with this file. To check it, as {user} on {host}: {command} --dry-run",
            names(kept)
        ))
    }
}

fn names(keys: &[Key]) -> String {
    let mut names: Vec<String> = keys.iter().take(MAX_NAMES).map(|key| format!("'{key}'")).collect();
    if keys.len() > MAX_NAMES {
        names.push(format!("and {} more", keys.len() - MAX_NAMES));
    }
    names.join(", ")
}

fn quote(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_| word.into(), String::from)
}

/// Returns whole lines without secrets and control characters.
fn plain(text: &str) -> String {
    let mut plain = String::new();
    for line in output::redact(text).lines() {
        // mail(1) may take a line with a tilde for a command, and a dot for the end.
        if line.starts_with('~') || line == "." {
            plain.push(' ');
        }
        plain += &line.split('\t').map(output::escape).collect::<Vec<_>>().join("\t");
        plain.push('\n');
    }
    plain
}
