//! Runs random sequences of subcommands, and compares exit codes and `dlock status --json` with a reference.
//!
//! To add an option, generate it in `steps`, state its rule in `reference`, and pass it to dlock in `driver`.

mod driver;
mod expected;
mod reference;
mod steps;

use std::cell::Cell;
use std::time::{Duration, Instant};

use proptest::test_runner::{Config, RngSeed, TestCaseError, TestError, TestRunner};

use self::driver::Driver;
use self::reference::Reference;
use self::steps::{Abilities, Step};
use crate::support::{Store, property};

/// How long dlock has for a change that no process reports, such as the next move of a waiter.
const TIMEOUT: Duration = Duration::from_secs(40);

/// The same while a sequence is shrunk, when many attempts end with this timeout.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(8);

/// The time for each of the two rounds of shrinking. The test has to report its result within the limit of the harness.
const SHRINK_TIME: Duration = Duration::from_secs(60);

#[test(quick(file, redis), ci(each_kind, ring, quorum), crowd)]
fn any_sequence_of_subcommands_follows_the_rules(store: &Store) {
    try_sequences(store, Abilities::of(store));
}

#[test(quick(file, redis), ci(each_kind, ring, quorum), crowd)]
fn any_sequence_with_options_for_pipelines_follows_the_rules(store: &Store) {
    try_sequences(store, Abilities::of(store).with_terms());
}

fn try_sequences(store: &Store, abilities: Abilities) {
    let max_shrink_time = SHRINK_TIME.as_millis().try_into().expect("it is short");
    // Each end of a lease or of an offer is late on a store with a clock of whole seconds.
    let cases = if store.grain() > Duration::from_secs(1) { 8 } else { 20 };
    let mut config = Config { max_shrink_time, max_shrink_iters: 1_000, ..property::config(cases) };
    // Most rules are the same code for all stores, so each kind of store tries other sequences.
    if let (RngSeed::Fixed(seed), Some((scheme, _))) = (&mut config.rng_seed, store.url().split_once(':')) {
        *seed += u64::from(crc32fast::hash(scheme.as_bytes()));
    }
    let (count, timeout) = (Cell::new(0), Cell::new(TIMEOUT));
    let attempt = |steps: &[Step]| {
        let mut driver = Driver::new(store, count.replace(count.get() + 1), timeout.get());
        compare(&mut driver, steps).map_err(|difference| {
            // The leases of a sequence are long. So a stall can only cost a waiter its turn.
            harness::observe::disorder();
            timeout.set(SHRINK_TIMEOUT);
            format!("{}\n{difference}", driver.transcript())
        })
    };
    let sequence = steps::sequence(abilities);
    match TestRunner::new(config).run(&sequence, |steps| attempt(&steps).map_err(TestCaseError::fail)) {
        Err(TestError::Fail(report, steps)) => {
            panic!("dlock differs from the reference:\n{}", shorten(steps, report.to_string(), attempt));
        }
        result => result.expect("no sequence is rejected"),
    }
}

/// Removes steps as long as the sequence fails, and returns the report of the last failure.
///
/// proptest tries each removal only once, before it has simplified the other steps.
fn shorten(mut steps: Vec<Step>, mut report: String, attempt: impl Fn(&[Step]) -> Result<(), String>) -> String {
    let start = Instant::now();
    let mut index = 0;
    while index < steps.len() && start.elapsed() < SHRINK_TIME {
        let shorter = [&steps[..index], &steps[index + 1..]].concat();
        match attempt(&shorter) {
            Ok(()) => index += 1,
            Err(failure) => (steps, report, index) = (shorter, failure, 0),
        }
    }
    report
}

/// Executes the steps with dlock and the reference. Returns the first difference as an error.
fn compare(driver: &mut Driver, steps: &[Step]) -> Result<(), String> {
    let mut reference = Reference::default();
    for step in steps {
        driver.execute(step, &reference.apply(step))?;
    }
    while let Some(step) = reference.next_ending() {
        driver.execute(&step, &reference.apply(&step))?;
    }
    steps::final_checks().try_for_each(|step| driver.execute(&step, &reference.apply(&step)))
}
