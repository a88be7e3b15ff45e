//! The last runs that did not get a key. They tell users why a job did not run.

use super::Clock;
use super::record::Record;
use super::refused_run::RefusedRun;

/// The number of hosts whose last refused run is kept.
const MAX_HOSTS: usize = 8;

impl Record {
    /// Notes that a run did not get the key. It replaces the last one of the same host.
    ///
    /// Does nothing if the key was never held, and has neither a schedule nor a mark. A run that a further key has kept out is
    /// always noted, or a new job would be missing from all lists.
    pub fn note_refusal(&mut self, clock: &dyn Clock, run: &RefusedRun) {
        let is_unused =
            self.fence.is_none() && self.holders.is_empty() && self.schedule.is_none() && self.marks.is_empty();
        if is_unused && !run.is_at_further_key() {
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
