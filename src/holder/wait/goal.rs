//! What a client waits for, and the answers that it can get.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::holder::lease::Lease;
use crate::model::{Holder, Key, LevelId, Obstacle, Record, Refusal, Timestamp};
use crate::store::{Cx, Query, Store, StoreError};

/// What a client waits for.
pub(crate) trait Goal: Send + 'static {
    /// The result of a client that only reads.
    type Found: Send;

    /// Whether the first try keeps to its timeout. Most runs then need no thread.
    const STARTS_QUICKLY: bool;

    /// Returns the store of the last try.
    fn store(&self) -> &Arc<dyn Store>;

    /// Returns the level that is in the queue, or that the next try requests.
    fn level(&self) -> Option<(&Key, LevelId)>;

    /// Returns whether the last read has left out a key, because its server did not answer.
    fn lacks_a_key(&self) -> bool {
        false
    }

    /// Sends the next request. After an error it is sent again.
    ///
    /// A read has the context `cx`, and a request for a key has `timeout`.
    fn try_once(&mut self, cx: Cx, timeout: Duration) -> Result<TryResult<Self::Found>, StoreError>;

    /// Sleeps after [`TryResult::Taken`], until another try may succeed.
    fn watch(&mut self) -> Result<(), StoreError>;
}

/// The result of a request.
#[expect(clippy::large_enum_variant, reason = "a result is moved once, and never stored")]
pub(crate) enum TryResult<F = Infallible> {
    Done(Answer<F>),
    /// Another request has to follow at once.
    Again,
    /// The caller has to wait for one of these keys. A waiter in a queue learns only the leases of keepers.
    Taken(Vec<TakenKey>),
}

/// The result of a wait.
pub(crate) enum Answer<F = Infallible> {
    Granted(Lease),
    /// A run has entered the lease of its owner, which has this ttl.
    Entered(Lease, Duration),
    /// The owner had this lease already.
    Renewed(Lease),
    Found(F),
    /// The caller does not wait any longer. The keys whose holders are unknown may be missing.
    Busy(Vec<TakenKey>),
    Refused(Key, Refusal),
    Obstructed(Key, Obstacle),
    Signal(Signal),
}

/// What is known about a busy key.
#[derive(Clone)]
pub(crate) struct TakenKey {
    pub(crate) key: Key,
    pub(crate) holders: Vec<Holder>,
    pub(crate) waiting: usize,
    /// The time of the store.
    pub(crate) now: Timestamp,
    /// The record, if it was read to explain the end of a wait.
    pub(crate) record: Option<Box<Record>>,
}

impl TakenKey {
    /// Returns what `keys` tell about `key`.
    pub(crate) fn find(keys: &[Self], key: &Key) -> Self {
        let known = keys.iter().find(|taken| taken.key == *key).cloned();
        known.unwrap_or_else(|| Self::of(&Record::new(key.clone()), Timestamp::default()))
    }

    pub(crate) fn of(record: &Record, now: Timestamp) -> Self {
        Self {
            key: record.key.clone(),
            holders: record.holders.clone(),
            waiting: record.queue.len(),
            now,
            record: None,
        }
    }

    pub(super) fn read(store: &dyn Store, cx: Cx, key: &Key) -> Result<Self, StoreError> {
        let record = store.read_one(cx, Query::Head(key))?.unwrap_or_else(|| Record::new(key.clone()));
        let taken = Self::of(&record, store.now());
        Ok(Self { record: Some(Box::new(record)), ..taken })
    }
}

/// Progress that is shown while dlock waits for a key. It is dropped when the wait is over.
pub trait WaitProgress {
    /// Reacts to a signal: dlock is about to be stopped (SIGTSTP), continues after a stop (SIGCONT), or the size of the
    /// terminal has changed (SIGWINCH).
    fn hear(&mut self, signal: Signal);
}

/// Shows no progress.
impl WaitProgress for () {
    fn hear(&mut self, _: Signal) {}
}
