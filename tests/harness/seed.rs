//! The seed of the property tests. It is fixed, so the same code tries the same cases.

use std::env;

use crate::attempt::Attempt;

/// Returns the number in `DLOCK_TEST_SEED`, or else 1. The calling test shows the seed if it fails.
///
/// # Panics
/// If the variable is not a number.
#[must_use]
pub fn seed() -> u64 {
    let seed = match env::var("DLOCK_TEST_SEED") {
        Ok(text) => text.parse::<u32>().expect("DLOCK_TEST_SEED is a number below 2^32").into(),
        Err(_) => 1,
    };
    if let Some(attempt) = Attempt::current() {
        attempt.notes().seed = Some(seed);
    }
    seed
}
