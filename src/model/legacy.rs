//! Reads what older versions have left in a record.
//!
//! A record outlasts many upgrades. A version keeps the fields that it does not know, but does not update them. So such a field
//! may be out of date, and the functions here tell whether it still counts. None of them changes a record.
//!
//! `src/job/legacy.rs` has the same for the rules of a job.

use super::{CommandExit, Dismissed, Event, Fence, Neighbours, Record, Schedule, Starts, Timestamp};

impl Record {
    /// Returns whether a user has forgotten the key since the lease with this fence.
    ///
    /// An older version leaves the starts, the tally and the owners in the record when it forgets the key.
    pub(crate) fn has_forgotten(&self, fence: Fence) -> bool {
        self.forgotten.is_some_and(|forgotten| fence <= forgotten.fence)
    }

    /// Returns the dismissals since the key was last forgotten. An older version leaves them in the record, too.
    pub(crate) fn dismissals(&self) -> Option<&Dismissed> {
        self.dismissed.as_deref().filter(|dismissed| dismissed.forgotten >= self.forgotten)
    }

    /// Returns the release of the last job that succeeded. Older versions note it only in the events.
    #[must_use]
    pub fn last_success(&self) -> Option<&Event> {
        let released = self.events.iter().filter(|event| event.is_success());
        // Fences rise, even if the clock is set back.
        released.chain(self.success.as_deref()).max_by_key(|event| event.fence)
    }

    /// Returns the end of the last scheduled run. Older versions note an expiry only in the events.
    pub(crate) fn end_of_last_attempt(&self) -> Option<&Event> {
        let ends = self.events.iter().filter(|event| event.ends_attempt());
        ends.chain(self.attempt.as_deref()).max_by_key(|event| event.fence)
    }
}

impl CommandExit {
    /// Returns whether the key was only a resource for the lease. In the leases of version 0.5.0, only the exit tells that.
    pub(super) const fn is_of_resource(&self) -> bool {
        matches!(self, Self { also: true, .. } | Self { exit: None, signal: None, .. })
    }
}

impl Schedule {
    /// Returns the first time of this schedule that gets a run of its own. It is never before `due`.
    ///
    /// Returns `None` if a version before 0.7.0 has stored the schedule.
    pub(crate) fn counts_from(&self) -> Option<Timestamp> {
        let from = self.from?;
        (from.at == self.at && from.time >= self.due).then_some(from.time)
    }

    /// Returns whether only runs by hand have stored a schedule. The crontabs may then use another store.
    ///
    /// An older version keeps `by_hand_at` when it stores a schedule of its own.
    pub(crate) fn is_by_hand(&self) -> bool {
        self.by_hand_at == Some(self.at)
    }
}

impl Starts {
    /// Returns the scheduled time between its neighbours, or `None` if version 0.4.0 has stored the time.
    pub(crate) fn neighbours(&self) -> Option<Neighbours> {
        // That version keeps the field of an earlier time.
        self.between.filter(|neighbours| neighbours.occurrence.time == self.time)
    }
}
