//! Receives from the helpers of the tests what they start and see.
//!
//! If the test fails, these calls decide whether it is repeated and which logs it shows.

use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use crate::attempt::{Attempt, Notes, lock};
use crate::diagnosis::SHARED_LOGS;
use crate::verdict::{Kind, Violation};

/// The options that say how long a key is busy.
const SPANS: [&str; 4] = ["--ttl", "--min-hold", "--for", "--once-per"];

/// The exit code of dlock for a busy key.
const BUSY: i32 = 75;

/// Notes that dlock is started with these arguments on the store at `url`.
pub fn command(url: &str, arguments: &[&str]) {
    // An argument may be a script that starts another dlock.
    let words: Vec<&str> = arguments.iter().flat_map(|argument| argument.split([' ', '='])).collect();
    let is_of_script = words.contains(&"acquire") || words.contains(&"renew");
    let now = Instant::now();
    note(|Notes { urls, evidence, shares_keys, remarks, .. }| {
        *shares_keys |= words.iter().any(|word| ["-s", "--shared", "--slots"].contains(word));
        urls.insert(url.into());
        for pair in words.windows(2).filter(|pair| SPANS.contains(&pair[0])) {
            let Some(span) = parse_span(pair[1]) else { continue };
            let is_ttl = pair[0] == "--ttl";
            // In a directory, the lease of `dlock run` has no deadline.
            if is_ttl && (is_of_script || !url.starts_with("file:")) {
                evidence.leases.entry(span).or_insert(now);
                remarks.add_limit(span);
            }
            if is_of_script || !is_ttl {
                evidence.busy_times.extend(now.checked_add(span).map(|end| now..end));
            }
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

/// Notes that two commands ran at once. That is a violation unless the test shares a key.
pub fn commands_at_once() {
    if Attempt::current().is_some_and(|attempt| !attempt.notes().shares_keys) {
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
    if status.success() && is_unexpected {
        add_violation("a run that had to be refused got the key", Kind::Grant);
    }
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
    add_violation(what, Kind::Exclusion);
}

/// Notes that a waiter did not get the key in its turn.
pub fn disorder() {
    add_violation("a waiter did not get the key in its turn", Kind::Order);
}

/// Notes that the test, or a part of it, cannot run on this machine.
///
/// # Panics
/// If the calling thread belongs to no test.
pub fn skipped(reason: &str) {
    Attempt::current().expect("only a test can be skipped").notes().remarks.skipped.insert(reason.into());
}

/// Notes that the test has given up waiting for a condition.
pub fn hang() {
    add_violation("the test waited in vain", Kind::Hang);
}

/// Checks that a step was shorter than its limit, and notes the delay if it was not.
///
/// The step began at `start`, or else at some time of the test. [`assert_within`](crate::assert_within) calls this.
///
/// # Panics
/// If the limit is exceeded.
#[track_caller]
pub fn duration(start: Option<Instant>, took: Duration, limit: Duration, message: fmt::Arguments<'_>) {
    note(|notes| notes.remarks.add_limit(limit));
    let Some(by) = took.checked_sub(limit) else { return };
    if let Some(attempt) = Attempt::current() {
        add_violation("a step took too long", Kind::Delay { start: start.unwrap_or(attempt.started), by });
    }
    panic!("{message}: it took {took:?}, and the limit is {limit:?}");
}

fn add_violation(what: &'static str, kind: Kind) {
    note(|notes| notes.evidence.violations.push(Violation { what, at: Instant::now(), kind }));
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
