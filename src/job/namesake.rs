//! Notices that another crontab has a job of the same name. Each time would go to only one of the two jobs.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{JobState, Line};
use crate::model::{Fence, OwnerInfo, Timestamp};

/// The shortest time between two warnings about a job.
const QUIET: Duration = Duration::from_hours(24);

/// What a loop remembers of the attempts of other hosts. By default it has read no record.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Namesakes {
    /// The checksum of the line at the last read.
    paths: Option<u16>,
    /// The fence of the record then.
    fence: Fence,
    warned_at: Option<Timestamp>,
}

impl Namesakes {
    /// Returns the host of an attempt with other programs than those of the `line`, if it is time for a warning.
    ///
    /// Only an attempt since the last read counts. An earlier one may have run this very line before an edit.
    pub(super) fn find<'a>(&mut self, line: &Line, job: JobState<'a>) -> Option<&'a str> {
        let own = line.info.paths?;
        let before = *self;
        self.paths = Some(own);
        self.fence = job.record.fence;
        if before.paths != Some(own) || before.warned_at.is_some_and(|at| job.now.distance(at) < QUIET) {
            return None;
        }
        let running = job.running_attempt().map(|holder| (holder.fence, &holder.info));
        let ended = job.record.attempt.as_ref().map(|end| (end.fence, &end.info));
        let is_other = |info: &OwnerInfo| info.paths.is_some_and(|paths| paths != own);
        let (_, other) =
            running.into_iter().chain(ended).find(|(began, info)| *began > before.fence && is_other(info))?;
        self.warned_at = Some(job.now);
        Some(&other.host)
    }
}
