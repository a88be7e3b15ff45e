//! Makes a [`Store`] of a backend on a server: applies the lock rules, sets the time limits and converts the errors.

use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::call::{Call, Wait};
use super::client::Client;
use super::deletion::QUIET_TIME;
use crate::model::{
    AcquireRequest, Clock, CommandExit, Decision, Key, LevelId, Record, RefusedRun, Released, Timestamp, WAITER_TTL,
    WaitMode,
};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;
use crate::store::net::error::{ClassifyError, RequestError};
use crate::store::net::pool::PooledConnection;
use crate::store::retry::retry;
use crate::store::{
    Admin, Connections, Cx, Edit, Edited, Inspected, Observer, Page, Query, Renewal, Scope, SetupOutcome, Store,
    StoreError, StoreInfo, StoreUrl, WaitFor, parallel,
};

/// For how long after a refused run no further one is noted.
///
/// Hundreds of hosts may be refused at the same time, and their notes would delay other changes.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(60);

/// Why a request of the backend `B` failed.
pub(in crate::store) type Failure<B> = RequestError<<B as Backend>::Reported>;

/// A store on a server, with one record for each key. Each such type is a [`Store`].
///
/// A method has the contract of the method with the same name in [`Admin`] or [`Connections`]. Each context has a timeout.
pub(in crate::store) trait Backend: Send + Sync + Sized {
    /// The errors that the server itself reports.
    type Reported: ClassifyError;
    type Connection: PooledConnection;
    /// What tells one state of a record from the next.
    type Version;

    /// The most records that one request reads.
    const READ_BATCH: usize = usize::MAX;

    /// How many requests for different keys are sent at the same time.
    const PARALLEL_REQUESTS: usize = parallel::USUAL;

    fn client(&self) -> &Client<Self::Connection, Self::Version>;

    /// Converts a failure to an error for the user.
    fn error(&self, failure: Failure<Self>) -> StoreError;

    /// Applies `change` to the record of a key, and writes the result. `change` runs again if that did not take effect.
    ///
    /// [`use_engine`](super::use_engine) implements this and the next three methods for a [`Server`](super::Server).
    fn change<T>(
        &self,
        call: &mut Call<'_>,
        change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, Failure<Self>>;

    /// Reads the records of at most [`Self::READ_BATCH`] keys. Without `is_whole`, the end of a long queue may be missing.
    fn read_records(&self, cx: Cx, keys: &[Key], is_whole: bool) -> Result<Vec<Inspected>, Failure<Self>>;

    /// See [`Store::delete_if`].
    fn delete_record(&self, cx: Cx, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, Failure<Self>>;

    /// Waits until the caller has to act, or until its time is over.
    fn await_change(&self, wait: &Wait<'_>) -> Result<(), Failure<Self>>;

    /// See [`Store::list`].
    fn list_page(&self, cx: Cx, scope: Scope, from: Option<&str>) -> Result<Page, Failure<Self>>;

    /// Asks the server for its time.
    fn ask_clock(&self, cx: Cx) -> Result<Timestamp, Failure<Self>>;

    fn diagnose(&self, silence: Duration) -> Result<Diagnosis, Failure<Self>>;

    /// Uses the credentials of `url` for new connections. Returns `false` if it has none for this store.
    fn use_credentials(&self, _url: &StoreUrl) -> bool {
        false
    }

    /// Tries whether the server obeys the condition of a deletion, if some do not. Repeats each request for `timeout`.
    fn verify_deletion(&self, _timeout: Duration) -> Result<(), StoreError> {
        Ok(())
    }

    fn log_in(&self) -> Result<(), Failure<Self>> {
        Ok(())
    }

    fn now(&self) -> Timestamp {
        self.client().clock.now()
    }

    fn clock_grain(&self) -> Duration {
        Duration::ZERO
    }

    /// Creates the tables or the bucket if they are missing.
    fn set_up(&self, until: BootInstant) -> Result<SetupOutcome, Failure<Self>> {
        self.ask_clock(Cx::until(until)).map(|_| SetupOutcome::NotNeeded)
    }

    fn set_up_script(&self) -> Option<String> {
        None
    }

    fn missing_setup(&self, _until: BootInstant) -> Result<Option<String>, Failure<Self>> {
        Ok(None)
    }

    /// See [`Store::observe`].
    fn observer(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, Failure<Self>>;

    fn has_spare_connections(&self) -> Result<bool, Failure<Self>> {
        Ok(true)
    }

    fn make_way_for_commands(&self, _until: BootInstant) {}

    /// Lets new connections try another server first, if the backend remembers the last one that has answered.
    fn prefer_next_server(&self) {}

    fn close(&self) {}

    /// Returns the context of an operation whose caller has given none.
    fn context(&self) -> Cx<'static> {
        Cx::within(self.client().timeout)
    }

    /// Returns the end of such an operation if it begins now.
    fn until(&self) -> BootInstant {
        self.context().end()
    }
}

/// Any change of a record, with which tests prepare a server.
pub trait Transact: Store {
    /// Applies `change` to the record of a key on behalf of the level `me`, and writes the result.
    fn transact<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, StoreError>;
}

impl<B: Backend> Transact for B {
    fn transact<T>(
        &self,
        key: &Key,
        me: Option<LevelId>,
        change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, StoreError> {
        change_record(self, &mut Call::new(self.context(), key, me), change)
    }
}

/// Gives a context the timeout of the store, unless it has one.
fn limited<'a>(backend: &impl Backend, cx: Cx<'a>) -> Cx<'a> {
    cx.or_timeout(backend.client().timeout)
}

/// Changes the record of one key.
fn change_record<T>(
    backend: &impl Backend,
    call: &mut Call<'_>,
    mut change: impl FnMut(&mut Record, &dyn Clock) -> T,
) -> Result<T, StoreError> {
    let (creators, me) = (&backend.client().creators, call.me);
    let changed = backend.change(call, |record, clock| {
        me.inspect(|me| creators.prepare(*me, record, clock.now()));
        change(record, clock)
    });
    me.filter(|_| changed.is_ok()).inspect(|me| creators.note_answer(*me));
    changed.map_err(|failure| backend.error(failure))
}

/// Reads the record of one key.
fn read_one(backend: &impl Backend, cx: Cx, key: &Key, is_whole: bool) -> Inspected {
    let records = backend.read_records(limited(backend, cx), std::slice::from_ref(key), is_whole);
    records.map_err(|failure| backend.error(failure))?.pop().unwrap_or(Ok(None))
}

/// Reads the records of any number of keys.
fn read_all<B: Backend>(backend: &B, cx: Cx, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
    // The caller could only repeat all requests, and with enough of them one always fails.
    let timeout = if keys.len() > B::READ_BATCH { cx.time_left() } else { Duration::ZERO };
    let failure = OnceLock::new();
    let read_batch = |batch: &&[Key]| {
        let read = || backend.read_records(cx, batch, true).map_err(|failure| backend.error(failure));
        // After one failure the result is known.
        let records = failure.get().is_none().then(|| retry(timeout, || backend.retry_after(), read))?;
        records.map_err(|error| failure.set(error)).ok()
    };
    let batches: Vec<&[Key]> = keys.chunks(B::READ_BATCH).collect();
    // A database has few connections to spare, and reads many records at once.
    let width = if B::READ_BATCH == 1 { B::PARALLEL_REQUESTS } else { 1 };
    let records = parallel::map(&batches, width, |batch| batch.len(), read_batch);
    if width > 1 {
        // `status --watch` would keep the connections of all threads for as long as it runs.
        backend.client().idle.shrink_to(parallel::OPENING);
    }
    failure.into_inner().map_or_else(|| Ok(records.into_iter().flatten().flatten().collect()), Err)
}

/// Returns whether a refused run needs no note. Unlike a write, this read delays no other client.
fn is_refusal_needless(backend: &impl Backend, cx: Cx, key: &Key, run: &RefusedRun) -> Result<bool, StoreError> {
    let Some(record) = read_one(backend, Cx { timeout: None, ..cx }, key, false)? else {
        return Ok(!run.is_at_further_key());
    };
    let now = Backend::now(backend);
    let is_recent = |last: &RefusedRun| now.since(last.at) < REFUSAL_INTERVAL && last.at.since(now) < REFUSAL_INTERVAL;
    Ok(record.refused_runs().last().is_some_and(is_recent))
}

impl<B: Backend> Store for B {
    fn info(&self) -> &StoreInfo {
        &self.client().info
    }

    fn acquire(&self, cx: Cx, key: &Key, request: &AcquireRequest) -> Result<Decision, StoreError> {
        let mut call = Call::new(limited(self, cx), key, Some(request.level));
        // A request that expects a fence never waits.
        if request.level == request.lease && request.if_fence.is_none() {
            call.cx.own_level = None;
            // A run that replaces holders waits only briefly, so a crowded server does not turn it away.
            call.replaces = request.terms().replace;
            call.is_newcomer = !call.replaces && !self.client().was_served();
        }
        // A server does not notice when a waiter dies, so its place in the queue expires.
        let mut expiring = request.clone();
        if request.wait_mode == WaitMode::Attended {
            expiring.wait_mode = WaitMode::SignOfLife(WAITER_TTL);
        }
        change_record(self, &mut call, |record, clock| record.acquire(clock, &expiring))
    }

    fn renew(&self, cx: Cx, key: &Key, level: LevelId, ttl: Duration) -> Result<Renewal, StoreError> {
        let mut call = Call::new(limited(self, cx), key, Some(level));
        let result = change_record(self, &mut call, |record, clock| record.renew(clock, level, ttl))?;
        Ok(Renewal { result, counts_from: call.counts_from })
    }

    fn release(&self, cx: Cx, key: &Key, level: LevelId, exit: Option<&CommandExit>) -> Result<Released, StoreError> {
        let mut call = Call::new(limited(self, cx), key, Some(level));
        change_record(self, &mut call, |record, clock| record.release(clock, level, exit.cloned()))
    }

    fn edit(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<Edited, StoreError> {
        if let Edit::NoteRefusal(run) = edit
            && is_refusal_needless(self, cx, key, run)?
        {
            return Ok(Edited::default());
        }
        change_record(self, &mut Call::new(limited(self, cx), key, edit.level()), edit.change())
    }

    fn read(&self, cx: Cx, query: Query) -> Result<Vec<Inspected>, StoreError> {
        let record = match query {
            Query::Records(keys) => return read_all(self, limited(self, cx), keys),
            Query::Record(key) => read_one(self, cx, key, true)?,
            Query::Head(key) | Query::Copies { key, .. } => read_one(self, cx, key, false)?,
        };
        Ok(vec![Ok(record)])
    }

    fn list(&self, cx: Cx, scope: Scope, from: Option<&str>) -> Result<Page, StoreError> {
        self.list_page(limited(self, cx), scope, from).map_err(|failure| self.error(failure))
    }

    fn delete_if(&self, cx: Cx, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.delete_record(limited(self, cx), key, is_unused).map_err(|failure| self.error(failure))
    }

    fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        self.await_change(&Wait::new(key, watch, timeout, self.client().timeout)).map_err(|failure| self.error(failure))
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        self.observer(key).map_err(|failure| self.error(failure))
    }

    fn clock(&self, cx: Cx) -> Result<Timestamp, StoreError> {
        self.ask_clock(limited(self, cx)).map_err(|failure| self.error(failure))
    }

    fn admin(&self) -> &dyn Admin {
        self
    }

    fn connections(&self) -> &dyn Connections {
        self
    }
}

impl<B: Backend> Admin for B {
    fn diagnose(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        Backend::diagnose(self, silence).map_err(|failure| self.error(failure))
    }

    fn set_up(&self, _: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError> {
        Backend::set_up(self, self.until()).map_err(|failure| self.error(failure))
    }

    fn set_up_script(&self) -> Option<String> {
        Backend::set_up_script(self)
    }

    fn missing_setup(&self) -> Result<Option<String>, StoreError> {
        Backend::missing_setup(self, self.until()).map_err(|failure| self.error(failure))
    }

    /// Two clients may both have misread a coarse clock.
    fn check_deletion(&self, trial_timeout: Option<Duration>) -> Result<Duration, StoreError> {
        if let Some(timeout) = trial_timeout {
            self.verify_deletion(timeout)?;
        }
        Ok(QUIET_TIME + Backend::clock_grain(self) * 2)
    }
}

impl<B: Backend> Connections for B {
    fn now(&self) -> Timestamp {
        Backend::now(self)
    }

    fn clock_grain(&self) -> Duration {
        Backend::clock_grain(self)
    }

    fn use_credentials(&self, url: &StoreUrl) {
        if Backend::use_credentials(self, url) {
            // An open session keeps the rights of its user, who may have lost them.
            self.client().idle.clear();
        }
    }

    fn close(&self) {
        Backend::close(self);
    }

    fn has_spare_connections(&self) -> Result<bool, StoreError> {
        Backend::has_spare_connections(self).map_err(|failure| self.error(failure))
    }

    fn retry_after(&self) -> Duration {
        self.client().retry_after()
    }

    fn reconnect(&self) {
        self.client().idle.distrust(Cx::default());
    }

    fn reconnect_elsewhere(&self) {
        self.reconnect();
        self.prefer_next_server();
    }

    fn has_many_holders(&self) -> bool {
        self.client().has_many_holders.load(Ordering::Relaxed)
    }

    fn make_way_for_commands(&self, until: BootInstant) {
        Backend::make_way_for_commands(self, until);
    }

    fn limit_transactions(&self, ttl: Duration) {
        self.client().rationing.note_ttl(ttl);
    }

    fn parallel_requests(&self) -> usize {
        B::PARALLEL_REQUESTS
    }

    fn log_in(&self) -> Result<(), StoreError> {
        Backend::log_in(self).map_err(|failure| self.error(failure))
    }
}
