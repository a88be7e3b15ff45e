//! Gives all loops one zone for a line that names none. With two zones, each host would run the job at its own times.
//!
//! A loop that starts stores the zone of its host, and the other loops follow the stored zone.

use super::{Calendar, JobState, Zone};
use crate::model::Occurrence;

/// The zone of a host, for a line that names none.
#[derive(Clone)]
pub(crate) struct ZoneChoice {
    pub(crate) own: Zone,
    /// Whether the loop has yet to store that zone.
    pub(crate) is_new: bool,
}

impl ZoneChoice {
    /// Returns whether the loops use the zone of this host for the job.
    pub(crate) fn is_stored(&self, job: JobState) -> bool {
        stored_name(job) == Some(&self.own.name)
    }

    /// Returns the zone that has to replace that of the `present` calendar, if any.
    ///
    /// A loop keeps a zone if it cannot load the stored one. Its next look stores that zone, and the other loops follow it.
    pub(crate) fn change(&self, present: &Calendar, job: JobState) -> Option<Zone> {
        let in_zone = |zone: &Zone| present.clone().with(None, Some(zone.clone()));
        let mut wanted = self.own.clone();
        if !self.is_stored(job) {
            let stored = Zone::named_or_rule(stored_name(job)?)?;
            if !self.is_new || costs_a_run(&in_zone(&stored), &in_zone(&self.own), job) {
                wanted = stored;
            }
        } else if present.zone() == wanted.name {
            return None;
        }
        (!in_zone(&wanted).is_identical(present, job.now)).then_some(wanted)
    }
}

fn stored_name(job: JobState<'_>) -> Option<&str> {
    Some(&job.schedule()?.crontab.as_ref()?.zone)
}

/// Returns whether the job would lose a run if its zone changed now: it may still start, or its next time would move into the past.
fn costs_a_run(old: &Calendar, new: &Calendar, job: JobState) -> bool {
    let Some((before, after)) = old.occurrence_at(job.now).zip(new.occurrence_at(job.now)) else { return false };
    if before == after {
        return false;
    }
    let is_open = job.due().is_some_and(|due| due <= job.now) && job.may_start_again();
    let coming = old.occurrence_at(before.next).map(Occurrence::half_way);
    is_open || Some(after.next) > coming
}
