//! Runs tasks on one thread under a simulated clock, for tests. A seed decides all that is random.
//!
//! A task runs until it sleeps. The clock then jumps to the earliest end of a sleep. So hours pass in milliseconds, and a
//! run repeats exactly.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use generator::Gn;

/// The stack of a task in machine words.
const STACK: usize = 1 << 16;

thread_local! {
    static NOW: Cell<Option<Duration>> = const { Cell::new(None) };
    static RANDOM: Cell<u64> = const { Cell::new(0) };
}

/// Returns the simulated time, or `None` outside of a simulation.
pub(crate) fn now() -> Option<Duration> {
    NOW.get()
}

/// Lets other tasks run until this time has passed.
pub(super) fn sleep(span: Duration) {
    // All tasks share one thread, but not its time limit.
    #[expect(deprecated, reason = "the code that sleeps does not know of the simulation, and so has no scope")]
    super::time_limit::apply(None, || generator::yield_with(span));
}

/// Returns the next random number, by `SplitMix64` (Steele, Lea and Flood, 2014).
pub(crate) fn random() -> u64 {
    RANDOM.set(RANDOM.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
    let mix = |number: u64, shift: u32| number ^ (number >> shift);
    mix(mix(mix(RANDOM.get(), 30).wrapping_mul(0xbf58_476d_1ce4_e5b9), 27).wrapping_mul(0x94d0_49bb_1331_11eb), 31)
}

/// Runs the tasks that `start` returns until all have ended. Returns the number of steps: how often a task has run.
pub(crate) fn run<T: FnOnce() + Send + 'static>(seed: u64, start: impl FnOnce() -> Vec<T>) -> u64 {
    RANDOM.set(seed);
    NOW.set(Some(Duration::ZERO));
    let spawn = |task: T| {
        Gn::<()>::new_opt(STACK, move || {
            task();
            generator::done::<Duration>()
        })
    };
    let mut tasks: Vec<_> = start().into_iter().map(spawn).collect();
    let mut wakes: BinaryHeap<_> = (0..tasks.len()).map(|task| Reverse((Duration::ZERO, task))).collect();
    let mut steps = 0;
    while let Some(Reverse((now, task))) = wakes.pop() {
        NOW.set(Some(now));
        steps += 1;
        wakes.extend(tasks[task].resume().map(|span| Reverse((now + span, task))));
    }
    NOW.set(None);
    steps
}
