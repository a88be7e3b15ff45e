//! Makes a [`RecordBackend`] of a store on a server: sets the time limits and converts the errors.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::client::Client;
use super::deletion::QUIET_TIME;
use super::transact::Call;
use super::wait::Wait;
use crate::model::{AcquireRequest, Clock, Key, LevelId, Record, Timestamp};
use crate::os::clock::{self, BootInstant};
use crate::os::time_limit;
use crate::store::api::listing::{Page, Reach, keys_of_all_pages};
use crate::store::diagnosis::Diagnosis;
use crate::store::net::error::{ClassifyError, RequestError};
use crate::store::net::pool::PooledConnection;
use crate::store::retry::retry;
use crate::store::{
    Capabilities, Changed, Connections, Inspected, Observer, OwnLevel, RecordBackend, Scope, SetupOutcome, StoreError,
    StoreUrl, WaitFor, examination, parallel,
};

/// How often an observer reads the records if the server does not announce their changes.
const OBSERVER_POLL: Duration = Duration::from_secs(1);

/// Why a request of the backend `B` failed.
pub(in crate::store) type Failure<B> = RequestError<<B as Remote>::Reported>;

/// A store on a server.
///
/// Its methods have the same names as those of [`RecordBackend`] and [`Connections`] that call them.
pub(in crate::store) trait Remote: Send + Sync + Sized {
    /// The errors that the server itself reports.
    type Reported: ClassifyError;
    type Connection: PooledConnection;
    /// What tells one state of a record from the next.
    type Version;

    /// The shortest lease that the server grants.
    const LEAST_TTL: Duration = Duration::ZERO;

    /// The most records that one request reads.
    const READ_BATCH: usize = usize::MAX;

    /// How many requests for different keys are sent at the same time.
    const PARALLEL_REQUESTS: usize = parallel::USUAL;

    fn client(&self) -> &Client<Self::Connection, Self::Version>;

    /// Converts a failure to an error for the user.
    fn error(&self, failure: Failure<Self>) -> StoreError;

    /// Uses the credentials of `url` for new connections. Returns `false` if it names another kind of store.
    fn use_credentials(&self, url: &StoreUrl) -> bool;

    /// See [`Store::list_page`](crate::store::Store::list_page).
    fn list_page(&self, reach: Reach, from: Option<&str>) -> Result<Page, Failure<Self>>;

    /// Tries whether the server obeys the condition of a deletion, if some do not. Repeats each request for `timeout`.
    fn verify_deletion(&self, _timeout: Duration) -> Result<(), StoreError> {
        Ok(())
    }

    /// See [`Connections::log_in`].
    fn log_in(&self) -> Result<(), Failure<Self>> {
        Ok(())
    }

    /// Asks the server for its time.
    fn ask_clock(&self) -> Result<Timestamp, Failure<Self>>;

    /// See [`Store::examine`](crate::store::Store::examine).
    fn run_doctor(&self, silence: Duration) -> Result<Diagnosis, Failure<Self>>;

    /// Returns the server's time without a request.
    fn now(&self) -> Timestamp {
        self.client().clock.now()
    }

    /// Returns the resolution of the server's clock.
    fn clock_grain(&self) -> Duration {
        Duration::ZERO
    }

    /// Creates the tables or the bucket if they are missing.
    #[expect(unused_variables, reason = "there is nothing to create")]
    fn set_up(&self, until: BootInstant) -> Result<SetupOutcome, Failure<Self>> {
        Remote::ask_clock(self).map(|_| SetupOutcome::NotNeeded)
    }

    /// Returns the commands with which an administrator can prepare the store.
    fn set_up_script(&self) -> Option<String> {
        None
    }

    /// Returns what the first lock would create, or the error with which it would fail to. Changes nothing.
    fn missing_setup(&self, _until: BootInstant) -> Result<Option<String>, Failure<Self>> {
        Ok(None)
    }

    /// Returns an observer of one key, or of all keys.
    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, Failure<Self>> {
        Ok(Box::new(PollingObserver::new(key)))
    }

    /// See [`RecordBackend::has_spare_connections`].
    fn has_spare_connections(&self) -> Result<bool, Failure<Self>> {
        Ok(true)
    }

    /// Lets new connections try another server first, if the backend remembers the last one that has answered.
    fn prefer_next_server(&self) {}

    /// Ends the sessions with a server that would otherwise report them as abandoned.
    fn close(&self) {}

    /// Returns the end of an operation that begins now and has no time limit of its own.
    fn until(&self) -> BootInstant {
        BootInstant::now().after(time_limit::shorten(self.client().timeout))
    }
}

/// The operations that take several requests. The engine has them for each [`Server`](super::Server).
pub(in crate::store) trait Operations: Remote {
    /// Applies `change` to the record of a key, and writes the result. `change` runs again if that did not take effect.
    fn change<T>(&self, call: Call<'_>, change: impl FnMut(&mut Record, &dyn Clock) -> T) -> Result<T, Failure<Self>>;

    /// Reads the records of at most [`Remote::READ_BATCH`] keys. Without `is_whole`, the end of a long queue may be missing.
    fn read_records(&self, keys: &[Key], is_whole: bool) -> Result<Vec<Inspected>, Failure<Self>>;

    /// See [`Store::delete_if`](crate::store::Store::delete_if).
    fn delete_record(&self, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, Failure<Self>>;

    /// See [`Connections::make_way_for_commands`].
    fn make_way(&self, _until: BootInstant) {}

    /// Waits until the caller has to act, or until its time is over.
    fn wait(&self, wait: Wait<'_>) -> Result<(), Failure<Self>>;
}

/// Reads the record of one key.
fn read_one(backend: &impl Operations, key: &Key, is_whole: bool) -> Inspected {
    let records = backend.read_records(std::slice::from_ref(key), is_whole);
    records.map_err(|failure| backend.error(failure))?.pop().unwrap_or(Ok(None))
}

/// Changes the record of one key.
fn change_record<T>(
    backend: &impl Operations,
    call: Call<'_>,
    mut change: impl FnMut(&mut Record, &dyn Clock) -> T,
) -> Result<T, StoreError> {
    let creators = &backend.client().creators;
    let changed = backend.change(call, |record, clock| {
        call.me.inspect(|me| creators.prepare(*me, record, clock.now()));
        change(record, clock)
    });
    call.me.filter(|_| changed.is_ok()).inspect(|me| creators.note_answer(*me));
    changed.map_err(|failure| backend.error(failure))
}

impl<B: Operations> RecordBackend for B {
    fn identity(&self) -> &str {
        &self.client().identity
    }

    fn describe(&self) -> String {
        self.client().description.clone()
    }

    fn use_credentials(&self, url: &StoreUrl) {
        if Remote::use_credentials(self, url) {
            // An open session keeps the rights of its user, who may have lost them.
            self.client().idle.clear();
        }
    }

    fn connections(&self) -> &dyn Connections {
        self
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { shared: true, slots: true, fifo: true, needs_heartbeat: true, least_ttl: B::LEAST_TTL }
    }

    fn transact<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        within: Option<Duration>,
        change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, StoreError> {
        let within = time_limit::shorten(within.unwrap_or(self.client().timeout));
        let call = Call::new(key, me, BootInstant::now().after(within));
        let _own_level = me.map(|level| OwnLevel::set(key, level));
        change_record(self, call, change)
    }

    fn transact_for_request<T>(
        &self,
        key: &Key,
        request: &AcquireRequest,
        within: Duration,
        change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, StoreError> {
        let mut call = Call::new(key, Some(request.level), BootInstant::now().after(within));
        // A run that replaces holders waits only briefly, so a crowded server does not turn it away.
        call.replaces = request.terms().replace;
        call.is_newcomer = !call.replaces && !self.client().was_served();
        change_record(self, call, change)
    }

    /// Two clients may both have misread a coarse clock.
    fn check_deletion(&self, trial_timeout: Option<Duration>) -> Result<Duration, StoreError> {
        if let Some(timeout) = trial_timeout {
            self.verify_deletion(timeout)?;
        }
        Ok(QUIET_TIME + Remote::clock_grain(self) * 2)
    }

    fn delete_if(&self, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.delete_record(key, is_unused).map_err(|failure| self.error(failure))
    }

    fn read(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        read_one(self, key, true)
    }

    fn read_head(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        read_one(self, key, false)
    }

    fn read_all(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        // The caller could only repeat all requests, and with enough of them one always fails.
        let timeout = if keys.len() > B::READ_BATCH { self.until().left() } else { Duration::ZERO };
        let failure = OnceLock::new();
        let read_batch = |batch: &&[Key]| {
            let read = || self.read_records(batch, true).map_err(|failure| self.error(failure));
            // After one failure the result is known.
            let records = failure.get().is_none().then(|| retry(timeout, || self.retry_after(), read))?;
            records.map_err(|error| failure.set(error)).ok()
        };
        let batches: Vec<&[Key]> = keys.chunks(B::READ_BATCH).collect();
        // A database has few connections to spare, and reads many records at once.
        let width = if B::READ_BATCH == 1 { B::PARALLEL_REQUESTS } else { 1 };
        let records = parallel::map(&batches, width, |batch| batch.len(), read_batch);
        if width > 1 {
            // `status --watch` would keep the connections of all threads for as long as it runs.
            self.client().idle.shrink_to(parallel::OPENING);
        }
        failure.into_inner().map_or_else(|| Ok(records.into_iter().flatten().flatten().collect()), Err)
    }

    fn has_spare_connections(&self) -> Result<bool, StoreError> {
        Remote::has_spare_connections(self).map_err(|failure| self.error(failure))
    }

    fn now(&self) -> Timestamp {
        Remote::now(self)
    }

    fn ask_clock(&self) -> Result<Timestamp, StoreError> {
        Remote::ask_clock(self).map_err(|failure| self.error(failure))
    }

    fn clock_grain(&self) -> Duration {
        Remote::clock_grain(self)
    }

    fn examine(&self, silence: Duration) -> Result<examination::Diagnosis, StoreError> {
        RecordBackend::run_doctor(self, silence).map(examination::Diagnosis::of)
    }

    fn run_doctor(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        Remote::run_doctor(self, silence).map_err(|failure| self.error(failure))
    }

    fn set_up(&self) -> Result<SetupOutcome, StoreError> {
        Remote::set_up(self, self.until()).map_err(|failure| self.error(failure))
    }

    fn set_up_script(&self) -> Option<String> {
        Remote::set_up_script(self)
    }

    fn missing_setup(&self) -> Result<Option<String>, StoreError> {
        Remote::missing_setup(self, self.until()).map_err(|failure| self.error(failure))
    }

    fn keys(&self, scope: Scope) -> Result<Vec<Key>, StoreError> {
        keys_of_all_pages(|from| RecordBackend::list_page(self, scope.into(), from))
    }

    fn list_page(&self, reach: Reach, from: Option<&str>) -> Result<Page, StoreError> {
        Remote::list_page(self, reach, from).map_err(|failure| self.error(failure))
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        Remote::observe(self, key).map_err(|failure| self.error(failure))
    }

    fn await_change(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        self.wait(Wait::new(key, watch, timeout, self.client().timeout)).map_err(|failure| self.error(failure))
    }

    fn close(&self) {
        Remote::close(self);
    }
}

impl<B: Operations> Connections for B {
    fn retry_after(&self) -> Duration {
        self.client().retry_after()
    }

    fn reconnect(&self) {
        self.client().idle.distrust();
    }

    fn reconnect_elsewhere(&self) {
        self.reconnect();
        self.prefer_next_server();
    }

    fn has_many_holders(&self) -> bool {
        self.client().has_many_holders.load(Ordering::Relaxed)
    }

    fn make_way_for_commands(&self, until: BootInstant) {
        self.make_way(until);
    }

    fn parallel_requests(&self) -> usize {
        B::PARALLEL_REQUESTS
    }

    fn log_in(&self) -> Result<(), StoreError> {
        Remote::log_in(self).map_err(|failure| self.error(failure))
    }
}

/// An observer that lets its caller read the records again from time to time.
pub(in crate::store) struct PollingObserver {
    key: Option<Key>,
    next: BootInstant,
}

impl PollingObserver {
    pub(in crate::store) fn new(key: Option<&Key>) -> Self {
        Self { key: key.cloned(), next: BootInstant::now().after(OBSERVER_POLL) }
    }
}

impl Observer for PollingObserver {
    fn next(&mut self, _: &[Record], timeout: Option<Duration>) -> Result<Changed, StoreError> {
        clock::sleep(self.next.left().min(timeout.unwrap_or(Duration::MAX)));
        if !self.next.left().is_zero() {
            return Ok(Changed::Keys(BTreeSet::new()));
        }
        self.next = BootInstant::now().after(OBSERVER_POLL);
        Ok(self.key.clone().map_or(Changed::Any, |key| Changed::Keys([key].into())))
    }
}
