//! Observes changes of many keys, for `dlock status --watch` and its like.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::model::{Key, Record};
use crate::store::StoreError;

/// A subscription to the changes of a store.
///
/// It reports every change since it was created, and does not slow down the lock.
pub trait Observer: Send {
    /// Waits for a change that is not in the records `shown`, at most for `timeout`.
    ///
    /// Nothing is reported when a lease ends because of its time. `Record::next_end` tells when that happens.
    ///
    /// # Errors
    /// [`StoreError`]: later changes may be missed. The caller needs a new observer.
    fn next(&mut self, shown: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError>;
}

/// The records that may have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changed {
    /// The records of these keys. If the set is empty, nothing has changed.
    Keys(BTreeSet<Key>),
    /// Any record.
    Any,
}
