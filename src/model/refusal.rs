//! The last runs that did not get a key. They tell users why a job did not run.

use serde::{Deserialize, Serialize};

use super::owner::OwnerInfo;
use super::record::{Record, Unknown};
use super::{Clock, Timestamp};

/// The number of hosts whose last refused run is kept.
const MAX_HOSTS: usize = 8;

/// A run that did not get a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RefusedRun {
    /// When it was refused.
    pub at: Timestamp,
    /// Why: `held`, `cooling`, `paused`, `waiters`, `done` or `clock`.
    pub reason: String,
    /// The process and the user that asked for the key.
    pub info: OwnerInfo,
    /// The holder, the user who paused the key, or the run that has done the work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<OwnerInfo>,
    /// The number of refusals up to this one since the key was granted for the `grants`th time.
    count: u64,
    /// The number of grants before this refusal.
    grants: u64,
    #[serde(flatten)]
    unknown: Unknown,
}

impl RefusedRun {
    /// Describes a run for [`Record::note_refusal`], which adds the time.
    #[must_use]
    pub fn new(reason: &str, info: &OwnerInfo, by: Option<&OwnerInfo>) -> Self {
        // The process matters only as long as it runs.
        let without_process = |info: &OwnerInfo| OwnerInfo { process: None, ..info.clone() };
        Self {
            at: Timestamp::default(),
            reason: reason.into(),
            info: without_process(info),
            by: by.map(without_process),
            count: 0,
            grants: 0,
            unknown: Unknown::new(),
        }
    }
}

impl Record {
    /// Notes that a run did not get the key. It replaces the last one of the same host.
    ///
    /// Does nothing if the key was never held, and has no schedule.
    pub fn note_refusal(&mut self, clock: &dyn Clock, run: &RefusedRun) {
        if self.fence.is_none() && self.holders.is_empty() && self.schedule.is_none() {
            return;
        }
        let (at, count, grants) = (clock.now(), self.refusals() + 1, self.counters.grants);
        self.refused.retain(|last| last.info.host != run.info.host);
        self.refused.push(RefusedRun { at, count, grants, ..run.clone() });
        self.refused.drain(..self.refused.len().saturating_sub(MAX_HOSTS));
    }

    /// Returns the last run of each host that did not get the key, oldest first.
    #[must_use]
    pub fn refused_runs(&self) -> &[RefusedRun] {
        &self.refused
    }

    /// Takes over the refused runs of the record that knows the latest one.
    pub(crate) fn keep_latest_refusals(&mut self, records: &[Self]) {
        let latest = records.iter().map(|record| &record.refused).max_by_key(|runs| runs.last().map(|run| run.at));
        self.refused = latest.cloned().unwrap_or_default();
    }

    /// Returns how many runs were refused since the last grant, as far as they were noted.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.refused.last().filter(|last| last.grants == self.counters.grants).map_or(0, |last| last.count)
    }
}
