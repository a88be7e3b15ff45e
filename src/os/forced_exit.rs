//! Ends dlock within a second of a signal, also if it is blocked in a request, or is process 1 of a container.
//!
//! dlock usually ends by itself before that. The timer only applies while no command runs and no script relies on a lease.
#![expect(unsafe_code, reason = "signal handlers have no safe interface; each block says why it is sound")]

use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::time::Duration;
use std::{io, ptr};

use nix::libc;
use nix::sys::signal::Signal::{self, SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use nix::unistd::getpid;

use super::clock::BootInstant;
use super::sys;

/// The signals that ask a process to end.
pub(crate) const END_REQUESTS: [Signal; 4] = [SIGTERM, SIGINT, SIGHUP, SIGQUIT];

/// The time from such a signal to the forced exit, in microseconds.
const DELAY: i32 = 950_000;

/// The part of that time which dlock may spend on requests.
const REQUEST_TIME: Duration = Duration::from_millis(850);

const DISARMED: i32 = 0;
const ARMED: i32 = -1;
const ARMED_FOR_SECOND: i32 = -2;

/// [`DISARMED`], [`ARMED`], [`ARMED_FOR_SECOND`], or the number of the signal that has started the timer.
static STATE: AtomicI32 = AtomicI32::new(DISARMED);

/// When the last signal has started the timer, in milliseconds since boot.
static STARTED: AtomicU64 = AtomicU64::new(0);

/// Lets the next request to end start the timer.
pub(crate) fn arm() {
    STATE.store(ARMED, Ordering::SeqCst);
}

/// Lets the request after the next one start the timer.
pub(crate) fn arm_for_second() {
    STATE.store(ARMED_FOR_SECOND, Ordering::SeqCst);
}

/// Leaves it to dlock how to react to signals, also to those that have arrived.
pub(crate) fn disarm() {
    STATE.store(DISARMED, Ordering::SeqCst);
}

/// Returns how long dlock may still use the store.
pub(crate) fn time_left() -> Duration {
    if STATE.load(Ordering::SeqCst) <= DISARMED {
        return Duration::MAX;
    }
    BootInstant::since_boot(Duration::from_millis(STARTED.load(Ordering::SeqCst))).after(REQUEST_TIME).left()
}

/// Adds a handler for a request to end, which calls `note` and starts the timer. `note` may only store an atomic value.
pub(super) fn register(signal: Signal, note: impl Fn() + Send + Sync + 'static) -> io::Result<()> {
    let handler = move || {
        note();
        if STATE.compare_exchange(ARMED, signal as i32, Ordering::SeqCst, Ordering::SeqCst).is_ok() {
            let now = BootInstant::now().as_duration().as_millis();
            STARTED.store(now.try_into().unwrap_or(u64::MAX), Ordering::SeqCst);
            start_timer();
        }
        let _ = STATE.compare_exchange(ARMED_FOR_SECOND, ARMED, Ordering::SeqCst, Ordering::SeqCst);
    };
    // SAFETY: the handler only uses atomic values and plain system calls.
    unsafe { signal_hook::low_level::register(signal as i32, handler) }.map(drop)
}

fn start_timer() {
    extern "C" fn on_alarm(_: libc::c_int) {
        if let signal @ 1.. = STATE.load(Ordering::SeqCst) {
            sys::die_of(signal);
            exit_as_killed(signal);
        }
    }
    let never = libc::timeval { tv_sec: 0, tv_usec: 0 };
    let timer = libc::itimerval { it_interval: never, it_value: libc::timeval { tv_usec: DELAY.into(), ..never } };
    set_handler(libc::SIGALRM, on_alarm);
    // SAFETY: `timer` is valid, and the old value is not wanted.
    unsafe { libc::setitimer(libc::ITIMER_REAL, &raw const timer, ptr::null_mut()) };
}

/// Lets a request to end take effect in process 1, for which the kernel has no default action.
pub(crate) fn end_process_1_on_request() {
    for signal in signals_of_process_1() {
        set_handler(signal as i32, exit_as_killed);
    }
}

/// Undoes [`end_process_1_on_request`], because the caller handles these signals.
pub(super) fn hand_over_signals() {
    signals_of_process_1().for_each(|signal| sys::restore_default(signal as i32));
}

fn signals_of_process_1() -> impl Iterator<Item = Signal> {
    let is_first = getpid().as_raw() == 1;
    END_REQUESTS.into_iter().filter(move |signal| is_first && !sys::is_ignored(*signal))
}

fn set_handler(signal: libc::c_int, handler: extern "C" fn(libc::c_int)) {
    // SAFETY: both handlers of this module only use atomic values and plain system calls.
    unsafe { libc::signal(signal, handler as libc::sighandler_t) };
}

/// Exits with the code that a shell shows for a process that this signal has killed.
extern "C" fn exit_as_killed(signal: libc::c_int) {
    // SAFETY: this only ends the process.
    unsafe { libc::_exit(128 + signal) }
}
