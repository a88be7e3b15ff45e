//! Where [`clock`](super::clock) gets time and chance from: the kernel, or in a simulation its scheduler.

use std::io;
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

/// Fills `bytes` with random values.
pub(crate) fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    #[cfg(test)]
    if super::simulated_time::now().is_some() {
        bytes.fill_with(|| super::simulated_time::random().to_le_bytes()[0]);
        return Ok(());
    }
    getrandom::fill(bytes).map_err(io::Error::other)
}
