//! Finds what is valid for cron, but would not work as the user expects under `dlock cron`.

use std::env;
use std::time::Duration;

use memchr::memmem;

use super::variables::{ALARM, HOSTS, OF_JOB, OPTIONS, RECOVERY};
use crate::cli::args;
use crate::codes::MessageCode;
use crate::config::lints::Lint;
use crate::config::{self, Overrides};
use crate::crontab::{Entry, Remark, Variable};
use crate::job::Rule;

/// The warnings about a file, each with its lines. A warning is printed once, however many lines it has.
#[derive(Default)]
pub(super) struct Lints(Vec<Remark>);

impl Lints {
    /// Notes the lints for a job, with those that `dlock run` has `found`.
    pub(super) fn check_job(&mut self, entry: &Entry, run: &args::Run, found: Vec<Lint>) {
        let command = entry.command.as_encoded_bytes().trim_ascii_end();
        // A run finds this typo only for /bin/sh.
        if memmem::find(command, b" &2>").is_some() && found.iter().all(|lint| lint.code != MessageCode::OddCommand) {
            self.add(
                entry.line,
                "the command has '&2>', which starts it in the background, so the job never fails; write '2>'",
            );
        }
        for lint in found {
            self.add(entry.line, lint.message);
        }
        if command.ends_with(b"&") && !command.ends_with(b"\\&") && !run.wait_for_background {
            self.add(entry.line, "the command ends with '&', so the job never fails; remove the '&'");
        }
        let has = |words: &str| memmem::find(command, words.as_bytes()).is_some();
        if has("dlock run") && (has("--schedule") || has("--once-per")) {
            self.add(entry.line, "the command has a schedule of its own; keep only what 'dlock run' starts, and name the job after its key");
        }
        if run.key.to_string_lossy().contains(['%', '$', '`']) {
            self.add(entry.name_line, "dlock expands only '%H' in a name; write that for the name of the host");
        }
    }

    /// Notes a job whose window has no room for its second attempt.
    pub(super) fn check_retries(&mut self, entry: &Entry, rule: &Rule, retry_after: Option<Duration>) {
        let Rule::Scheduled(timetable) = rule else { return };
        let window = timetable.limits.start_within();
        if timetable.limits.attempts > Some(1) && window.is_some() && retry_after >= window {
            self.add(entry.name_line, "no retry can start in time; make '--retry-after' shorter than '--start-within'");
        }
    }

    /// Notes a job that has a `setting` for its alarm, but no alarm.
    pub(super) fn note_idle(&mut self, entry: &Entry, setting: &str) {
        self.add(entry.name_line, format!("{setting} has no effect without an alarm; set {ALARM} above the job"));
    }

    /// Checks the `variables`, and returns all warnings. `last_job` is the line of the last job.
    pub(super) fn finish(mut self, variables: &[Variable], last_job: usize) -> Vec<Remark> {
        for Variable { line, name, value } in variables {
            let is_command = name == ALARM || name == RECOVERY;
            let is_read = name == OPTIONS
                || name == HOSTS
                || is_command
                || Overrides::includes(name)
                || OF_JOB.contains(&&**name);
            if name == "MAILTO" && !value.is_empty() {
                self.add(
                    *line,
                    format!(
                        "dlock ignores MAILTO, and mails no output; remove it, and let {ALARM} tell you of failed jobs"
                    ),
                );
            } else if is_command && *line > last_job {
                self.add(*line, format!("{name} holds only for the jobs below it; move it up"));
            } else if is_command && is_address(value.as_encoded_bytes()) {
                self.add(*line, format!("{name} needs a command; write 'mail' before an address, or 'curl --data-binary @-' before a URL"));
            } else if !is_read
                && name.starts_with("DLOCK")
                && let Some(intended) = config::nearest(name, [ALARM, RECOVERY, HOSTS].into_iter())
            {
                self.add(*line, format!("dlock does not read {name}; did you mean {intended}?"));
            } else if let Some(intended) = config::intended_variable(name) {
                self.add(*line, format!("dlock does not read {name}; did you mean {intended}?"));
            } else if name.starts_with("DLOCK_") && !is_read {
                self.add(
                    *line,
                    format!("dlock does not read {name}; put options into {OPTIONS}, or after a job's name"),
                );
            }
        }
        for name in [OPTIONS, ALARM, RECOVERY, HOSTS] {
            if env::var_os(name).is_some() && variables.iter().all(|variable| variable.name != name) {
                self.add(0, format!("dlock reads {name} only from the crontab; set it there"));
            }
        }
        Remark::join(self.0)
    }

    fn add(&mut self, line: usize, message: impl Into<String>) {
        self.0.push(Remark::new(line, message));
    }
}

/// Returns whether a value begins with a mail address or a URL.
fn is_address(value: &[u8]) -> bool {
    let word = value.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    let has = |part: &str| memmem::find(word, part.as_bytes()).is_some();
    !has("=") && (has("://") || has("@") && !has("/"))
}
