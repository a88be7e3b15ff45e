//! Adds to the record of a job what has become of its commands that have run on under `--overlap`.
//!
//! Such a command has a *side lease*: a shared lease on a hidden key, whose release has the result. The record of the job only
//! says `ran on`. Readers join both records, and never store the result.

use super::{CommandExit, Event, EventKind, Fence, Holder, OwnerInfo, Record, RunsOn};

impl Record {
    /// Returns whether the job has `--overlap` in its crontab.
    pub(crate) fn overlaps(&self) -> bool {
        self.schedule.as_ref().and_then(|schedule| schedule.crontab.as_ref()).is_some_and(|terms| terms.overlaps)
    }

    /// Returns whether a reader has to join the record of the side leases. An edit may have removed `--overlap`.
    pub(crate) fn may_have_side_leases(&self) -> bool {
        let is_of_crontab = self.schedule.as_ref().is_some_and(|schedule| schedule.crontab.is_some());
        self.overlaps()
            || self.attempt.as_deref().is_some_and(Event::has_run_on)
            || is_of_crontab && self.events.iter().any(Event::has_run_on)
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
        let mut released = Vec::new();
        for holder in &side.holders {
            let Some(run) = self.own_run(&holder.info) else { continue };
            let release = self.events.iter().find(|event| event.fence == run.attempt && event.ends_attempt());
            let began = release.map_or(holder.granted_at, Event::began);
            released.extend(release.filter(|release| release.has_run_on()).map(|release| release.at));
            self.holders.push(Holder { granted_at: began, asked_at: began, ..holder.clone() });
        }
        // A command takes a new side lease after the loss of one, so only the last end counts. Its exit says more than any expiry.
        let mut ends: Vec<&Event> = side.events.iter().filter(|end| end.result().is_some()).collect();
        ends.sort_by_key(|end| end.ending.is_some());
        let (mut ended, mut results) = (Vec::new(), Vec::new());
        for end in ends.into_iter().rev() {
            let Some(run) = self.own_run(&end.info) else { continue };
            if self.side_lease_of(run.attempt).is_none() && !ended.contains(&run.attempt) {
                ended.push(run.attempt);
                let unlock = side.events.iter().find(|it| it.kind == EventKind::Revoked && it.lease == end.lease);
                results.extend(self.add_result(run, end, unlock));
            }
        }
        let side = side.tally().unwrap_or_default();
        self.tally = self.tally().map(|tally| tally.with_side_leases(&side, &results, &released).into());
    }

    /// Returns the attempt of a side lease, unless it is forgotten or belongs to another job with the same checksum.
    fn own_run<'a>(&self, info: &'a OwnerInfo) -> Option<&'a RunsOn> {
        info.runs_on.as_deref().filter(|run| run.job == self.key && !self.has_forgotten(run.attempt))
    }

    /// Tells the `end` of a side lease, and its `unlock`, as events of the attempt itself. Returns the first of these.
    fn add_result(&mut self, run: &RunsOn, end: &Event, unlock: Option<&Event>) -> Option<Event> {
        let place = self.events.iter().position(|event| event.fence == run.attempt && event.ends_attempt());
        // The command had failed before the release, and only its background work has run on.
        if place.is_some_and(|place| !self.events[place].has_run_on()) {
            return None;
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
        if self.attempt.as_ref().is_some_and(|last| last.fence == run.attempt) {
            self.attempt = Some(Box::new(result.clone()));
        }
        self.events.extend(unlock.map(of_attempt).into_iter().chain([result.clone()]));
        Some(result)
    }
}
