//! Configuration of the property tests. They try a few cases, and always the same ones.
//!
//! `DLOCK_TEST_CASES=1000` tries more cases, and `DLOCK_TEST_SEED=7` tries others.

use proptest::test_runner::{Config, RngSeed};

/// Returns a configuration with this number of cases, unless `DLOCK_TEST_CASES` is set.
pub(crate) fn config(cases: u32) -> Config {
    let chosen = std::env::var("DLOCK_TEST_CASES").map(|text| text.parse().expect("DLOCK_TEST_CASES is a number"));
    Config {
        cases: chosen.unwrap_or(cases),
        rng_seed: RngSeed::Fixed(harness::seed()),
        failure_persistence: None,
        ..Config::default()
    }
}
