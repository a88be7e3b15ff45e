//! Decides when the attempts of a holder's request are sent, and when it gives up. It sends nothing itself.
//!
//! A client cannot tell a slow store from a dead connection. So an attempt stays open until the time of the request is
//! over. When it is overdue, a probe begins beside it on a new connection, and a silent probe is replaced. The first answer
//! counts.

use std::time::Duration;

use super::{MAX_BACKOFF, backoff_after_refusals};
use crate::clock::BootInstant;
use crate::store::ErrorKind;
use crate::store::retry::backoff_time;

/// The longest [`Pace::patience`]. After so long, a dead connection is more likely than a slow store.
const MAX_PATIENCE: Duration = Duration::from_secs(15);

/// The longest [`Pace::last_stretch`].
const MAX_LAST_STRETCH: Duration = Duration::from_secs(2);

/// The least time for which an attempt is repeated.
pub(super) const MIN_TIMEOUT: Duration = Duration::from_millis(50);

/// The usual [`Pace::grace`].
const GRACE: Duration = Duration::from_millis(250);

/// When an open attempt is overdue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// The time after which an attempt is overdue.
    pub(super) patience: Duration,
    /// The time before the end in which each attempt is overdue after half of what is left. A server may just have taken over.
    pub(super) last_stretch: Duration,
    /// How long the store took for the last request. On a slow store, a needless attempt could defeat the next request.
    pub(super) latency: Duration,
    /// How long after the end open attempts have to report their errors.
    pub(super) grace: Duration,
}

impl Pace {
    /// Returns the pace for a lease with this `ttl`. A store that answers within a fifth of it gets one attempt at a time.
    pub(crate) fn of(ttl: Duration) -> Self {
        let patience = MAX_PATIENCE.min(ttl / 100 * 23);
        Self { patience, last_stretch: MAX_LAST_STRETCH.min(ttl / 10), latency: Duration::ZERO, grace: GRACE }
    }

    /// Returns whether an answer that `took` so long is late even for a slow store.
    pub(super) fn is_late(&self, took: Duration) -> bool {
        took > self.patience.max(self.usual())
    }

    fn usual(&self) -> Duration {
        self.latency * 9 / 8
    }

    /// Returns after how long an attempt is overdue, if so much time is `left`.
    fn overdue_after(&self, left: Duration, is_probe: bool) -> Duration {
        if left < self.last_stretch / 5 {
            return left;
        }
        let before_last_stretch = left.saturating_sub(self.last_stretch).max(left / 2);
        // The last probe before that stretch takes the rest, so that the next one begins with the stretch.
        let takes_rest = is_probe && before_last_stretch < self.patience * 3 / 2;
        let overdue = if takes_rest { before_last_stretch } else { before_last_stretch.min(self.patience) };
        overdue.max(self.usual().min(left.saturating_sub(self.last_stretch / 8)))
    }
}

/// What the store has last done with a request. The caller decides by it when the time is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Symptom {
    /// It has not answered yet.
    Silence,
    /// It has been down since this time.
    Outage(BootInstant),
    /// It has no room for the request.
    Crowding,
    /// It answers, but other clients have written first.
    Contention,
    /// It has reported an error that is unlikely to pass.
    Refusal,
}

/// Returns the end of a request that begins now, and that a lease with this `ttl` can do without.
///
/// A store that is slow or crowded gets `limit`, and one that is down gets `outage` of that. A store that answers is tried for
/// as long as the lease could last.
pub(crate) fn briefly(ttl: Duration, limit: Duration, outage: Duration) -> impl Fn(Symptom) -> BootInstant {
    let began = BootInstant::now();
    move |symptom| match symptom {
        Symptom::Silence | Symptom::Crowding => began.after(limit),
        Symptom::Outage(since) => since.after(outage).min(began.after(limit)),
        Symptom::Contention => began.after(ttl.max(limit)),
        Symptom::Refusal => began,
    }
}

/// What a request does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// It sends an attempt that stays open `until` then. If there are others, it is `beside` them.
    Send {
        until: BootInstant,
        beside: bool,
    },
    /// It waits for the result of an attempt, at most until this time.
    Wait(BootInstant),
    GiveUp,
}

/// The attempts of one request.
pub(super) struct Attempts {
    pace: Pace,
    /// The number of attempts without a result.
    open: u32,
    /// When the next attempt is due; `None` before the first one.
    due: Option<BootInstant>,
    symptom: Symptom,
    /// The number of refusals in a row.
    refusals: u32,
}

impl Attempts {
    pub(super) const fn new(pace: Pace) -> Self {
        Self { pace, open: 0, due: None, symptom: Symptom::Silence, refusals: 0 }
    }

    /// Returns whether an attempt has no result yet.
    pub(super) const fn has_open(&self) -> bool {
        self.open > 0
    }

    /// Returns the symptom that decides the end. One attempt that has failed says nothing about an open one.
    const fn symptom(&self) -> Symptom {
        match self.symptom {
            Symptom::Outage(_) | Symptom::Refusal if self.has_open() => Symptom::Silence,
            symptom => symptom,
        }
    }

    /// Returns the next step. The server wants no request for `retry_after`, and `end` returns when the time is over.
    pub(super) fn step(
        &mut self,
        now: BootInstant,
        retry_after: Duration,
        end: &dyn Fn(Symptom) -> BootInstant,
    ) -> Step {
        let over = end(self.symptom());
        let left = over.since(now);
        if left < MIN_TIMEOUT && self.due.is_some() {
            let last = over.after(self.pace.grace);
            return if self.has_open() && now < last { Step::Wait(last) } else { Step::GiveUp };
        }
        // If the server asks for more than the lease allows, the request keeps the time for one slow attempt.
        let has_time = retry_after + self.pace.last_stretch / 2 <= left;
        let pause = if has_time { retry_after } else { retry_after.min(left.saturating_sub(self.pace.patience)) };
        let due = self.due.unwrap_or(now).max(now.after(pause));
        if now < due {
            return Step::Wait(due.min(over));
        }
        let beside = self.has_open();
        if beside && self.symptom == Symptom::Contention {
            self.symptom = Symptom::Silence;
        }
        self.open += 1;
        let over = end(self.symptom());
        let overdue = now.after(self.pace.overdue_after(over.since(now), beside));
        self.due = Some(overdue);
        let is_replaced = beside && over.since(overdue) > self.pace.last_stretch;
        Step::Send { until: if is_replaced { overdue } else { over }, beside }
    }

    /// Notes that an attempt has ended without an error of the store.
    pub(super) const fn close(&mut self) {
        self.open -= 1;
    }

    /// Notes that an attempt has failed with this `kind` of error.
    pub(super) fn note_error(&mut self, now: BootInstant, kind: ErrorKind, end: &dyn Fn(Symptom) -> BootInstant) {
        self.open -= 1;
        self.symptom = match (kind, self.symptom) {
            (ErrorKind::Unreachable, Symptom::Outage(since)) => Symptom::Outage(since),
            (ErrorKind::Unreachable, _) => Symptom::Outage(now),
            (ErrorKind::Crowded, _) => Symptom::Crowding,
            (ErrorKind::Contended, _) => Symptom::Contention,
            _ => Symptom::Refusal,
        };
        self.refusals = if self.symptom == Symptom::Refusal { self.refusals + 1 } else { 0 };
        let longest = (end(self.symptom()).since(now) / 2).min(self.pace.patience);
        let pause = match self.symptom {
            // A crowded server gets no further connection before the open attempt is overdue.
            Symptom::Crowding if self.has_open() => return,
            Symptom::Contention => MIN_TIMEOUT,
            Symptom::Refusal if self.refusals > 1 => {
                backoff_after_refusals(self.refusals).min(longest).max(MAX_BACKOFF)
            }
            _ => MAX_BACKOFF.min(longest),
        };
        self.due = Some(now.after(backoff_time(pause)));
    }
}
