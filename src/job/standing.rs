//! Sums up a job in one word, and tells its next time, for the table of all jobs.

use super::{Calendar, JobState};
use crate::model::{Event, Holder, RunResult, Timestamp};

/// How a job stands. Those that need attention come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    Overdue,
    /// Its last run has failed or was lost.
    Failed,
    /// It has no schedule, and its last run did not get its keys.
    Skipped,
    Paused,
    /// Its time has come, and it still has its grace.
    Due,
    Running,
    /// A user has given up its last time.
    Dismissed,
    /// It waits for its first time.
    New,
    Ok,
}

impl Standing {
    /// Returns whether the job is not doing its work.
    pub(crate) const fn needs_attention(self) -> bool {
        matches!(self, Self::Overdue | Self::Failed | Self::Skipped)
    }
}

impl<'a> JobState<'a> {
    /// Returns how the job stands after its [`Self::last_run`].
    pub(crate) fn standing(self, last_run: Option<&Event>) -> Standing {
        let is_dismissed = self.is_dismissed_after(last_run);
        if self.is_overdue() {
            Standing::Overdue
        } else if self.present_run().is_some() {
            Standing::Running
        } else if !is_dismissed && last_run.is_some_and(|end| end.result() != Some(RunResult::Ok)) {
            Standing::Failed
        } else if self.record.pauses().next().is_some() {
            Standing::Paused
        } else if self.last_skip(last_run).is_some() {
            Standing::Skipped
        } else if self.due().is_some_and(|due| due <= self.now) {
            Standing::Due
        } else if is_dismissed {
            Standing::Dismissed
        } else if last_run.is_none() {
            Standing::New
        } else {
            Standing::Ok
        }
    }

    /// Returns the run that holds the key. With a schedule, only a scheduled run counts.
    pub(crate) fn present_run(self) -> Option<&'a Holder> {
        if self.schedule().is_some() {
            return self.running_attempt();
        }
        self.record.holders.iter().find(|holder| !holder.is_cooling() && holder.info.is_of_run())
    }

    /// Returns the first scheduled time that is still to come and may get a start.
    pub(crate) fn next_time(self) -> Option<Timestamp> {
        // A retry may come at a moved time, before the schedule counts.
        let schedule = self.schedule()?;
        let may_retry = self.due_starts().is_some_and(|starts| !schedule.limits.are_used_up(starts.count));
        let from = self.backlog().filter(|_| !may_retry).map_or_default(|backlog| backlog.from);
        match self.due() {
            Some(due) if due > self.now => Some(due),
            _ => Calendar::of(schedule)?.first_from(self.now.just_after().max(from)),
        }
    }
}
