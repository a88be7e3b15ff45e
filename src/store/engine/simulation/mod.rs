//! Simulates the engine under faults, in the manner of `FoundationDB` (Zhou et al., 2021).
//!
//! Processes run the real engine and the real lock rules against a server in memory. A seed decides their number, the
//! resolution of the server's clock, all delays, and all faults: lost requests, lost replies, writes that arrive after their
//! client has given up, and processes that freeze or die. [`checks`] has the rules that must hold.
//!
//! In a second series the requests have terms, such as build numbers and owners. Some processes are keepers, some take
//! either of two keys, and an [`operator`] intervenes.
//!
//! In a third series each [`client`] uses the real wait and the real renewals, and the server has bad [`weather`].
//!
//! [`outages`] has a table of single faults for one holder.
//!
//! A failure names its seed. `DLOCK_TEST_SEED=N cargo test --lib simulation -- --ignored` repeats it exactly.

mod checks;
mod client;
mod memory;
mod network;
mod operator;
mod outages;
mod process;
mod scripted;
mod weather;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use self::checks::{Counts, OUTCOME, Outcome};
use self::memory::{MemoryBackend, Tables};
use self::network::Network;
use self::process::{Process, TIMEOUT};
use self::weather::Forecast;
use crate::model::{AcquireRequest, Key, LeaseId, Mode, OwnerInfo, WAITER_TTL, WaitMode};
use crate::os::clock::BootInstant;
use crate::os::simulated_time::{self, random};
use crate::store::Store;
use crate::store::retry::REQUEST_TIMEOUT;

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

/// What the clients of a simulation do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Workload {
    Plain,
    /// Half of the requests have terms, and one client is an operator.
    Pipelines,
    /// The same, and some requests have `--replace`.
    Replacements,
    /// The clients have time limits and get signals, and the server is often busy.
    Load,
}

impl Workload {
    const fn has_terms(self) -> bool {
        matches!(self, Self::Pipelines | Self::Replacements)
    }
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

/// Returns the request of a run for an exclusive lease. `wait` is the value of `-w`.
fn request(lease: LeaseId, ttl: Duration, wait: Option<Duration>) -> AcquireRequest {
    AcquireRequest {
        lease,
        level: lease,
        mode: Mode::Exclusive,
        ttl: Some(ttl),
        wait_mode: if wait == Some(Duration::ZERO) { WaitMode::None } else { WaitMode::SignOfLife(WAITER_TTL) },
        if_fence: None,
        proposal: None,
        min_hold: Duration::ZERO,
        max_reentry: 0,
        attended: true,
        info: OwnerInfo::default(),
    }
}

/// Runs one simulation. Returns its number of steps, and what has happened.
fn simulate(seed: u64, workload: Workload, bug: Option<Bug>) -> (u64, Outcome) {
    let steps = simulated_time::run(seed, || {
        let grain = pick(&[Duration::from_micros(1), Duration::from_millis(1), Duration::from_secs(1)]);
        let (rarity, forecast) = match workload {
            Workload::Load => (pick(&[100, u64::MAX]), Forecast::random()),
            Workload::Plain | Workload::Pipelines | Workload::Replacements => {
                (pick(&[20, 100, 1000]), Forecast::default())
            }
        };
        let network = Arc::new(Network::new(Tables { keys: BTreeMap::new(), grain, bug }, rarity, forecast));
        let start = |number| {
            let store: Box<dyn Store> = Box::new(MemoryBackend::new(Arc::clone(&network), grain, bug, TIMEOUT));
            let (network, keys) = (Arc::clone(&network), ["k", "spare"].map(|key| Key::parse(key).expect("a key")));
            move || match (workload, number) {
                (Workload::Pipelines | Workload::Replacements, 0) => operator::run(&*store, &keys[0]),
                (Workload::Load, _) => {
                    let backend = || MemoryBackend::new(Arc::clone(&network), grain, bug, REQUEST_TIMEOUT);
                    client::run(|| Arc::new(backend()), number == 0, rarity < u64::MAX);
                }
                _ => Process { store, network, keys, workload }.run(),
            }
        };
        (0..pick(&[2, 3, 5, 8, 8, 12, 30]) + u32::from(workload.has_terms())).map(start).collect()
    });
    (steps, OUTCOME.take())
}

/// Runs simulations from [`harness::seed`] on: a million steps in all, or as many as `DLOCK_TEST_CASES` says.
///
/// Returns the sum of their counts, or `None` if the variable has chosen their number.
fn simulate_many(workload: Workload) -> Option<Counts> {
    let cases = std::env::var("DLOCK_TEST_CASES").ok().map(|text| text.parse::<usize>().expect("a number"));
    let (mut steps, mut counts) = (0, Counts::default());
    for seed in (harness::seed()..).take(cases.unwrap_or(usize::MAX)) {
        let (more, outcome) = simulate(seed, workload, None);
        assert_eq!(outcome.violation, None, "with DLOCK_TEST_SEED={seed}");
        harness::finish_round();
        steps += more;
        counts.add(&outcome.counts);
        if cases.is_none() && steps >= 1_000_000 {
            return Some(counts);
        }
    }
    None
}

#[test]
#[ignore = "it belongs to the tier ci"]
fn a_million_steps_with_faults_break_no_rule() {
    let Some(counts) = simulate_many(Workload::Plain) else { return };
    assert!(counts.grants > 1_000 && counts.overflows > 1_000, "{counts:?}");
}

#[test]
#[ignore = "it belongs to the tier ci"]
fn a_million_steps_of_pipelines_with_faults_break_no_rule() {
    let Some(counts) = simulate_many(Workload::Pipelines) else { return };
    let Counts { grants, overflows, entries, removals, grants_in_pause, unlocked_keepers, grants_of_spare, .. } =
        counts;
    assert!(grants.min(overflows) > 1_000, "{counts:?}");
    let rare = [entries, removals, grants_in_pause, unlocked_keepers, grants_of_spare];
    assert!(rare.into_iter().all(|count| count > 10), "{counts:?}");
}

#[test]
#[ignore = "it belongs to the tier ci"]
fn a_million_steps_of_replacements_with_faults_break_no_rule() {
    let Some(counts) = simulate_many(Workload::Replacements) else { return };
    assert!(counts.grants > 1_000 && counts.replacements > 100, "{counts:?}");
}

#[test]
#[ignore = "it belongs to the tier ci"]
fn a_million_steps_on_a_busy_server_keep_leases_and_time_limits() {
    let Some(counts) = simulate_many(Workload::Load) else { return };
    let rare = [counts.entries, counts.grants_of_spare, counts.timeouts, counts.crowded_timeouts, counts.signals];
    assert!(counts.grants > 500 && rare.into_iter().all(|count| count > 5), "{counts:?}");
}

#[test]
fn a_reader_with_terms_does_not_pass_a_writer_in_the_overflow_queue() {
    for seed in [5_000_065, 77_000_021, 160_000_084] {
        assert_eq!(simulate(seed, Workload::Pipelines, None).1.violation, None, "with DLOCK_TEST_SEED={seed}");
    }
}

#[test]
fn an_owner_that_renews_its_lease_on_a_slow_server_keeps_the_time_limit() {
    assert_eq!(simulate(268_045_797, Workload::Load, None).1.violation, None);
}

#[test]
fn a_seed_repeats_its_run_exactly() {
    assert_eq!(simulate(7, Workload::Pipelines, None), simulate(7, Workload::Pipelines, None));
    assert_eq!(simulate(7, Workload::Plain, None), simulate(7, Workload::Plain, None));
    assert_eq!(simulate(7, Workload::Load, None), simulate(7, Workload::Load, None));
    assert_ne!(simulate(7, Workload::Plain, None).1.digest, simulate(8, Workload::Plain, None).1.digest);
}

#[test]
fn mistakes_of_a_backend_are_found() {
    for (bug, rule) in [
        (Bug::SwapIgnoresVersion, "a fence that does not rise"),
        (Bug::LostReplyMeansNo, "a holder that is told"),
        (Bug::CoarseClockPassesForExact, "incompatible holders"),
        (Bug::NewestEntryComesFirst, "a waiter that is passed"),
    ] {
        let is_found =
            |seed| simulate(seed, Workload::Plain, Some(bug)).1.violation.is_some_and(|found| found.starts_with(rule));
        assert!((0..300).any(is_found), "{bug:?}");
    }
}
