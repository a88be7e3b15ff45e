//! The queue of a key: where a waiter stands, and when it may take the key.

use std::time::Duration;

use super::fields::Unknown;
use super::{AcquireRequest, Decision, Holder, Mode, Record, Terms, Timestamp, Waiter};

/// The time that a waiter has to take the key when it is its turn. Afterwards it is removed from the queue.
///
/// This is longer than a loaded machine needs to wake a process. It is short enough that users do not mistake a frozen
/// waiter for a holder.
pub const OFFER: Duration = Duration::from_secs(1);

/// The maximum number of waiters that are offered the key at once.
///
/// If a large crowd of readers were offered the key, some could not take it within [`OFFER`] and would lose their
/// places.
pub const OFFERS: usize = 16;

/// How long a liveness signal of a waiter is valid in stores that expire waiters by time.
///
/// This is 1.5 times the interval between two signals. The interval is long enough that many waiters do not burden a
/// server.
pub const WAITER_TTL: Duration = Duration::from_secs(24);

impl Record {
    /// Moves all waiters that ignore pauses to the head of the queue, if these terms ignore a pause that is in force.
    ///
    /// They move together, so that their order does not depend on which of them repeats its request first.
    pub(super) fn pass_pause(&mut self, terms: &Terms) {
        if terms.ignore_pause && self.pauses().next().is_some() {
            self.queue.sort_by_cached_key(|waiter| waiter.terms().rank_in_pause());
        }
    }

    /// Returns the place in the queue to which these terms entitle a new request, or `None` if it has to go to the end.
    pub(super) fn place_ahead(&self, terms: &Terms) -> Option<usize> {
        if terms.replace {
            return Some(if terms.ignore_pause { 0 } else { self.passing() });
        }
        let others = || self.queue.iter().map(Waiter::terms);
        if terms.ignore_pause && self.pauses().next().is_some() {
            return Some(others().take_while(|other| other.rank_in_pause() <= terms.rank_in_pause()).count());
        }
        terms.first.then(|| others().rposition(|other| other.first).map_or(0, |last| last + 1).max(self.passing()))
    }

    /// Returns the number of waiters at the head of the queue that pass a pause.
    fn passing(&self) -> usize {
        let is_paused = self.pauses().next().is_some();
        self.queue.iter().take_while(|waiter| is_paused && waiter.terms().ignore_pause).count()
    }

    /// Adds a request to the queue, at `place` or at the end. If it is there already, this sets its expiry.
    pub(super) fn enqueue(
        &mut self,
        now: Timestamp,
        request: &AcquireRequest,
        place: Option<usize>,
        until: Option<Timestamp>,
    ) -> Decision {
        if self.position(request).is_none() {
            let waiter = Waiter {
                lease: request.lease,
                mode: request.mode,
                ticket: self.next_ticket(),
                asked_at: now,
                until,
                offered_at: None,
                info: request.info.clone().into(),
                reads_offer: false,
                unknown: Unknown::new(),
            };
            self.queue.insert(place.unwrap_or(self.queue.len()), waiter);
            self.dismiss_superseded(request.terms());
        }
        let position = self.position(request).unwrap_or_default();
        self.queue[position].until = until;
        Decision::Queued { place: position, kept: Some(self.kept_leases()) }
    }

    /// Returns the number of waiters ahead of a request, if it is in the queue.
    pub(super) fn position(&self, request: &AcquireRequest) -> Option<usize> {
        self.queue.iter().position(|waiter| waiter.lease == request.lease)
    }

    /// Adds a waiter that has queued elsewhere to the end of the queue, unless a user has removed it.
    ///
    /// Waiters with terms never queue elsewhere. So it goes ahead of those that came later, and have no right to pass it.
    pub(crate) fn append_waiter(&mut self, waiter: Waiter) {
        if self.removal(waiter.lease).is_some() {
            return;
        }
        let stays_behind =
            |other: &&Waiter| other.has_terms() && other.asked_at > waiter.asked_at && !other.terms().first;
        let place = self.queue.len() - self.queue.iter().rev().take_while(stays_behind).count();
        let ticket = self.next_ticket();
        self.queue.insert(place.max(self.passing()), Waiter { ticket, ..waiter });
    }

    /// Returns the waiters that could as well be kept elsewhere.
    #[cfg(feature = "remote")]
    pub(crate) fn plain_waiters(&self) -> impl DoubleEndedIterator<Item = &Waiter> {
        self.queue.iter().filter(|waiter| !waiter.has_terms())
    }

    /// Returns whether a new holder is compatible with all holders and with the first `ahead` waiters.
    ///
    /// Waiters count like holders, so that later requests do not overtake them and a writer does not starve.
    pub(crate) fn admits(&self, mode: Mode, terms: &Terms, ahead: usize) -> bool {
        if self.may_be_behind_overflow(ahead) {
            return false;
        }
        let ahead = &self.queue[..ahead];
        let leases = self.holders.iter().filter(|holder| holder.pause.is_none()).map(|holder| holder.mode);
        let is_excluded = |terms: &Terms| self.holders.iter().any(|holder| holder.excludes(terms));
        mode.fits(leases.chain(ahead.iter().map(|waiter| waiter.mode)))
            && !is_excluded(terms)
            && !ahead.iter().any(|waiter| is_excluded(waiter.terms()))
    }

    /// Returns whether waiters of the overflow queue may have come before the waiter at this position.
    ///
    /// A waiter with terms joins the record however long the queue is. Its true place shows when the plain waiters ahead of it
    /// have left, because others then move to the record. Until then it must not share the key with them.
    fn may_be_behind_overflow(&self, position: usize) -> bool {
        let (ahead, from_here) = self.queue.split_at(position);
        self.has_overflow && !ahead.iter().all(Waiter::has_terms) && from_here.iter().all(Waiter::has_terms)
    }

    /// Returns whether a client that joins no queue should request the key.
    ///
    /// Waiters do not count: only a request removes those that have missed their turn.
    pub(crate) fn looks_free(&self, mode: Mode, terms: &Terms) -> bool {
        self.looks_owned(mode, terms) || self.admits(mode, terms, 0)
    }

    /// Returns whether a client that passes over paused keys could enter the lease of its owner now.
    pub(crate) fn looks_owned(&self, mode: Mode, terms: &Terms) -> bool {
        let Some(owner) = &terms.owner else { return false };
        let mut open = self.holders.iter().filter(|holder| holder.levels.len() == 1 && holder.mode.contains(mode));
        (terms.ignore_pause || self.pauses().next().is_none()) && open.any(|holder| holder.belongs_to(owner))
    }

    /// Marks the waiters that could take the key now, with the time since when they could.
    pub(super) fn offer(&mut self, now: Timestamp) {
        for index in 0..self.queue.len() {
            let waiter = &self.queue[index];
            let offered = index < OFFERS && self.admits(waiter.mode, waiter.terms(), index);
            let waiter = &mut self.queue[index];
            // If the clock was set back, the offer must not last longer.
            waiter.offered_at = offered.then(|| waiter.offered_at.map_or(now, |since| since.min(now)));
        }
    }

    /// Returns the next time at which a lease, a waiter or an offer expires.
    ///
    /// No client announces such a change, so waiters have to look at the record again at that time.
    pub(crate) fn next_end(&self) -> Option<Timestamp> {
        let levels = self.holders.iter().flat_map(|holder| &holder.levels).filter_map(|level| level.until);
        let cooling = self.holders.iter().filter(|holder| holder.is_cooling()).filter_map(Holder::ends_at);
        let waiters = self.queue.iter().filter_map(|waiter| waiter.until);
        let offers = self.queue.iter().filter_map(|waiter| waiter.offered_at).map(|since| since.after(OFFER));
        levels.chain(cooling).chain(waiters).chain(offers).min().map(|end| end.after(self.grace))
    }
}
