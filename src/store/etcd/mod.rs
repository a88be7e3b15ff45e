//! The etcd store.
//!
//! Each key of dlock has a record, which is only written if it still has the revision that was read. Each level has a
//! liveness key, which is attached to an etcd lease and shows that its owner is alive. Waiters watch their own liveness
//! key.

mod address;
mod clock;
mod cluster;
mod doctor;
mod error;
mod events;
mod lease;
mod lease_end;
mod min_hold;
mod notify;
mod offer;
mod overflow;
mod snapshot;
mod transact;
mod url;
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
use self::cluster::KnownCluster;
use self::error::{RequestError, ServerError};
use self::overflow::OwnEntry;
use self::snapshot::{CachedSnapshot, LivenessCache, Snapshot};
use self::wire::api;
use self::wire::auth::Login;
use self::wire::connection::{Connection, Protocol};
use super::engine::{Backend, Call, Client, Wait};
use super::net::credentials::CurrentCredentials;
use super::net::hosts::share_of_time;
use super::net::socket::Endpoint;
use super::{Inspected, Observer, Page, Scope, StoreError, StoreUrl, lock};
use crate::codes::log_warn_if_new;
use crate::model::{Clock, Key, LevelId, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::Cx;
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

    /// Connects to a member with the newest credentials.
    fn open(&self, member: &Endpoint, until: BootInstant) -> Result<Connection, RequestError> {
        self.open_for(member, self.protocol(), until)
    }

    fn protocol(&self) -> Protocol {
        if self.uses_gateway.load(Ordering::Relaxed) {
            Protocol::Gateway
        } else {
            Protocol::Grpc { asks_time: self.must_ask_time() }
        }
    }

    fn open_for(&self, member: &Endpoint, protocol: Protocol, until: BootInstant) -> Result<Connection, RequestError> {
        Connection::open(member, self.credentials.get(), protocol, until)
    }

    /// Connects to a member and runs `work` there. If the member does not speak gRPC, `work` runs again with the gateway.
    fn run_at<T>(
        &self,
        member: &Endpoint,
        until: BootInstant,
        mut work: impl FnMut(&mut Connection) -> Result<T, RequestError>,
    ) -> Result<(Connection, T), RequestError> {
        let mut try_once = |protocol| -> Result<(Connection, T), RequestError> {
            let mut connection = self.open_for(member, protocol, until)?;
            let done = work(&mut connection)?;
            Ok((connection, done))
        };
        let protocol = self.protocol();
        let mut done = try_once(protocol);
        // A member that is about to stop closes new connections, too.
        if protocol != Protocol::Gateway && done.as_ref().is_err_and(RequestError::is_close) {
            done = try_once(protocol);
        }
        let done = match done {
            Err(failure) if protocol != Protocol::Gateway && failure.is_about_grpc() => {
                try_once(Protocol::Gateway).map_err(|gateway| failure.or_of_gateway(gateway))
            }
            done => return done,
        };
        self.uses_gateway.fetch_or(done.is_ok(), Ordering::Relaxed);
        done
    }

    /// Runs `work` on an idle connection, or on a new one to the first member that can do it.
    ///
    /// `work` must change nothing, or be safe to repeat. A connection on which it has failed is closed, since a late
    /// answer may still arrive there.
    fn with_connection<T>(
        &self,
        until: BootInstant,
        mut work: impl FnMut(&mut Connection, BootInstant) -> Result<T, RequestError>,
    ) -> Result<(Connection, T), RequestError> {
        let hosts = &self.address.hosts;
        let count = hosts.len();
        let mut failed: Vec<RequestError> = Vec::new();
        if let Some(mut connection) = self.client.idle.take(None, 0) {
            match work(&mut connection, share_of_time(until, count)) {
                Ok(done) => return Ok((connection, done)),
                Err(failure) => {
                    let failure = failure.at_server(&connection.server);
                    self.avoid(&connection.server, &failure);
                    if !failure.may_be_the_server() {
                        return Err(failure.unchanged());
                    }
                }
            }
        }
        let first = self.preferred.load(Ordering::Relaxed) % count;
        for tried in 0..count {
            let number = (first + tried) % count;
            let server = &hosts[number];
            let until = share_of_time(until, count - tried);
            match self.run_at(server, until, |connection| work(connection, until)) {
                Ok(done) => {
                    self.preferred.store(number, Ordering::Relaxed);
                    return Ok(done);
                }
                Err(failure) => {
                    let failure = failure.at_server(server);
                    self.avoid(server, &failure);
                    if !failure.may_be_the_server() {
                        return Err(failure.unchanged());
                    }
                    failed.push(failure);
                }
            }
        }
        self.credentials.get().access.distrust(failed.iter().any(RequestError::is_timeout));
        Err(self.combined(failed).unchanged())
    }

    /// Combines the failures of all members. A failure of TLS takes precedence: that a member rejects the client
    /// matters more than that others are unreachable.
    fn combined(&self, mut failed: Vec<RequestError>) -> RequestError {
        if let Some(index) = failed.iter().position(|failure| matches!(failure.cause(), RequestError::Tls(_))) {
            return failed.swap_remove(index);
        }
        match failed.len() {
            0 => RequestError::Timeout,
            1 => failed.swap_remove(0),
            _ => RequestError::Server(ServerError::AllFailed(
                failed.into_iter().map(|failure| self.error(failure).message).collect(),
            )),
        }
    }

    /// Prefers other members from now on, if the failure may be the fault of this one.
    fn avoid(&self, server: &Endpoint, failure: &RequestError) {
        if failure.may_be_the_server() {
            self.client.idle.retain(|connection| connection.server != *server);
            if let Some(number) = self.address.hosts.iter().position(|host| host == server) {
                self.preferred.store(number + 1, Ordering::Relaxed);
            }
        }
    }

    /// Runs `work` like [`Self::with_connection`], and keeps the connection for the next operation.
    fn run<T>(
        &self,
        cx: Cx,
        work: impl FnMut(&mut Connection, BootInstant) -> Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        let (connection, done) = self.with_connection(cx.end(), work)?;
        self.client.keep(cx, connection);
        Ok(done)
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
