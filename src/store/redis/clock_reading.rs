//! Readings of servers' clocks, and the differences between them.

use std::time::Duration;

use crate::model::Timestamp;
use crate::os::clock::BootInstant;

/// Only a larger difference between two clocks is reported.
const MAX_DIFFERENCE: Duration = Duration::from_secs(1);

/// A reading of a server's clock.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct ClockReading {
    /// The server's clock minus the time since this machine was started, in microseconds.
    ahead: i128,
    /// The maximum error due to the network.
    error: Duration,
}

impl ClockReading {
    /// Creates a reading from the `time` that a server sent. The request was sent at `asked`, and the reply has just arrived.
    pub(in crate::store) fn new(asked: BootInstant, time: Timestamp) -> Self {
        let error = BootInstant::now().since(asked) / 2;
        let local = asked.after(error).as_duration().as_micros();
        let signed = |micros: u128| i128::try_from(micros).unwrap_or(i128::MAX);
        Self { ahead: signed(time.micros().into()).saturating_sub(signed(local)), error }
    }

    /// Returns a number that is larger for a clock that is further ahead.
    pub(in crate::store) fn rank(self) -> i128 {
        self.ahead
    }

    /// Returns how far this clock is ahead of `other`, and whether it is behind instead.
    ///
    /// Returns `None` if the difference is small, or if the network may explain it.
    pub(in crate::store) fn difference(self, other: Self) -> Option<(Duration, bool)> {
        let ahead = self.ahead.saturating_sub(other.ahead);
        let distance = Duration::from_micros(u64::try_from(ahead.unsigned_abs()).unwrap_or(u64::MAX));
        let is_large = distance.saturating_sub(self.error + other.error) > MAX_DIFFERENCE;
        is_large.then(|| (Duration::from_secs((distance + Duration::from_millis(500)).as_secs()), ahead < 0))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::ClockReading;

    #[test]
    fn a_difference_is_reported_unless_the_network_explains_it() {
        let reading = |ahead, error| ClockReading { ahead, error: Duration::from_millis(error) };
        let seconds = |seconds, is_behind| Some((Duration::from_secs(seconds), is_behind));
        assert_eq!(reading(2_500_000, 100).difference(reading(0, 100)), seconds(3, false));
        assert_eq!(reading(0, 0).difference(reading(90_000_000, 0)), seconds(90, true));
        assert_eq!(reading(1_000_000, 0).difference(reading(0, 0)), None);
        assert_eq!(reading(-2_500_000, 800).difference(reading(0, 800)), None);
    }
}
