//! Where [`clock`](super::clock) gets time and chance from: the kernel, or in a simulation its scheduler.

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

/// Returns a random byte, or the highest one if the system provides none.
pub(super) fn random_byte() -> u8 {
    #[cfg(test)]
    if super::simulated_time::now().is_some() {
        return super::simulated_time::random().to_le_bytes()[0];
    }
    let mut byte = [u8::MAX];
    let _ = getrandom::fill(&mut byte);
    byte[0]
}
