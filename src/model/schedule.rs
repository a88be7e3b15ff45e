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

/// How far a change of the schedule or the zone may move a scheduled time. Further apart, two times are two runs.
pub(crate) const MAX_SHIFT: Duration = Duration::from_secs(12 * 3600);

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
    pub(crate) limits: Limits,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

/// The limits for the starts of a job's command, for each scheduled time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limits {
    /// How often the command may start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) attempts: Option<u32>,
    /// For how many milliseconds after the scheduled time it may start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) start_within_ms: Option<u64>,
}

impl Limits {
    pub(crate) fn start_within(self) -> Option<Duration> {
        self.start_within_ms.map(Duration::from_millis)
    }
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
        if let Some((success, done)) = self.valid_success(now) {
            // A host with another time or zone has stored its schedule while the run went on.
            let is_shifted =
                success.at > schedule.at && schedule.due < done.next && schedule.due.since(done.time) <= MAX_SHIFT;
            if done.time >= schedule.due || is_shifted || !is_valid {
                return Some(done.next);
            }
        }
        (is_valid || schedule.due <= now).then_some(schedule.due)
    }

    /// Returns whether the key has a schedule whose oldest time without a success has passed by more than `grace`.
    ///
    /// A time that can get no success any more needs no grace. A job is also overdue if that time is unknown, so that a wrong
    /// clock cannot silence the alarm.
    pub(crate) fn is_overdue(&self, now: Timestamp, grace: Duration) -> bool {
        let Some(due) = self.due(now) else { return self.schedule.is_some() };
        let is_late = now.since(due) > grace;
        if self.open_starts(now).is_some_and(|starts| starts.was_overdue) {
            return true;
        }
        match self.running_attempt() {
            Some(holder) => is_late && !self.is_timely_first_attempt(holder, now),
            None => is_late || self.is_beyond_limits(now),
        }
    }

    /// Returns whether the limits of the schedule allow no further start for the oldest time without a success.
    pub(crate) fn is_beyond_limits(&self, now: Timestamp) -> bool {
        let (Some(schedule), Some(due)) = (&self.schedule, self.due(now)) else { return false };
        let starts = self.open_starts(now).filter(|starts| due.since(starts.time) <= MAX_SHIFT);
        let is_exhausted = starts.zip(schedule.limits.attempts).is_some_and(|(starts, limit)| starts.count >= limit);
        let is_closed = schedule.limits.start_within().is_some_and(|window| now.since(due) > window);
        is_closed || is_exhausted && due <= now
    }

    /// Returns whether a holder is the first attempt since the job was due, and is within its `--max-run`.
    fn is_timely_first_attempt(&self, holder: &Holder, now: Timestamp) -> bool {
        let Some(starts) = self.valid_starts(now).filter(|starts| starts.fence == holder.fence) else { return false };
        let Some(max_run) = starts.max_run_ms.map(Duration::from_millis) else { return false };
        starts.count == 1 && starts.passed_over == 0 && now.since(holder.granted_at) <= max_run
    }

    /// Returns the scheduled run that holds the key. It may have ended while nested runs go on.
    pub(crate) fn running_attempt(&self) -> Option<&Holder> {
        self.holders.iter().find(|holder| holder.info.is_scheduled() && !holder.is_cooling())
    }

    /// Returns the end of the last scheduled run, unless that has succeeded.
    pub(crate) fn last_failure(&self, now: Timestamp) -> Option<&Event> {
        let succeeded = self.valid_success(now).map(|(success, _)| success.fence);
        self.last_attempt_end().filter(|end| !end.is_success() && Some(end.fence) > succeeded)
    }

    /// Returns the last attempt of a scheduled run.
    pub(crate) fn last_attempt(&self, now: Timestamp) -> Option<Attempt<'_>> {
        if let Some(holder) = self.running_attempt() {
            return Some(Attempt::Running(holder));
        }
        let ended = self.last_attempt_end();
        // A run says more than the refusals that it has caused.
        let effects: &[&str] = if self.last_failure(now).is_some() {
            &["cooling", "attempts", "late", "turn", "done"]
        } else {
            &["cooling"]
        };
        let is_later = |run: &&RefusedRun| !effects.contains(&&*run.reason) && ended.is_none_or(|end| run.at > end.at);
        let refused = self.refused.iter().rfind(|run| run.info.is_scheduled() && is_later(run));
        refused.map(Attempt::Refused).or(ended.map(Attempt::Ended))
    }

    /// Returns the end of the last scheduled run. Older versions note an expiry only in the events.
    fn last_attempt_end(&self) -> Option<&Event> {
        self.events
            .iter()
            .filter(|event| event.ends_attempt())
            .chain(self.attempt.as_deref())
            .max_by_key(|event| event.fence)
    }
}

impl Event {
    /// Returns whether this is the end of a scheduled run that was not left out.
    pub(crate) fn ends_attempt(&self) -> bool {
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
