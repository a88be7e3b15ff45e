//! The random choices of a month. They depend only on the seed and on the number of the month.

use std::time::Duration;

use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};

/// The source of all choices.
#[derive(Clone)]
pub(crate) struct Dice(TestRng);

impl Dice {
    pub(crate) fn new(seed: u64, month: u64) -> Self {
        let seed = [seed.to_le_bytes(), month.to_le_bytes()].concat().repeat(2);
        Self(TestRng::from_seed(RngAlgorithm::ChaCha, &seed))
    }

    pub(crate) fn below(&mut self, limit: u32) -> u32 {
        self.0.next_u32() % limit
    }

    pub(crate) fn one_in(&mut self, count: u32) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.next_u32() as usize % choices.len()]
    }

    pub(crate) fn up_to(&mut self, longest: Duration) -> Duration {
        longest * self.below(100_000) / 100_000
    }
}
