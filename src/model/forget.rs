//! Removes the past of a free key: its successes, its schedule, its attempts, its build number, its owners and its history.

use serde::{Deserialize, Serialize};

use super::history::{Event, EventKind};
use super::record::Record;
use super::{Clock, EventLog, Fence, Timestamp};

/// The state of a key when a user removed its past.
///
/// A node of a quorum may have missed that. This tells which of its data is outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Forgotten {
    /// The fence of the key.
    pub fence: Fence,
    /// The time of the store.
    pub at: Timestamp,
}

impl Record {
    /// Removes the past of the key. Returns `false`, and removes nothing, if the key is held.
    ///
    /// The fence, the counters and the pauses stay. So does the note that the key was taken out of a pause.
    pub fn forget(&mut self, clock: &dyn Clock, state: Forgotten) -> bool {
        self.prune(clock, None);
        let is_free = self.holders.iter().all(|holder| holder.pause.is_some());
        if is_free {
            self.events = EventLog::default();
            self.interventions.retain(Event::is_of_pause);
            self.refused.clear();
            (self.success, self.secondary_success) = (None, None);
            (self.schedule, self.scheduled_success, self.attempt) = (None, None, None);
            self.starts = None;
            self.dismissed = None;
            self.restart_tally(state);
            self.marks.clear();
            self.owners.clear();
            (self.sequence, self.forgotten) = (None, Some(state));
            self.count_change();
        }
        self.offer(clock.now());
        is_free
    }

    /// Returns only the present state of the key, which takes little memory.
    pub(crate) fn without_history(self) -> Self {
        let Self { key, fence, holders, queue, sequence, .. } = self;
        Self { fence, holders, sequence, queue, ..Self::new(key) }
    }

    /// Returns whether the record has anything that [`Record::forget`] removes.
    pub(crate) fn has_past(&self) -> bool {
        self.is_kept()
            || self.last_success().is_some()
            || self.secondary_success.is_some()
            || !self.events.is_empty()
            || !self.refused.is_empty()
            || !self.owners.is_empty()
            || !self.interventions.iter().all(Event::is_of_pause)
    }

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
}

impl Event {
    pub(super) fn is_of_pause(&self) -> bool {
        matches!(self.kind, EventKind::Paused | EventKind::Resumed)
    }
}
