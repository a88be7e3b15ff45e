//! Decides which keys are old, and why the others stay.

use std::time::Duration;

use crate::config::MAX_PERIOD;
use crate::model::{Holder, Record, Timestamp};

/// The reason why a key stays. The first one that applies counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Held,
    Cooling,
    Awaited,
    Paused,
    /// A pause still includes its name, so a new record would be paused.
    Resumed,
    Schedule,
    Used,
    /// A run has used `--once-per`, which may still need its success.
    OncePer,
    /// A run that begins to use `--once-per` could need its success.
    Success,
    BuildNumber,
    Unreadable,
}

/// What makes a key old.
#[derive(Clone, Copy)]
pub(crate) struct Rule {
    pub(crate) unused_for: Duration,
    pub(crate) deletes_build_numbers: bool,
    pub(crate) deletes_successes: bool,
}

impl Rule {
    /// Returns why a key stays, as far as its record tells. Returns `None` if it is old.
    pub(crate) fn reason_to_spare(self, record: &Record, now: Timestamp) -> Option<Reason> {
        let has_lease = |is_wanted: fn(&Holder) -> bool| {
            record.holders.iter().any(|holder| holder.pause.is_none() && is_wanted(holder))
        };
        let last_success = record.last_success().map(|success| success.at).max(record.secondary_success);
        let has_success = last_success.is_some_and(|at| at.after(MAX_PERIOD) >= now);
        let reasons = [
            (has_lease(|holder| !holder.is_cooling()), Reason::Held),
            (has_lease(Holder::is_cooling), Reason::Cooling),
            (!record.queue.is_empty(), Reason::Awaited),
            (record.pauses().next().is_some(), Reason::Paused),
            (record.schedule.is_some(), Reason::Schedule),
            (record.last_use().after(self.unused_for) >= now, Reason::Used),
            (has_success && record.has_used_once_per(), Reason::OncePer),
            (has_success && !self.deletes_successes, Reason::Success),
            (record.sequence.is_some() && !self.deletes_build_numbers, Reason::BuildNumber),
        ];
        reasons.into_iter().find(|(applies, _)| *applies).map(|(_, reason)| reason)
    }
}
