//! What a record keeps of a job with a schedule: when it is due, its last attempt and its last success.
//!
//! The client that runs the job computes all times. So a reader of the record needs neither the expression nor the zone.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::history::{CommandExit, Event, EventKind};
use super::participants::Holder;
use super::record::Record;
use super::unknown::Unknown;
use super::{OwnerInfo, RefusedRun, Timestamp};

/// How far a scheduled time may be ahead of the store's clock. A later one comes from a wrong clock.
pub(crate) const MAX_AHEAD: Duration = Duration::from_secs(5 * 60);

/// The name of the field that marks the owner and the exit of a scheduled run. Older versions keep it as unknown.
const MARK: &str = "scheduled";

/// The schedule of a key's job, as the last attempt has stored it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// The expression, as the user wrote it.
    pub(crate) expression: String,
    /// The name of the time zone.
    pub(crate) zone: String,
    /// The zone's offset from UTC at [`Self::at`], in seconds. It tells zones apart that have no name.
    pub(crate) utc_offset: i32,
    /// The oldest scheduled time that had no success.
    pub(crate) due: Timestamp,
    /// When this was stored.
    pub(crate) at: Timestamp,
    /// The host that stored it.
    pub(crate) host: String,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

/// The scheduled time that a run is for, and the one after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Occurrence {
    pub(crate) time: Timestamp,
    pub(crate) next: Timestamp,
}

/// The last attempt to run a job for its schedule.
pub(crate) enum Attempt<'a> {
    /// The run holds the key.
    Running(&'a Holder),
    /// The run has ended with this event.
    Ended(&'a Event),
    /// The run did not get the key, or was left out.
    Refused(&'a RefusedRun),
}

impl Timestamp {
    /// Returns whether this time is so far ahead of the store's time `now` that it comes from a wrong clock.
    pub(crate) fn is_far_ahead_of(self, now: Self) -> bool {
        self.since(now) > MAX_AHEAD
    }
}

impl Record {
    /// Stores the schedule of the key's job. Stores keep such a record until [`Record::forget`].
    pub fn set_schedule(&mut self, schedule: &Schedule) {
        if self.schedule.as_deref() != Some(schedule) {
            self.schedule = Some(Box::new(schedule.clone()));
            self.count_change();
        }
    }

    /// Returns the last success of a scheduled run, and the time that it was for.
    pub(crate) fn scheduled_success(&self) -> Option<(&Event, Occurrence)> {
        let success = self.scheduled_success.as_deref()?;
        Some((success, success.ending.as_ref()?.occurrence()?))
    }

    /// Returns [`Self::scheduled_success`] unless its time is far ahead of the store's time `now`.
    pub(crate) fn valid_success(&self, now: Timestamp) -> Option<(&Event, Occurrence)> {
        self.scheduled_success().filter(|(_, done)| !done.time.is_far_ahead_of(now))
    }

    /// Returns the oldest scheduled time without a success.
    ///
    /// Returns `None` if the key has no schedule, or if all that is known of it comes from a clock that was far ahead.
    pub(crate) fn due(&self, now: Timestamp) -> Option<Timestamp> {
        let schedule = self.schedule.as_ref()?;
        let is_valid = !schedule.at.is_far_ahead_of(now);
        match self.valid_success(now) {
            Some((_, done)) if done.time >= schedule.due || !is_valid => Some(done.next),
            _ => (is_valid || schedule.due <= now).then_some(schedule.due),
        }
    }

    /// Returns whether the key has a schedule whose oldest time without a success has passed by more than `grace`.
    ///
    /// A job is also overdue if that time is unknown, so that a wrong clock cannot silence the alarm.
    pub(crate) fn is_overdue(&self, now: Timestamp, grace: Duration) -> bool {
        self.schedule.is_some() && self.due(now).is_none_or(|due| now.since(due) > grace)
    }

    /// Returns the last attempt of a scheduled run.
    pub(crate) fn last_attempt(&self) -> Option<Attempt<'_>> {
        let is_running = |holder: &&Holder| holder.info.is_scheduled() && !holder.is_cooling();
        if let Some(holder) = self.holders.iter().find(is_running) {
            return Some(Attempt::Running(holder));
        }
        let ended = self.last_attempt_end();
        // The run whose minimum hold time has refused others says more than they do.
        let is_later = |run: &&RefusedRun| run.reason != "cooling" && ended.is_none_or(|end| run.at > end.at);
        let refused = self.refused.iter().rfind(|run| run.info.is_scheduled() && is_later(run));
        refused.map(Attempt::Refused).or(ended.map(Attempt::Ended))
    }

    /// Returns the end of the last scheduled run. Older versions note an expiry only in the events.
    pub(crate) fn last_attempt_end(&self) -> Option<&Event> {
        self.events
            .iter()
            .filter(|event| event.ends_attempt())
            .chain(self.attempt.as_deref())
            .max_by_key(|event| event.fence)
    }
}

impl Event {
    /// Returns whether this is the end of a scheduled run that was not left out.
    pub(super) fn ends_attempt(&self) -> bool {
        self.info.is_scheduled()
            && (self.ending.is_some() || matches!(self.kind, EventKind::Expired | EventKind::Evicted))
    }
}

impl OwnerInfo {
    /// Returns whether the owner runs the key's job for its schedule.
    pub(crate) fn is_scheduled(&self) -> bool {
        self.unknown.contains_key(MARK)
    }

    /// Marks the owner as a scheduled run of the key, or removes that mark.
    pub(crate) fn set_scheduled(&mut self, is_scheduled: bool) {
        if is_scheduled {
            self.unknown.insert(MARK.into(), true.into());
        } else {
            self.unknown.remove(MARK);
        }
    }
}

impl CommandExit {
    /// Returns the scheduled time that the command has run for.
    pub(crate) fn occurrence(&self) -> Option<Occurrence> {
        Occurrence::deserialize(self.unknown.get(MARK)?).ok()
    }

    /// Notes the scheduled time that the command has run for.
    pub(crate) fn set_occurrence(&mut self, occurrence: Occurrence) {
        self.unknown.insert(MARK.into(), serde_json::json!(occurrence));
    }
}
