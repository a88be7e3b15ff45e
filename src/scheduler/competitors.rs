//! Finds the runs outside of this crontab that wait for a key of a job. They ask only at the start of a minute, so a job that
//! starts again as soon as its run ends would keep them out.
//!
//! A record keeps one refusal for each host. So a refusal of the job itself can hide a run on the same host.

use std::time::Duration;

use super::jobs::{Job, Jobs};
use crate::model::{Key, RefusedRun, SkipReason};
use crate::store::{Store, StoreError};

/// For how long after its refusal a run counts as waiting. A loop asks each minute.
const WAITING: Duration = Duration::from_secs(70);

/// Returns whether a key of a `job` has just refused a run that is none of the `jobs`.
pub(super) fn are_waiting(store: &dyn Store, job: &Job, jobs: &Jobs) -> Result<bool, StoreError> {
    for record in store.inspect_all(&job.keys())? {
        let Some(record) = record? else { continue };
        let is_waiting =
            |run: &&RefusedRun| run.skip_reason() == SkipReason::Held && store.now().since(run.at) < WAITING;
        let mut waiting = record.refused_runs().iter().filter(is_waiting);
        if waiting.any(|run| !is_of_crontab(run, &record.key, jobs)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_of_crontab(run: &RefusedRun, refused_at: &Key, jobs: &Jobs) -> bool {
    let key = if run.info.is_scheduled { Some(refused_at) } else { run.info.job_of.as_ref() };
    jobs.all.iter().any(|job| Some(&job.key) == key)
}
