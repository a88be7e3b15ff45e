//! Local time and deadlines.
//!
//! They use `CLOCK_BOOTTIME`, which also runs while the machine sleeps, because leases expire in their store during
//! that time.

use std::os::fd::OwnedFd;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::stat::futimens;
use nix::sys::time::TimeSpec;
use serde::{Deserialize, Serialize};

use super::sys::read_proc;
use super::time_source::since_boot;
pub(crate) use super::time_source::{fill_random, sleep};

/// A point in time of `CLOCK_BOOTTIME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BootInstant(Duration);

/// The safety margin for clocks that differ in speed: each deadline is earlier by 1/`DRIFT` of the TTL.
const DRIFT: u32 = 100;

/// Returns the time since the Unix epoch by the wall clock of this host, which may be wrong.
pub(crate) fn wall_clock() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns by how many microseconds `CLOCK_BOOTTIME` of this process is ahead of that of the machine; see `time_namespaces(7)`.
pub(crate) fn namespace_offset() -> i64 {
    // A kernel without time namespaces has no such file.
    static OFFSET: LazyLock<Option<i64>> = LazyLock::new(|| parse_offset(&read_proc("self/timens_offsets")?));
    OFFSET.unwrap_or(0)
}

/// Parses the line `boottime SECONDS NANOSECONDS`. Only the seconds can be negative.
fn parse_offset(offsets: &str) -> Option<i64> {
    let mut numbers = offsets.lines().find_map(|line| line.strip_prefix("boottime"))?.split_ascii_whitespace();
    let seconds: i64 = numbers.next()?.parse().ok()?;
    let nanos: i64 = numbers.next()?.parse().ok()?;
    Some(seconds * 1_000_000 + nanos / 1000)
}

/// Sets the time stamp of a file to the present. Ignores errors, so the caller must be able to do without it.
pub(crate) fn stamp(file: &OwnedFd) {
    let _ = futimens(file, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_NOW);
}

/// Returns the least that another clock has measured while this one has measured `span`.
pub(crate) fn least_elsewhere(span: Duration) -> Duration {
    span.saturating_sub(span / DRIFT)
}

/// The local time after which a lease must no longer be relied on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(BootInstant);

/// Returns a random duration up to `span`, or `span` itself if the system provides no random bytes.
///
/// Retries use it as jitter, so that clients that collided do not collide again.
#[must_use]
pub fn jitter(span: Duration) -> Duration {
    let mut byte = [u8::MAX];
    let _ = fill_random(&mut byte);
    span * u32::from(byte[0]) / u32::from(u8::MAX)
}

impl BootInstant {
    /// Returns the current time.
    ///
    /// # Panics
    /// If the kernel does not have `CLOCK_BOOTTIME`. The Rust standard library does not support such old kernels.
    #[must_use]
    pub fn now() -> Self {
        Self(since_boot())
    }

    /// Creates the time `span` after boot.
    pub(crate) const fn since_boot(span: Duration) -> Self {
        Self(span)
    }

    /// Returns the time since boot.
    #[must_use]
    pub const fn as_duration(self) -> Duration {
        self.0
    }

    /// Returns the time `span` later.
    #[must_use]
    pub const fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span))
    }

    /// Returns the earliest time at which another clock can have measured `span` since this time.
    pub(crate) fn after_elsewhere(self, span: Duration) -> Self {
        self.after(least_elsewhere(span))
    }

    /// Returns the time `span` earlier.
    #[must_use]
    pub const fn before(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(span))
    }

    /// Returns the duration since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the duration from now until this time, or zero if it has passed.
    #[must_use]
    pub fn left(self) -> Duration {
        self.since(Self::now())
    }
}

impl Deadline {
    /// The rounding error of Redis, which keeps time in milliseconds.
    pub const GRAIN: Duration = Duration::from_millis(2);

    /// Returns the deadline of a lease with this `ttl`. `asked` is the time *before* the request was sent.
    ///
    /// The TTL cannot be counted from the reply, because the reply may have been on its way for any part of it.
    #[must_use]
    pub fn of_lease(asked: BootInstant, ttl: Duration) -> Self {
        Self(asked.after(least_elsewhere(ttl).saturating_sub(Self::GRAIN)))
    }

    /// Returns the time from which the `ttl` of this deadline counts.
    pub(crate) fn asked(self, ttl: Duration) -> BootInstant {
        self.0.before(least_elsewhere(ttl).saturating_sub(Self::GRAIN))
    }

    /// Returns the deadline as a point in time.
    #[must_use]
    pub const fn moment(self) -> BootInstant {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::{BootInstant, Deadline, parse_offset};
    use std::time::Duration;

    #[test]
    fn a_deadline_counts_from_the_request_and_has_a_margin_for_clock_drift() {
        let asked = BootInstant::since_boot(Duration::from_secs(100));
        let at = Deadline::of_lease(asked, Duration::from_secs(30)).moment();
        assert_eq!(at.since(asked), Duration::from_millis(30_000 - 300 - 2));
        assert_eq!(Deadline::of_lease(asked, Duration::from_millis(1)).moment(), asked);
        assert_eq!(asked.since(at), Duration::ZERO, "a span never goes backwards");
    }

    #[test]
    fn the_fraction_of_a_negative_offset_counts_forwards() {
        assert_eq!(
            parse_offset("monotonic           7         0\nboottime           -2 500000000\n"),
            Some(-1_500_000)
        );
    }

    #[test]
    fn the_current_time_is_the_uptime() {
        // The clock is read first, so that a delay between the two readings does not count.
        let now = BootInstant::now();
        let text = std::fs::read_to_string("/proc/uptime").expect("Linux has /proc/uptime, which counts BOOTTIME");
        let uptime: f64 = text.split(' ').next().and_then(|first| first.parse().ok()).expect("it begins with seconds");
        let apart = now.since(BootInstant::since_boot(Duration::from_secs_f64(uptime)));
        assert!(apart < Duration::from_secs(5), "{apart:?}");
    }
}
