//! Measures when the machine stands still. A thread on each processor sleeps briefly, and notes when it wakes up late.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// How long the threads sleep.
const TICK: Duration = Duration::from_millis(20);

/// The shortest stall. Tests must tolerate shorter delays, because other tests cause them.
const MIN_STALL: Duration = Duration::from_millis(200);

/// The id that stands for the calling thread.
const THIS_THREAD: Pid = Pid::from_raw(0);

/// A time in which a thread could not run.
pub(crate) type Stall = Range<Instant>;

/// The stalls of each processor.
pub(crate) struct Stalls(pub(crate) Vec<Vec<Stall>>);

/// The measurements of all processors.
pub(crate) struct Meter(Vec<&'static Processor>);

struct Processor(Mutex<Readings>);

struct Readings {
    last_tick: Instant,
    stalls: Vec<Stall>,
}

/// Returns the meter of this process. The first call starts it.
pub(crate) fn meter() -> &'static Meter {
    static METER: OnceLock<Meter> = OnceLock::new();
    METER.get_or_init(|| {
        let allowed = sched_getaffinity(THIS_THREAD).expect("a thread has an affinity");
        Meter((0..CpuSet::count()).filter(|number| allowed.is_set(*number) == Ok(true)).map(Processor::watch).collect())
    })
}

impl Meter {
    /// Returns the stalls that began before `end` and ended after `start`.
    pub(crate) fn between(&self, start: Instant, end: Instant) -> Stalls {
        let of = |processor: &&Processor| {
            // After a stall, the test may have run before the thread that measures it.
            while processor.readings().last_tick < end {
                thread::sleep(TICK);
            }
            processor.readings().stalls.iter().filter(|stall| stall.start < end && start < stall.end).cloned().collect()
        };
        Stalls(self.0.iter().map(of).collect())
    }
}

impl Processor {
    /// Starts the thread that measures the processor with this number.
    fn watch(number: usize) -> &'static Self {
        let (sender, started) = mpsc::channel();
        thread::spawn(move || {
            let mut only = CpuSet::new();
            only.set(number).and_then(|()| sched_setaffinity(THIS_THREAD, &only)).expect("the processor is allowed");
            let readings = Readings { last_tick: Instant::now(), stalls: Vec::new() };
            let processor: &Self = Box::leak(Box::new(Self(Mutex::new(readings))));
            sender.send(processor).expect("the caller waits");
            loop {
                thread::sleep(TICK);
                let mut readings = processor.readings();
                let (due, now) = (readings.last_tick + TICK, Instant::now());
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
    /// Returns the length of the longest stall of any processor, or `None` if there was none.
    pub(crate) fn longest(&self) -> Option<Duration> {
        self.0.iter().flatten().map(|stall| stall.end - stall.start).max()
    }

    /// Returns for how much of `span` at least one processor stood still.
    pub(crate) fn time_within(&self, span: &Range<Instant>) -> Duration {
        let mut stalls: Vec<&Stall> = self.0.iter().flatten().collect();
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
        self.0.iter().cloned().reduce(common).unwrap_or_default()
    }
}
