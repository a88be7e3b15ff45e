//! Simulates the engine under faults, in the manner of `FoundationDB` (Zhou et al., 2021).
//!
//! Processes run the real engine and the real lock rules against a server in memory. A seed decides their number, the
//! resolution of the server's clock, all delays, and all faults: lost requests, lost replies, writes that arrive after their
//! client has given up, and processes that freeze or die. [`checks`] has the rules that must hold.
//!
//! A failure names its seed. `DLOCK_TEST_SEED=N cargo test --lib simulation` repeats it exactly.

mod checks;
mod memory;
mod network;
mod process;
mod scripted;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use self::checks::{OUTCOME, Outcome};
use self::memory::{MemoryBackend, Tables};
use self::network::Network;
use self::process::{Process, TIMEOUT};
use crate::clock::BootInstant;
use crate::model::Key;
use crate::os::simulated_time::{self, random};
use crate::store::RecordStore;

/// When the faults end.
const FAULTS_END: BootInstant = BootInstant::since_boot(Duration::from_secs(120));

/// When each process must have been served.
const LAST_SERVICE: BootInstant = FAULTS_END.after(Duration::from_secs(600));

/// A mistake in the backend or in the server that the simulation has to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    SwapIgnoresVersion,
    LostReplyMeansNo,
    CoarseClockPassesForExact,
    NewestEntryComesFirst,
}

/// Returns a random number below `limit`.
fn below(limit: u64) -> u64 {
    random() % limit
}

fn pick<T: Copy>(choices: &[T]) -> T {
    choices[usize::try_from(below(choices.len() as u64)).expect("it is an index")]
}

/// Returns a random duration of at least a microsecond, and at most `span`.
fn up_to(span: Duration) -> Duration {
    Duration::from_micros(1 + below(span.as_micros().try_into().expect("it is short")))
}

/// Runs one simulation. Returns its number of steps, and what has happened.
fn simulate(seed: u64, bug: Option<Bug>) -> (u64, Outcome) {
    let steps = simulated_time::run(seed, || {
        let grain = pick(&[Duration::from_micros(1), Duration::from_millis(1), Duration::from_secs(1)]);
        let network = Arc::new(Network::new(Tables { keys: BTreeMap::new(), grain, bug }, pick(&[20, 100, 1000])));
        let start = |_| {
            let store = RecordStore::new(MemoryBackend::new(Arc::clone(&network), grain, bug, TIMEOUT));
            let process = Process { store, network: Arc::clone(&network), key: Key::parse("k").expect("a key") };
            move || process.run()
        };
        (0..pick(&[2, 3, 5, 8, 8, 12, 30])).map(start).collect()
    });
    (steps, OUTCOME.take())
}

#[test]
fn a_million_steps_with_faults_break_no_rule() {
    let chosen = std::env::var("DLOCK_TEST_SEED").ok().map(|seed| seed.parse().expect("a number"));
    let (mut steps, mut grants, mut overflows) = (0, 0, 0);
    for seed in chosen.map_or(0..=u64::MAX, |seed| seed..=seed) {
        let (more, outcome) = simulate(seed, None);
        assert_eq!(outcome.violation, None, "with DLOCK_TEST_SEED={seed}");
        (steps, grants, overflows) = (steps + more, grants + outcome.grants, overflows + outcome.overflows);
        if steps >= 1_000_000 {
            assert!(grants > 1_000 && overflows > 1_000, "{grants} grants, {overflows} writes with an overflow queue");
            break;
        }
    }
}

#[test]
fn a_seed_repeats_its_run_exactly() {
    assert_eq!(simulate(7, None), simulate(7, None));
    assert_ne!(simulate(7, None).1.digest, simulate(8, None).1.digest);
}

#[test]
fn mistakes_of_a_backend_are_found() {
    for (bug, rule) in [
        (Bug::SwapIgnoresVersion, "a fence that does not rise"),
        (Bug::LostReplyMeansNo, "a holder that is told"),
        (Bug::CoarseClockPassesForExact, "incompatible holders"),
        (Bug::NewestEntryComesFirst, "a waiter that is passed"),
    ] {
        let is_found = |seed| simulate(seed, Some(bug)).1.violation.is_some_and(|found| found.starts_with(rule));
        assert!((0..300).any(is_found), "{bug:?}");
    }
}
