//! Gives another host its turn after a failure. Otherwise a broken host that is a moment faster would get each attempt.
//!
//! All marks have the fence of an attempt as their rank.

use super::Check;
use crate::model::{Event, Mark, MarkName, Timestamp};

/// The turn of one host for the scheduled time `since`.
#[derive(Clone, Copy)]
pub(super) struct Turn<'a> {
    pub(super) check: Check<'a>,
    pub(super) since: Timestamp,
    /// Whether a failure for an earlier time counts, because it may have used the last attempt for that time.
    ///
    /// Without a limit it does not: cron may start dlock only once for each time, and the other host may be gone.
    pub(super) carries_over: bool,
}

impl<'a> Turn<'a> {
    /// Returns the mark which says that the host would have run the job, unless the last attempt is its own.
    pub(super) fn ask(self) -> Option<Mark> {
        let (fence, info) = match self.check.job().running_attempt() {
            Some(holder) => (holder.fence, &holder.info),
            None => self.last_failure().map(|end| (end.fence, &end.info))?,
        };
        if info.host == self.host() {
            return None;
        }
        self.check.new_mark(if self.has_failed() { MarkName::Asked } else { MarkName::UntriedAsked }, fence.0)
    }

    /// Returns the mark with which the host gives another host its turn. It does so at most once after each failure.
    pub(super) fn pass(self) -> Option<Mark> {
        let failure = self.last_failure()?;
        let has_reached = |name| self.check.new_mark(name, failure.fence.0).is_none();
        let is_wanted = if failure.info.host == self.host() {
            has_reached(MarkName::Asked) || has_reached(MarkName::UntriedAsked)
        } else {
            self.has_failed() && has_reached(MarkName::UntriedAsked)
        };
        if !is_wanted {
            return None;
        }
        self.check.new_mark(MarkName::Passed { host: self.host() }, failure.fence.0)
    }

    fn host(self) -> &'a str {
        &self.check.line.info.host
    }

    fn last_failure(self) -> Option<&'a Event> {
        self.check.job().last_failure().filter(|end| self.carries_over || self.is_present(end))
    }

    /// Returns whether an attempt of this host has failed for the present time.
    fn has_failed(self) -> bool {
        let ends = self.check.record.events.iter().filter(|event| event.ends_attempt()).chain(self.last_failure());
        ends.filter(|end| end.info.host == self.host() && !end.is_success()).any(|end| self.is_present(end))
    }

    /// Returns whether an attempt was for the present time. If its host has died, its end does not name that time.
    fn is_present(self, end: &Event) -> bool {
        end.occurrence().map_or(end.began(), |occurrence| occurrence.time) >= self.since
    }
}
