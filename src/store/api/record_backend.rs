//! What a backend provides if the lock rules run in the client.

use std::os::fd::OwnedFd;
use std::time::Duration;

use super::connections::{Connections, NoConnections};
use super::listing::{Page, Reach, read_each};
use crate::model::{AcquireRequest, Clock, Key, LevelId, Record, Timestamp};
#[cfg(doc)]
use crate::store::Store;
use crate::store::diagnosis::Diagnosis;
use crate::store::{
    Capabilities, Inspected, Observer, Scope, SetupOutcome, StoreError, StoreUrl, WaitFor, examination,
};

/// A backend that keeps one [`Record`] for each key.
pub trait RecordBackend: Send + Sync {
    /// See [`Store::identity`].
    fn identity(&self) -> &str;

    /// See [`Store::describe`].
    fn describe(&self) -> String;

    /// See [`Store::use_credentials`].
    #[expect(unused_variables, reason = "a directory has no credentials")]
    fn use_credentials(&self, url: &StoreUrl) {}

    /// See [`Store::capabilities`].
    fn capabilities(&self) -> Capabilities;

    /// Changes the record of a key atomically.
    ///
    /// `change` gets the current record, or a new one, and the store's clock. The backend stores the record if it
    /// differs afterwards. It may call `change` several times, so `change` must not have side effects. `me` is the
    /// caller's own level. The backend shows that it is alive as [`Record::sign_of_life`] demands.
    ///
    /// On a remote store this returns within `within`, or else within the timeout that was passed to [`open()`](crate::store::open()).
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the record was changed.
    fn transact<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        within: Option<Duration>,
        change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, StoreError>;

    /// Does the same as [`Self::transact`] for the request of a new lease. A crowded server may turn such a caller away.
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the record was changed.
    fn transact_for_new_lease<T>(
        &self,
        key: &Key,
        me: LevelId,
        within: Duration,
        change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, StoreError> {
        self.transact(key, Some(me), Some(within), change)
    }

    /// Does the same as [`Self::transact_for_new_lease`] for a backend that needs to know the `request`.
    #[doc(hidden)]
    fn transact_for_request<T>(
        &self,
        key: &Key,
        request: &AcquireRequest,
        within: Duration,
        change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, StoreError> {
        self.transact_for_new_lease(key, request.level, within, change)
    }

    /// See [`Store::check_deletion`].
    #[doc(hidden)]
    #[expect(unused_variables, reason = "a backend of another crate may not know this")]
    fn check_deletion(&self, trial_timeout: Option<Duration>) -> Result<Duration, StoreError> {
        Err(StoreError::cannot_delete(&self.describe()))
    }

    /// See [`Store::delete_if`].
    #[doc(hidden)]
    #[expect(unused_variables, reason = "a backend of another crate may not know this")]
    fn delete_if(&self, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        Err(StoreError::cannot_delete(&self.describe()))
    }

    /// See [`Store::connections`].
    #[doc(hidden)]
    fn connections(&self) -> &dyn Connections {
        &NoConnections
    }

    /// See [`Store::has_spare_connections`].
    #[doc(hidden)]
    fn has_spare_connections(&self) -> Result<bool, StoreError> {
        Ok(true)
    }

    /// See [`Store::inspect`].
    ///
    /// # Errors
    /// [`StoreError`] if the record cannot be read.
    fn read(&self, key: &Key) -> Result<Option<Record>, StoreError>;

    /// See [`Store::inspect_head`].
    ///
    /// # Errors
    /// [`StoreError`] if the record cannot be read.
    fn read_head(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        self.read(key)
    }

    /// See [`Store::inspect_all`].
    ///
    /// # Errors
    /// [`StoreError`] if the store does not answer.
    fn read_all(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        read_each(keys, |key| self.read(key))
    }

    /// See [`Store::now`].
    fn now(&self) -> Timestamp {
        Timestamp::default().after(crate::os::clock::wall_clock())
    }

    /// Returns for how long after a refused run no further one is noted.
    ///
    /// On a server, hundreds of hosts may be refused at the same time, and their notes would delay other changes.
    fn refusal_interval(&self) -> Duration {
        Duration::from_secs(60)
    }

    /// See [`Store::ask_clock`].
    ///
    /// # Errors
    /// [`StoreError`] if the store does not answer.
    fn ask_clock(&self) -> Result<Timestamp, StoreError>;

    /// See [`Store::clock_grain`].
    fn clock_grain(&self) -> Duration {
        Duration::ZERO
    }

    /// See [`Store::examine`].
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be used.
    fn examine(&self, silence: Duration) -> Result<examination::Diagnosis, StoreError>;

    /// Examines the store for `dlock doctor`, which also knows the findings of later versions.
    #[doc(hidden)]
    fn run_doctor(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        self.examine(silence).map(examination::Diagnosis::successor)
    }

    /// See [`Store::set_up`].
    ///
    /// # Errors
    /// [`StoreError`]: the store may not be ready.
    fn set_up(&self) -> Result<SetupOutcome, StoreError> {
        self.ask_clock().map(|_| SetupOutcome::NotNeeded)
    }

    /// See [`Store::set_up_script`].
    fn set_up_script(&self) -> Option<String> {
        None
    }

    /// See [`Store::missing_setup`].
    #[doc(hidden)]
    fn missing_setup(&self) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// See [`Store::list`].
    ///
    /// # Errors
    /// [`StoreError`] if the keys cannot be listed.
    fn keys(&self, scope: Scope) -> Result<Vec<Key>, StoreError>;

    /// See [`Store::list_page`].
    #[doc(hidden)]
    #[expect(unused_variables, reason = "the whole list is one page")]
    fn list_page(&self, reach: Reach, from: Option<&str>) -> Result<Page, StoreError> {
        Ok(Page::new(self.keys(Scope::All)?, None))
    }

    /// See [`Store::observe`].
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be observed.
    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError>;

    /// See [`Store::await_change`].
    ///
    /// # Errors
    /// [`StoreError`] if changes may be missed.
    fn await_change(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError>;

    /// See [`Store::close`].
    fn close(&self) {}

    /// See [`Store::sign_of_life`].
    ///
    /// # Errors
    /// [`StoreError`] if the descriptor cannot be opened.
    #[expect(unused_variables, reason = "most stores notice a dead holder by its missing heartbeats")]
    fn sign_of_life(&self, level: LevelId) -> Result<Option<OwnedFd>, StoreError> {
        Ok(None)
    }

    /// Notes that the next change releases this level. Its command has ended, and its sign of life is closed.
    #[expect(unused_variables, reason = "only a store that has returned a sign of life needs to know")]
    fn prepare_release(&self, level: LevelId) {}
}
