//! The etcd store.
//!
//! Each key of dlock has a record, which is only written if it still has the revision that was read. Each level has a
//! liveness key, which is attached to an etcd lease and shows that its owner is alive. Waiters watch their own liveness
//! key.

mod address;
mod clock;
mod doctor;
mod error;
mod events;
mod hosts;
mod lease;
mod min_hold;
mod notify;
mod overflow;
mod snapshot;
mod transact;
mod wait;
mod watch;
mod wire;

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

pub use self::address::Address as EtcdAddress;
use self::address::range_end;
use self::clock::ClockCheck;
use self::error::{RequestError, ServerError};
use self::hosts::KnownCluster;
use self::overflow::OwnEntry;
use self::snapshot::{CachedSnapshot, LivenessCache, Snapshot};
use self::wire::api;
use self::wire::auth::Login;
use self::wire::connection::Connection;
use super::engine::{Backend, Call, Client, Wait};
use super::net::credentials::CurrentCredentials;
use super::{Cx, Inspected, Observer, Page, Scope, StoreError, StoreUrl, lock};
use crate::codes::log_warn_if_new;
use crate::model::{Clock, Key, LevelId, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;

/// How many names one request lists. The server counts all later names for each request, so small pages cost it much.
const PAGE_SIZE: u32 = 5000;

/// Keeps records in etcd.
pub struct EtcdBackend {
    client: Client<Connection, ()>,
    address: EtcdAddress,
    credentials: CurrentCredentials<Login>,
    /// How often in a row this process has backed off. A request that took too long is followed by another one, which
    /// continues with the longer pauses.
    backoffs: AtomicU32,
    /// The index of the member to try first: the last one that answered.
    preferred: AtomicUsize,
    /// The cluster that has answered.
    cluster: Mutex<Option<KnownCluster>>,
    liveness_cache: Mutex<LivenessCache>,
    /// Leases that were created for a level of a key, until the result of the change is known.
    unconfirmed: Mutex<HashMap<(Key, LevelId), Vec<i64>>>,
    /// The snapshot after the last grant, or after the caller joined the queue.
    cached: Mutex<Option<CachedSnapshot>>,
    /// Whether dlock uses the JSON gateway, because gRPC has failed and the gateway has not.
    uses_gateway: AtomicBool,
    /// The entry of this process in the overflow queue of its key.
    overflow_entry: Mutex<Option<OwnEntry>>,
    /// Whether this process has waited for a key.
    has_waited: AtomicBool,
    /// How far the members are ahead of the clock of this host, in microseconds.
    ahead: AtomicI64,
    /// How dlock last asked a member for its time.
    clock_check: Mutex<Option<ClockCheck>>,
    /// The time, if a test sets it.
    clock: Mutex<Option<Timestamp>>,
}

impl EtcdBackend {
    /// Creates a store at `address`, which connects on its first operation.
    ///
    /// `timeout` limits the operations that have no limit of their own.
    #[must_use]
    pub fn new(address: &EtcdAddress, timeout: Duration) -> Self {
        Self {
            client: Client::new(address.identity(), address.to_string(), false, timeout).with_least_ttl(lease::MIN_TTL),
            credentials: CurrentCredentials::new(Login::new(address)),
            address: address.clone(),
            backoffs: AtomicU32::new(0),
            preferred: AtomicUsize::new(0),
            cluster: Mutex::default(),
            liveness_cache: Mutex::default(),
            unconfirmed: Mutex::default(),
            cached: Mutex::default(),
            uses_gateway: AtomicBool::new(false),
            overflow_entry: Mutex::default(),
            has_waited: AtomicBool::new(false),
            ahead: AtomicI64::new(0),
            clock_check: Mutex::default(),
            clock: Mutex::default(),
        }
    }

    /// Sets the clock for the tests of the lock rules. With such a clock, a lease only ends by that clock.
    pub fn set_clock(&self, now: Option<Timestamp>) {
        *lock(&self.clock) = now;
    }

    /// Reads the snapshots of keys with their events and all their waiters.
    fn read_whole(
        &self,
        connection: &mut Connection,
        keys: &[Key],
        until: BootInstant,
    ) -> Result<Vec<Result<Snapshot, RequestError>>, RequestError> {
        let mut snapshots = self.read_snapshots(connection, keys, None, until)?;
        self.add_events(connection, &mut snapshots, until)?;
        self.add_overflow(connection, &mut snapshots, until)?;
        Ok(snapshots)
    }
}

impl Backend for EtcdBackend {
    type Reported = ServerError;
    type Connection = Connection;
    type Version = ();

    const READ_BATCH: usize = 200;

    fn client(&self) -> &Client<Connection, ()> {
        &self.client
    }

    fn error(&self, failure: RequestError) -> StoreError {
        // The server may repeat the present password.
        let mut address = self.address.clone();
        address.settings.credentials.clone_from(&self.credentials.get().access.credentials);
        failure.into_store_error(&address)
    }

    fn prefer_next_server(&self) {
        self.preferred.fetch_add(1, Ordering::Relaxed);
    }

    fn use_credentials(&self, url: &StoreUrl) -> bool {
        let StoreUrl::Etcd(address) = url else { return false };
        self.credentials.replace(Login::new(address));
        true
    }

    /// Lists the keys that have a record, or for [`Scope::Live`] those that have liveness keys.
    fn list_page(&self, cx: Cx, scope: Scope, from: Option<&str>) -> Result<Page, RequestError> {
        let all = self.address.keys_prefix();
        let request = api::names_in(from.unwrap_or(&all), &range_end(&all), PAGE_SIZE);
        let names = self.run(cx, |connection, until| connection.request(&request, until))?;
        let next = names.kvs.last().filter(|_| names.more).map(|last| format!("{}\0", last.key()));
        let mut page = Page { scope: scope.without_jobs(), ..Page::new(Vec::new(), next) };
        for kv in &names.kvs {
            match self.address.parse_name(&kv.key()) {
                Some((key, is_record)) if is_record == (page.scope == Scope::All) => page.keys.push(key),
                Some((_, is_record)) => page.skipped += usize::from(is_record),
                None => log_warn_if_new!(ForeignEntry, "'{}' does not name a dlock key; dlock ignores it", kv.key()),
            }
        }
        Ok(page)
    }

    fn ask_clock(&self, cx: Cx) -> Result<Timestamp, RequestError> {
        self.run(cx, |connection, until| self.time(connection, until))
    }

    fn diagnose(&self, _: Duration) -> Result<Diagnosis, RequestError> {
        self.examine_cluster()
    }

    fn now(&self) -> Timestamp {
        self.clock()
    }

    fn clock_grain(&self) -> Duration {
        clock::PRECISION
    }

    fn set_up_script(&self) -> Option<String> {
        Some(doctor::script(&self.address))
    }

    fn observer(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, RequestError> {
        Ok(Box::new(watch::EtcdObserver::new(self, key)?))
    }

    fn change<T>(
        &self,
        call: &mut Call<'_>,
        change: impl FnMut(&mut Record, &dyn Clock) -> T,
    ) -> Result<T, RequestError> {
        self.change_record(*call, change)
            .inspect_err(|failure| failure.server().into_iter().for_each(|server| self.avoid(server, failure)))
    }

    fn read_records(&self, cx: Cx, keys: &[Key], _: bool) -> Result<Vec<Inspected>, RequestError> {
        let snapshots = self.run(cx, |connection, until| self.read_whole(connection, keys, until))?;
        let into_record = |snapshot: Result<Snapshot, RequestError>| {
            snapshot.map(Snapshot::into_record).map_err(|failure| self.error(failure))
        };
        Ok(snapshots.into_iter().map(into_record).collect())
    }

    fn delete_record(&self, cx: Cx, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, RequestError> {
        self.run(cx, |connection, until| {
            let snapshot = self.read_whole(connection, std::slice::from_ref(key), until)?.pop();
            let snapshot = snapshot.ok_or(RequestError::Protocol)??;
            let is_unchanged = api::revision_is(&self.address.record_name(key), snapshot.written);
            let Some(record) = snapshot.into_record() else { return Ok(true) };
            if !is_unused(&record) {
                return Ok(false);
            }
            let (state, events) = (self.address.key_prefix(key), self.address.events_prefix(key));
            let deletions = [&state, &events].map(|prefix| api::delete_all(prefix, &range_end(prefix)));
            let txn = api::txn(is_unchanged, deletions.into(), api::read_all(&state, &range_end(&state)));
            let txn = connection.request(&txn, until)?;
            Ok(txn.succeeded || txn.responses.iter().all(|read| read.response_range.kvs.is_empty()))
        })
    }

    fn await_change(&self, wait: &Wait<'_>) -> Result<(), RequestError> {
        self.await_event(wait)
    }
}
