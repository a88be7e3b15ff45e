//! A server that is slow, throttles, or has no connection left, each for a while.

use std::time::Duration;

use super::client::TTL;
use super::{FAULTS_END, pick, up_to};
use crate::os::clock::BootInstant;

/// What the server does besides its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Weather {
    Calm,
    /// Each write takes this long.
    Slow(Duration),
    /// Each write takes effect after the first time, and its answer comes after the second.
    Lagging(Duration, Duration),
    /// Each new connection waits this long for its turn.
    Queue(Duration),
    /// It refuses each request, perhaps with this `Retry-After`.
    Throttled(Option<Duration>),
    /// It refuses new connections.
    Full,
}

/// The weather until the faults end, each with its end. The default is always calm.
#[derive(Default)]
pub(super) struct Forecast(pub(super) Vec<(BootInstant, Weather)>);

impl Forecast {
    /// Returns weather that no holder should notice: a renewal takes at most a fifth of its ttl, or can wait.
    pub(super) fn random() -> Self {
        let (mut spells, mut end) = (Vec::new(), BootInstant::now());
        while end < FAULTS_END {
            end = end.after(TTL + up_to(TTL));
            spells.push((end, Weather::Calm));
            let (weather, longest) = pick(&[
                (Weather::Slow(up_to(TTL / 5)), TTL * 3),
                (Weather::Slow(TTL / 5), TTL * 3),
                (Weather::Throttled(None), TTL / 3),
                (Weather::Throttled(Some(up_to(TTL / 6))), TTL / 5),
                (Weather::Full, TTL * 3),
            ]);
            end = end.after(up_to(longest));
            spells.push((end, weather));
        }
        Self(spells)
    }

    pub(super) fn now(&self) -> Weather {
        self.0.iter().find(|(end, _)| !end.left().is_zero()).map_or(Weather::Calm, |(_, weather)| *weather)
    }
}
