//! Runs each test with a time limit, and repeats a test that failed while the machine stalled.
//!
//! `#[macro_use] extern crate harness;` replaces the attribute `#[test]` in a whole crate, so a test needs no code for
//! this. The helpers of the tests report to [`observe`] what they start and see.

mod attempt;
mod diagnosis;
pub mod observe;
#[cfg(test)]
mod scenarios;
mod stall;
mod verdict;

// The tests of this crate use its attribute.
#[cfg(test)]
extern crate self as harness;

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};
use std::{env, panic, thread};

pub use dlock_harness_attribute::test;

use self::attempt::{Attempt, End};
pub use self::diagnosis::{describe_test, mark, timer_of};
use self::verdict::Verdict;

/// How often a test is repeated at most.
const MAX_REPEATS: usize = 2;

/// The time after which an attempt counts as hanging, unless `DLOCK_TEST_LIMIT` names another one.
const LIMIT: Duration = Duration::from_secs(240);

/// Runs the body of a test. The attribute [`macro@test`] calls this.
///
/// # Panics
/// If the last attempt fails or hangs.
#[expect(clippy::print_stderr, reason = "a failed test shows this with its other output")]
pub fn run(body: fn()) {
    let meter = stall::meter();
    let name = thread::current().name().unwrap_or("a test").to_owned();
    let limit = env::var("DLOCK_TEST_LIMIT")
        .map_or(LIMIT, |text| humantime::parse_duration(&text).expect("DLOCK_TEST_LIMIT is a time, such as 10m"));
    for repeats in 0.. {
        let failure = match attempt::run(&name, body, limit, repeats > 0) {
            End::Passed => return,
            End::Failed(failure) => failure,
            // Some stall falls into any long time. A repeat would hide a rare deadlock.
            End::Hung => break,
        };
        let stalls = meter.between(failure.started, failure.at);
        match verdict::judge(&failure.evidence, &stalls) {
            Verdict::Repeat(stall) if repeats < MAX_REPEATS => {
                add_to_summary(&format!("{name} failed after a stall of {stall:.1?} at {}\n", failure.description));
                continue;
            }
            Verdict::Repeat(_) => eprintln!("not repeated: it failed {} times", MAX_REPEATS + 1),
            Verdict::NoStall => eprintln!("not repeated: the machine did not stall"),
            Verdict::Violation(what) => eprintln!("not repeated: {what}, which no stall explains"),
        }
        break;
    }
    panic::resume_unwind(Box::new(()));
}

/// Returns whether the calling test is being repeated.
#[must_use]
pub fn is_repeat() -> bool {
    Attempt::current().is_some_and(|attempt| attempt.is_repeat)
}

/// Returns whether the machine has stalled since the calling test started.
#[must_use]
pub fn has_stalled() -> bool {
    Attempt::current()
        .is_some_and(|attempt| stall::meter().between(attempt.started, Instant::now()).longest().is_some())
}

/// Appends a line to the file in `DLOCK_TEST_REPEATS`, which `tests/run` prints at its end. Without one, prints the line.
fn add_to_summary(line: &str) {
    let written = match env::var_os("DLOCK_TEST_REPEATS") {
        Some(path) => {
            OpenOptions::new().create(true).append(true).open(path).and_then(|mut file| file.write_all(line.as_bytes()))
        }
        // What macros print is hidden if the test passes in the end.
        None => io::stderr().write_all(format!("repeated: {line}").as_bytes()),
    };
    written.expect("the summary can be written");
}

/// Works like `assert!`, for a condition that is false only if holders overlap, a fence falls, or a job runs twice.
///
/// A failure is not repeated, unless the machine stood still beyond the deadline of a holder.
#[macro_export]
macro_rules! assert_rule {
    ($($arguments:tt)+) => { $crate::observe::lock_rule(|| assert!($($arguments)+)) };
}

/// Works like `assert_eq!`, with the meaning of [`assert_rule`].
#[macro_export]
macro_rules! assert_rule_eq {
    ($($arguments:tt)+) => { $crate::observe::lock_rule(|| assert_eq!($($arguments)+)) };
}
