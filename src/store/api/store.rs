//! The operations of a store, as the rest of dlock uses them.

use std::time::Duration;

use super::connections::Connections;
use super::context::Cx;
use super::diagnosis::Diagnosis;
use super::edit::{Edit, Edited};
use super::error::{ErrorKind, GRACE_MESSAGE, StoreError};
use super::listing::{Inspected, Page, Query, Scope};
use super::observer::Observer;
use crate::codes::log_warn_if_new;
use crate::model::{
    AcquireRequest, CommandExit, Decision, Key, LeaseId, LevelId, Mode, Record, Released, Renewed, Timestamp,
};
use crate::os::clock::BootInstant;

/// A store of leases.
///
/// A result is a definite yes or no. An error always means that the outcome is unknown. No method has a default, so a store
/// that passes calls on to others cannot forget one.
pub trait Store: Send + Sync {
    /// Returns what is known of the store without a request.
    fn info(&self) -> &StoreInfo;

    /// Requests a key, or repeats an earlier request.
    fn acquire(&self, cx: Cx, key: &Key, request: &AcquireRequest) -> Result<Decision, StoreError>;

    /// Extends a level of a lease by `ttl`.
    fn renew(&self, cx: Cx, key: &Key, level: LevelId, ttl: Duration) -> Result<Renewal, StoreError>;

    /// Releases a level of a lease, or leaves the queue.
    fn release(&self, cx: Cx, key: &Key, level: LevelId, exit: Option<&CommandExit>) -> Result<Released, StoreError>;

    /// Makes any other change of a record.
    fn edit(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<Edited, StoreError>;

    /// Returns records as an operation would find them now. Changes nothing.
    ///
    /// Only [`Query::Records`] returns the error of a single record as its result.
    fn read(&self, cx: Cx, query: Query) -> Result<Vec<Inspected>, StoreError>;

    /// Returns the first page of the keys that have a record, or the one that begins at `from`.
    ///
    /// Fails only if no part of the store answers.
    fn list(&self, cx: Cx, scope: Scope, from: Option<&str>) -> Result<Page, StoreError>;

    /// Reads the record of a key, and deletes exactly that version if it `is_unused`. Returns whether the key is gone.
    fn delete_if(&self, cx: Cx, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError>;

    /// Waits until the condition `watch` may have become true, at most for `timeout`.
    ///
    /// May return too early, but never too late. Fails if changes may be missed.
    fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError>;

    /// Subscribes to all changes of a key, or of all keys.
    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError>;

    /// Asks the store for its time. This is as cheap as the cheapest request.
    fn clock(&self, cx: Cx) -> Result<Timestamp, StoreError>;

    /// Returns the operations for an administrator.
    fn admin(&self) -> &dyn Admin;

    /// Returns the connections to the servers of the store.
    fn connections(&self) -> &dyn Connections;
}

/// Shorthands, which each store has. Those without a context have the default one.
impl dyn Store + '_ {
    /// See [`StoreInfo::identity`].
    #[must_use]
    pub fn identity(&self) -> &str {
        &self.info().identity
    }

    /// See [`StoreInfo::name`].
    #[must_use]
    pub fn describe(&self) -> &str {
        &self.info().name
    }

    /// See [`StoreInfo::capabilities`].
    #[must_use]
    pub fn capabilities(&self) -> Capabilities {
        self.info().capabilities
    }

    /// See [`Connections::now`].
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.connections().now()
    }

    /// Fails if a holder of the key, or of any key, may be missing in the records because it has yet to come back.
    pub(crate) fn check_holders_known(&self, cx: Cx, key: Option<&Key>) -> Result<(), StoreError> {
        if !self.connections().recovery(cx, key)?.is_in_grace {
            return Ok(());
        }
        Err(StoreError::new(ErrorKind::Recovering, format_args!("{}: {GRACE_MESSAGE}", self.describe()))
            .before_anything())
    }

    /// Returns the first record of a query about a key. Fails if that `lacks` a lease whose holder may yet come back.
    pub(crate) fn read_for_lease(&self, cx: Cx, query: Query, lacks: impl Fn(&Record) -> bool) -> Inspected {
        let record = self.read_one(cx, query)?;
        if let Query::Head(key) | Query::Record(key) = query
            && record.as_ref().is_none_or(lacks)
        {
            self.check_holders_known(cx, Some(key))?;
        }
        Ok(record)
    }

    /// Returns the first record of a query.
    pub(crate) fn read_one(&self, cx: Cx, query: Query) -> Inspected {
        self.read(cx, query)?.into_iter().next().unwrap_or(Ok(None))
    }

    /// See [`Query::Record`].
    pub fn inspect(&self, key: &Key) -> Inspected {
        self.read_one(Cx::default(), Query::Record(key))
    }

    /// See [`Query::Head`].
    pub(crate) fn inspect_head(&self, key: &Key) -> Inspected {
        self.read_one(Cx::default(), Query::Head(key))
    }

    /// See [`Query::Records`].
    pub(crate) fn inspect_all(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        self.read(Cx::default(), Query::Records(keys))
    }

    /// Returns the keys of all pages in sorted order.
    pub fn keys(&self, scope: Scope) -> Result<Vec<Key>, StoreError> {
        let (mut keys, mut from) = (Vec::new(), None);
        loop {
            let page = self.list(Cx::default(), scope, from.as_deref())?;
            keys.extend(page.keys);
            for (key, record) in page.records {
                match record {
                    // A file that cannot be opened may be no record at all.
                    Err(error) if error.kind != ErrorKind::Unfit => log_warn_if_new!(UnreadableRecord, "{error}"),
                    _ => keys.push(key),
                }
            }
            for (_, error) in page.unnamed {
                log_warn_if_new!(UnreadableRecord, "{error}");
            }
            from = page.next;
            if from.is_none() {
                keys.sort_unstable();
                keys.dedup();
                return Ok(keys);
            }
        }
    }
}

/// What is known of a store without a request.
#[derive(Clone, Debug)]
pub struct StoreInfo {
    /// A text that identifies the store. It contains no password.
    pub identity: String,
    /// The name of the store in messages.
    pub name: String,
    /// What the store can do.
    pub capabilities: Capabilities,
}

/// The result of [`Store::renew`].
#[derive(Clone, Copy, Debug)]
pub struct Renewal {
    /// The answer of the store.
    pub result: Renewed,
    /// The moment from which the ttl counts. The store has read its clock for this answer no earlier.
    ///
    /// It is later than the call if that had to wait for a connection, for seconds on a busy SQL server. It is earlier if the
    /// call has found that another try had renewed the lease already.
    pub counts_from: BootInstant,
}

/// What `dlock doctor`, `dlock setup` and `dlock prune` need of a store.
pub trait Admin {
    /// Checks whether the store is safe for locks, beyond what makes it unusable. Changes nothing.
    ///
    /// `silence` is how long the store may fail to answer before a holder's command is stopped.
    fn diagnose(&self, silence: Duration) -> Result<Diagnosis, StoreError>;

    /// Prepares the store for locks, if the first lock does not do so by itself. Repeating this changes nothing.
    ///
    /// If held keys are in the way, it waits for their release as long as `keep_waiting` returns true.
    fn set_up(&self, keep_waiting: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError>;

    /// Returns a script with which an administrator can prepare the store by hand, if there is anything to do.
    fn set_up_script(&self) -> Option<String> {
        None
    }

    /// Returns what the store lacks and the first lock would create, such as `table 'dlock'`. Changes nothing.
    ///
    /// Fails as that lock would.
    fn missing_setup(&self) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// Checks that [`Store::delete_if`] is safe here. With a `trial_timeout`, it may try that on data of its own, and repeats
    /// each request for so long.
    ///
    /// Returns how long a key must have been unused, so that no later fencing token is lower than its last one.
    fn check_deletion(&self, trial_timeout: Option<Duration>) -> Result<Duration, StoreError>;
}

/// The result of [`Admin::set_up`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetupOutcome {
    /// The store needs no preparation.
    NotNeeded,
    /// The store is ready for locks. It was prepared now or earlier.
    Ready,
    /// Nothing was changed, because these keys are held and would have to move.
    Held(Vec<Key>),
}

/// The condition that [`Store::wait`] waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitFor {
    /// The waiter with this level may take the key.
    Turn(LevelId),
    /// The holder with this level was asked to release the key, or has lost it.
    Hold(LevelId),
    /// All these leases have ended.
    Ends(Vec<LeaseId>),
}

/// The capabilities of a store. Requests that need a missing one are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a capability of its own")]
pub struct Capabilities {
    /// Whether several holders can share a key.
    pub shared: bool,
    /// Whether a key can have slots.
    pub slots: bool,
    /// Whether waiters get a key in the order of their requests.
    pub fifo: bool,
    /// Whether the leases of `dlock run` need a heartbeat. Otherwise the store itself notices when a holder dies.
    pub needs_heartbeat: bool,
    /// The shortest possible time to live of a lease.
    pub least_ttl: Duration,
}

impl Capabilities {
    /// The capabilities of most servers.
    pub const OF_SERVER: Self =
        Self { shared: true, slots: true, fifo: true, needs_heartbeat: true, least_ttl: Duration::ZERO };

    /// Returns whether a key can be held in this mode.
    #[must_use]
    pub fn allow(self, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => true,
            Mode::Shared => self.shared,
            Mode::Slots(_) => self.slots,
        }
    }
}
