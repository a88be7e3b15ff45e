//! How a loop notices that its store has lost data, and keeps the lost successes from making a job overdue.

use serde::{Deserialize, Serialize};

use super::{JobState, Line, Month};
use crate::model::{Fence, Forgotten, JobNote, OwnerInfo, Timestamp};

/// The parts of a record that never go back.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    /// A fence up to which its counts have begun, if it has any.
    fence: Option<Fence>,
    success: Option<Fence>,
    forgotten: Option<Forgotten>,
    /// The scheduled time of the last success, or a later moment up to which the times are dismissed.
    settled_until: Option<Timestamp>,
}

impl Fingerprint {
    /// Returns `None` if the key has no schedule.
    pub(super) fn of(job: JobState) -> Option<Self> {
        job.schedule()?;
        let fence = Month::of(job).counts_since().map(|first| job.record.fence.max(Fence(first.micros())));
        let settled_until = job.success().map(|success| success.occurrence.time).max(job.dismissed_until());
        Some(Self { fence, success: last_success(job), forgotten: job.record.forgotten, settled_until })
    }

    /// Returns whether the store has lost the job or its last success since this fingerprint, and no user has forgotten the job.
    pub(super) fn is_lost(self, job: JobState) -> bool {
        if job.record.forgotten > self.forgotten {
            return false;
        }
        // Another host may have stored the schedule again, and run the job.
        let is_new = |fence: Fence| Month::of(job).counts_since().is_none_or(|first| first.micros() > fence.0);
        job.schedule().is_none() || self.fence.is_some_and(is_new) || last_success(job) < self.success
    }

    /// Returns the note that gives up the settled times, if the `job` or a `planned` run needs one of them again.
    pub(super) fn dismissal(self, job: JobState, planned: Option<Timestamp>, line: &Line) -> Option<JobNote> {
        let until = self.settled_until?;
        if job.first_undismissed().into_iter().chain(planned).min()? > until {
            return None;
        }
        let note = Some("the store has lost the results of these times".into());
        let OwnerInfo { host, pid, user, sudo_user, process, .. } = line.info.clone();
        let by = OwnerInfo { host, pid, user, sudo_user, note, process, ..OwnerInfo::default() };
        Some(JobNote::Dismiss(job.record.further_dismissal(until, job.now, &by)))
    }
}

fn last_success(job: JobState) -> Option<Fence> {
    job.record.scheduled_success.as_ref().map(|end| end.fence)
}
