//! Runs each test with a time limit, and repeats a test if a stall of the machine can explain its failure.
//!
//! `#[macro_use] extern crate harness;` replaces the attribute `#[test]` in a whole crate, so a unit test needs no code
//! for this. The helpers of the tests report to [`observe`] what they start and see.

mod attempt;
mod diagnosis;
mod load;
pub mod observe;
mod repeats;
#[cfg(test)]
mod scenarios;
mod seed;
mod stall;
mod verdict;

// The tests of this crate use its attribute.
#[cfg(test)]
extern crate self as harness;

use std::time::{Duration, Instant};
use std::{env, thread};

pub use dlock_harness_attribute::unit_test as test;

pub use self::attempt::Remarks;
use self::attempt::{Attempt, End};
pub use self::diagnosis::{describe_test, mark, timer_of};
pub use self::seed::seed;
use self::verdict::Verdict;

/// How often a test is repeated at most.
const MAX_REPEATS: usize = 2;

/// The time after which an attempt counts as hanging, unless `DLOCK_TEST_LIMIT` names another one. Load stretches it.
const LIMIT: Duration = Duration::from_secs(240);

/// Lets the limit of this test begin again. A test with a fixed, large number of rounds calls this after each of them.
///
/// Such a test takes as long as the machine needs, but hangs only if one round does.
pub fn finish_round() {
    if let Some(attempt) = Attempt::current() {
        attempt.notes().has_advanced = true;
    }
}

/// Runs the body of a unit test. The attribute [`macro@test`] calls this.
///
/// # Panics
/// If the last attempt fails or hangs.
pub fn run_unit_test(body: fn()) {
    if let Err(report) = run(thread::current().name().unwrap_or("a test"), body) {
        panic!("{report}");
    }
}

/// Runs the body of a test.
///
/// # Errors
/// Returns a report if the last attempt fails or hangs.
///
/// # Panics
/// If `DLOCK_TEST_LIMIT` is not a time.
pub fn run(name: &str, body: impl Fn() + Copy + Send + 'static) -> Result<Remarks, String> {
    let meter = stall::meter();
    let limit = env::var("DLOCK_TEST_LIMIT")
        .map_or(LIMIT, |text| humantime::parse_duration(&text).expect("DLOCK_TEST_LIMIT is a time, such as 10m"));
    let mut repeats = 0;
    loop {
        let failure = match attempt::run(name, body, limit) {
            End::Passed(remarks) => return Ok(remarks),
            End::Failed(failure) => failure,
            // Some stall falls into any long time. A repeat would hide a rare deadlock.
            End::Hung(report) => return Err(report),
        };
        let stalls = meter.between(failure.started, failure.at);
        let reason = match verdict::judge(&failure.evidence, &stalls) {
            Verdict::Repeat(stall) if repeats < MAX_REPEATS => {
                if repeats::take(&format!("{name} failed after a stall of {stall:.1?} at {}", failure.description)) {
                    repeats += 1;
                    continue;
                }
                format!("this run has had its {} repeats", repeats::MAX_PER_RUN)
            }
            Verdict::Repeat(_) => format!("it failed {} times", MAX_REPEATS + 1),
            Verdict::NoStall => "the machine did not stall".into(),
            Verdict::Violation(what) => format!("{what}, which no stall explains"),
        };
        return Err(format!("{}\nnot repeated: {reason}", failure.report));
    }
}

/// Returns whether the machine has stalled since the calling test started.
#[must_use]
pub fn has_stalled() -> bool {
    Attempt::current()
        .is_some_and(|attempt| stall::meter().between(attempt.started, Instant::now()).longest().is_some())
}

/// Works like `assert!`, for a condition that is false only if holders overlap, a fence falls, a job runs twice, or an older
/// build follows a newer one.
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

/// Checks that less than a limit has passed since an [`Instant`]. A message may follow, as in `assert!`.
///
/// A failure is repeated only if the machine stalled for long enough in that time.
#[macro_export]
macro_rules! assert_within {
    ($start:expr, $limit:expr $(,)?) => { $crate::assert_within!($start, $limit, "a step is late") };
    ($start:expr, $limit:expr, $($message:tt)+) => {
        $crate::observe::duration(Some($start), $start.elapsed(), $limit, format_args!($($message)+))
    };
}

/// Works like [`assert_within`], for a [`Duration`] that the test has measured. All stalls of the test count for it.
#[macro_export]
macro_rules! assert_shorter {
    ($took:expr, $limit:expr $(,)?) => { $crate::assert_shorter!($took, $limit, "a step is late") };
    ($took:expr, $limit:expr, $($message:tt)+) => {
        $crate::observe::duration(None, $took, $limit, format_args!($($message)+))
    };
}
