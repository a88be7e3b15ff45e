//! Where [`clock`](super::clock) and [`tasks`](super::tasks) get time, threads and chance from: the kernel, or in a simulation its scheduler.

use std::io;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// Returns the time of `CLOCK_BOOTTIME`.
pub(super) fn since_boot() -> Duration {
    #[cfg(test)]
    if let Some(now) = super::simulated_time::now() {
        return now;
    }
    clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has had CLOCK_BOOTTIME since 2.6.39").into()
}

/// Sleeps for this time.
pub(crate) fn sleep(span: Duration) {
    #[cfg(test)]
    if super::simulated_time::now().is_some() {
        return super::simulated_time::sleep(span);
    }
    std::thread::sleep(span);
}

/// Starts a thread that leaves all signals to the current one.
pub(super) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    #[cfg(test)]
    if super::simulated_time::now().is_some() {
        super::simulated_time::spawn(work);
        return Ok(());
    }
    super::signal::spawn(name, work)
}

/// Returns the next result of the threads that the current one has started, or `None` if there is none within `span`.
pub(super) fn receive<T>(results: &Receiver<T>, span: Duration) -> Option<T> {
    #[cfg(test)]
    if super::simulated_time::now().is_some() {
        return results.try_recv().ok().or_else(|| {
            super::simulated_time::await_child(span);
            results.try_recv().ok()
        });
    }
    results.recv_timeout(span).ok()
}

/// Fills `bytes` with random values.
pub(crate) fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    #[cfg(test)]
    if super::simulated_time::now().is_some() {
        bytes.fill_with(|| super::simulated_time::random().to_le_bytes()[0]);
        return Ok(());
    }
    getrandom::fill(bytes).map_err(io::Error::other)
}
