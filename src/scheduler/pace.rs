//! Limits how many jobs of a host are about to start, so that a full minute does not use up the connections of the store.
//!
//! A due job waits for a random delay, and then for a *place*. It keeps the place until its command starts, for a second at most.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::Key;
use crate::os::clock::{BootInstant, jitter};

/// The longest random delay of a start. It spreads the jobs over the hosts, and gives each host another order.
const MAX_DELAY: Duration = Duration::from_millis(900);

/// The number of places in the first two seconds. It then doubles each second, so that a slow store delays no job for long.
const PLACES: usize = 2;

/// How long a job keeps its place. A run may wait for its key, or for a slow store.
const MAX_STAY: Duration = Duration::from_secs(1);

/// A job waits for a place only during the first of this many parts of its window.
const PARTS_OF_WINDOW: u32 = 5;

/// The jobs that are due, and have not started their commands.
#[derive(Default)]
pub(super) struct Pace {
    waiting: BTreeMap<Key, Delay>,
    /// Since when jobs have waited without a break.
    busy_since: Option<BootInstant>,
    /// The jobs with a place, and when each has to leave it.
    places: BTreeMap<Key, BootInstant>,
}

#[derive(Clone, Copy)]
struct Delay {
    earliest: BootInstant,
    /// From this moment on the job needs no free place.
    latest: BootInstant,
}

/// A job that has got its place.
pub(super) struct Admitted {
    pub(super) key: Key,
    /// Whether its window has no time for a further wait.
    pub(super) is_urgent: bool,
}

impl Pace {
    /// Adds a job `now`. Its look `began` earlier, and this much is `left` of its window.
    pub(super) fn add(&mut self, key: Key, began: BootInstant, left: Duration, now: BootInstant) {
        let earliest = began.after(jitter(MAX_DELAY));
        self.places.remove(&key);
        self.waiting.insert(key, Delay { earliest, latest: earliest.max(now.after(left / PARTS_OF_WINDOW)) });
        self.busy_since.get_or_insert(now);
    }

    /// Frees the places that are used up `now`.
    pub(super) fn expire(&mut self, now: BootInstant) {
        self.places.retain(|_, until| now < *until);
    }

    /// Gives a place to the next job that may have one `now`.
    pub(super) fn admit(&mut self, now: BootInstant) -> Option<Admitted> {
        let key = self.next(now).filter(|(_, at)| *at <= now)?.0.clone();
        let delay = self.waiting.remove(&key)?;
        self.busy_since.take_if(|_| self.waiting.is_empty());
        self.places.insert(key.clone(), now.after(MAX_STAY));
        Some(Admitted { key, is_urgent: delay.latest <= now })
    }

    /// Returns when a place expires, or a further job is admitted.
    pub(super) fn next_change(&self, now: BootInstant) -> Option<BootInstant> {
        self.places.values().copied().chain(self.next(now).map(|(_, at)| at)).min()
    }

    /// Returns whether a job has a place, or waits for a place.
    pub(super) fn has(&self, key: &Key) -> bool {
        self.has_place(key) || self.waiting.contains_key(key)
    }

    pub(super) fn has_place(&self, key: &Key) -> bool {
        self.places.contains_key(key)
    }

    /// Frees the place of a job. Its command starts, or it gets no run for now.
    pub(super) fn leave(&mut self, key: &Key) {
        self.places.remove(key);
    }

    /// Returns the job that comes next while the places stay as they are `now`, and its moment.
    fn next(&self, now: BootInstant) -> Option<(&Key, BootInstant)> {
        let doublings = now.since(self.busy_since?).as_secs().saturating_sub(1).min(20);
        let has_room = self.places.len() < PLACES << doublings;
        let moment = |delay: &Delay| if has_room { delay.earliest } else { delay.latest };
        self.waiting.iter().map(|(key, delay)| (key, moment(delay))).min_by_key(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use std::iter;
    use std::time::Duration;

    use super::{PLACES, Pace};
    use crate::model::Key;
    use crate::os::clock::BootInstant;

    fn at(seconds: u64) -> BootInstant {
        BootInstant::since_boot(Duration::from_secs(seconds))
    }

    /// Returns jobs whose random delays are over in the second 1.
    fn with_jobs(count: usize, window: u64) -> Pace {
        let mut pace = Pace::default();
        for job in 0..count {
            pace.add(Key::parse(&job.to_string()).expect("a key"), at(0), Duration::from_secs(window), at(1));
        }
        pace
    }

    fn admitted(pace: &mut Pace, second: u64) -> Vec<Key> {
        pace.expire(at(second));
        iter::from_fn(|| Some(pace.admit(at(second))?.key)).collect()
    }

    #[test]
    fn a_place_becomes_free_with_a_start_or_after_a_second() {
        let mut pace = with_jobs(30, 600);
        let first = admitted(&mut pace, 1);
        assert_eq!((first.len(), pace.next_change(at(1))), (PLACES, Some(at(2))));
        pace.leave(&first[0]);
        assert_eq!(admitted(&mut pace, 1).len(), 1);
        assert_eq!(admitted(&mut pace, 2).len(), PLACES);
    }

    #[test]
    fn a_slow_store_gets_all_runs_within_seconds_and_early_in_their_windows() {
        for (jobs, window, seconds) in [(30, 600, 4), (1000, 600, 9), (30, 5, 1), (30, 0, 0)] {
            let mut pace = with_jobs(jobs, window);
            assert_eq!((1..=1 + seconds).map(|second| admitted(&mut pace, second).len()).sum::<usize>(), jobs);
        }
    }
}
