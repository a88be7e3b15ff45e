//! What a process remembers of a store between its requests.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use super::clock::ServerClock;
use super::deletion::Creators;
use super::entries::OwnEntries;
use super::rationing::Rationing;
use super::snapshot::Snapshot;
use crate::model::{Key, LevelId};
use crate::os::clock::BootInstant;
use crate::store::net::error::{ClassifyError, RequestError};
use crate::store::net::pool::{ConnectionPool, PooledConnection};
use crate::store::{Capabilities, StoreInfo, lock};

/// How long a process that ends waits for the threads that watch its leases.
const LAST_WORDS: Duration = Duration::from_millis(50);

/// The longest result of [`Client::idle_limit`].
const MAX_IDLE: Duration = Duration::from_secs(8);

/// The state of a backend with connections of the type `C`, and with records whose versions have the type `V`.
pub(in crate::store) struct Client<C, V> {
    pub(in crate::store) info: StoreInfo,
    /// Whether a change of a key creates missing tables or buckets.
    pub(in crate::store) creates_store: bool,
    /// The time limit of an operation, unless the caller sets another one.
    pub(in crate::store) timeout: Duration,
    pub(in crate::store) idle: ConnectionPool<C>,
    pub(in crate::store) clock: ServerClock,
    pub(in crate::store) entries: OwnEntries,
    pub(in crate::store) watchers: Watchers,
    pub(super) rationing: Rationing,
    /// The records that holders of this process have written last.
    pub(super) written: Mutex<HashMap<(Key, LevelId), Written<V>>>,
    /// The keys whose last write is on its way or has failed. The server may show such a write although no standby has it.
    pub(super) unconfirmed: Mutex<HashSet<Key>>,
    pub(super) creators: Creators,
    /// Whether holders were many when a holder of this process last asked.
    pub(super) has_many_holders: AtomicBool,
    /// How the holder makes way for commands, until it has all its connections again.
    pub(super) yielding: Mutex<Option<Yielding>>,
    /// Whether the server has taken a change of this process.
    was_served: AtomicBool,
    /// The time before which the server wants no request.
    retry_at: Mutex<Option<BootInstant>>,
}

/// How the holder of this process makes way.
#[derive(Clone, Copy)]
pub(super) struct Yielding {
    /// When its command has started.
    pub(super) began: BootInstant,
    /// Whether it connects only for its heartbeats. Otherwise it may only do without its watch, and keeps one connection.
    pub(super) has_left: bool,
}

/// A record after a write of this process.
pub(super) struct Written<V> {
    pub(super) snapshot: Snapshot<V>,
    pub(super) at: BootInstant,
}

impl<C: PooledConnection, V> Client<C, V> {
    /// Creates the state for a store with this `identity`, and this `name` in messages.
    pub(in crate::store) fn new(identity: String, name: String, creates_store: bool, timeout: Duration) -> Self {
        Self {
            info: StoreInfo { identity, name, capabilities: Capabilities::OF_SERVER },
            creates_store,
            timeout,
            idle: ConnectionPool::default(),
            clock: ServerClock::default(),
            entries: OwnEntries::default(),
            watchers: Watchers::default(),
            rationing: Rationing::default(),
            written: Mutex::default(),
            unconfirmed: Mutex::default(),
            creators: Creators::default(),
            has_many_holders: AtomicBool::new(false),
            yielding: Mutex::default(),
            was_served: AtomicBool::new(false),
            retry_at: Mutex::default(),
        }
    }

    /// Sets the shortest lease that the server grants.
    pub(in crate::store) const fn with_least_ttl(mut self, least_ttl: Duration) -> Self {
        self.info.capabilities.least_ttl = least_ttl;
        self
    }

    /// Notes for how long the server wants no request, if the failure says so.
    pub(in crate::store) fn note_retry_after(&self, failure: &RequestError<impl ClassifyError>) {
        if let Some(delay) = failure.retry_after() {
            *lock(&self.retry_at) = Some(BootInstant::now().after(delay));
        }
    }

    pub(super) fn retry_after(&self) -> Duration {
        lock(&self.retry_at).map_or(Duration::ZERO, BootInstant::left)
    }

    /// Returns how long a database should wait for the second round trip of a transaction that has to end by `until`.
    ///
    /// A client that is frozen in between blocks others for so long. Only a holder gets more than the `usual` time, because
    /// it would lose its lease on a slow network: half of the time that a slow request may take.
    pub(in crate::store) fn idle_limit(&self, usual: Duration, until: BootInstant) -> Duration {
        let Some(ttl) = self.rationing.least_ttl() else { return usual };
        (until.left() / 2).min(ttl / 100 * 23 / 2).clamp(usual, MAX_IDLE)
    }

    pub(super) fn was_served(&self) -> bool {
        self.was_served.load(Ordering::Relaxed)
    }

    pub(super) fn note_served(&self) {
        self.was_served.store(true, Ordering::Relaxed);
    }

    /// Closes the connections of a client that may not join a queue.
    pub(in crate::store) fn make_room(&self) {
        // A process that was served may hold another key, and then needs its connection.
        if !self.was_served() {
            self.idle.clear();
        }
    }
}

/// The threads that watch a lease of this process. Only they can close their connections.
#[derive(Default)]
pub(in crate::store) struct Watchers {
    state: Mutex<WatchState>,
    changed: Condvar,
}

#[derive(Default)]
struct WatchState {
    count: usize,
    is_closed: bool,
}

impl Watchers {
    /// Ends the waits of holders, and calls `interrupt` for those that sleep in a read. Waits until no watcher has a connection.
    pub(in crate::store) fn close(&self, interrupt: impl FnOnce()) {
        lock(&self.state).is_closed = true;
        interrupt();
        self.changed.notify_all();
        drop(self.changed.wait_timeout_while(lock(&self.state), LAST_WORDS, |state| state.count > 0));
    }

    pub(super) fn is_closed(&self) -> bool {
        lock(&self.state).is_closed
    }

    pub(super) fn add(&self, change: isize) {
        let mut state = lock(&self.state);
        state.count = state.count.saturating_add_signed(change);
        self.changed.notify_all();
    }

    /// Sleeps for this time, or until the store is closed. Returns whether it is.
    pub(in crate::store) fn sleep(&self, span: Duration) -> bool {
        let slept = self.changed.wait_timeout_while(lock(&self.state), span, |state| !state.is_closed);
        slept.is_ok_and(|(state, _)| state.is_closed)
    }
}
