//! Starts threads that leave all signals to the main thread.

use std::{io, thread};

use nix::sys::signal::{SigSet, SigmaskHow};

/// Runs `operation` with all signals blocked.
///
/// Threads that it starts keep them blocked, so the current thread handles all signals.
///
/// # Errors
/// The error of `operation` or of a failed system call.
pub(crate) fn with_signals_blocked<T>(operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let previous_mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let result = operation();
    previous_mask.thread_set_mask()?;
    result
}

/// Starts a thread that leaves all signals to the current one.
pub(crate) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    with_signals_blocked(|| thread::Builder::new().name(name.into()).spawn(work)).map(drop)
}
