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

/// The keys that a list has at least. Each value includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// The keys that are held, paused or waited for.
    Live,
    /// The keys with a schedule.
    Jobs,
    All,
}

impl Reach {
    /// Returns the smallest scope that has these keys.
    pub(in crate::store) fn scope(self) -> Scope {
        if self == Self::Live { Scope::Live } else { Scope::All }
    }
}

impl From<Scope> for Reach {
    fn from(scope: Scope) -> Self {
        if scope == Scope::Live { Self::Live } else { Self::All }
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
    pub(crate) reach: Reach,
    /// Where the next page begins, or `None` if this is the last one.
    pub(crate) next: Option<String>,
}

impl Page {
    /// Returns a page of a list that has all keys.
    pub(in crate::store) const fn new(keys: Vec<Key>, next: Option<String>) -> Self {
        Self { keys, records: Vec::new(), unnamed: Vec::new(), skipped: 0, unseen: Vec::new(), reach: Reach::All, next }
    }
}

/// Reads a list from its first page to its last one. Returns the keys in sorted order.
#[cfg(feature = "remote")]
pub(in crate::store) fn keys_of_all_pages<E>(
    mut read: impl FnMut(Option<&str>) -> Result<Page, E>,
) -> Result<Vec<Key>, E> {
    let (mut keys, mut from) = (Vec::new(), None);
    loop {
        let page = read(from.as_deref())?;
        keys.extend(page.keys);
        keys.extend(page.records.into_iter().map(|(key, _)| key));
        from = page.next;
        if from.is_none() {
            keys.sort_unstable();
            keys.dedup();
            return Ok(keys);
        }
    }
}
