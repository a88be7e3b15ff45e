//! Merges the past of a key from the nodes of a quorum. Each node may have missed some changes.

use super::record::KnownOwner;
use super::tally::MAX_FAILURES;
use super::{Counts, Event, Failure, Forgotten, Record, Tally, Timestamp, Unit};

impl Record {
    /// Removes what [`Record::forget`] has removed on other nodes of a quorum.
    pub(crate) fn catch_up_with(&mut self, forgotten: Forgotten) {
        if self.forgotten == Some(forgotten) {
            return;
        }
        let is_newer = |event: &Event| event.fence > forgotten.fence;
        self.events.retain(is_newer);
        self.interventions.retain(|event| event.is_of_pause() || is_newer(event));
        self.success.take_if(|event| !is_newer(event));
        self.scheduled_success.take_if(|event| !is_newer(event));
        self.attempt.take_if(|event| !is_newer(event));
        self.starts.take_if(|starts| starts.fence <= forgotten.fence);
        self.refused.retain(|run| run.at > forgotten.at);
        self.owners.retain(|owner| owner.fence > forgotten.fence);
        self.secondary_success.take_if(|at| *at <= forgotten.at);
        self.schedule.take_if(|schedule| schedule.at <= forgotten.at);
        self.sequence.take_if(|_| self.fence <= forgotten.fence);
        self.forgotten = Some(forgotten);
    }

    /// Replaces the success that is kept besides the events.
    pub(crate) fn keep_success(&mut self, success: Option<Event>) {
        self.success = success.map(Box::new);
    }

    /// Takes over the refused runs of the record that knows the latest one.
    pub(crate) fn keep_latest_refusals(&mut self, records: &[Self]) {
        let latest = records.iter().map(|record| &record.refused).max_by_key(|runs| runs.last().map(|run| run.at));
        self.refused = latest.cloned().unwrap_or_default();
    }

    /// Takes over the owners that any node of a quorum knows. The holders must be merged already.
    pub(crate) fn merge_owners(&mut self, records: &[Self]) {
        let holds = |record: &Self, owner: &KnownOwner| record.holders.iter().any(|holder| holder.fence == owner.fence);
        let mut owners: Vec<&KnownOwner> = Vec::new();
        for record in records {
            // A lease that only a minority has granted is about to be taken back.
            owners.extend(record.owners.iter().filter(|owner| !holds(record, owner) || holds(self, owner)));
        }
        owners.sort_by_key(|owner| owner.fence);
        owners.dedup_by_key(|owner| owner.fence);
        self.owners = owners.into_iter().cloned().collect();
    }

    /// Takes the highest counts of the merged events and the `nodes` of a quorum, since each node may have missed runs.
    ///
    /// A node that has missed a release counts that lease as lost. So a loss only counts if a majority may have seen it.
    pub(crate) fn merge_tallies(&mut self, nodes: &[Self], may_be_majority: impl Fn(usize) -> bool) {
        let tallies: Vec<_> = nodes.iter().filter_map(Self::tally).collect();
        let Some(mut merged) = tallies.iter().min_by_key(|tally| tally.fence).map(|tally| Tally::clone(tally)) else {
            self.tally = None;
            return;
        };
        let agreed = |numbers: Vec<u64>| {
            let is_agreed = |number: &&u64| may_be_majority(numbers.iter().filter(|other| other >= number).count());
            numbers.iter().filter(is_agreed).max().or(numbers.iter().min()).copied().unwrap_or_default()
        };
        for unit in Unit::ALL {
            let end = agreed(tallies.iter().map(|tally| tally.periods.newest(unit).start().micros()).collect());
            for period in unit.last(unit.kept(), Timestamp::from_micros(end)) {
                let cells: Vec<Counts> = tallies.iter().map(|tally| tally.counts(period)).collect();
                let mut counts =
                    cells.iter().fold(self.counts_in_events(&period.span()), |all, cell| all.combine(*cell, u64::max));
                counts.lost = agreed(cells.iter().map(|cell| cell.lost).collect());
                counts.is_partial = agreed(cells.iter().map(|cell| cell.is_partial.into()).collect()) > 0;
                if counts != merged.counts(period) || period.start().micros() == end {
                    merged.periods.set(period, &counts.to_string(), "");
                }
            }
        }
        let failures = || tallies.iter().flat_map(|tally| &tally.failures);
        let is_real = |failure: &&Failure| {
            let witnesses = failures().filter(|other| other.fence == failure.fence).count();
            failure.exit.or(failure.signal).is_some() || may_be_majority(witnesses)
        };
        merged.failures = failures().filter(is_real).cloned().collect();
        merged.failures.sort_by_key(|failure| failure.fence);
        merged.failures.dedup_by_key(|failure| failure.fence);
        merged.failures.drain(..merged.failures.len().saturating_sub(MAX_FAILURES));
        merged.failed = agreed(tallies.iter().map(|tally| tally.failed).collect());
        self.tally = Some(Tally { ended: self.ended_leases(), ..merged }.into());
    }
}
