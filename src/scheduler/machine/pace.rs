//! Limits how many jobs of a host are about to start, so that a full minute does not use up the connections of the store.

use crate::os::clock::BootInstant;

/// The number of places in the first two seconds. It then doubles each second, so that a slow store delays no job for long.
const PLACES: usize = 2;

/// Since when jobs have waited for a place without a break.
#[derive(Default)]
pub(super) struct Pace(Option<BootInstant>);

impl Pace {
    /// Returns how many places there are `now`. `has_waiting` tells whether any job waits for one.
    pub(super) fn places(&mut self, has_waiting: bool, now: BootInstant) -> usize {
        self.0 = has_waiting.then(|| self.0.unwrap_or(now));
        PLACES << now.since(self.0.unwrap_or(now)).as_secs().saturating_sub(1).min(20)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Pace;
    use crate::os::clock::BootInstant;

    #[test]
    fn the_places_double_each_second_until_no_job_waits() {
        let mut pace = Pace::default();
        let places =
            [(0, true), (1, true), (2, true), (9, true), (10, false), (11, true)].map(|(second, has_waiting)| {
                pace.places(has_waiting, BootInstant::since_boot(Duration::from_secs(second)))
            });
        assert_eq!(places, [2, 2, 4, 512, 2, 2]);
    }
}
