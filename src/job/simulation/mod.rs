//! A property test of the rules of a job: it lives through generated months, without processes and without a store.
//!
//! In the months of `fleet`, cron starts `dlock run` on each host. In the months of `loops`, the hosts follow the rules of
//! `dlock cron` without any delay. `src/scheduler/simulation/` runs the loop itself, with slow and faulty children.

mod alarms;
pub(crate) mod dice;
mod edits;
mod fleet;
mod looks;
mod loop_alarm_properties;
mod loop_alarms;
mod loop_fate;
mod loop_journal;
mod loop_kinds;
mod loop_month;
mod loop_properties;
mod loops;
mod month;
mod overdue;
mod properties;
pub(crate) mod run;
pub(super) mod script;
mod times;
mod views;

use std::collections::BTreeSet;
use std::ops::Range;
use std::thread;

use self::dice::Dice;
use self::fleet::Fleet;
use self::loops::Loops;
use self::month::Month;

/// Lives through the months with these numbers. Returns the promises that they break.
fn live_through(seed: u64, numbers: Range<u64>) -> Vec<String> {
    let mut attempts = 0;
    let mut faults = Vec::new();
    for number in numbers.clone() {
        let mut dice = Dice::new(seed, number);
        let month = Month::generate(&mut dice);
        let log = Fleet::live_through(&month, dice);
        attempts += log.attempts.len();
        if let Err(fault) = properties::check(&month, &log) {
            faults.push(format!("month {number}: {fault}"));
        }
    }
    assert!(attempts > 10 * numbers.count(), "the months have only {attempts} attempts");
    faults
}

/// The result of a month with loops.
struct Summary {
    fault: Option<String>,
    attempts: usize,
    /// The kinds of events that the month has not had.
    missing: BTreeSet<&'static str>,
}

fn live_with_loops(seed: u64, number: u64) -> Summary {
    let mut dice = Dice::new(seed, number);
    let month = loop_month::Month::generate(&mut dice);
    let log = Loops::live_through(&month, dice);
    let fault = loop_properties::check(&month, &log).err().map(|fault| format!("month {number}: {fault}"));
    harness::finish_round();
    Summary { fault, attempts: log.attempts.len(), missing: loop_kinds::missing(&month, &log) }
}

/// Returns the results for both halves of `count` months. Each half has its own thread.
fn on_two_threads<T: Send>(count: u64, live: impl Fn(Range<u64>) -> Vec<T> + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let first_half = scope.spawn(|| live(0..count / 2));
        let second_half = live(count / 2..count);
        first_half.join().expect("the rules do not panic").into_iter().chain(second_half).collect()
    })
}

fn check_months(count: u64) {
    let seed = harness::seed();
    assert_no_faults(&on_two_threads(count, |numbers| live_through(seed, numbers)));
}

fn check_months_with_loops(count: u64) {
    let seed = harness::seed();
    let months = on_two_threads(count, |numbers| numbers.map(|number| live_with_loops(seed, number)).collect());
    assert_no_faults(&months.iter().filter_map(|month| month.fault.clone()).collect::<Vec<_>>());
    let attempts: usize = months.iter().map(|month| month.attempts).sum();
    assert!(attempts > 10 * months.len(), "the months have only {attempts} attempts");
    let missing = months.into_iter().map(|month| month.missing).reduce(|all, one| &all & &one).unwrap_or_default();
    assert!(missing.is_empty(), "no month has had these events: {missing:?}");
}

fn assert_no_faults(faults: &[String]) {
    let summaries: Vec<&str> = faults.iter().filter_map(|fault| fault.lines().next()).collect();
    assert!(faults.is_empty(), "{}\n\nAll faults:\n{}", faults[0], summaries.join("\n"));
}

#[test]
fn the_promises_hold_in_the_rare_months_that_have_shown_faults() {
    // An edit comes between a hiccup and its retry. A run of the new schedule fits the old one by chance. A moved time fails, too.
    for (seed, number) in [(7_104_050, 749), (7_104_139, 23), (9_300_013, 75)] {
        let mut dice = Dice::new(seed, number);
        let month = Month::generate(&mut dice);
        assert_eq!(properties::check(&month, &Fleet::live_through(&month, dice)), Ok(()));
    }
    for (seed, number) in [
        (7_104_010, 260),  // An ordinary line with a fast clock fails before the scheduled time.
        (7_104_048, 132),  // Runs die for two times within the quiet hour after an alarm.
        (8_200_002, 408),  // A third schedule undoes a small move.
        (8_200_148, 624),  // An ordinary line fails for a time that only a slow clock has yet to reach.
        (9_300_036, 762),  // An overdue job gets a retry for a time that an edit has moved back.
        (9_300_119, 228),  // An edit moves a failed time to a moment that only a fast clock has reached.
        (10_400_017, 413), // A retry at a moved time counts for a host that has both times.
        (11_500_078, 69),  // A run ends after a later one, which a fast clock has started and the store then loses.
        (14_800_196, 495), // A slow clock runs an earlier time just after a look has found the job done.
        (15_900_006, 295), // An ordinary line with a slow clock fails for a time before the start of the loops.
    ] {
        assert_eq!(live_with_loops(seed, number).fault, None);
    }
}

#[test]
fn a_job_keeps_its_promises_in_a_hundred_months() {
    check_months(100);
}

#[test]
#[ignore = "it belongs to the tier all"]
fn a_job_keeps_its_promises_in_a_thousand_months() {
    check_months(1000);
}

#[test]
fn loops_keep_their_promises_in_a_hundred_months() {
    check_months_with_loops(100);
}

#[test]
#[ignore = "it belongs to the tier all"]
fn loops_keep_their_promises_in_a_thousand_months() {
    check_months_with_loops(1000);
}
