//! Decides whether a failed test is repeated.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::stall::{Stall, Stalls};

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

/// A result that the lock rules forbid.
#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub(crate) what: &'static str,
    /// When the test saw it.
    pub(crate) at: Instant,
    /// Whether a run got a key that the test expected to be busy. That breaks no rule if the key had become free.
    pub(crate) is_grant: bool,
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
///
/// No lock prevents a violation if all processes stand still beyond the deadline of a holder, see `man/fencing.md`.
pub(crate) fn judge(evidence: &Evidence, stalls: &Stalls) -> Verdict {
    let Some(longest) = stalls.longest() else { return Verdict::NoStall };
    let standstills = stalls.standstills();
    let is_explained =
        |violation: &Violation| standstills.iter().any(|standstill| evidence.explains(standstill, violation));
    let unexplained = evidence.violations.iter().find(|violation| !is_explained(violation));
    unexplained.map_or(Verdict::Repeat(longest), |violation| Verdict::Violation(violation.what))
}

impl Evidence {
    /// Returns whether a standstill can have caused a violation although dlock kept the rules.
    fn explains(&self, standstill: &Stall, violation: &Violation) -> bool {
        let ends_lease = |(ttl, since): (&Duration, &Instant)| {
            // A holder gives up its lease before the deadline: after 4/9 of the TTL, if it was about to renew it.
            let least = if violation.is_grant { *ttl * 4 / 9 } else { *ttl };
            standstill.end.saturating_duration_since(standstill.start.max(*since)) >= least
        };
        let uses_up = |busy: &Range<Instant>| {
            busy.start < standstill.end && standstill.start < busy.end && busy.end <= violation.at
        };
        standstill.start < violation.at
            && (self.leases.iter().any(ends_lease)
                || self.deadlines.iter().any(|deadline| standstill.contains(deadline))
                || violation.is_grant && self.busy_times.iter().any(uses_up))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;
    use std::time::{Duration, Instant};

    use super::{Evidence, Stalls, Verdict, Violation, judge};

    /// Returns the time this many milliseconds after the start of a test.
    fn at(millis: u64) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        *START + Duration::from_millis(millis)
    }

    fn stalls(processors: [&[(u64, u64)]; 2]) -> Stalls {
        Stalls(processors.map(|stalls| stalls.iter().map(|(from, to)| at(*from)..at(*to)).collect()).into())
    }

    /// Returns the evidence of a test with a lease of one second that sees a violation after ten seconds.
    fn evidence(is_grant: bool) -> Evidence {
        let violations = vec![Violation { what: "overlap", at: at(10_000), is_grant }];
        Evidence { violations, leases: [(Duration::from_secs(1), at(0))].into(), ..Evidence::default() }
    }

    fn overlap(processors: [&[(u64, u64)]; 2], deadlines: &[u64]) -> Verdict {
        judge(
            &Evidence { deadlines: deadlines.iter().copied().map(at).collect(), ..evidence(false) },
            &stalls(processors),
        )
    }

    fn is_repeated(evidence: &Evidence, standstill: (u64, u64)) -> bool {
        matches!(judge(evidence, &stalls([&[standstill]; 2])), Verdict::Repeat(_))
    }

    #[test]
    fn a_standstill_before_the_lease_or_after_the_violation_explains_nothing() {
        let evidence = Evidence { leases: [(Duration::from_secs(1), at(5000))].into(), ..evidence(false) };
        assert!(is_repeated(&evidence, (6000, 8000)));
        assert!(!is_repeated(&evidence, (3000, 5500)) && !is_repeated(&evidence, (11_000, 13_000)));
    }

    #[test]
    fn a_grant_is_repeated_only_if_the_standstill_can_have_freed_the_key() {
        assert!(is_repeated(&evidence(true), (0, 500)) && !is_repeated(&evidence(true), (0, 400)));
        let busy = |is_grant, from, to| Evidence { busy_times: vec![at(from)..at(to)], ..evidence(is_grant) };
        assert!(is_repeated(&busy(true, 8000, 9900), (9000, 9300)));
        assert!(!is_repeated(&busy(false, 8000, 9900), (9000, 9300)), "the end of a pause explains no overlap");
        assert!(!is_repeated(&busy(true, 8000, 20_000), (9000, 9300)), "the time was not over");
        assert!(!is_repeated(&busy(true, 0, 200), (9000, 9300)), "the time was over before");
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
}
