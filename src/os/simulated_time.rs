//! Runs tasks on one thread under a simulated clock, for tests. A seed decides all that is random.
//!
//! A task runs until it sleeps. The clock then jumps to the earliest end of a sleep. So hours pass in milliseconds, and a
//! run repeats exactly.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use generator::{Generator, Gn};

/// The stack of a task in machine words.
const STACK: usize = 1 << 16;

thread_local! {
    static NOW: Cell<Option<Duration>> = const { Cell::new(None) };
    static RANDOM: Cell<u64> = const { Cell::new(0) };
    /// The tasks that the running one has started.
    static STARTED: RefCell<Vec<Box<dyn FnOnce() + Send>>> = const { RefCell::new(Vec::new()) };
}

/// A time in which a task lets others run.
#[derive(Clone, Copy)]
struct Sleep {
    span: Duration,
    /// Whether it ends early with a task that this one has started.
    awaits_child: bool,
}

struct Task {
    /// `None` after its end.
    work: Option<Generator<'static, (), Sleep>>,
    parent: Option<usize>,
    /// The end of its sleep, if it awaits a child.
    awaits_until: Option<Duration>,
}

impl Task {
    fn new(work: impl FnOnce() + Send + 'static, parent: Option<usize>) -> Self {
        let work = Gn::<()>::new_opt(STACK, move || {
            work();
            generator::done()
        });
        Self { work: Some(work), parent, awaits_until: None }
    }
}

/// Returns the simulated time, or `None` outside of a simulation.
pub(crate) fn now() -> Option<Duration> {
    NOW.get()
}

/// Lets other tasks run until this time has passed.
pub(super) fn sleep(span: Duration) {
    give_way(Sleep { span, awaits_child: false });
}

/// Does the same, but also returns when a task ends that this one has started.
pub(super) fn await_child(span: Duration) {
    give_way(Sleep { span, awaits_child: true });
}

fn give_way(sleep: Sleep) {
    #[expect(deprecated, reason = "the code that sleeps does not know of the simulation, and so has no scope")]
    generator::yield_with(sleep);
}

/// Starts a task once the running one sleeps.
pub(super) fn spawn(work: impl FnOnce() + Send + 'static) {
    STARTED.with_borrow_mut(|started| started.push(Box::new(work)));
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
    let mut tasks: Vec<Task> = start().into_iter().map(|work| Task::new(work, None)).collect();
    let mut wakes: BTreeSet<(Duration, usize)> = (0..tasks.len()).map(|task| (Duration::ZERO, task)).collect();
    let mut steps = 0;
    while let Some((now, index)) = wakes.pop_first() {
        NOW.set(Some(now));
        steps += 1;
        let task = &mut tasks[index];
        let sleep = task.work.as_mut().and_then(Generator::resume);
        wakes.extend(sleep.map(|sleep| (now + sleep.span, index)));
        task.awaits_until = sleep.filter(|sleep| sleep.awaits_child).map(|sleep| now + sleep.span);
        if sleep.is_none() {
            task.work = None;
            if let Some(parent) = task.parent
                && let Some(until) = tasks[parent].awaits_until.take()
            {
                wakes.remove(&(until, parent));
                wakes.insert((now, parent));
            }
        }
        for work in STARTED.take() {
            wakes.insert((now, tasks.len()));
            tasks.push(Task::new(work, Some(index)));
        }
    }
    NOW.set(None);
    steps
}
