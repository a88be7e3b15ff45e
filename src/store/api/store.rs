//! The operations of a store, as the lock code uses them.

use std::os::fd::OwnedFd;
use std::time::Duration;

use super::connections::{Connections, NoConnections};
use super::diagnosis::Diagnosis;
use super::error::{ErrorKind, StoreError};
use super::examination;
use super::listing::{Inspected, Listing, Page, Reach, Scope, read_each};
use super::observer::Observer;
use crate::model::{
    AcquireRequest, AcquireResult, CommandExit, Decision, Forgotten, JobNote, Key, LeaseId, LevelId, Mode, OwnerInfo,
    Pause, Record, Refusal, RefusedRun, Released, Renewed, Schedule, Timestamp, Unlocked,
};
use crate::store::StoreUrl;

/// A store of leases.
///
/// A result is a definite yes or no. An error always means that the outcome is unknown. On a remote store, a method
/// with a `within` parameter returns within that time. All other methods return within the timeout that was passed to
/// [`open()`](crate::store::open()).
///
/// A store that passes requests on to another one should deny `clippy::missing_trait_methods`. If it forgets a method, the
/// default takes the place of the other store's answer.
pub trait Store: Send + Sync {
    /// Returns a text that identifies the store. It contains no password.
    fn identity(&self) -> &str;

    /// Returns the name of the store for messages.
    fn describe(&self) -> String;

    /// Uses the credentials of `url`, and of the files that it names, for new connections. It must name this store.
    #[expect(unused_variables, reason = "a directory has no credentials")]
    fn use_credentials(&self, url: &StoreUrl) {}

    /// Returns what the store can do.
    fn capabilities(&self) -> Capabilities;

    /// Requests a key, or repeats an earlier request.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the caller holds the key.
    fn acquire(&self, key: &Key, request: &AcquireRequest, within: Duration) -> Result<AcquireResult, StoreError>;

    /// Does the same as [`Store::acquire`], but also returns the slot of a grant and the reason of a refusal.
    ///
    /// By default this reads the record to learn them. A quorum has to, because its nodes may give different reasons.
    #[doc(hidden)]
    fn decide(&self, key: &Key, request: &AcquireRequest, within: Duration) -> Result<Decision, StoreError> {
        let result = self.acquire(key, request, within)?;
        let read = || self.inspect_head(key).map(|record| record.unwrap_or_else(|| Record::new(key.clone())));
        match (&result, request.mode) {
            // The votes may name only the pause, which is not the reason.
            (AcquireResult::Busy(_, waiting), _) if request.terms().ignore_pause => {
                Ok(Decision::Busy(read()?.holders, *waiting))
            }
            (AcquireResult::Granted(_), Mode::Slots(_)) => Ok(read()?.explain(request, result)),
            (AcquireResult::Refused(Refusal::Lost), _) => match read()?.explain(request, result) {
                // The obstacle was gone when the record was read, so the caller has to ask again.
                Decision::Refused(_) if request.level == request.lease && !request.terms().is_empty() => {
                    let message =
                        format!("{}: it refuses the request, but its record shows no reason", self.describe());
                    Err(StoreError::new(ErrorKind::Unreachable, message))
                }
                decision => Ok(decision),
            },
            _ => Ok(Decision::new(result, None, None)),
        }
    }

    /// Returns the connections to the servers of the store.
    #[doc(hidden)]
    fn connections(&self) -> &dyn Connections {
        &NoConnections
    }

    /// Asks whether a client that only observes may keep its connections. A SQL database has few.
    #[doc(hidden)]
    fn has_spare_connections(&self) -> Result<bool, StoreError> {
        Ok(true)
    }

    /// Extends a level of a lease by `ttl`.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the level was extended.
    fn renew(&self, key: &Key, level: LevelId, ttl: Duration, within: Duration) -> Result<Renewed, StoreError>;

    /// Releases a level of a lease, or leaves the queue.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the level still exists.
    fn release(
        &self,
        key: &Key,
        level: LevelId,
        ending: Option<CommandExit>,
        within: Duration,
    ) -> Result<Released, StoreError>;

    /// Unlocks exactly these leases, on behalf of the user `by`; see [`Record::unlock`].
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether they were unlocked.
    fn revoke(&self, key: &Key, leases: &[LeaseId], force: bool, by: &OwnerInfo) -> Result<Unlocked, StoreError>;

    /// Removes a waiter from the queue; see [`Record::remove_waiter`]. Returns `false` if it has got the key.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether it was removed.
    #[expect(unused_variables, reason = "a store of another crate may not know this")]
    fn remove_waiter(&self, key: &Key, waiter: LeaseId, by: &OwnerInfo) -> Result<bool, StoreError> {
        Err(StoreError::new(ErrorKind::Unfit, format_args!("{} cannot remove waiters", self.describe())))
    }

    /// Keeps a key from being granted during a pause; see [`Record::pause`]. [`Store::revoke`] ends the pause.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the key is paused.
    fn pause(&self, key: &Key, pause: &Pause, instead_of: Option<LevelId>) -> Result<(), StoreError>;

    /// Notes that a run did not get a key; see [`Record::note_refusal`]. A store may leave some of them out.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether that was noted.
    fn note_refusal(&self, key: &Key, run: &RefusedRun, within: Duration) -> Result<(), StoreError>;

    /// Stores the schedule of a key's job; see [`Record::set_schedule`].
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether it was stored.
    #[expect(unused_variables, reason = "a store of another crate may not know schedules")]
    fn set_schedule(&self, key: &Key, schedule: &Schedule) -> Result<(), StoreError> {
        Err(StoreError::new(ErrorKind::Unfit, format_args!("{} does not support schedules", self.describe())))
    }

    /// Applies a note about the job of a key, as durably as a success. Returns whether it had an effect.
    #[doc(hidden)]
    #[expect(unused_variables, reason = "a store of another crate may not know schedules")]
    fn note_job(&self, key: &Key, note: &JobNote, within: Duration) -> Result<bool, StoreError> {
        Err(StoreError::new(ErrorKind::Unfit, format_args!("{} does not support schedules", self.describe())))
    }

    /// Removes the past of a free key; see [`Record::forget`]. Returns `false` if the key is held.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the past was removed.
    #[expect(unused_variables, reason = "a store of another crate may not know this")]
    fn forget(&self, key: &Key, state: Forgotten) -> Result<bool, StoreError> {
        Err(StoreError::new(ErrorKind::Unfit, format_args!("{} cannot forget keys", self.describe())))
    }

    /// Checks that [`Store::delete_if`] is safe here. With a `trial_timeout`, it may try that on data of its own, and repeats
    /// each request for so long.
    ///
    /// Returns how long a key must have been unused, so that no later fencing token is lower than its last one.
    #[doc(hidden)]
    #[expect(unused_variables, reason = "a store of another crate may not know this")]
    fn check_deletion(&self, trial_timeout: Option<Duration>) -> Result<Duration, StoreError> {
        Err(StoreError::cannot_delete(&self.describe()))
    }

    /// Reads the record of a key, and deletes exactly that version if it `is_unused`. Returns whether the key is gone.
    #[doc(hidden)]
    #[expect(unused_variables, reason = "a store of another crate may not know this")]
    fn delete_if(&self, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        Err(StoreError::cannot_delete(&self.describe()))
    }

    /// Returns the record of a key as an operation would find it now.
    ///
    /// Returns `None` if the key was never held. Changes nothing.
    ///
    /// # Errors
    /// [`StoreError`] if the record cannot be read.
    fn inspect(&self, key: &Key) -> Result<Option<Record>, StoreError>;

    /// Returns the record of a key like [`Store::inspect`], but may leave out the end of a long queue.
    ///
    /// Waiters use this. If each of them read all others, the load would grow with the square of their number.
    ///
    /// # Errors
    /// [`StoreError`] if the record cannot be read.
    fn inspect_head(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        self.inspect(key)
    }

    /// Returns the record of [`Key::pauses`] from the server that has `key`.
    ///
    /// # Errors
    /// [`StoreError`] if the record cannot be read.
    #[expect(unused_variables, reason = "most stores have one list for all keys")]
    fn inspect_pauses(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        self.inspect(&Key::pauses())
    }

    /// Returns all copies of the record of [`Key::pauses`] that can be read. They differ if a server has missed a change.
    ///
    /// # Errors
    /// [`StoreError`] if none can be read.
    fn inspect_all_pauses(&self) -> Result<Vec<Record>, StoreError> {
        Ok(self.inspect(&Key::pauses())?.into_iter().collect())
    }

    /// Returns the record of a key that each node of a ring or a cluster has: that of the node with the key `beside`, or else those of all
    /// nodes that answer. Other stores have one record.
    #[doc(hidden)]
    #[expect(unused_variables, reason = "most stores have one record")]
    fn inspect_copies(&self, key: &Key, beside: Option<&Key>) -> Result<Vec<Option<Record>>, StoreError> {
        Ok(vec![self.inspect_head(key)?])
    }

    /// Returns the store's time as far as this process knows it.
    ///
    /// It serves to display ages. The store itself decides when a lease ends.
    fn now(&self) -> Timestamp;

    /// Returns the records of several keys, in the order of `keys`.
    ///
    /// # Errors
    /// [`StoreError`] if the store does not answer. An error of a single record is in its own result.
    fn inspect_all(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        read_each(keys, |key| self.inspect(key))
    }

    /// Asks the store for its time. This is as cheap as the cheapest request.
    ///
    /// # Errors
    /// [`StoreError`] if the store does not answer.
    fn ask_clock(&self) -> Result<Timestamp, StoreError>;

    /// Returns how wrong [`Store::ask_clock`] may be even if the answer comes at once, because of the clock's
    /// resolution.
    fn clock_grain(&self) -> Duration {
        Duration::ZERO
    }

    /// Checks whether the store is safe for locks, beyond what makes it unusable. Changes nothing.
    ///
    /// `silence` is how long the store may fail to answer before a holder's command is stopped.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be used.
    fn examine(&self, silence: Duration) -> Result<examination::Diagnosis, StoreError>;

    /// Examines the store for `dlock doctor`, which also knows the findings of later versions.
    #[doc(hidden)]
    fn run_doctor(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        self.examine(silence).map(examination::Diagnosis::successor)
    }

    /// Prepares the store for locks, if the first lock does not do so by itself.
    ///
    /// Repeating this changes nothing. If held keys are in the way, it waits for their release as long as
    /// `keep_waiting` returns true.
    ///
    /// # Errors
    /// [`StoreError`]: the store may not be ready.
    #[expect(unused_variables, reason = "there is nothing to prepare, and so nothing to wait for")]
    fn set_up(&self, keep_waiting: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError> {
        self.ask_clock().map(|_| SetupOutcome::NotNeeded)
    }

    /// Returns a script with which an administrator can prepare the store by hand.
    ///
    /// Returns `None` if there is nothing to do. Sends no request to the store.
    fn set_up_script(&self) -> Option<String> {
        None
    }

    /// Returns what the store lacks and the first lock would create, such as `table 'dlock'`. Changes nothing.
    ///
    /// # Errors
    /// The [`StoreError`] with which that lock would fail.
    #[doc(hidden)]
    fn missing_setup(&self) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// Returns the keys that have a record.
    ///
    /// With [`Scope::Live`], keys that are neither held nor waited for may be missing.
    ///
    /// # Errors
    /// [`StoreError`] if no part of the store answers.
    fn list(&self, scope: Scope) -> Result<Listing, StoreError>;

    /// Returns the first page of a list, or the one that begins at `from`. Each page has the time limit of one request.
    #[doc(hidden)]
    #[expect(unused_variables, reason = "the whole list is one page")]
    fn list_page(&self, reach: Reach, from: Option<&str>) -> Result<Page, StoreError> {
        let Listing { keys, unseen } = self.list(reach.scope())?;
        Ok(Page { unseen, reach: reach.scope().into(), ..Page::new(keys, None) })
    }

    /// Subscribes to all changes of a key, or of all keys.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be observed.
    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError>;

    /// Waits until the condition `watch` may have become true, at most for `timeout`.
    ///
    /// May return too early, but never too late.
    ///
    /// # Errors
    /// [`StoreError`] if changes may be missed.
    fn await_change(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError>;

    /// Ends the sessions with a server that would otherwise report them as abandoned.
    ///
    /// Pending waits of holders in [`Store::await_change`] fail. The caller sends no further requests.
    fn close(&self) {}

    /// Returns a file descriptor that shows the store that the holder is alive.
    ///
    /// The guardian keeps it open until all processes of the command have ended. Returns `None` if the store goes by
    /// heartbeats instead.
    ///
    /// # Errors
    /// [`StoreError`] if the descriptor cannot be opened.
    #[expect(unused_variables, reason = "most stores notice a dead holder by its missing heartbeats")]
    fn sign_of_life(&self, level: LevelId) -> Result<Option<OwnedFd>, StoreError> {
        Ok(None)
    }
}

/// The result of [`Store::set_up`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetupOutcome {
    /// The store needs no preparation.
    NotNeeded,
    /// The store is ready for locks. It was prepared now or earlier.
    Ready,
    /// Nothing was changed, because these keys are held and would have to move.
    Held(Vec<Key>),
}

/// The condition that [`Store::await_change`] waits for.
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
