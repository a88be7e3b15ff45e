//! The rules of `dlock dismiss`. A dismissed time is not due, and gets no start. It still counts as missed.

use super::{Calendar, JobState, Standing};
use crate::model::{Dismissal, Dismissed, Event, OwnerInfo, Starts, Timestamp};

impl<'a> JobState<'a> {
    /// Returns the moment up to which users have given up the scheduled times, unless it comes from a wrong clock.
    pub(crate) fn dismissed_until(self) -> Option<Timestamp> {
        let until = self.record.dismissals()?.until;
        (!self.is_far_ahead(until)).then_some(until)
    }

    pub(super) fn is_dismissed(self, time: Timestamp) -> bool {
        Some(time) <= self.dismissed_until()
    }

    pub(crate) fn last_dismissal(self) -> Option<&'a Dismissal> {
        self.record.dismissals()?.history.last()
    }

    /// Returns [`Self::open_starts`] unless their time is dismissed.
    pub(super) fn due_starts(self) -> Option<&'a Starts> {
        self.open_starts().filter(|starts| !self.is_dismissed(starts.time))
    }

    /// Returns whether a dismissal is newer than the `last_run`. A run that it has found at work counts only with a success.
    pub(crate) fn is_dismissed_after(self, last_run: Option<&Event>) -> bool {
        let Some(dismissal) = self.last_dismissal() else { return false };
        match last_run {
            Some(end) if end.is_success() => {
                self.first_open().is_some_and(|time| self.is_dismissed(time)) || end.at < dismissal.at
            }
            Some(end) => end.fence <= dismissal.fence,
            None => true,
        }
    }

    /// Returns what this user has to store to dismiss the job, or `None` if there is nothing to give up.
    pub(crate) fn dismiss(self, by: &OwnerInfo) -> Option<Dismissed> {
        // The clock of the attempt's host may be ahead.
        let until = self.due_starts().map_or(self.now, |starts| starts.time.max(self.now));
        if self.first_undismissed()? > until && self.standing(self.last_run().as_ref()) != Standing::Failed {
            return None;
        }
        Some(self.record.further_dismissal(until, self.now, by))
    }

    /// Returns whether the job may start again before its next time, if its running attempt fails now.
    pub(crate) fn may_start_again(self) -> bool {
        let Some(schedule) = self.schedule() else { return false };
        let Some(latest) = Calendar::of(schedule).and_then(|it| it.occurrence_at(self.now)) else { return false };
        if self.is_dismissed(latest.time) || schedule.limits.is_closed(latest.time, self.now) {
            return false;
        }
        let Some(starts) = self.open_starts() else { return true };
        let has_new_time = latest.time > starts.time && Some(latest.time) >= schedule.counts_from();
        has_new_time || !schedule.limits.are_used_up(starts.count)
    }
}
