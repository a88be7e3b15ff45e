//! Receives from the helpers of the tests what they start and see.
//!
//! These calls never fail a test. If the test fails, they decide whether it is repeated and which logs it shows.

use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use crate::attempt::{Attempt, Notes, lock};
use crate::diagnosis::SHARED_LOGS;
use crate::verdict::Violation;

/// The options that say how long a key is busy.
const SPANS: [&str; 5] = ["--ttl", "--min-hold", "--for", "--once-per", "--max-run"];

/// The exit code of dlock for a busy key.
const BUSY: i32 = 75;

/// Notes that dlock is started with these arguments on the store at `url`.
pub fn command(url: &str, arguments: &[&str]) {
    // An argument may be a script that starts another dlock.
    let words: Vec<&str> = arguments.iter().flat_map(|argument| argument.split([' ', '='])).collect();
    // In a directory, the lease of `dlock run` has no deadline.
    let has_deadline = !url.starts_with("file:") || words.contains(&"acquire") || words.contains(&"renew");
    let shorten = |least: &mut Option<Duration>, span| *least = Some(least.unwrap_or(span).min(span));
    note(|notes| {
        notes.urls.insert(url.into());
        for pair in words.windows(2).filter(|pair| SPANS.contains(&pair[0])) {
            let is_lease = pair[0] == "--ttl";
            let Some(span) = parse_span(pair[1]).filter(|_| has_deadline || !is_lease) else { continue };
            if is_lease {
                shorten(&mut notes.shortest_lease, span);
            }
            // A part of the time has passed before the stall, and a holder gives up its lease well before the deadline.
            shorten(&mut notes.shortest_busy_time, span / 3);
        }
    });
}

/// Notes the log of the server at the address `host`.
pub fn server_log(host: &str, log: &Path) {
    match Attempt::current() {
        Some(attempt) => attempt.notes().logs.insert(log.into(), host.into()),
        None => lock(&SHARED_LOGS).insert(log.into(), host.into()),
    };
}

/// Notes the process id of a guardian, whose timer shows the deadline of its holder.
pub fn guardian(pid: i32) {
    note(|notes| {
        notes.guardians.insert(pid, None);
    });
}

/// Notes the output of a command. The line `overlap` means that an earlier holder was still running.
pub fn output(text: &str) {
    if text.lines().any(|line| line == "overlap") {
        violation("holders overlapped");
    }
}

/// Notes the highest number of commands that held a key at once.
pub fn holders(count: usize) {
    if count > 1 {
        violation("holders overlapped");
    }
}

/// Notes the fencing tokens of holders, in the order of their start.
pub fn fences(fences: &[u64]) {
    if !fences.is_sorted_by(|one, next| one < next) {
        violation("a fence did not rise");
    }
}

/// Notes the exit code and the output that the test expects of dlock, and the actual ones.
///
/// A success is a violation if the test expects a busy key, or a command that is left out.
pub fn expectation((code, expected): (i32, &str), (status, output): (ExitStatus, &str)) {
    let is_unexpected = code == BUSY || expected.is_empty() && !output.is_empty();
    if !(status.success() && is_unexpected) {
        return;
    }
    note(|notes| {
        let explained_by = notes.shortest_busy_time;
        notes.evidence.violations.push(Violation { what: "a run that had to be refused got the key", explained_by });
    });
}

/// Calls `check`, and notes a violation of the lock rules if it panics. [`assert_rule`](crate::assert_rule) calls this.
pub fn lock_rule(check: impl FnOnce()) {
    if let Err(panic) = panic::catch_unwind(AssertUnwindSafe(check)) {
        violation("a lock rule was broken");
        panic::resume_unwind(panic);
    }
}

/// Notes that holders overlapped, a fence fell, or a job ran twice.
pub fn violation(what: &'static str) {
    note(|notes| notes.evidence.violations.push(Violation { what, explained_by: notes.shortest_lease }));
}

fn note(change: impl FnOnce(&mut Notes)) {
    if let Some(attempt) = Attempt::current() {
        change(&mut attempt.notes());
    }
}

/// Parses a time as dlock does: seconds, or a number with a unit. Returns `None` for zero, which dlock refuses or ignores.
fn parse_span(text: &str) -> Option<Duration> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    seconds.or_else(|| humantime::parse_duration(text).ok()).filter(|span| !span.is_zero())
}
