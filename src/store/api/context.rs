//! The context of a call to a store: its time limits, on whose behalf it is made, and the other tries of its request.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::model::{Key, LevelId, Timestamp};
use crate::os::clock::BootInstant;
use crate::os::mutex::lock;

/// The context of a call to a [`Store`](super::store::Store). By default, a call has the timeout of the store.
///
/// A local directory answers at once, and ignores the context.
#[derive(Clone, Copy, Default)]
pub struct Cx<'a> {
    /// How long an operation may take, in place of the timeout of the store.
    pub(crate) timeout: Option<Duration>,
    /// When all operations have to end. One step of a wait may make several of them.
    pub(crate) deadline: Option<BootInstant>,
    /// The level on whose behalf the call is made.
    ///
    /// Such a call may go to a later host of an SQL store that has this level. A request for a key must not do that.
    pub(crate) own_level: Option<(&'a Key, LevelId)>,
    /// What the call shares with the other tries of a holder's request.
    pub(crate) hedges: Option<&'a Hedges>,
    /// Whether the call is a short hedge, whose write may take the overtime.
    pub(crate) is_short_hedge: bool,
}

impl Cx<'_> {
    /// Returns the context of an operation that may take this long.
    #[must_use]
    pub fn within(timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..Self::default() }
    }

    /// Returns the context of operations that have the timeout of the store, but end by `deadline`.
    pub(crate) fn by(deadline: Option<BootInstant>) -> Self {
        Self { deadline, ..Self::default() }
    }

    /// Returns the context of operations that may take until `end`.
    pub(in crate::store) fn until(end: BootInstant) -> Self {
        Self::default().with_end(end)
    }

    /// Replaces the timeout.
    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Replaces both time limits by this `end`.
    pub(in crate::store) fn with_end(self, end: BootInstant) -> Self {
        Self { timeout: Some(Duration::MAX), deadline: Some(end), ..self }
    }

    /// Uses the `usual` timeout of a store, unless the caller has set one.
    pub(in crate::store) fn or_timeout(self, usual: Duration) -> Self {
        self.with_timeout(self.timeout.unwrap_or(usual))
    }

    /// Returns the context for the rest of an operation that `began` earlier.
    pub(crate) fn rest_since(self, began: BootInstant) -> Self {
        Self { timeout: self.timeout.map(|timeout| timeout.saturating_sub(BootInstant::now().since(began))), ..self }
    }

    /// Returns the part of `span` that lies before the deadline.
    pub(in crate::store) fn shorten(self, span: Duration) -> Duration {
        self.deadline.map_or(span, |deadline| span.min(deadline.left()))
    }

    /// Returns how long an operation may take if it begins now.
    pub(in crate::store) fn time_left(self) -> Duration {
        self.shorten(self.timeout.unwrap_or(Duration::MAX))
    }

    /// Returns the end of an operation that begins now.
    pub(in crate::store) fn end(self) -> BootInstant {
        let end = BootInstant::now().after(self.timeout.unwrap_or(Duration::MAX));
        self.deadline.map_or(end, |deadline| end.min(deadline))
    }

    /// Returns whether the caller no longer needs the result, because another try was faster or the time is over.
    pub(in crate::store) fn is_abandoned(self) -> bool {
        self.hedges.is_some_and(|hedges| hedges.is_over.load(Ordering::Relaxed))
    }

    /// Returns how long this call waits for a write that it sends now. That is `until`, unless it gets the overtime.
    ///
    /// A slow server executes a write also if its client has given up. The first write wins and defeats all later ones, so
    /// the client has to wait for the answer to that one. So one short hedge at a time gets more time.
    pub(in crate::store) fn extend(self, until: BootInstant) -> BootInstant {
        let Some(hedges) = self.hedges.filter(|_| self.is_short_hedge) else { return until };
        let mut taken_until = lock(&hedges.overtime_until);
        let now = BootInstant::now();
        if taken_until.is_some_and(|end| now < end) {
            return until;
        }
        until.max(*taken_until.insert(now.after(hedges.overtime)))
    }
}

/// What the tries of one request share. They run side by side, each in a thread.
pub(crate) struct Hedges {
    is_over: AtomicBool,
    /// The time that the write of a short hedge may take.
    overtime: Duration,
    /// Until when a write has that time.
    overtime_until: Mutex<Option<BootInstant>>,
    /// The writes that the tries have sent, or `None` if the request is no heartbeat.
    renewals: Option<Mutex<Vec<SentRenewal>>>,
}

struct SentRenewal {
    /// The new end of the lease in the store.
    end: Timestamp,
    counts_from: BootInstant,
}

impl Hedges {
    pub(crate) fn new(overtime: Duration, is_heartbeat: bool) -> Self {
        Self {
            is_over: AtomicBool::new(false),
            overtime,
            overtime_until: Mutex::default(),
            renewals: is_heartbeat.then(Mutex::default),
        }
    }

    /// Tells the tries that still run that their results are not needed.
    pub(crate) fn abandon(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    /// Notes that a try is about to write this `end` of its lease, whose ttl counts from the given time.
    pub(in crate::store) fn note_renewal(&self, end: Timestamp, counts_from: BootInstant) {
        if let Some(renewals) = &self.renewals {
            lock(renewals).push(SentRenewal { end, counts_from });
        }
    }

    /// Returns the time from which the ttl counts, if a try of this heartbeat has written this `end` of the lease.
    pub(in crate::store) fn renewal_with(&self, end: Timestamp) -> Option<BootInstant> {
        lock(self.renewals.as_ref()?).iter().find(|sent| sent.end == end).map(|sent| sent.counts_from)
    }
}
