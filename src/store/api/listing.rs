//! The keys of a store, and the results of reading several records.

use crate::model::{Key, Record};
use crate::store::{ErrorKind, StoreError};

/// Selects the keys to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All keys that have a record.
    All,
    /// All keys that may be held or waited for.
    Live,
}

/// The keys of a store.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The keys in sorted order.
    pub keys: Vec<Key>,
    /// The errors of the parts of the store that did not answer. Their keys are missing.
    pub unseen: Vec<StoreError>,
}

impl Listing {
    /// Adds the error of a part that did not answer.
    pub fn miss(&mut self, error: StoreError) {
        if self.unseen.iter().all(|known| known.message() != error.message()) {
            self.unseen.push(error);
        }
    }
}

/// The result of [`Store::inspect`](crate::store::Store::inspect) for one of several keys.
pub type Inspected = Result<Option<Record>, StoreError>;

/// Reads the records one after the other. An invalid record does not hide the others.
pub(in crate::store) fn read_each(
    keys: &[Key],
    read: impl Fn(&Key) -> Result<Option<Record>, StoreError>,
) -> Result<Vec<Inspected>, StoreError> {
    let read = |key| match read(key) {
        Err(error) if !matches!(error.kind(), ErrorKind::Unfit | ErrorKind::Untrusted) => Err(error),
        inspected => Ok(inspected),
    };
    keys.iter().map(read).collect()
}

/// Keys in their order, each with its record.
pub(crate) type Listed = Vec<(Key, Inspected)>;
