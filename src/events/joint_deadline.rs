//! The joint deadline of all leases that a command needs at once.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::os::clock::Deadline;

/// Identifies a lease among all that this process has acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseNumber(u64);

impl LeaseNumber {
    /// Returns a number that no other lease of this process has.
    #[must_use]
    pub fn unique() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        Self(COUNT.fetch_add(1, Ordering::Relaxed))
    }
}

/// The deadlines of several leases. The earliest one counts for all.
///
/// A lease without a deadline does not end by time.
#[derive(Clone, Debug, Default)]
pub struct JointDeadline(BTreeMap<LeaseNumber, Option<Deadline>>);

impl JointDeadline {
    /// Adds a lease.
    pub fn add(&mut self, lease: LeaseNumber, deadline: Option<Deadline>) {
        self.0.insert(lease, deadline);
    }

    /// Returns whether the lease was added.
    #[must_use]
    pub fn includes(&self, lease: LeaseNumber) -> bool {
        self.0.contains_key(&lease)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Changes the deadline of a lease that was renewed. Has no effect on a lease that was not added.
    pub fn extend(&mut self, lease: LeaseNumber, deadline: Deadline) {
        if let Some(last) = self.0.get_mut(&lease) {
            *last = Some(deadline);
        }
    }

    /// Returns the earliest deadline and its lease, or `None` if no lease ends by time.
    pub(crate) fn earliest(&self) -> Option<(Deadline, LeaseNumber)> {
        self.0.iter().filter_map(|(lease, deadline)| Some(((*deadline)?, *lease))).min()
    }
}

#[cfg(test)]
mod tests {
    use super::{JointDeadline, LeaseNumber};
    use crate::os::clock::{BootInstant, Deadline};
    use std::time::Duration;

    #[test]
    fn the_renewal_of_one_lease_does_not_extend_the_deadline_beyond_that_of_another() {
        let at = |seconds| Deadline::of_lease(BootInstant::since_boot(Duration::from_secs(seconds)), Duration::ZERO);
        let [one, two, unlimited, unknown] = std::array::from_fn(|_| LeaseNumber::unique());
        let mut joint = JointDeadline::default();
        joint.add(unlimited, None);
        assert_eq!(joint.earliest(), None);
        joint.add(one, Some(at(10)));
        joint.add(two, Some(at(20)));
        joint.extend(two, at(30));
        assert_eq!(joint.earliest(), Some((at(10), one)));
        joint.extend(one, at(40));
        assert_eq!(joint.earliest(), Some((at(30), two)));
        joint.extend(unknown, at(5));
        assert_eq!(joint.earliest(), Some((at(30), two)));
        assert!(joint.includes(unlimited) && !joint.includes(unknown));
    }
}
