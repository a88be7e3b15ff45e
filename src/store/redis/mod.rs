//! A store in Redis or Valkey: a single server, a master with sentinels, or a cluster.
//!
//! The lock operations are a Lua script. The server that has the key runs each operation in one step and one request. A
//! waiter sleeps on a list of its own. The script of the caller that frees the key pushes a message to that list.
//! Unlike a pub/sub message, it is not lost if the waiter's connection is down.

mod address;
mod cluster;
mod connection;
mod doctor;
mod edit;
mod error;
mod fan_out;
mod job;
mod life;
mod names;
mod pool;
pub(super) mod quorum;
mod read;
mod record;
mod reply;
pub mod ring;
mod router;
mod script;
mod sentinel;
mod server_list;
mod url;
mod wait;
mod watch;

pub use self::address::Address;
pub use self::server_list::ServerList;

use std::collections::HashMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use redis::{Cmd, Value};
use serde_json::json;

use self::error::RequestError;
use self::life::Lives;
use self::pool::RequestOptions;
use self::reply::{Reply, accepted};
use self::router::Router;
use self::script::micros;
use self::wait::QueuePosition;
use super::{
    Admin, Capabilities, Connections, Cx, Edit, Edited, Inspected, Observer, Page, Query, Recovery, Renewal, Scope,
    SetupOutcome, Store, StoreError, StoreInfo, StoreUrl, WaitFor, lock,
};
use crate::model::{AcquireRequest, CommandExit, Decision, Key, LevelId, Record, Released, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;

/// A store in Redis.
pub struct RedisStore {
    address: Address,
    info: StoreInfo,
    router: Router,
    /// The stamp of the ring's node list, if the server belongs to a ring, and the caller does more than read what it has.
    ring_stamp: Option<String>,
    /// The stamp of the quorum's server list, if the server belongs to a quorum.
    voter_stamp: Option<String>,
    /// The time limit of requests that have none of their own.
    timeout: Duration,
    /// Whether the next read has to ask whether the server is a replica. A run finds that out by its write.
    must_ask_role: AtomicBool,
    /// The present time limit of a waiter's request; see [`wait::WAITER_TIMEOUT`].
    waiter_timeout: Mutex<Duration>,
    /// The queue positions of this process's waiters, from the server's last replies.
    positions: Mutex<HashMap<LevelId, QueuePosition>>,
    lives: Mutex<Lives>,
    /// The server's clock in its last reply, and the local time of that reply.
    last_clock: Mutex<Option<(Timestamp, BootInstant)>>,
    /// The time that tests use instead of the server's clock.
    test_clock: Mutex<Option<Timestamp>>,
}

impl RedisStore {
    /// Returns the store at `address`.
    ///
    /// It connects with the first request. `timeout` limits all requests that have no limit of their own.
    #[must_use]
    pub fn new(address: &Address, timeout: Duration) -> Self {
        Self {
            info: StoreInfo {
                identity: address.identity(),
                name: address.to_string(),
                capabilities: Capabilities::OF_SERVER,
            },
            address: address.clone(),
            router: Router::new(address),
            ring_stamp: None,
            voter_stamp: None,
            timeout,
            must_ask_role: AtomicBool::new(false),
            waiter_timeout: Mutex::new(wait::WAITER_TIMEOUT),
            positions: Mutex::default(),
            lives: Mutex::default(),
            last_clock: Mutex::default(),
            test_clock: Mutex::default(),
        }
    }

    /// Replaces the server's clock for all further operations, for tests of the lock rules.
    pub fn set_clock(&self, now: Option<Timestamp>) {
        *lock(&self.test_clock) = now;
    }

    /// Returns the deadline of a request that begins now.
    fn deadline(&self, cx: Cx) -> BootInstant {
        cx.or_timeout(self.timeout).end()
    }

    /// Returns the usual options of a request that begins now.
    fn options<'a>(&self, cx: Cx<'a>) -> RequestOptions<'a> {
        RequestOptions { cx, ..RequestOptions::until(self.deadline(cx)) }
    }

    /// Sends commands that may be repeated to a node of a ring or a quorum. Fails if the server refuses one of them.
    fn ask_single_server(&self, commands: &[Cmd], until: BootInstant) -> Result<Vec<Value>, RequestError> {
        let server = self.router.server_of(0, until)?;
        let (replies, _) = self.router.ask_many_at(&server, commands, RequestOptions::until(until))?;
        replies.into_iter().map(|reply| accepted(reply).map_err(|failure| failure.at_server(&server))).collect()
    }

    /// Converts a failed request to an error of this store.
    fn store_error(&self, failure: RequestError) -> StoreError {
        // The server may repeat the present password.
        let access = self.router.pool.credentials.get().access.clone();
        failure.into_store_error(&Address { access, ..self.address.clone() })
    }

    fn store_clock(&self, clock: Option<Timestamp>) {
        if let Some(clock) = clock {
            *lock(&self.last_clock) = Some((clock, BootInstant::now()));
        }
    }
}

impl fmt::Debug for RedisStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisStore").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Connections for RedisStore {
    fn now(&self) -> Timestamp {
        let heard = *lock(&self.last_clock);
        // If there was no record, the server sent no clock. Then there is no age to show either.
        heard.map_or_else(Timestamp::default, |(clock, at)| clock.after(BootInstant::now().since(at)))
    }

    fn use_credentials(&self, url: &StoreUrl) {
        let address = match url {
            StoreUrl::Redis(address) => Some(&**address),
            StoreUrl::Ring(servers) | StoreUrl::Quorum(servers) => {
                servers.addresses().iter().find(|address| address.identity() == self.info.identity)
            }
            _ => None,
        };
        if let Some(address) = address {
            self.router.use_credentials(address);
        }
    }

    fn reconnect(&self) {
        self.router.reconnect();
    }

    fn is_connecting(&self) -> bool {
        self.router.pool.is_connecting()
    }

    fn recovery(&self, cx: Cx, key: Option<&Key>) -> Result<Recovery, StoreError> {
        self.read_recovery(cx, key).map_err(|failure| self.store_error(failure).before_anything())
    }

    fn shard_of(&self, key: &Key) -> Option<String> {
        self.router.cluster()?.server_of(self.slot(key)).ok().map(|server| self.address.name_of(&server))
    }
}

impl Store for RedisStore {
    fn info(&self) -> &StoreInfo {
        &self.info
    }

    fn acquire(&self, cx: Cx, key: &Key, request: &AcquireRequest) -> Result<Decision, StoreError> {
        self.request_alone(key, request, self.deadline(cx).left())
    }

    fn renew(&self, cx: Cx, key: &Key, level: LevelId, ttl: Duration) -> Result<Renewal, StoreError> {
        let counts_from = BootInstant::now();
        let args = [&*level.secret(), &micros(ttl)];
        let reply = self.run_on_level(self.durable(cx), key, level, "renew", &args);
        if let Ok(reply) = &reply {
            self.note_level(level, reply, counts_from, ttl);
        }
        let result = reply.and_then(|reply| reply.read(Reply::renewed)).map_err(|failure| self.store_error(failure))?;
        Ok(Renewal { result, counts_from })
    }

    fn release(&self, cx: Cx, key: &Key, level: LevelId, exit: Option<&CommandExit>) -> Result<Released, StoreError> {
        let pauses_seen = if exit.is_some_and(|exit| exit.pauses_seen) { "1" } else { "" };
        let replicas = if exit.is_some_and(CommandExit::must_be_recorded) { self.address.replicas } else { 0 };
        // A repeated release would be answered with "not yours".
        let options = RequestOptions { may_repeat: false, replicas, ..self.options(cx) };
        let exit = exit.map_or_else(String::new, |exit| json!(exit).to_string());
        let args = [&*level.secret(), &exit, pauses_seen];
        let reply = self.run_on_level(options, key, level, "release", &args);
        // Do this after the release, which records the exit status. This only ends what a late request may still be
        // granted.
        self.cancel_unanswered(key, level, "release");
        let reply = reply.map_err(|failure| self.store_error(failure))?;
        lock(&self.positions).remove(&level);
        self.forget_level(level);
        reply.read(Reply::released).map_err(|failure| self.store_error(failure))
    }

    fn edit(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<Edited, StoreError> {
        self.send_edit(cx, key, edit).map_err(|failure| self.store_error(failure))
    }

    fn read(&self, cx: Cx, query: Query) -> Result<Vec<Inspected>, StoreError> {
        match query {
            Query::Records(keys) => self.inspect_keys(cx, keys),
            // A cluster has the list of pauses in one slot.
            Query::Copies { key, beside } if self.router.cluster().is_some() && *key != Key::pauses() => {
                self.read_copies(cx, key, beside)
            }
            Query::Record(key) | Query::Head(key) | Query::Copies { key, .. } => Ok(vec![Ok(self.inspect(cx, key)?)]),
        }
    }

    fn list(&self, cx: Cx, scope: Scope, _: Option<&str>) -> Result<Page, StoreError> {
        self.check_role(cx)?;
        self.list_keys(scope)
    }

    fn delete_if(&self, cx: Cx, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.delete_record(cx, key, is_unused).map_err(|failure| self.store_error(failure))
    }

    fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        self.await_change(key, watch, timeout).map(drop).map_err(|failure| self.store_error(failure))
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        let observer = watch::Subscription::new(self, key).map_err(|failure| self.store_error(failure))?;
        Ok(Box::new(observer))
    }

    fn clock(&self, cx: Cx) -> Result<Timestamp, StoreError> {
        let now = self.read_clock(self.deadline(cx)).map_err(|failure| self.store_error(failure))?;
        self.store_clock(Some(now));
        Ok(now)
    }

    fn admin(&self) -> &dyn Admin {
        self
    }

    fn connections(&self) -> &dyn Connections {
        self
    }
}

impl Admin for RedisStore {
    fn diagnose(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        self.examine(silence).map_err(|failure| self.store_error(failure))
    }

    fn set_up(&self, _: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError> {
        self.clock(Cx::default()).map(|_| SetupOutcome::NotNeeded)
    }

    fn check_deletion(&self, _: Option<Duration>) -> Result<Duration, StoreError> {
        Ok(Duration::ZERO)
    }
}
