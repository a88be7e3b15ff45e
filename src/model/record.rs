//! The record that a store keeps for a key.
//!
//! Different versions of dlock share a store while a fleet is upgraded. The format therefore has these rules:
//!
//! - All versions can read layout 1.
//! - New facts go into new fields. Older versions ignore these fields, but keep them. No field changes its name,
//!   meaning, type or range: a value that a version cannot read counts as missing, and is lost. `legacy.rs` tells whether such a field is out of date.
//! - The script of Redis and the partial parsers search the text. So a false flag is absent, and the fields keep their order.
//! - A record with a higher layout ends every run of an older version that reads it. A version may read a new layout,
//!   but it must not write it before an administrator has run `dlock setup`. That command first says what the new
//!   layout does to older versions.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fields::Unknown;
use super::{
    Dismissed, Event, EventBatch, EventLog, Fence, Forgotten, Holder, Key, Lazy, LeaseId, LevelId, LevelState, Mark,
    OwnerInfo, RefusedRun, Schedule, Starts, Tally, Ticket, Timestamp, Waiter,
};

/// The layout of [`Record`] that this version writes. It leaves a record with a higher layout untouched, see above.
pub const LAYOUT: u32 = 1;

/// Everything that a store keeps for one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The layout number: [`LAYOUT`] or lower.
    pub layout: u32,
    /// The key that the record belongs to.
    pub key: Key,
    /// The highest fencing token so far. It rises with each grant and with each end of a lease.
    pub fence: Fence,
    /// The last ticket that was assigned.
    pub last_ticket: Ticket,
    /// The leases that hold the key, in the order of their grants. A lease without levels is cooling.
    pub holders: Vec<Holder>,
    /// The last [`MAX_EVENTS`](super::MAX_EVENTS) events, oldest first.
    pub events: EventLog,
    /// Statistics since the record was created.
    pub counters: Counters,
    /// The runs of the last hours and days; see [`Record::tally`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) tally: Option<Lazy<Tally>>,
    /// The release of the last job that succeeded; see [`Record::last_success`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) success: Option<Box<Event>>,
    /// When a command that was not the key's job last succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secondary_success: Option<Timestamp>,
    /// The schedule of the key's job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) schedule: Option<Box<Schedule>>,
    /// The release of the last scheduled run that succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scheduled_success: Option<Box<Event>>,
    /// The end of the last scheduled run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) attempt: Option<Box<Event>>,
    /// The starts of the job's command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) starts: Option<Box<Starts>>,
    /// See [`Record::dismissals`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dismissed: Option<Box<Dismissed>>,
    /// The marks of the job, in the order of their last changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) marks: Vec<Mark>,
    /// The highest build number that has got the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sequence: Option<u64>,
    /// The last owners that have acquired the key, and all that hold it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) owners: Vec<KnownOwner>,
    /// The waiters that users have removed, and that may not know it yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) removed: Vec<Removal>,
    /// When a user last removed the past of the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) forgotten: Option<Forgotten>,
    /// The last [`MAX_INTERVENTIONS`](super::MAX_INTERVENTIONS) unlocks and pauses, oldest first. Runs push them out of `events`, but not from here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub interventions: Vec<Event>,
    /// The last runs that did not get the key, one for each host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) refused: Vec<RefusedRun>,
    /// Whether a version that knows pauses has released the key before. So a pause that begins now finds this record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) pauses_seen: bool,
    /// Whether further waiters are kept elsewhere, because the queue is long.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_overflow: bool,
    /// The number of the first waiter that is kept elsewhere, if that store counts them.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) overflow_start: u64,
    /// When the first of the waiters that are kept elsewhere was last found to be silent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) silent_at: Option<Timestamp>,
    /// The last change of the holders that was made by a version which tells all waiters of such a record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) told_at: Option<Timestamp>,
    /// The newest events, if the store keeps them elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) event_batch: Option<EventBatch>,
    /// The highest fence that `dlock guard` has accepted, if the key stands for a resource.
    #[serde(default, skip_serializing_if = "Fence::is_none")]
    pub passed: Fence,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
    /// The waiters, in the order in which they get the key. As the last field, a long queue can be cut off.
    pub queue: Vec<Waiter>,
    /// The number of further waiters, which were not parsed; see [`Record::decode_for`].
    #[serde(skip)]
    pub(super) unread: usize,
    /// How long leases, pauses, waiters and offers outlast their times, because the store's clock is coarse.
    ///
    /// The client that has set such a time may have read the clock too early by this much.
    #[serde(skip)]
    pub(crate) grace: Duration,
    /// The lowest fence of a grant, if the store's clock is too coarse to set this record apart from a deleted one.
    #[serde(skip)]
    pub(crate) least_fence: Fence,
}

/// Statistics about a key since its record was created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The number of grants, without re-entries.
    pub grants: u64,
    /// The number of leases whose holder died or did not renew them.
    pub expiries: u64,
    /// The number of leases that were ended by force.
    pub evictions: u64,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

/// The reason why this version cannot use a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordError {
    /// A newer version of dlock wrote the record, with this layout.
    Newer(u32),
    /// The bytes are not a valid record. The text says why.
    Corrupt(String),
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Record {
    /// Creates the record of a key that was never held.
    #[must_use]
    pub fn new(key: Key) -> Self {
        Self {
            layout: LAYOUT,
            key,
            fence: Fence::default(),
            last_ticket: 0,
            holders: Vec::new(),
            queue: Vec::new(),
            events: EventLog::default(),
            counters: Counters::default(),
            tally: None,
            success: None,
            secondary_success: None,
            schedule: None,
            scheduled_success: None,
            attempt: None,
            starts: None,
            dismissed: None,
            marks: Vec::new(),
            sequence: None,
            owners: Vec::new(),
            removed: Vec::new(),
            forgotten: None,
            interventions: Vec::new(),
            refused: Vec::new(),
            pauses_seen: false,
            has_overflow: false,
            overflow_start: 0,
            silent_at: None,
            told_at: None,
            event_batch: None,
            passed: Fence::default(),
            unknown: Unknown::new(),
            unread: 0,
            grace: Duration::ZERO,
            least_fence: Fence::default(),
        }
    }

    /// Parses the record of `key`.
    ///
    /// # Errors
    /// [`RecordError`] if the record has a newer layout, is invalid, or belongs to another key.
    pub fn decode(key: &Key, bytes: &[u8]) -> Result<Self, RecordError> {
        #[derive(Deserialize)]
        struct LayoutOnly {
            layout: u32,
        }
        let record: Result<Self, _> = serde_json::from_slice(bytes);
        let layout = match &record {
            Ok(record) => Some(record.layout),
            Err(_) => serde_json::from_slice(bytes).ok().map(|record: LayoutOnly| record.layout),
        };
        match (layout, record) {
            (Some(layout), _) if layout > LAYOUT => Err(RecordError::Newer(layout)),
            (_, Ok(record)) if record.key == *key && !record.has_excessive_counter() => Ok(record),
            (_, Ok(record)) if record.key == *key => {
                Err(RecordError::Corrupt("one of its counters is too high".into()))
            }
            (_, Ok(record)) => Err(RecordError::Corrupt(format!("it is the record of '{}'", record.key))),
            (_, Err(error)) => Err(RecordError::Corrupt(error.to_string())),
        }
    }

    /// Returns whether a number that only rises is higher than it can ever get. Such a number could overflow.
    fn has_excessive_counter(&self) -> bool {
        let Counters { grants, expiries, evictions, .. } = self.counters;
        [self.fence.0, self.last_ticket, grants, expiries, evictions].into_iter().any(|count| count > u64::MAX >> 1)
    }

    /// Returns the record as JSON.
    ///
    /// # Panics
    /// Never: JSON can represent every record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a record has text keys only, so JSON can hold it")
    }

    /// Returns the holder with this lease id.
    #[must_use]
    pub fn hold(&self, lease: LeaseId) -> Option<&Holder> {
        self.holders.iter().find(|holder| holder.lease == lease)
    }

    /// Returns the state of a level. Does not check whether the level has expired.
    #[must_use]
    pub fn standing(&self, id: LevelId) -> LevelState {
        if let Some(holder) = self.holders.iter().find(|holder| holder.levels.iter().any(|level| level.id == id)) {
            return LevelState::Holding { revoked: holder.revoked };
        }
        self.queue.iter().position(|waiter| waiter.lease == id).map_or(LevelState::Gone, LevelState::Waiting)
    }

    /// Returns when a level expires, if it holds the key and ends by time.
    #[cfg(feature = "remote")]
    pub(crate) fn end_of(&self, id: LevelId) -> Option<Timestamp> {
        self.holders.iter().flat_map(|holder| &holder.levels).find(|level| level.id == id)?.until
    }

    /// Returns whether the key has neither holders nor waiters.
    #[must_use]
    pub fn is_free(&self) -> bool {
        self.holders.is_empty() && self.queue.is_empty()
    }

    /// Returns when the key was last granted or released, as far as the record tells.
    pub(crate) fn last_change(&self) -> Timestamp {
        let grants = self.holders.iter().map(|holder| holder.granted_at);
        grants.chain(self.events.time_of_last(0)).max().unwrap_or_default()
    }

    /// Returns when a run last asked for the key or held it. A pause is no use of a key.
    pub(crate) fn last_use(&self) -> Timestamp {
        let events = self.events.iter().filter(|event| !event.is_of_pause()).map(|event| event.at);
        // A fence is not below the time of its grant, and stays when the events are gone.
        events.chain(self.refused.iter().map(|run| run.at)).fold(Timestamp::from_micros(self.fence.0), Timestamp::max)
    }

    /// Returns whether a lease expires by time or has a minimum hold time.
    ///
    /// All other leases end when the store no longer sees their holder.
    pub(crate) fn is_timed(&self) -> bool {
        self.holders.iter().any(|holder| holder.hold_until.is_some() || holder.levels.iter().any(|l| l.until.is_some()))
    }

    /// Returns whether the records differ in more than the expiry times, which change with every renewal.
    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        let without_renewals = |record: &Self| {
            let mut record = record.clone();
            record.holders.iter_mut().flat_map(|holder| &mut holder.levels).for_each(|level| level.until = None);
            record.queue.iter_mut().for_each(|waiter| waiter.until = None);
            record.refused.clear();
            record
        };
        without_renewals(self) != without_renewals(other)
    }

    /// Converts the record to a clock that is `ahead` microseconds ahead of the one that it was kept by.
    ///
    /// Events keep their times.
    #[must_use]
    pub fn moved(mut self, ahead: i64) -> Self {
        let shift = |stamp: Timestamp| stamp.moved(ahead);
        for holder in &mut self.holders {
            holder.levels.iter_mut().for_each(|level| level.until = level.until.map(shift));
            (holder.granted_at, holder.asked_at) = (shift(holder.granted_at), shift(holder.asked_at));
            holder.hold_until = holder.hold_until.map(shift);
        }
        for waiter in &mut self.queue {
            waiter.asked_at = shift(waiter.asked_at);
            (waiter.until, waiter.offered_at) = (waiter.until.map(shift), waiter.offered_at.map(shift));
        }
        self
    }

    /// Returns whether the record must survive a crash of the machine.
    ///
    /// Other records only describe processes, which do not survive it either.
    pub(crate) fn must_last(&self) -> bool {
        let is_over = self.holders.iter().all(|holder| holder.ending.is_some());
        let is_awaited = |success: &Event| is_over && success.ending.as_ref().is_some_and(|ending| ending.once_per);
        self.is_timed() || !self.passed.is_none() || self.is_kept() || self.success.as_deref().is_some_and(is_awaited)
    }

    /// Returns whether the record stays until a user forgets the key, however long the key is free.
    pub(crate) const fn is_kept(&self) -> bool {
        self.schedule.is_some() || self.sequence.is_some()
    }

    /// Raises the last ticket for a change that leaves the fence as it is. Both together tell which copy of a record is newer.
    pub(super) fn count_change(&mut self) {
        self.last_ticket += 1;
    }

    /// Returns the leases that keepers hold for scripts.
    pub(crate) fn kept_leases(&self) -> Vec<Holder> {
        self.holders.iter().filter(|holder| holder.has_keeper()).cloned().collect()
    }

    /// Returns whether the records differ in more than their expiry times and their marks, which no output shows.
    pub(crate) fn differs_visibly_from(&self, other: &Self) -> bool {
        Self { marks: other.marks.clone(), last_ticket: other.last_ticket, ..self.clone() }.differs_from(other)
    }
}

/// A waiter that a user has removed, or a keeper whose lease a user has released. It has not released its level itself yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Removal {
    pub(crate) lease: LeaseId,
    pub(super) at: Timestamp,
    pub(super) by: OwnerInfo,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

/// An owner that has acquired a key. A run of such an owner needs its lease, and never takes a new one.
///
/// An owner is noted when its lease begins. So it does not matter how that lease ends, or which version of dlock ends it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct KnownOwner {
    pub(crate) name: String,
    /// The fencing token of its lease.
    pub(crate) fence: Fence,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}
