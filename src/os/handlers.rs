//! Receives signals for the event loop.

use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nix::sys::signal::SigSet;
use nix::sys::signal::Signal::{self, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2, SIGWINCH};
use signal_hook::flag;
use signal_hook::iterator::backend::SignalDelivery;
use signal_hook::iterator::exfiltrator::SignalOnly;

use super::forced_exit::{self, END_REQUESTS};
use super::signal::with_signals_blocked;
use super::sys;

/// The signals that dlock handles, besides SIGINT.
const FORWARDED: [Signal; 8] = [SIGTERM, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGWINCH, SIGCONT, SIGTSTP];

/// The signals that do not end dlock while it waits for the key.
pub(crate) const NON_TERMINATING: [Signal; 3] = [SIGWINCH, SIGCONT, SIGTSTP];

/// The signals that end dlock while it waits for the key, but do not ask a running command to end.
const USER_DEFINED: [Signal; 2] = [SIGUSR1, SIGUSR2];

/// The last signal that ends dlock unless its command runs.
///
/// The signal handler sets it immediately, while the event arrives later. The main thread can therefore check for signals
/// that have just arrived.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingSignal {
    end_request: Arc<AtomicUsize>,
    user_defined: Arc<AtomicUsize>,
}

impl PendingSignal {
    /// Returns the signal, or `None` if there was none. A request to end takes precedence over SIGUSR1 and SIGUSR2.
    #[must_use]
    pub(crate) fn signal(&self) -> Option<Signal> {
        load(&self.end_request).or_else(|| load(&self.user_defined))
    }

    /// Returns whether a signal has arrived that asks a command to end: SIGTERM, SIGINT, SIGQUIT or SIGHUP.
    pub(crate) fn asks_for_end(&self) -> bool {
        load(&self.end_request).is_some()
    }
}

fn load(number: &AtomicUsize) -> Option<Signal> {
    i32::try_from(number.load(Ordering::SeqCst)).ok().and_then(|number| Signal::try_from(number).ok())
}

/// The signals that have arrived.
///
/// dlock handles signals until it ends. So the handlers are never removed, which would take a while.
#[derive(Debug)]
pub(crate) struct SignalReader(ManuallyDrop<SignalDelivery<UnixStream, SignalOnly>>);

impl SignalReader {
    fn new(signals: impl Iterator<Item = Signal>) -> io::Result<Self> {
        let (read, write) = UnixStream::pair()?;
        let numbers = signals.map(|signal| signal as i32);
        Ok(Self(ManuallyDrop::new(SignalDelivery::with_pipe(read, write, SignalOnly, numbers)?)))
    }

    /// Returns the signals that have arrived since the last call.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = Signal> + use<> {
        self.0.pending().filter_map(|number| Signal::try_from(number).ok())
    }
}

impl AsFd for SignalReader {
    /// Returns a file descriptor that is readable when a signal has arrived.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.get_read().as_fd()
    }
}

/// Receives every signal. With `on_interrupt`, a thread calls that for SIGINT. All others can be read.
///
/// Signals that were ignored when dlock started stay ignored, also in the command. `nohup` and background jobs of
/// scripts rely on that.
///
/// # Errors
/// If a signal handler cannot be installed.
pub(crate) fn listen(on_interrupt: Option<Box<dyn Fn() + Send>>) -> io::Result<(PendingSignal, SignalReader)> {
    with_signals_blocked(|| try_listen(on_interrupt))
}

/// Receives just these signals, also those that were ignored when dlock started.
pub(crate) fn receive(signals: &[Signal]) -> io::Result<SignalReader> {
    with_signals_blocked(|| {
        forced_exit::hand_over_signals();
        SignalReader::new(signals.iter().copied())
    })
}

/// Runs `operation`, and lets INT, TERM and HUP take effect only after it. It gets a function that tells whether one has come.
///
/// That has no effect if another thread takes these signals.
#[cfg(feature = "kubernetes")]
pub(crate) fn with_end_deferred<T>(operation: impl FnOnce(&dyn Fn() -> bool) -> T) -> io::Result<T> {
    use super::process::SignalMask;
    use super::sys::read_proc;
    let previous_mask = SigSet::thread_get_mask()?;
    let ends = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP].into_iter();
    let deferred: SigSet = ends.filter(|end| !previous_mask.contains(*end) && !sys::is_ignored(*end)).collect();
    deferred.thread_block()?;
    let result = operation(&|| {
        let pending = SignalMask::parse(&read_proc("self/status").unwrap_or_default(), "ShdPnd");
        deferred.iter().any(|end| pending.contains(end))
    });
    previous_mask.thread_set_mask()?;
    Ok(result)
}

fn try_listen(on_interrupt: Option<Box<dyn Fn() + Send>>) -> io::Result<(PendingSignal, SignalReader)> {
    forced_exit::hand_over_signals();
    let handled: SigSet = FORWARDED.into_iter().chain([SIGINT]).filter(|signal| !sys::is_ignored(*signal)).collect();
    let is_handled = |signal: &Signal| handled.contains(*signal);
    let readable = FORWARDED.into_iter().chain(on_interrupt.is_none().then_some(SIGINT));
    if let Some(on_interrupt) = on_interrupt.filter(|_| is_handled(&SIGINT)) {
        // The feature `termination` of ctrlc is off, so its handler is only called for SIGINT.
        ctrlc::try_set_handler(on_interrupt).map_err(io::Error::other)?;
    }
    let reader = SignalReader::new(readable.filter(is_handled))?;
    // Install these handlers last, so that every signal that they note is also sent as an event.
    let pending = PendingSignal::default();
    for signal in USER_DEFINED.into_iter().filter(is_handled) {
        flag::register_usize(signal as i32, Arc::clone(&pending.user_defined), signal as usize)?;
    }
    for signal in END_REQUESTS.into_iter().filter(is_handled) {
        let last = Arc::clone(&pending.end_request);
        forced_exit::register(signal, move || last.store(signal as usize, Ordering::SeqCst))?;
    }
    Ok((pending, reader))
}
