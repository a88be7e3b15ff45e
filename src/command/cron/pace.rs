//! Limits how many jobs of a host are about to start, so that a full minute does not use up the connections of the store.
//!
//! A due job waits for a random delay, and then for a *place*. It keeps the place until its command starts, for a second at most.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::{BootInstant, jitter};
use crate::holder::host_time;
use crate::model::{HostTime, Key};

/// The longest random delay of a start. It spreads the jobs over the hosts, and gives each host another order.
const MAX_DELAY: Duration = Duration::from_millis(900);

/// The usual number of places.
const PLACES: usize = 2;

/// How long a job keeps its place. A run may wait for its key, or for a slow store.
const MAX_STAY: Duration = Duration::from_secs(1);

/// How many waiting jobs add a place. So even a slow store gets all runs within about this many seconds.
const JOBS_PER_PLACE: usize = 15;

/// The jobs that are due, and have not started their commands.
#[derive(Default)]
pub(super) struct Pace {
    waiting: BTreeMap<Key, Delay>,
    /// The jobs with a place, and when each has to leave it.
    places: BTreeMap<Key, BootInstant>,
    /// The most jobs that have waited at once, since none has.
    peak: usize,
}

#[derive(Clone, Copy)]
struct Delay {
    earliest: BootInstant,
    /// From this moment on the job needs no place, because its window is about to close.
    latest: BootInstant,
}

impl Pace {
    /// Adds a job that was found due by a look which `began` then, and whose run must start by `ask_by`.
    pub(super) fn add(&mut self, key: Key, began: BootInstant, ask_by: HostTime) {
        let latest = BootInstant::now().after(ask_by.since(host_time()));
        self.add_until(key, began, latest);
    }

    fn add_until(&mut self, key: Key, began: BootInstant, latest: BootInstant) {
        let earliest = began.after(jitter(MAX_DELAY));
        self.waiting.insert(key, Delay { earliest, latest: latest.max(earliest) });
        self.peak = self.peak.max(self.waiting.len());
    }

    /// Gives a place to the next job that may have one `now`, and returns that job.
    pub(super) fn admit(&mut self, now: BootInstant) -> Option<Key> {
        self.places.retain(|_, until| now < *until);
        let (key, _) = self.next().filter(|(_, at)| *at <= now)?;
        let key = key.clone();
        self.waiting.remove(&key);
        if self.waiting.is_empty() {
            self.peak = 0;
        }
        self.places.insert(key.clone(), now.after(MAX_STAY));
        Some(key)
    }

    /// Returns when [`Self::admit`] has a further job, unless a place becomes free earlier.
    pub(super) fn next_change(&self) -> Option<BootInstant> {
        let expiry = self.places.values().copied().min();
        self.next().map(|(_, at)| at.min(expiry.unwrap_or(at)))
    }

    /// Frees the place of a job. Its command starts, or it gets no run for now.
    pub(super) fn leave(&mut self, key: &Key) {
        self.places.remove(key);
    }

    /// Returns the job that comes next while the places stay as they are, and its moment.
    fn next(&self) -> Option<(&Key, BootInstant)> {
        let has_room = self.places.len() < PLACES.max(self.peak.div_ceil(JOBS_PER_PLACE));
        let moments =
            self.waiting.iter().map(|(key, delay)| (key, if has_room { delay.earliest } else { delay.latest }));
        moments.min_by_key(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use std::iter;
    use std::time::Duration;

    use super::{PLACES, Pace};
    use crate::clock::BootInstant;
    use crate::model::Key;

    fn at(seconds: u64) -> BootInstant {
        BootInstant::since_boot(Duration::from_secs(seconds))
    }

    fn with_jobs(count: usize, latest: u64) -> Pace {
        let mut pace = Pace::default();
        (0..count).for_each(|job| pace.add_until(Key::parse(&job.to_string()).expect("a key"), at(0), at(latest)));
        pace
    }

    fn admitted(pace: &mut Pace, second: u64) -> Vec<Key> {
        iter::from_fn(|| pace.admit(at(second))).collect()
    }

    #[test]
    fn a_place_becomes_free_with_a_start_or_after_a_second() {
        let mut pace = with_jobs(30, 600);
        let first = admitted(&mut pace, 1);
        assert_eq!((first.len(), pace.next_change()), (PLACES, Some(at(2))));
        pace.leave(&first[0]);
        assert_eq!(admitted(&mut pace, 1).len(), 1);
        assert_eq!(admitted(&mut pace, 2).len(), PLACES);
    }

    #[test]
    fn a_slow_store_gets_all_runs_within_15_seconds_and_before_their_windows_close() {
        for (jobs, latest, seconds) in [(30, 600, 15), (1000, 600, 15), (30, 3, 3)] {
            let mut pace = with_jobs(jobs, latest);
            assert_eq!((1..=seconds).map(|second| admitted(&mut pace, second).len()).sum::<usize>(), jobs);
        }
    }
}
