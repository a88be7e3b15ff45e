//! Decides when a test may start.
//!
//! Tests run in phases, one for each [`Load`]. So no crowd of processes runs beside a short lease. Most tests mostly wait,
//! so within a phase another test starts whenever the processors are idle enough.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;
use std::{fs, thread};

/// How long each sample of the load takes. It must be long enough to include the load of the test that started last.
const SAMPLE_TIME: Duration = Duration::from_millis(200);

/// What a test asks of the machine. The phases have this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Load {
    /// The result does not depend on the speed of the machine.
    Usual,
    /// The test keeps the processors busy.
    Crowd,
    /// The test has a short lease or a time limit.
    Calm,
    /// The test is a crowd with a time limit, or its limit leaves no room for any other test.
    Alone,
}

impl Load {
    /// Returns the number of tests that run at once, however busy the processors are.
    fn least_tests(self) -> usize {
        match self {
            Self::Usual => 2 * processors(),
            Self::Crowd | Self::Calm => processors(),
            Self::Alone => 1,
        }
    }

    /// Returns whether a further test may start while this fraction of the processors is idle.
    fn has_room(self, idle: f64) -> bool {
        match self {
            Self::Usual | Self::Crowd => idle > 0.25,
            Self::Calm => idle > 0.4,
            Self::Alone => false,
        }
    }
}

/// The gate that each test passes. Tests must arrive in the order of their phases.
pub(super) struct Admission {
    counts: Mutex<Counts>,
    a_test_has_ended: Condvar,
    /// Held by the test that starts next, so that each test sees the load of the test before it.
    start: Mutex<()>,
}

struct Counts {
    running: usize,
    /// The number of tests in each phase that have not ended.
    remaining: BTreeMap<Load, usize>,
}

/// The place of a running test. It is freed on drop.
pub(super) struct Place<'a> {
    admission: &'a Admission,
    load: Load,
}

impl Admission {
    /// Creates the gate for tests with these loads.
    pub(super) fn new(loads: impl Iterator<Item = Load>) -> Self {
        let mut remaining = BTreeMap::new();
        for load in loads {
            *remaining.entry(load).or_default() += 1;
        }
        let counts = Mutex::new(Counts { running: 0, remaining });
        Self { counts, a_test_has_ended: Condvar::new(), start: Mutex::new(()) }
    }

    /// Waits until the earlier phases have ended, and the processors have time for another test.
    pub(super) fn enter(&self, load: Load) -> Place<'_> {
        let is_early = |counts: &mut Counts| counts.remaining.range(..load).any(|(_, tests)| *tests > 0);
        drop(self.a_test_has_ended.wait_while(self.counts(), is_early));
        let _start = self.start.lock();
        loop {
            let before = CpuTimes::read();
            let is_full = |counts: &mut Counts| counts.running >= load.least_tests();
            let waited = self.a_test_has_ended.wait_timeout_while(self.counts(), SAMPLE_TIME, is_full);
            let (mut counts, wait) = waited.expect("no test runs with the lock");
            if !wait.timed_out() || load.has_room(before.idle_fraction_since()) {
                counts.running += 1;
                return Place { admission: self, load };
            }
        }
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().expect("no test runs with the lock")
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut counts = self.admission.counts();
        counts.running -= 1;
        counts.remaining.entry(self.load).and_modify(|tests| *tests -= 1);
        self.admission.a_test_has_ended.notify_all();
    }
}

/// Returns how many tests run at once at most.
pub(super) fn most_tests() -> usize {
    6 * processors()
}

/// Returns the number of processors that count. With more, the tests would use up the connections of shared servers.
fn processors() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get).min(4)
}

/// The times of all processors since boot, in ticks.
struct CpuTimes {
    idle: f64,
    total: f64,
}

impl CpuTimes {
    fn read() -> Self {
        let stat = fs::read_to_string("/proc/stat").expect("/proc is mounted");
        let line = stat.lines().next().expect("the first line sums up all processors");
        let ticks: Vec<f64> = line.split_whitespace().skip(1).map(|ticks| ticks.parse().expect("a number")).collect();
        // Time spent waiting for a disk counts as idle.
        Self { idle: ticks[3] + ticks[4], total: ticks[..8].iter().sum() }
    }

    fn idle_fraction_since(&self) -> f64 {
        let now = Self::read();
        (now.idle - self.idle) / (now.total - self.total)
    }
}
