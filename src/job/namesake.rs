//! Notices that another crontab has a job of the same name. Each time would go to only one of the two jobs.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::state::CONFLICT_STEP;
use super::{JobState, Line};
use crate::model::{Fence, Mark, MarkName, OwnerInfo, Timestamp};

/// The shortest time between two warnings.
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

/// What follows from an attempt with other programs than those of the line.
#[derive(Default)]
pub(crate) struct Namesake {
    /// The host of that attempt, if it is time for a warning.
    pub(crate) host: Option<String>,
    /// The marks by which all loops and views know for how long that has gone on.
    pub(crate) marks: Vec<Mark>,
}

impl Namesakes {
    /// Compares the last attempt with the `line`.
    ///
    /// Only an attempt since the last read counts. An earlier one may have run this very line before an edit.
    pub(super) fn find(&mut self, line: &Line, job: JobState) -> Option<Namesake> {
        let own = line.info.paths?;
        let before = *self;
        self.paths = Some(own);
        self.fence = job.record.fence;
        if before.paths != Some(own) {
            return None;
        }
        let running = job.running_attempt().map(|holder| (holder.fence, &holder.info));
        let ended = job.record.attempt.as_ref().map(|end| (end.fence, &end.info));
        let is_other = |info: &OwnerInfo| info.paths.is_some_and(|paths| paths != own);
        let (_, other) =
            running.into_iter().chain(ended).find(|(began, info)| *began > before.fence && is_other(info))?;
        let mut namesake = Namesake { host: None, marks: marks(job) };
        if before.warned_at.is_none_or(|at| job.now.distance(at) >= QUIET) {
            self.warned_at = Some(job.now);
            namesake.host = Some(other.host.clone());
        }
        Some(namesake)
    }
}

/// Returns the marks that add the last attempt to the conflict, or begin one.
fn marks(job: JobState) -> Vec<Mark> {
    let Some(time) = job.starts().map(|starts| starts.time) else { return Vec::new() };
    let [since, seen] = [MarkName::ConflictSince, MarkName::ConflictSeen].map(|name| name.at(time.micros()));
    match job.span_of_conflict() {
        Some(span) if time.since(span.end) < CONFLICT_STEP => Vec::new(),
        Some(_) => vec![seen],
        None => vec![since, seen],
    }
}
