//! Gives another host its turn after a failure. Otherwise a broken host that is a moment faster would get each attempt.
//!
//! All marks have the fence of an attempt as their rank.

use super::job_marks::Marks;
use crate::job::JobState;
use crate::model::{CommandExit, Event, Timestamp};

/// The mark of the last attempt during or after which another host has asked for the key in vain.
const ASKED: &str = "asked";

/// The same for a host that has not failed itself. All that have failed make way for it.
const UNTRIED_ASKED: &str = "untried asked";

/// The turn of one host for the scheduled time `since`.
#[derive(Clone, Copy)]
pub(super) struct Turn<'a> {
    pub(super) marks: Marks<'a>,
    pub(super) host: &'a str,
    pub(super) since: Timestamp,
    /// Whether a failure for an earlier time counts, because it may have used the last attempt for that time.
    ///
    /// Without a limit it does not: cron may start dlock only once for each time, and the other host may be gone.
    pub(super) carries_over: bool,
}

impl<'a> Turn<'a> {
    /// Notes that the host would have run the job, unless the last attempt is its own.
    pub(super) fn ask(self) {
        let running = JobState::of(self.marks.record, self.marks.store.now())
            .running_attempt()
            .map(|holder| (holder.fence, &holder.info));
        let failed = || self.last_failure().map(|end| (end.fence, &end.info));
        if let Some((fence, info)) = running.or_else(failed)
            && info.host != self.host
        {
            self.marks.raise(if self.has_failed() { ASKED } else { UNTRIED_ASKED }, fence.0);
        }
    }

    /// Returns whether the host has to let this attempt pass. It does so at most once after each failure.
    pub(super) fn passes(self) -> bool {
        let Some(failure) = self.last_failure() else { return false };
        let has_reached = |mark| self.marks.has_reached(mark, failure.fence.0);
        let is_wanted = if failure.info.host == self.host {
            has_reached(ASKED) || has_reached(UNTRIED_ASKED)
        } else {
            self.has_failed() && has_reached(UNTRIED_ASKED)
        };
        // Without the mark, the host would pass again and again, although the other one may be gone.
        is_wanted && self.marks.raise(&format!("passed {}", self.host), failure.fence.0) == Some(true)
    }

    fn last_failure(self) -> Option<&'a Event> {
        JobState::of(self.marks.record, self.marks.store.now())
            .last_failure()
            .filter(|end| self.carries_over || self.is_present(end))
    }

    fn has_failed(self) -> bool {
        let ends = self.marks.record.events.iter().filter(|event| event.ends_attempt()).chain(self.last_failure());
        ends.filter(|end| self.is_present(end)).any(|end| end.info.host == self.host && !end.is_success())
    }

    /// Returns whether an attempt was for the present time. One that a host has died in ends without naming its time.
    fn is_present(self, end: &Event) -> bool {
        let began = Timestamp::from_micros(end.at.micros().saturating_sub(end.micros));
        end.ending.as_ref().and_then(CommandExit::occurrence).map_or(began, |occurrence| occurrence.time) >= self.since
    }
}
