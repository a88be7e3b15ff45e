//! Which scheduled times of a job still need a success.
//!
//! `registration.rs` has decided what a change of the schedule means, so this file needs no earlier schedule.

use super::{Calendar, JobState, Success};
use crate::model::{Schedule, Timestamp};

/// The times that need a success: the `first` one, and each time of the stored schedule `from` a time on.
///
/// Both are the same, unless the job has had no success since before its line was changed or added again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Backlog {
    pub(super) first: Timestamp,
    pub(super) from: Timestamp,
}

impl Backlog {
    pub(super) const fn since(time: Timestamp) -> Self {
        Self { first: time, from: time }
    }

    /// Returns the backlog at the moment at which this version has computed a `schedule`.
    pub(super) fn of_new(schedule: &Schedule) -> Self {
        Self { first: schedule.due, from: schedule.counts_from().unwrap_or(schedule.due) }
    }

    /// Returns whether a `time` of the stored schedule needs a success.
    pub(super) fn has(self, time: Timestamp) -> bool {
        time == self.first || time >= self.from
    }
}

impl JobState<'_> {
    /// Returns the oldest scheduled time that needs a success. It may be still to come.
    ///
    /// The times that have passed during the last success need none if a further time comes within the grace after its
    /// end. So a job may be slower than its schedule.
    ///
    /// Returns `None` if the key has no schedule, or if all that is known of it comes from a clock that was far ahead.
    pub(crate) fn due(self) -> Option<Timestamp> {
        let first = self.first_undismissed()?;
        let ended = self.record.scheduled_success.as_ref().map(|end| end.at);
        let Some(ended) = ended.filter(|ended| first <= *ended && self.success().is_some()) else { return Some(first) };
        let next = self.schedule().and_then(Calendar::of).and_then(|calendar| calendar.next_after(ended));
        let Some(next) = next.filter(|next| next.since(ended) <= self.grace) else { return Some(first) };
        // Such a time may get a start after all. Its failure counts.
        match self.due_starts() {
            Some(starts) if self.last_failure().is_some() => Some(starts.time.clamp(first, next)),
            _ => Some(next),
        }
    }

    /// Returns the oldest scheduled time that has no success, and is not dismissed.
    pub(crate) fn first_undismissed(self) -> Option<Timestamp> {
        let Backlog { first, from } = self.backlog()?;
        let Some(dismissed) = self.dismissed_until().filter(|until| *until >= first) else { return Some(first) };
        Calendar::of(self.schedule()?)?.first_from(from.max(dismissed.just_after()))
    }

    /// Returns the oldest scheduled time without a success, also if it is dismissed.
    pub(super) fn first_open(self) -> Option<Timestamp> {
        Some(self.backlog()?.first)
    }

    /// Returns the stored backlog, without the times that a success has settled since.
    pub(super) fn backlog(self) -> Option<Backlog> {
        let schedule = self.schedule()?;
        if self.is_far_ahead(schedule.at) {
            return self.due_despite_wrong_clock(schedule).map(Backlog::since);
        }
        let Some(from) = schedule.counts_from() else { return Some(self.legacy_backlog(schedule)) };
        let stored = Backlog { first: schedule.due, from };
        let Some(Success { end, occurrence: done }) = self.success() else { return Some(stored) };
        if done.time >= from {
            return Some(Backlog::since(done.next));
        }
        // Any success after a change settles the old schedule. The next time of that run may be an old time, too.
        if done.time >= schedule.due || end.at > schedule.at {
            return Some(Backlog::since(from));
        }
        Some(stored)
    }

    /// Returns when the job is due, if a clock that was far ahead has dated its `schedule`.
    fn due_despite_wrong_clock(self, schedule: &Schedule) -> Option<Timestamp> {
        match self.success() {
            Some(success) => Some(success.occurrence.next),
            None if schedule.due <= self.now => Some(schedule.due),
            None => None,
        }
    }
}
