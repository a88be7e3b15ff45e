//! Decides whether a failed test is repeated.

use std::time::{Duration, Instant};

use crate::stall::{Stall, Stalls};

/// What a failed attempt has seen of the lock rules.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    pub(crate) violations: Vec<Violation>,
    /// The times at which guardians had to stop their commands, because the leases had not been renewed.
    pub(crate) deadlines: Vec<Instant>,
}

/// A result that the lock rules forbid.
#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub(crate) what: &'static str,
    /// The shortest standstill that explains it, or `None` if the test has no short lease.
    pub(crate) explained_by: Option<Duration>,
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
    let explains = |standstill: &Stall, violation: &Violation| {
        violation.explained_by.is_some_and(|span| standstill.end - standstill.start >= span)
            || evidence.deadlines.iter().any(|deadline| standstill.contains(deadline))
    };
    let is_unexplained = |violation: &&Violation| !standstills.iter().any(|standstill| explains(standstill, violation));
    evidence.violations.iter().find(is_unexplained).map_or(Verdict::Repeat(longest), |one| Verdict::Violation(one.what))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{Evidence, Stalls, Verdict, Violation, judge};

    /// Judges an overlap of holders with a lease of one second. The times are in milliseconds.
    fn overlap(processors: [&[(u64, u64)]; 2], deadlines: &[u64]) -> Verdict {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let stalls = processors.map(|stalls| stalls.iter().map(|(from, to)| at(*from)..at(*to)).collect());
        let violations = vec![Violation { what: "overlap", explained_by: Some(Duration::from_secs(1)) }];
        judge(&Evidence { violations, deadlines: deadlines.iter().copied().map(at).collect() }, &Stalls(stalls.into()))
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
