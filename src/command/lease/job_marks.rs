//! Lets only one of the runs of a job do something, on all hosts together.

use crate::codes::log_info;
use crate::holder::REQUEST_TIMEOUT;
use crate::model::{JobNote, Mark, Record};
use crate::store::Store;

/// The marks of a job: in the record that a run has read, and in the store.
#[derive(Clone, Copy)]
pub(super) struct Marks<'a> {
    pub(super) record: &'a Record,
    pub(super) store: &'a dyn Store,
}

impl Marks<'_> {
    /// Returns whether the mark had this rank when the record was read, or a higher one.
    pub(super) fn has_reached(self, name: &str, rank: u64) -> bool {
        self.record.has_reached(&Mark { name: name.into(), rank })
    }

    /// Raises a mark. Returns whether this run is the first to do so, or `None` if the store does not tell.
    pub(super) fn raise(self, name: &str, rank: u64) -> Option<bool> {
        if self.has_reached(name, rank) {
            return Some(false);
        }
        let key = &self.record.key;
        let raised = self.store.note_job(key, &JobNote::Mark(Mark { name: name.into(), rank }), REQUEST_TIMEOUT);
        raised
            .inspect_err(|error| log_info!(NotNotified, "cannot leave a note for the next run of '{key}': {error}"))
            .ok()
    }

    /// Returns whether this run has to print a message that one run prints for each `rank`. In doubt it does.
    pub(super) fn is_news(self, name: &str, rank: u64) -> bool {
        self.raise(name, rank).unwrap_or(true)
    }
}
