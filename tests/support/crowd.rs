//! Limits how many tests run at once.
//!
//! Most tests mostly wait, and a few keep every processor busy. So another test starts whenever the processors are idle
//! enough.

use std::cell::RefCell;
use std::fs;
use std::num::NonZero;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// The number of tests per two processors that always run, whatever the load.
const MIN_TESTS: usize = 5;

/// How long each load sample takes. It must be long enough to include the load of the test that started last.
const SAMPLE_TIME: Duration = Duration::from_millis(200);

/// A test starts after this many samples, however busy the processors are. A running test may be waiting for it.
const MAX_SAMPLES: usize = 50;

/// The number of running tests.
static RUNNING: Mutex<usize> = Mutex::new(0);

/// Held by the test that starts next, so that each test sees the load of the one before it.
static START: Mutex<()> = Mutex::new(());

thread_local! {
    /// Each test has its own thread. The slot is freed when that thread ends.
    static SLOT: RefCell<Option<Slot>> = const { RefCell::new(None) };
}

/// The slot of a running test.
struct Slot;

/// Waits until the processors have time for the test of this thread.
pub(crate) fn enter() {
    // Threads that a test starts have no name. They belong to its slot.
    if thread::current().name().is_none() || SLOT.with_borrow(Option::is_some) {
        return;
    }
    // A test that is repeated has waited for its turn already.
    if harness::is_repeat() {
        return SLOT.set(Some(Slot::new()));
    }
    let _start = start_lock();
    // Starts in any case after the last sample.
    let _ = (0..MAX_SAMPLES).any(|_| is_below_minimum() || idle_fraction() > 0.4);
    SLOT.set(Some(Slot::new()));
}

impl Slot {
    fn new() -> Self {
        *running() += 1;
        Self
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        *running() -= 1;
    }
}

fn running() -> MutexGuard<'static, usize> {
    RUNNING.lock().expect("no test panics with the lock")
}

/// Returns the start lock, even if a test failed while it held the lock.
fn start_lock() -> MutexGuard<'static, ()> {
    START.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_below_minimum() -> bool {
    2 * *running() < MIN_TESTS * thread::available_parallelism().map_or(1, NonZero::get)
}

/// Returns the idle fraction of the processors during one sample.
fn idle_fraction() -> f64 {
    let (idle, all) = cpu_times();
    thread::sleep(SAMPLE_TIME);
    let (idle_then, all_then) = cpu_times();
    (idle_then - idle) / (all_then - all)
}

/// Returns the idle time and the total time of all processors, in ticks.
fn cpu_times() -> (f64, f64) {
    let stat = fs::read_to_string("/proc/stat").expect("/proc is mounted");
    let line = stat.lines().next().expect("the first line sums up all processors");
    let ticks: Vec<f64> = line.split_whitespace().skip(1).map(|ticks| ticks.parse().expect("a number")).collect();
    // Time spent waiting for a disk counts as idle.
    (ticks[3] + ticks[4], ticks[..8].iter().sum())
}
