//! Decides when the tries of a holder's request are sent, and when it gives up. It sends nothing itself.
//!
//! A client cannot tell a slow store from a dead connection. So a try stays open until the time of the request is
//! over. When it is overdue, a hedge begins beside it on a new connection, and a silent hedge is replaced once it has had the
//! time of a slow store. With a long lease that takes minutes, so a renewal sends short hedges meanwhile, one at a time. The
//! first answer counts.

use std::time::Duration;

use super::limits::RequestLimits;
use super::retry::backoff_after_refusals;
use crate::os::clock::BootInstant;
use crate::store::ErrorKind;
use crate::store::retry::{MAX_BACKOFF, backoff_time};

/// The least time for which a try is repeated.
pub(super) const MIN_TIMEOUT: Duration = Duration::from_millis(50);

/// The job of a try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// No other try is open.
    Alone,
    /// It runs beside an open try.
    Hedge,
    /// It runs beside a try that is not overdue yet, to find a store that has come back.
    ShortHedge,
}

/// What a request does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// It sends a try that stays open `until` then.
    Send {
        until: BootInstant,
        role: Role,
    },
    /// It waits for the result of a try, at most until this time.
    Wait(BootInstant),
    GiveUp,
}

/// The last tries that have failed with the same kind of error.
#[derive(Clone, Copy)]
struct Failures {
    kind: ErrorKind,
    since: BootInstant,
    count: u32,
}

/// The tries of one request.
pub(super) struct Tries {
    limits: RequestLimits,
    began: BootInstant,
    /// The number of tries without a result.
    open: u32,
    /// When the next try is due; `None` before the first one.
    due: Option<BootInstant>,
    /// When the first hedge was sent. Short hedges keep their interval from then on.
    first_hedge: Option<BootInstant>,
    /// When a short hedge is due, while the request waits for a try to be overdue.
    short_due: Option<BootInstant>,
    failures: Option<Failures>,
}

impl Tries {
    pub(super) const fn new(limits: RequestLimits, began: BootInstant) -> Self {
        Self { limits, began, open: 0, due: None, first_hedge: None, short_due: None, failures: None }
    }

    /// Returns whether a try has no result yet.
    pub(super) const fn has_open(&self) -> bool {
        self.open > 0
    }

    /// Returns the next step of a request that has to end by `deadline`. The server wants no request for `retry_after`.
    pub(super) fn step(&mut self, now: BootInstant, deadline: BootInstant, retry_after: Duration) -> Step {
        let end = self.end(now).min(deadline);
        let left = end.since(now);
        if left < MIN_TIMEOUT && self.due.is_some() {
            let last = end.after(self.limits.grace);
            return if self.has_open() && now < last { Step::Wait(last) } else { Step::GiveUp };
        }
        // If the server asks for more than the lease allows, the request keeps the time for one slow try.
        let has_time = retry_after + self.limits.failover_window / 2 <= left;
        let pause = if has_time { retry_after } else { retry_after.min(left.saturating_sub(self.limits.overdue)) };
        let due = self.due.unwrap_or(now);
        let next = self.short_due.unwrap_or(due).min(due).max(now.after(pause));
        if now < next {
            return Step::Wait(next.min(end));
        }
        let is_hedge = self.has_open();
        // A lost race no longer shows that the store answers once a later try is overdue.
        self.failures.take_if(|failures| is_hedge && failures.kind == ErrorKind::Contended);
        self.open += 1;
        let end = self.end(now).min(deadline);
        self.short_due = self.next_short_hedge(now, end.since(now), is_hedge);
        if now < due {
            return Step::Send { until: self.short_due.unwrap_or(due).min(end), role: Role::ShortHedge };
        }
        let overdue = now.after(self.overdue_after(now.since(self.began), end.since(now), is_hedge));
        self.due = Some(overdue);
        if is_hedge {
            Step::Send { until: overdue, role: Role::Hedge }
        } else {
            Step::Send { until: end, role: Role::Alone }
        }
    }

    /// Returns when the next short hedge is due, if so much time is `left`. Returns `None` if the request has none.
    ///
    /// In the failover window, each one follows after half of the time that is left.
    fn next_short_hedge(&mut self, now: BootInstant, left: Duration, is_hedge: bool) -> Option<BootInstant> {
        let interval = self.limits.short_hedge?;
        let window = self.limits.failover_window;
        if (window / 5..window).contains(&left) {
            return Some(now.after(left / 2));
        }
        let mut time = if is_hedge { *self.first_hedge.get_or_insert(now) } else { now };
        while time <= now {
            time = time.after(interval);
        }
        Some(time)
    }

    /// Notes that a try has ended without an error of the store.
    pub(super) const fn close(&mut self) {
        self.open -= 1;
    }

    /// Notes that a try with this `role` has failed with this `kind` of error.
    pub(super) fn note_error(&mut self, now: BootInstant, deadline: BootInstant, role: Role, kind: ErrorKind) {
        self.close();
        let same = self.failures.filter(|failures| failures.kind == kind);
        let Failures { since, count, .. } = same.unwrap_or(Failures { kind, since: now, count: 0 });
        self.failures = Some(Failures { kind, since, count: count + 1 });
        let left = self.end(now).min(deadline).since(now);
        let usual = MAX_BACKOFF.min(left / 2);
        let pause = match kind {
            // A crowded server gets no further connection before the next hedge is due.
            ErrorKind::Crowded if self.has_open() => return,
            ErrorKind::Contended => backoff_time(MIN_TIMEOUT),
            ErrorKind::Unreachable => backoff_time(usual.min(self.limits.overdue)),
            // A refused connection costs the server work, too. The pause doubles while there is time for several tries.
            ErrorKind::Crowded => {
                backoff_time(backoff_after_refusals(count + 1).min(left / 4).max(usual).min(self.limits.overdue))
            }
            _ => self.pause_after_refusal(now, deadline, count + 1),
        };
        if role == Role::ShortHedge {
            // Without a time for the next one, the other try has failed, too, and its repetition is planned.
            self.short_due = self.short_due.map(|_| now.after(pause));
        } else {
            self.due = Some(now.after(pause));
            self.short_due = None;
        }
    }

    /// Returns the pause after so many `refusals` in a row. It doubles each time, but leaves a last try shortly before the end.
    fn pause_after_refusal(&self, now: BootInstant, deadline: BootInstant, refusals: u32) -> Duration {
        let last_chance = self.limits.last_chance();
        let left = self.end(now.after(last_chance)).min(deadline).since(now);
        let pause = backoff_time(backoff_after_refusals(refusals + 1));
        if left >= last_chance + MIN_TIMEOUT {
            pause.min(left.saturating_sub(last_chance))
        } else if refusals == 1 {
            pause.min(left / 2)
        } else {
            pause
        }
    }

    /// Returns when the time is over, by what the store has done last.
    fn end(&self, now: BootInstant) -> BootInstant {
        let limits = &self.limits;
        let time = match self.failures {
            Some(Failures { kind: ErrorKind::Crowded, .. }) => limits.crowded,
            Some(Failures { kind: ErrorKind::Contended, .. }) => limits.contended,
            // A try that has failed says nothing about an open one.
            Some(_) if self.has_open() => limits.silent,
            Some(Failures { kind: ErrorKind::Unreachable, since, .. }) => {
                since.after(limits.down).since(self.began).min(limits.silent)
            }
            Some(_) => limits.refused,
            None => limits.silent,
        };
        let earliest_end = self.began.after(limits.earliest_end.min(time));
        if earliest_end.since(now) >= MIN_TIMEOUT { earliest_end } else { self.began.after(time) }
    }

    /// Returns after how long a try is overdue, if so much time is `spent` and `left`.
    fn overdue_after(&self, spent: Duration, left: Duration, is_hedge: bool) -> Duration {
        let RequestLimits { overdue, slow, is_urgent, failover_window, latency, .. } = self.limits;
        if left < failover_window / 5 || is_hedge && left <= failover_window {
            return left;
        }
        let until_last = left.saturating_sub(self.limits.last_chance()).max(left / 2);
        // An early hedge must leave the time for a whole one.
        let early_hedge = spent.max(overdue);
        if is_hedge && is_urgent && early_hedge < slow && early_hedge + slow <= until_last {
            return early_hedge;
        }
        // The try before the last hedge takes the rest, rather than leaving a short time to yet another one.
        let (usual, short) = if is_hedge { (slow, slow / 2) } else { (overdue, failover_window) };
        let overdue = if until_last < usual + short { until_last } else { usual };
        overdue.max(latency.min(left.saturating_sub(failover_window / 8)))
    }
}
