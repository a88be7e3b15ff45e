//! Shares the time of a request among the hosts that it tries one after the other.

use std::time::Duration;

use crate::os::clock::BootInstant;

/// The time that a login to a distant server needs: ten round trips of 0.15 s.
const DISTANT_LOGIN: Duration = Duration::from_millis(1500);

/// Returns the end of the time for the first of `count` hosts, so that a silent host leaves time for the others.
///
/// The hosts get equal parts. If that is too little for a distant server, the first host gets up to a third of the time.
pub(in crate::store) fn share_of_time(until: BootInstant, count: usize) -> BootInstant {
    let left = until.left();
    let equal_part = left / u32::try_from(count.max(1)).unwrap_or(u32::MAX);
    BootInstant::now().after(equal_part.max(DISTANT_LOGIN.min(left / 3)))
}
