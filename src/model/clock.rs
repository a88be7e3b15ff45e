//! Points in time, by the clock of a store and by that of this host.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A point in time by the clock of a store, in microseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(u64);

impl Timestamp {
    /// Creates the timestamp `micros` microseconds after the Unix epoch.
    #[must_use]
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    /// Returns the microseconds since the Unix epoch.
    #[must_use]
    pub const fn micros(self) -> u64 {
        self.0
    }

    /// Returns the time `span` later, or the latest possible time instead of an overflow.
    #[must_use]
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)))
    }

    /// Returns the time `span` earlier, but not before the epoch.
    pub(crate) fn before(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)))
    }

    /// Returns the first possible time after this one.
    pub(crate) const fn just_after(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the last possible time before this one.
    pub(crate) const fn just_before(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Returns the time between this timestamp and `other`, whichever is earlier.
    pub(crate) const fn distance(self, other: Self) -> Duration {
        Duration::from_micros(self.0.abs_diff(other.0))
    }

    /// Converts the timestamp to a clock that is `ahead` microseconds ahead.
    #[must_use]
    pub const fn moved(self, ahead: i64) -> Self {
        Self(self.0.saturating_add_signed(ahead))
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// A moment by the clock of this host. That clock may differ from the store's, whose moments are [`Timestamp`]s.
///
/// A scheduled time is a [`Timestamp`], too. Each clock reaches it by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct HostTime(Timestamp);

impl HostTime {
    /// Returns the moment at which the clock of this host shows `time`.
    pub(crate) const fn showing(time: Timestamp) -> Self {
        Self(time)
    }

    /// Returns what the clock shows, for a comparison with scheduled times.
    pub(crate) const fn reading(self) -> Timestamp {
        self.0
    }

    /// Returns whether a scheduled `time` has come for this host.
    pub(crate) fn has_reached(self, time: Timestamp) -> bool {
        time <= self.0
    }

    pub(crate) fn after(self, span: Duration) -> Self {
        Self(self.0.after(span))
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        self.0.since(earlier.0)
    }

    pub(crate) const fn distance(self, other: Self) -> Duration {
        self.0.distance(other.0)
    }

    /// Returns the start of the first minute after this moment.
    pub(crate) fn next_minute(self) -> Self {
        self.next_step(Duration::from_secs(60), Duration::ZERO)
    }

    /// Returns the first moment after this one that is `offset` past a multiple of `step`.
    pub(crate) fn next_step(self, step: Duration, offset: Duration) -> Self {
        let step = Timestamp::default().after(step).micros();
        let steps = self.0.before(offset).micros() / step + 1;
        Self(Timestamp::from_micros(steps.saturating_mul(step)).after(offset))
    }
}

/// A number that identifies a level or a waiter of a key.
///
/// Tickets rise and are never used twice, so a store can assign a liveness signal to a ticket.
pub type Ticket = u64;

/// The purpose of a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// The owner waits for the key.
    Waiting,
    /// The owner holds the key.
    Holding,
}

/// The clock of a store, and what the store knows about the liveness of holders and waiters.
pub trait Clock {
    /// Returns the current time of the store.
    fn now(&self) -> Timestamp;

    /// Returns whether the store sees that the owner of this ticket is alive.
    ///
    /// This is only called for levels and waiters that do not expire by time.
    fn attends(&self, ticket: Ticket, role: Role) -> bool;

    /// Returns the last time at which the store knows the holders to have been alive, or `None` if it keeps no such time.
    fn last_sign_of_life(&self) -> Option<Timestamp> {
        None
    }
}

/// A clock that stands still, for stores in which everything expires by time.
impl Clock for Timestamp {
    fn now(&self) -> Timestamp {
        *self
    }

    fn attends(&self, _: Ticket, _: Role) -> bool {
        false
    }
}
