//! A timer for deadlines, which `poll` can wait for. It also runs while the machine sleeps.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use crate::os::clock::BootInstant;

/// How often a loop looks at the clock after its timer or `poll` has failed.
///
/// This is less than the smallest margin before a deadline.
pub(crate) const TICK: Duration = Duration::from_millis(10);

/// A file descriptor that is readable from a point in time on, until it is set again.
pub(crate) struct Timer(TimerFd);

impl Timer {
    pub(crate) fn new() -> nix::Result<Self> {
        TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK).map(Self)
    }

    /// Makes the timer expire at this time, or never.
    pub(crate) fn set(&self, at: Option<BootInstant>) -> nix::Result<()> {
        let Some(at) = at else { return self.0.unset() };
        // Zero would disarm the timer.
        let at = TimeSpec::from(at.as_duration().max(Duration::from_nanos(1)));
        self.0.set(Expiration::OneShot(at), TimerSetTimeFlags::TFD_TIMER_ABSTIME)
    }
}

impl AsFd for Timer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
