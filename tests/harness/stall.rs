//! Measures when the machine stands still. A thread on each processor sleeps briefly, and notes when it wakes up late.
//! Another one notes when the disk confirms a write late.

use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::{Mutex, MutexGuard, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// How long the threads sleep.
const TICK: Duration = Duration::from_millis(20);

/// How long the thread for the disk sleeps. Each of its writes costs the tests some time.
const DISK_TICK: Duration = Duration::from_millis(100);

/// The shortest stall. Tests must tolerate shorter delays, because other tests cause them.
const MIN_STALL: Duration = Duration::from_millis(200);

/// The id that stands for the calling thread.
const THIS_THREAD: Pid = Pid::from_raw(0);

/// A time in which a thread could not run.
pub(crate) type Stall = Range<Instant>;

/// The stalls of the machine.
pub(crate) struct Stalls {
    pub(crate) processors: Vec<Vec<Stall>>,
    /// These delay stores, but no guardian. So they explain no broken rule of the lock.
    pub(crate) disk: Vec<Stall>,
}

/// The measurements of all processors and of the disk.
pub(crate) struct Meter {
    processors: Vec<&'static Probe>,
    disk: &'static Probe,
}

struct Probe(Mutex<Readings>);

struct Readings {
    last_tick: Instant,
    stalls: Vec<Stall>,
}

/// Returns the meter of this process. The first call starts it.
pub(crate) fn meter() -> &'static Meter {
    static METER: OnceLock<Meter> = OnceLock::new();
    METER.get_or_init(|| {
        let allowed = sched_getaffinity(THIS_THREAD).expect("a thread has an affinity");
        let numbers = (0..CpuSet::count()).filter(|number| allowed.is_set(*number) == Ok(true));
        Meter { processors: numbers.map(Probe::of_processor).collect(), disk: Probe::of_disk() }
    })
}

impl Meter {
    /// Returns the stalls that began before `end` and ended after `start`.
    pub(crate) fn between(&self, start: Instant, end: Instant) -> Stalls {
        let of = |probe: &&Probe| {
            // After a stall, the test may have run before the thread that measures it.
            while probe.readings().last_tick < end {
                thread::sleep(TICK);
            }
            probe.readings().stalls.iter().filter(|stall| stall.start < end && start < stall.end).cloned().collect()
        };
        Stalls { processors: self.processors.iter().map(of).collect(), disk: of(&self.disk) }
    }
}

impl Probe {
    /// Starts the thread that measures the processor with this number.
    fn of_processor(number: usize) -> &'static Self {
        let pin = move || {
            let mut only = CpuSet::new();
            only.set(number).and_then(|()| sched_setaffinity(THIS_THREAD, &only)).expect("the processor is allowed");
        };
        Self::start(TICK, pin, || ())
    }

    /// Starts the thread that measures the disk with the directories of the tests.
    fn of_disk() -> &'static Self {
        let file = tempfile::tempfile().expect("a temporary file");
        let write = move || file.write_all_at(b"x", 0).and_then(|()| file.sync_all()).expect("the disk works");
        Self::start(DISK_TICK, || (), write)
    }

    /// Starts a thread that calls `prepare`, and then `work` after each `tick`.
    fn start(
        tick: Duration,
        prepare: impl FnOnce() + Send + 'static,
        work: impl Fn() + Send + 'static,
    ) -> &'static Self {
        let (sender, started) = mpsc::channel();
        thread::spawn(move || {
            prepare();
            let readings = Readings { last_tick: Instant::now(), stalls: Vec::new() };
            let probe: &Self = Box::leak(Box::new(Self(Mutex::new(readings))));
            sender.send(probe).expect("the caller waits");
            loop {
                thread::sleep(tick);
                work();
                let mut readings = probe.readings();
                let (due, now) = (readings.last_tick + tick, Instant::now());
                readings.last_tick = now;
                if now - due >= MIN_STALL {
                    readings.stalls.push(due..now);
                }
            }
        });
        started.recv().expect("the thread starts")
    }

    fn readings(&self) -> MutexGuard<'_, Readings> {
        self.0.lock().expect("no thread panics with the lock")
    }
}

impl Stalls {
    pub(crate) fn all(&self) -> impl Iterator<Item = &Stall> {
        self.processors.iter().flatten().chain(&self.disk)
    }

    /// Returns the length of the longest stall, or `None` if there was none.
    pub(crate) fn longest(&self) -> Option<Duration> {
        self.all().map(|stall| stall.end - stall.start).max()
    }

    /// Returns for how much of `span` at least one processor or the disk stood still.
    pub(crate) fn time_within(&self, span: &Range<Instant>) -> Duration {
        let mut stalls: Vec<&Stall> = self.all().collect();
        stalls.sort_by_key(|stall| stall.start);
        let mut total = Duration::ZERO;
        let mut counted_until = span.start;
        for stall in stalls {
            let end = stall.end.min(span.end);
            total += end.saturating_duration_since(stall.start.max(counted_until));
            counted_until = counted_until.max(end);
        }
        total
    }

    /// Returns the times in which all processors stood still.
    pub(crate) fn standstills(&self) -> Vec<Stall> {
        let common = |ones: Vec<Stall>, others: Vec<Stall>| {
            let pairs = ones.iter().flat_map(|one| others.iter().map(move |other| (one, other)));
            let both = pairs.map(|(one, other)| one.start.max(other.start)..one.end.min(other.end));
            both.filter(|stall| !stall.is_empty()).collect()
        };
        self.processors.iter().cloned().reduce(common).unwrap_or_default()
    }
}
