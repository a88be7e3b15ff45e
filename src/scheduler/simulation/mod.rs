//! A property test of the whole loop: the real [`Machine`](super::machine::Machine) runs for some hours on one to three hosts.
//!
//! Its children are simulated, and use the real rules. They are delayed, frozen and killed, their messages overtake those of
//! other children, and the store is slow or down. `src/job/simulation/` has the edits, the wrong clocks and the losses of data.

mod children;
mod hosts;
mod job_run;
mod properties;
mod scenario;
mod world;

use std::collections::BTreeSet;
use std::thread;

use self::scenario::Scenario;
use crate::job::simulation::dice::Dice;

/// What the scenarios must have had, so that the test does not pass for want of faults.
const KINDS: [&str; 13] = [
    "frozen child",
    "killed child",
    "failed request",
    "run that was given up",
    "second read without a run",
    "replaced run",
    "command that runs on",
    "alarm after a success",
    "alarm for a command that has run on",
    "alarm of an ending loop",
    "alarm for a silent host",
    "failed alarm command",
    "recovery",
];

/// Plays a scenario. Returns the kinds of its events, or the promise that it has broken.
fn play(seed: u64, number: u64) -> Result<BTreeSet<&'static str>, String> {
    let mut dice = Dice::new(seed, number);
    let scenario = Scenario::generate(&mut dice);
    let log = hosts::play(&scenario, dice);
    harness::finish_round();
    properties::check(&scenario, &log).map_err(|fault| format!("scenario {number}: {fault}"))?;
    Ok(log.kinds)
}

/// Plays this many scenarios, and returns the kinds of their events.
fn check_scenarios(count: u64) -> BTreeSet<&'static str> {
    let seed = harness::seed();
    let play_half = |half| (half..count).step_by(2).map(|number| play(seed, number)).collect::<Vec<_>>();
    let results = thread::scope(|scope| {
        let first = scope.spawn(|| play_half(0));
        [play_half(1), first.join().expect("the loop does not panic")].concat()
    });
    let faults: Vec<&String> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    let summaries: Vec<&str> = faults.iter().filter_map(|fault| fault.lines().next()).collect();
    assert!(faults.is_empty(), "{}\n\nAll faults:\n{}", faults[0], summaries.join("\n"));
    results.into_iter().flatten().flatten().collect()
}

#[test]
fn a_run_that_dies_before_its_start_and_a_long_outage_give_the_right_alarms() {
    let faults: Vec<String> =
        [(77, 98), (77, 141)].into_iter().filter_map(|(seed, number)| play(seed, number).err()).collect();
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
}

#[test]
fn the_loop_forgets_no_job_in_ten_scenarios() {
    check_scenarios(10);
}

#[test]
#[ignore = "it belongs to the tier all"]
fn the_loop_forgets_no_job_in_two_hundred_scenarios() {
    let kinds = check_scenarios(200);
    let missing: Vec<_> = KINDS.into_iter().filter(|kind| !kinds.contains(kind)).collect();
    assert!(missing.is_empty(), "no scenario has had these events: {missing:?}");
}
