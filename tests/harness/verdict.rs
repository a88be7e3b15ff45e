//! Decides whether a failed test is repeated.
//!
//! It is repeated only if a stall since its start can explain the failure:
//!
//! - A test that hangs is never repeated, and shows its processes and the ends of its servers' logs. It hangs if it has
//!   not ended within its limit, if `wait_for` or a sequence has given up, or if dlock has given up after 10 s or more
//!   against the expectation.
//! - Overlapping holders, a falling fence or build number, and a doubled job need a standstill of all processors. It
//!   must last as long as the shortest lease of the test, or include a time at which a guardian had to stop a command.
//! - A run that got a key that should be busy needs the same, or a standstill that can have freed the key: a holder
//!   gives up after 4/9 of its lease, and a short `--min-hold` or pause runs out.
//! - Waiters in another order, and a sequence that differs from its reference, need a stall of half a second.
//! - A step that took too long needs stalls during that step that add up to half of the excess.
//! - Any stall explains any other failure.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::stall::{Stall, Stalls};

/// The part of its TTL after which a holder gives up a lease that it was about to renew.
const GIVING_UP: f64 = 4.0 / 9.0;

/// The shortest stall that can cost a waiter its turn. It has a second to take the key, and needs a part of it.
const MISSED_TURN: Duration = Duration::from_millis(500);

/// What a failed attempt has seen of the lock rules.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    pub(crate) violations: Vec<Violation>,
    /// The lengths of the leases that end by time, each with the time of its first use.
    pub(crate) leases: BTreeMap<Duration, Instant>,
    /// The times at which guardians had to stop their commands, because the leases had not been renewed.
    pub(crate) deadlines: Vec<Instant>,
    /// The times for which keys stay busy without a heartbeat, for example because of `--min-hold`.
    pub(crate) busy_times: Vec<Range<Instant>>,
}

/// A result that is wrong unless the machine has stalled in a certain way.
#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub(crate) what: &'static str,
    /// When the test saw it.
    pub(crate) at: Instant,
    pub(crate) kind: Kind,
}

/// The kind of a violation. It decides which stalls can explain it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// Holders overlapped, a fence or a build number fell, or a job ran twice.
    Exclusion,
    /// A run got a key that the test expected to be busy. That breaks no rule if the key had become free.
    Grant,
    /// A waiter did not get the key in its turn.
    Order,
    /// A step that began at `start` exceeded its time limit `by` this much.
    Delay { start: Instant, by: Duration },
    /// A condition never came true.
    Hang,
}

/// What happens to a failed test.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The test is repeated because of a stall of this length.
    Repeat(Duration),
    NoStall,
    Violation(&'static str),
}

/// Decides about an attempt that failed after these stalls.
pub(crate) fn judge(evidence: &Evidence, stalls: &Stalls) -> Verdict {
    let Some(longest) = stalls.longest() else { return Verdict::NoStall };
    match evidence.violations.iter().find(|violation| !evidence.explains(stalls, violation)) {
        Some(violation) => Verdict::Violation(violation.what),
        None => Verdict::Repeat(longest),
    }
}

impl Evidence {
    /// Returns whether the stalls can have caused a violation although dlock kept the rules.
    fn explains(&self, stalls: &Stalls, violation: &Violation) -> bool {
        let mut standstills = stalls.standstills();
        standstills.retain(|standstill| standstill.start < violation.at);
        match violation.kind {
            // No lock prevents this if all processes stand still beyond the deadline of a holder, see `man/fencing.md`.
            Kind::Exclusion => standstills.iter().any(|standstill| self.outlasts_lease(standstill, 1.0)),
            Kind::Grant => standstills.iter().any(|standstill| {
                self.outlasts_lease(standstill, GIVING_UP) || self.uses_up_busy_time(standstill, violation.at)
            }),
            Kind::Order => {
                stalls.all().any(|stall| stall.start < violation.at && stall.end - stall.start >= MISSED_TURN)
            }
            // A request that a stall has made time out is sent again, so a stall can cost twice its length.
            Kind::Delay { start, by } => 2 * stalls.time_within(&(start..violation.at)) >= by,
            Kind::Hang => false,
        }
    }

    /// Returns whether a standstill includes the deadline of a holder, or lasts for this part of a lease.
    fn outlasts_lease(&self, standstill: &Stall, part: f64) -> bool {
        let ends_lease = |(ttl, since): (&Duration, &Instant)| {
            let length = standstill.end.saturating_duration_since(standstill.start.max(*since));
            length.as_secs_f64() >= ttl.as_secs_f64() * part
        };
        self.leases.iter().any(ends_lease) || self.deadlines.iter().any(|deadline| standstill.contains(deadline))
    }

    /// Returns whether a standstill falls into a time for which a key was busy, and that was over at `at`.
    fn uses_up_busy_time(&self, standstill: &Stall, at: Instant) -> bool {
        self.busy_times.iter().any(|busy| busy.start < standstill.end && standstill.start < busy.end && busy.end <= at)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;
    use std::time::{Duration, Instant};

    use super::{Evidence, Kind, Stalls, Verdict, Violation, judge};

    /// Returns the time this many milliseconds after the start of a test.
    fn at(millis: u64) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        *START + Duration::from_millis(millis)
    }

    fn stalls(processors: [&[(u64, u64)]; 2]) -> Stalls {
        let processors = processors.map(|stalls| stalls.iter().map(|(from, to)| at(*from)..at(*to)).collect());
        Stalls { processors: processors.into(), disk: Vec::new() }
    }

    /// Returns the evidence of a test with a lease of one second that sees a violation after ten seconds.
    fn evidence(kind: Kind) -> Evidence {
        let violations = vec![Violation { what: "overlap", at: at(10_000), kind }];
        Evidence { violations, leases: [(Duration::from_secs(1), at(0))].into(), ..Evidence::default() }
    }

    fn overlap(processors: [&[(u64, u64)]; 2], deadlines: &[u64]) -> Verdict {
        judge(
            &Evidence { deadlines: deadlines.iter().copied().map(at).collect(), ..evidence(Kind::Exclusion) },
            &stalls(processors),
        )
    }

    fn is_repeated(evidence: &Evidence, standstill: (u64, u64)) -> bool {
        matches!(judge(evidence, &stalls([&[standstill]; 2])), Verdict::Repeat(_))
    }

    #[test]
    fn a_standstill_before_the_lease_or_after_the_violation_explains_nothing() {
        let evidence = Evidence { leases: [(Duration::from_secs(1), at(5000))].into(), ..evidence(Kind::Exclusion) };
        assert!(is_repeated(&evidence, (6000, 8000)));
        assert!(!is_repeated(&evidence, (3000, 5500)) && !is_repeated(&evidence, (11_000, 13_000)));
    }

    #[test]
    fn a_grant_is_repeated_only_if_the_standstill_can_have_freed_the_key() {
        assert!(is_repeated(&evidence(Kind::Grant), (0, 500)) && !is_repeated(&evidence(Kind::Grant), (0, 400)));
        let busy = |kind, from, to| Evidence { busy_times: vec![at(from)..at(to)], ..evidence(kind) };
        assert!(is_repeated(&busy(Kind::Grant, 8000, 9900), (9000, 9300)));
        assert!(
            !is_repeated(&busy(Kind::Exclusion, 8000, 9900), (9000, 9300)),
            "the end of a pause explains no overlap"
        );
        assert!(!is_repeated(&busy(Kind::Grant, 8000, 20_000), (9000, 9300)), "the time was not over");
        assert!(!is_repeated(&busy(Kind::Grant, 0, 200), (9000, 9300)), "the time was over before");
    }

    #[test]
    fn a_violation_needs_one_standstill_of_all_processors_that_outlasts_the_lease() {
        assert_eq!(overlap([&[], &[]], &[]), Verdict::NoStall);
        assert_eq!(overlap([&[(0, 1200)], &[(100, 1100)]], &[]), Verdict::Repeat(Duration::from_millis(1200)));
        assert_eq!(overlap([&[(0, 5000)], &[]], &[]), Verdict::Violation("overlap"));
        assert_eq!(overlap([&[(0, 1200)], &[(300, 1500)]], &[]), Verdict::Violation("overlap"));
        assert_eq!(overlap([&[(0, 900), (950, 1900)], &[(0, 1900)]], &[]), Verdict::Violation("overlap"));
    }

    #[test]
    fn a_shorter_standstill_explains_a_violation_only_if_it_includes_a_deadline() {
        let stall = [(500, 900)];
        assert_eq!(overlap([&stall, &stall], &[700]), Verdict::Repeat(Duration::from_millis(400)));
        assert_eq!(overlap([&stall, &stall], &[400, 1000]), Verdict::Violation("overlap"));
        assert_eq!(overlap([&stall, &[]], &[700]), Verdict::Violation("overlap"));
    }

    #[test]
    fn only_a_stall_in_which_a_waiter_can_miss_its_turn_explains_a_wrong_order() {
        let is_repeated = |first| matches!(judge(&evidence(Kind::Order), &stalls([first, &[]])), Verdict::Repeat(_));
        assert!(is_repeated(&[(1000, 1600)]));
        assert!(!is_repeated(&[(1000, 1300), (3000, 3300), (5000, 5300)]));
        assert!(!is_repeated(&[(11_000, 13_000)]), "it came after the violation");
    }

    #[test]
    fn a_delay_needs_stalls_of_half_its_length_during_the_step() {
        let late = evidence(Kind::Delay { start: at(5000), by: Duration::from_secs(1) });
        let is_repeated = |first, second| matches!(judge(&late, &stalls([first, second])), Verdict::Repeat(_));
        assert!(is_repeated(&[(6000, 6300)], &[(8000, 8300)]));
        assert!(!is_repeated(&[(6000, 6300)], &[(6000, 6300)]), "one stall of two processors counts once");
        assert!(!is_repeated(&[(1000, 5300)], &[]), "most of it was before the step");
    }

    #[test]
    fn a_slow_disk_explains_a_failure_but_no_broken_rule() {
        let slow = Stalls { disk: vec![at(1000)..at(6000)], ..stalls([&[], &[]]) };
        assert_eq!(judge(&Evidence::default(), &slow), Verdict::Repeat(Duration::from_secs(5)));
        for kind in [Kind::Exclusion, Kind::Grant, Kind::Hang] {
            assert_eq!(judge(&evidence(kind), &slow), Verdict::Violation("overlap"));
        }
    }

    #[test]
    fn no_stall_explains_a_hang() {
        assert!(!is_repeated(&evidence(Kind::Hang), (0, 9000)));
    }
}
