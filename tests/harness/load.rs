//! Estimates how much slower a test runs because it shares the processors.

use std::num::NonZero;
use std::sync::LazyLock;
use std::time::Duration;
use std::{fs, thread};

/// The most by which load stretches a limit. A test that hangs may cause the load itself.
const MAX_SLOWDOWN: u32 = 5;

static PROCESSORS: LazyLock<u32> = LazyLock::new(|| {
    let count = thread::available_parallelism().map_or(1, NonZero::get);
    count.try_into().expect("the number of processors is small")
});

/// Returns the part of `span` for which a busy thread gets a processor under the present load.
pub(crate) fn usable_part(span: Duration) -> Duration {
    let loadavg = fs::read_to_string("/proc/loadavg").expect("/proc is mounted");
    share(span, &loadavg, *PROCESSORS)
}

fn share(span: Duration, loadavg: &str, processors: u32) -> Duration {
    let field = loadavg.split([' ', '/']).nth(3).expect("the fourth field has the runnable threads");
    let runnable: u32 = field.parse().expect("a number");
    // The calling thread is among them.
    let others = runnable.saturating_sub(1);
    span * processors / others.clamp(processors, processors * MAX_SLOWDOWN)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    #[crate::test]
    fn only_more_threads_than_processors_stretch_a_limit() {
        for (runnable, seconds) in [(0, 60), (3, 60), (9, 15), (500, 12)] {
            let loadavg = format!("0.50 0.40 0.30 {runnable}/600 1234\n");
            assert_eq!(super::share(Duration::from_secs(60), &loadavg, 2).as_secs(), seconds, "{loadavg}");
        }
    }
}
