//! A property test of the rules of a job: it lives through generated months, without processes and without a store.

mod dice;
mod fleet;
mod month;
mod properties;
mod run;
mod times;
mod views;

use std::ops::Range;
use std::thread;

use self::dice::Dice;
use self::fleet::Fleet;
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

/// Checks this many months, on two threads.
fn check_months(count: u64) {
    let seed = harness::seed();
    let faults = thread::scope(|scope| {
        let first_half = scope.spawn(|| live_through(seed, 0..count / 2));
        let second_half = live_through(seed, count / 2..count);
        [first_half.join().expect("the rules do not panic"), second_half].concat()
    });
    let summaries: Vec<&str> = faults.iter().filter_map(|fault| fault.lines().next()).collect();
    assert!(faults.is_empty(), "{}\n\nAll faults:\n{}", faults[0], summaries.join("\n"));
}

#[test]
fn a_job_keeps_its_promises_in_a_hundred_months() {
    check_months(100);
}

#[test]
#[ignore = "it belongs to the tier ci"]
fn a_job_keeps_its_promises_in_a_thousand_months() {
    check_months(1000);
}
