//! The time that a holder gives each kind of request.

use std::time::Duration;

/// The longest time between two renewals on a store that answers at once.
///
/// So a long lease is nearly whole when an outage begins, and its holder soon notices that the store has lost it.
pub(super) const MAX_INTERVAL: Duration = Duration::from_secs(8);

/// The time for a release on a store that is down. If the release fails, the lease ends when its ttl expires.
pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The least time for a release, for example after that of another lease has failed.
const LAST_TRY: Duration = Duration::from_millis(700);

/// The ttl that counts for a release if the user has chosen none, and at most after a request to end. Docker kills a container
/// 10 s after that request.
pub(crate) const SHORT_TTL: Duration = Duration::from_secs(30);

/// The ttl that counts at least for a release. On a busy host, a shorter one would open needless connections.
const MIN_TTL: Duration = Duration::from_secs(3);

/// The time without an answer after which a dead connection is more likely than a slow store, however long the lease is.
///
/// Together with a heartbeat and a login, it has to fit into the grace of a Redis that has lost its data.
const LONGEST_SILENCE: Duration = Duration::from_secs(10);

/// The time between the short hedges of a renewal.
const RENEWAL_HEDGE: Duration = Duration::from_secs(15);

/// The time between the short hedges of a success. It has to fit into [`late_success_wait`].
const SUCCESS_HEDGE: Duration = Duration::from_secs(7);

/// The longest time between two tries of a release that outlives dlock. It has to fit into the 3 s that an empty Redis waits.
const LATE_RELEASE_INTERVAL: Duration = Duration::from_millis(1500);

/// The time limits of one request. They count from its first try.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestLimits {
    /// The time after which a try is overdue.
    pub(super) overdue: Duration,
    /// The time that a slow store may need, and that a hedge gets.
    pub(super) slow: Duration,
    /// Whether early hedges get less, because other runs wait for the request. Each gets as long as the request has lasted.
    pub(super) is_urgent: bool,
    /// The time between two short hedges, or `None` if the request has none.
    pub(super) short_hedge: Option<Duration>,
    /// The time before the end from which a server that has just taken over has to answer.
    pub(super) failover_window: Duration,
    /// How long a slow store usually takes. An earlier hedge would only compete with the open try.
    pub(super) latency: Duration,
    /// How long after the end open tries have to report their errors.
    pub(super) grace: Duration,
    /// The time for a store that does not answer.
    pub(super) silent: Duration,
    /// The part of that time for a store that is down.
    pub(super) down: Duration,
    /// The time for a store that has no room.
    pub(super) crowded: Duration,
    /// The time for a store in which other clients write first.
    pub(super) contended: Duration,
    /// The time for a store that reports a permanent error.
    pub(super) refused: Duration,
    /// The earliest end of the lease. The request treats it as its own end, and then goes on.
    pub(super) earliest_end: Duration,
}

impl RequestLimits {
    /// Returns limits that give the store `time` after any error.
    ///
    /// A store that answers within a fifth of `ttl` gets one try at a time, up to [`LONGEST_SILENCE`].
    fn uniform(ttl: Duration, time: Duration) -> Self {
        let slow = ttl / 100 * 23;
        Self {
            overdue: slow.min(LONGEST_SILENCE),
            slow,
            is_urgent: true,
            short_hedge: None,
            failover_window: Duration::from_secs(2).min(ttl / 10),
            latency: Duration::ZERO,
            grace: Duration::from_millis(250),
            silent: time,
            down: time,
            crowded: time,
            contended: time,
            refused: time,
            earliest_end: Duration::ZERO,
        }
    }

    /// Returns how long a store may take for each renewal of a lease.
    ///
    /// With a `kill_after` of up to half of `ttl`, that is a fifth of `ttl`.
    pub(crate) fn slowest_renewal(ttl: Duration, kill_after: Duration) -> Duration {
        (ttl / 5).min(ttl.saturating_sub(kill_after) / 5 * 2)
    }

    /// Returns the limits of a renewal, which ends only when the command has to stop.
    ///
    /// The store has taken `latency` for the last renewal, and at least `usual_latency` for each of the last two.
    pub(super) fn of_renewal(ttl: Duration, latency: Duration, usual_latency: Duration) -> Self {
        let latency = latency * 9 / 8;
        // The hedges of a shorter lease follow each other closely enough.
        let short_hedge = (ttl > SHORT_TTL).then_some(RENEWAL_HEDGE.max(usual_latency * 9 / 8));
        // Soon after the end, the guardian would stop the command, and blame dlock.
        let grace = Duration::ZERO;
        Self { latency, short_hedge, grace, is_urgent: false, ..Self::uniform(ttl, Duration::MAX) }
    }

    /// Returns the limits of a success whose lease has at least so much time `left`, or does not expire by time.
    ///
    /// It is tried for a whole ttl. A renewal without an answer, or a restart of etcd, may have extended the lease.
    pub(super) fn of_success(ttl: Duration, left: Option<Duration>) -> Self {
        let short_hedge = (ttl > SHORT_TTL).then_some(SUCCESS_HEDGE);
        let whole_ttl = Self { short_hedge, ..Self::uniform(ttl.max(MIN_TTL), ttl.max(RELEASE_TIMEOUT)) };
        match left {
            Some(left) => Self { earliest_end: left.max(RELEASE_TIMEOUT), ..whole_ttl },
            // Only a directory has such leases, and it gets no new credentials.
            None => Self { refused: Duration::ZERO, ..whole_ttl },
        }
    }

    /// Returns the limits of any other release, of which earlier requests have `spent` a part.
    pub(super) fn of_release(ttl: Duration, haste: Haste, spent: Duration) -> Self {
        let time = match haste {
            Haste::None | Haste::Stopped => release_time(haste.ttl(ttl)),
            Haste::Lost => RELEASE_TIMEOUT,
            Haste::AfterFailure => Duration::ZERO,
        };
        Self::brief(ttl.max(MIN_TTL), time.saturating_sub(spent).max(LAST_TRY), RELEASE_TIMEOUT)
    }

    /// Returns the limits of one round of a release that outlives dlock. It finds the store soon after its return.
    pub(crate) fn of_late_release(ttl: Duration) -> Self {
        let short_hedge = Some(late_release_interval(ttl));
        Self { short_hedge, ..Self::brief(SHORT_TTL, ttl.max(RELEASE_TIMEOUT), RELEASE_TIMEOUT) }
    }

    /// Returns the limits of a request that a lease with this `ttl` can do without.
    ///
    /// A store that is slow or crowded gets `time`. A store that answers is tried for as long as the lease could last.
    pub(crate) fn brief(ttl: Duration, time: Duration, down: Duration) -> Self {
        Self { down, contended: ttl.max(time), refused: Duration::ZERO, ..Self::uniform(ttl, time) }
    }

    /// Returns how long before the end the last try begins. That is just within the failover window, so that a slow
    /// server has time to answer.
    pub(super) fn last_chance(&self) -> Duration {
        self.failover_window / 16 * 15
    }

    /// Returns the limits for a repetition of a request whose answer was late.
    pub(super) const fn of_repetition(self) -> Self {
        let time = self.overdue;
        Self { silent: time, crowded: time, contended: time, down: RELEASE_TIMEOUT, refused: Duration::ZERO, ..self }
    }
}

/// Why a release has less time than usual.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Haste {
    None,
    /// The command was asked to end.
    Stopped,
    /// The lease counts as lost.
    Lost,
    /// The store has just failed to release another lease.
    AfterFailure,
}

impl Haste {
    /// Returns the ttl that counts for the last requests of a lease with this `ttl`.
    pub(super) fn ttl(self, ttl: Duration) -> Duration {
        if self == Self::Stopped { ttl.clamp(MIN_TTL, SHORT_TTL) } else { ttl.max(MIN_TTL) }
    }
}

/// Returns the time for a release on a store that is slow or crowded. A lease with a short `ttl` soon ends by itself.
pub(super) fn release_time(ttl: Duration) -> Duration {
    (ttl / 10 * 3).clamp(RELEASE_TIMEOUT, Duration::from_secs(30))
}

/// Returns the longest time between two tries of a release that outlives dlock.
pub(crate) fn late_release_interval(ttl: Duration) -> Duration {
    (ttl.max(MIN_TTL) / 5).min(LATE_RELEASE_INTERVAL)
}

/// Returns how long a retry waits for the success of an expired lease, once the store is back.
pub(crate) fn late_success_wait(ttl: Duration) -> Duration {
    (ttl.max(MIN_TTL) / 3).min(MAX_INTERVAL)
}
