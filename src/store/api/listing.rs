//! What a caller can read from a store: records, and lists of keys.

use super::error::StoreError;
use crate::model::{Key, Record};

/// The records to read.
#[derive(Clone, Copy, Debug)]
pub enum Query<'a> {
    /// The record of a key.
    Record(&'a Key),
    /// The same, but the end of a long queue may be missing.
    ///
    /// Waiters use this. If each of them read all others, the load would grow with the square of their number.
    Head(&'a Key),
    /// The records of several keys, in that order.
    Records(&'a [Key]),
    /// The record of a key that each node of a ring or a cluster has, such as the list of pauses. Other stores have one copy.
    Copies {
        /// The key of the copies.
        key: &'a Key,
        /// The key whose node is asked. With `None`, all nodes are, and those that do not answer are left out.
        beside: Option<&'a Key>,
    },
}

/// The record of a key, or `None` if the key was never held.
pub type Inspected = Result<Option<Record>, StoreError>;

/// The keys that a list has at least. Each value includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// The keys that are held, paused or waited for.
    Live,
    /// The keys with a schedule.
    Jobs,
    /// All keys that have a record.
    All,
}

impl Scope {
    /// Returns the scope that a store lists if it cannot select jobs.
    pub(in crate::store) fn without_jobs(self) -> Self {
        if self == Self::Live { Self::Live } else { Self::All }
    }
}

/// The part of a list that one request returns. Its keys have no order.
///
/// A key that has a record from the first page to the last one is on one of them.
#[derive(Debug)]
pub struct Page {
    /// The keys that came without their records.
    pub(crate) keys: Vec<Key>,
    pub(crate) records: Vec<(Key, Inspected)>,
    /// The records that cannot be read, and whose keys are too long for the names of their files. Each has a shortened key.
    pub(crate) unnamed: Vec<(Key, StoreError)>,
    /// The number of further keys that the server has looked at and left out.
    pub(crate) skipped: usize,
    /// The errors of the parts of the store that did not answer.
    pub(crate) unseen: Vec<StoreError>,
    /// The keys that the whole list has. That may be more than the caller has asked for.
    pub(crate) scope: Scope,
    /// Where the next page begins, or `None` if this is the last one.
    pub(crate) next: Option<String>,
}

impl Page {
    /// Returns a page of a list that has all keys.
    pub(in crate::store) const fn new(keys: Vec<Key>, next: Option<String>) -> Self {
        Self { keys, records: Vec::new(), unnamed: Vec::new(), skipped: 0, unseen: Vec::new(), scope: Scope::All, next }
    }

    /// Returns the only page of a store that has no list of its jobs, before any key is added.
    pub(in crate::store) fn only(asked: Scope) -> Self {
        Self { scope: asked.without_jobs(), ..Self::new(Vec::new(), None) }
    }

    /// Adds the error of a part of the store that did not answer.
    pub(in crate::store) fn miss(&mut self, error: StoreError) {
        if self.unseen.iter().all(|known| known.message != error.message) {
            self.unseen.push(error);
        }
    }

    /// Adds the keys and the errors of a part of the store.
    pub(in crate::store) fn merge(&mut self, part: Self) {
        self.keys.extend(part.keys);
        part.unseen.into_iter().for_each(|error| self.miss(error));
    }
}
