//! The end of a lease as its owner wrote it down, beside the liveness key.

use std::time::Duration;

use super::address::END_SUFFIX;
use super::wire::api::{self, Operation};
use crate::model::Timestamp;

/// The end of a level's lease, as its owner wrote it down at the grant or the last renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaseEnd {
    /// The end, by the clock of the owner's host.
    pub(super) until: Timestamp,
    /// The duration of the lease.
    span: Duration,
}

impl LeaseEnd {
    pub(super) fn after(now: Timestamp, span: Duration) -> Self {
        Self { until: now.after(span), span }
    }

    /// Returns the operation that stores this end beside the liveness key `name`.
    pub(super) fn put(self, name: &str) -> Operation {
        let text = format!("{} {}", self.until.micros(), self.span.as_micros());
        api::put(&format!("{name}{END_SUFFIX}"), text.as_bytes(), None)
    }

    /// Parses a stored end. Malformed text counts as an end in the past.
    pub(super) fn decode(text: &str) -> Self {
        let numbers = text.split_once(' ').and_then(|(until, span)| Some((until.parse().ok()?, span.parse().ok()?)));
        let (until, span) = numbers.unwrap_or_default();
        Self { until: Timestamp::from_micros(until), span: Duration::from_micros(span) }
    }

    /// Returns the time until the end. An end that is further away than twice its duration comes from a clock that
    /// disagrees, and is ignored.
    pub(super) fn left(self, now: Timestamp) -> Option<Duration> {
        let is_in_future = self.until > now && self.until <= now.after(self.span).after(self.span);
        is_in_future.then(|| self.until.since(now))
    }
}
