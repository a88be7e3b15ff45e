//! Adds to the record of a job what has become of its commands that have run on under `--overlap`.
//!
//! Such a command has a *side lease*: a shared lease on a hidden key, whose release has the result. The record of the job only
//! says `ran on`. Readers join both records, and never store the result.

use super::{CommandExit, Event, EventKind, Fence, Holder, OwnerInfo, Record, RunsOn};

impl Record {
    /// Returns whether one of the last commands of the job has run on.
    pub(crate) fn has_run_on(&self) -> bool {
        self.events.has_text(r#""ran_on":"#) || self.attempt.as_deref().is_some_and(Event::has_run_on)
    }

    /// Returns the side leases among the holders.
    pub(crate) fn side_leases(&self) -> impl Iterator<Item = &Holder> {
        self.holders.iter().filter(|holder| holder.info.runs_on.is_some())
    }

    /// Returns the side lease of the attempt with this fence, if its command still runs.
    pub(crate) fn side_lease_of(&self, attempt: Fence) -> Option<&Holder> {
        self.holders.iter().find(|holder| holder.info.runs_on.as_ref().is_some_and(|run| run.attempt == attempt))
    }

    /// Adds the side leases in the `side` record to the holders, and replaces each `ran on` by the result of its command.
    pub(crate) fn join(&mut self, side: &Self) {
        for holder in &side.holders {
            let Some(run) = self.own_run(&holder.info) else { continue };
            let release = self.events.iter().find(|event| event.fence == run.attempt && event.ends_attempt());
            let began = release.map_or(holder.granted_at, Event::began);
            self.holders.push(Holder { granted_at: began, asked_at: began, ..holder.clone() });
        }
        let mut ended = Vec::new();
        // A command takes a new side lease after the loss of one, so only the last end counts.
        for end in side.events.iter().rev().filter(|end| end.result().is_some()) {
            let Some(run) = self.own_run(&end.info) else { continue };
            if self.side_lease_of(run.attempt).is_none() && !ended.contains(&run.attempt) {
                ended.push(run.attempt);
                let unlock = side.events.iter().find(|it| it.kind == EventKind::Revoked && it.lease == end.lease);
                self.add_result(run, end, unlock);
            }
        }
    }

    /// Returns the attempt of a side lease, unless it is forgotten or belongs to another job with the same checksum.
    fn own_run<'a>(&self, info: &'a OwnerInfo) -> Option<&'a RunsOn> {
        info.runs_on.as_deref().filter(|run| run.job == self.key && !self.has_forgotten(run.attempt))
    }

    /// Tells the `end` of a side lease, and its `unlock`, as events of the attempt itself.
    fn add_result(&mut self, run: &RunsOn, end: &Event, unlock: Option<&Event>) {
        let place = self.events.iter().position(|event| event.fence == run.attempt && event.ends_attempt());
        // The command had failed before the release, and only its background work has run on.
        if place.is_some_and(|place| !self.events[place].has_run_on()) {
            return;
        }
        let release = place.and_then(|place| self.events.remove(place));
        let first = release.as_ref().unwrap_or(end);
        let of_attempt = |event: &Event| Event {
            lease: first.lease.clone(),
            fence: run.attempt,
            info: OwnerInfo { is_scheduled: true, ..event.info.clone() },
            micros: event.at.micros().saturating_sub(first.began().micros()),
            ending: event.ending.clone().map(|exit| CommandExit { scheduled: Some(run.occurrence.into()), ..exit }),
            secondary: false,
            ..event.clone()
        };
        let result = of_attempt(end);
        if !result.is_success() {
            self.tally = self.tally().map(|tally| tally.with_late_failure(first.at, &result).into());
        }
        if self.attempt.as_ref().is_some_and(|last| last.fence == run.attempt) {
            self.attempt = Some(Box::new(result.clone()));
        }
        self.events.extend(unlock.map(of_attempt).into_iter().chain([result]));
    }
}
