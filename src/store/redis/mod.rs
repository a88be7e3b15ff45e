//! A store in Redis or Valkey: a single server, a master with sentinels, or a cluster.
//!
//! The lock operations are a Lua script. The server that has the key runs each operation in one step and one request. A
//! waiter sleeps on a list of its own. The script of the caller that frees the key pushes a message to that list.
//! Unlike a pub/sub message, it is not lost if the waiter's connection is down.

mod acquire;
mod address;
mod arguments;
mod clock_reading;
mod cluster;
mod connection;
mod delete;
mod doctor;
mod error;
mod fan_out;
mod id_copies;
mod job;
mod joint_observer;
mod list;
mod membership;
mod names;
mod pool;
pub(super) mod quorum;
mod record;
mod reply;
mod request;
pub(super) mod ring;
mod role;
mod router;
mod script;
mod sentinel;
mod server_list;
mod slot;
mod url;
mod voter;
mod wait;
mod watch;

use std::collections::HashMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use redis::{Value, cmd};
use serde_json::json;

use self::error::RequestError;
use self::membership::RingMember;
pub use self::server_list::ServerList;
pub use address::Address;
use address::Endpoint;
use arguments::micros;
use pool::RequestOptions;
use record::StoredRecord;
use reply::{Reply, ScriptReply};
use request::Request;
use router::Router;
use script::{LOCK_SCRIPT, LOCK_SCRIPT_SHA1};
use wait::QueuePosition;

use super::{
    Admin, Capabilities, Connections, Cx, Edit, Edited, Inspected, Observer, Page, Query, Renewal, Scope, SetupOutcome,
    Store, StoreError, StoreInfo, StoreUrl, WaitFor, lock,
};
use crate::model::{AcquireRequest, CommandExit, Decision, Key, LevelId, Record, Released, Timestamp, Unlocked};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;

/// A store in Redis.
pub struct RedisStore {
    address: Address,
    info: StoreInfo,
    router: Router,
    /// The server's identity in a ring, if it belongs to one.
    member: Option<RingMember>,
    /// The stamp of the quorum's server list, if the server belongs to a quorum.
    voter_stamp: Option<String>,
    /// The time limit of requests that have none of their own.
    timeout: Duration,
    /// Whether the next read has to ask whether the server is a replica. A run finds that out by its write.
    must_ask_role: AtomicBool,
    /// The present time limit of a waiter's request; see [`acquire::WAITER_TIMEOUT`].
    waiter_timeout: Mutex<Duration>,
    /// The queue positions of this process's waiters, from the server's last replies.
    positions: Mutex<HashMap<LevelId, QueuePosition>>,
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
            member: None,
            voter_stamp: None,
            timeout,
            must_ask_role: AtomicBool::new(false),
            waiter_timeout: Mutex::new(acquire::WAITER_TIMEOUT),
            positions: Mutex::default(),
            last_clock: Mutex::default(),
            test_clock: Mutex::default(),
        }
    }

    /// Returns the store at `address` as a voter of a quorum whose server list has this `stamp`.
    #[must_use]
    pub fn voter(address: &Address, stamp: &str, timeout: Duration) -> Self {
        let mut store = Self { voter_stamp: Some(stamp.to_owned()), ..Self::new(address, timeout) };
        store.router.pool.cancel = super::net::cancel::CancelToken::new();
        store
    }

    /// Replaces the server's clock for all further operations, for tests of the lock rules.
    pub fn set_clock(&self, now: Option<Timestamp>) {
        *lock(&self.test_clock) = now;
    }

    /// Returns the request that runs an operation of the lock script, with `EVALSHA` or `EVAL`.
    ///
    /// In a cluster, the operations `renew` and `look` have an alternative that uses only the record.
    fn script_request(&self, eval: &str, key: &Key, op: &str, args: &[&str]) -> Request {
        let clock = lock(&self.test_clock).map_or_else(String::new, |now| now.micros().to_string());
        let slot = self.slot(key);
        let mut parts: Vec<String> =
            ["record", "queue", "waiters", "life", "events", "wake:"].map(|part| self.part_name(key, part)).into();
        parts.extend([self.index_name(slot), self.in_use_name(slot)]);
        if self.voter_stamp.is_some() {
            parts.push(self.voter_name());
        }
        parts.extend(self.stamp().map(|_| self.ring_name()));
        let stamped = self.stamp().map_or_else(|| op.to_owned(), |stamp| format!("{op} {stamp}"));
        let command = |parts: &[String]| {
            let mut command = cmd(eval);
            command.arg(if eval == "EVAL" { LOCK_SCRIPT } else { LOCK_SCRIPT_SHA1 }).arg(parts.len()).arg(parts);
            command.arg(&stamped).arg(&clock).arg(key.as_str()).arg(args);
            command
        };
        let record_only = ["renew", "look"].contains(&op) && self.router.cluster().is_some();
        Request { slot, command: command(&parts), record_only: record_only.then(|| command(&parts[..1])) }
    }

    /// Returns how long a request in this context may take.
    fn time_left(&self, cx: Cx) -> Duration {
        cx.or_timeout(self.timeout).time_left()
    }

    /// Runs an operation of the lock script on a key.
    fn run_script(&self, cx: Cx, key: &Key, op: &str, args: &[&str]) -> Result<ScriptReply, RequestError> {
        self.run_script_for(None, 0, key, op, args, self.time_left(cx))
    }

    /// Runs an operation like [`Self::run_script`], with the options of a lease.
    ///
    /// If the server does not answer, the connection is kept for `level`. A lease must reach this number of `replicas`.
    fn run_script_for(
        &self,
        level: Option<LevelId>,
        replicas: u32,
        key: &Key,
        op: &str,
        args: &[&str],
        within: Duration,
    ) -> Result<ScriptReply, RequestError> {
        let until = BootInstant::now().after(within);
        // A repeated release would be answered with "not yours".
        let options = RequestOptions { may_repeat: op != "release", level, replicas, ..RequestOptions::until(until) };
        let (mut reply, mut server) = self.router.ask(&self.script_request("EVALSHA", key, op, args), options)?;
        // The server was restarted, or has never seen the script.
        if matches!(&reply, Value::ServerError(error) if error.code() == "NOSCRIPT") {
            let options = RequestOptions { may_repeat: false, ..options };
            (reply, server) = self.router.ask(&self.script_request("EVAL", key, op, args), options)?;
        }
        let reply = Reply::read(reply).map_err(|failure| failure.at_server(&server))?;
        Ok(ScriptReply { reply, server })
    }

    /// Converts a failed request to an error of this store.
    fn store_error(&self, failure: RequestError) -> StoreError {
        // The server may repeat the present password.
        let access = self.router.pool.credentials.get().access.clone();
        failure.into_store_error(&Address { access, ..self.address.clone() })
    }

    /// Cancels the requests of this level that got no answer.
    ///
    /// The server may still read them later. So the cancellation follows on the same connection.
    fn cancel_unanswered(&self, key: &Key, level: LevelId, op: &str) {
        for connection in self.router.pool.take_unanswered(level) {
            let release = self.script_request("EVALSHA", key, op, &[&level.secret(), ""]);
            connection.send_and_close(&release.command);
        }
    }

    fn store_clock(&self, clock: Option<Timestamp>) {
        if let Some(clock) = clock {
            *lock(&self.last_clock) = Some((clock, BootInstant::now()));
        }
    }

    /// Reads the record of a key.
    fn inspect(&self, cx: Cx, key: &Key) -> Inspected {
        self.check_role(cx)?;
        let reply = self.run_script(cx, key, "look", &[]);
        let record = reply.and_then(|reply| reply.read(|reply| reply.record(key)));
        Ok(self.current(record.map_err(|failure| self.store_error(failure))?))
    }

    /// Translates an edit into an operation of the lock script.
    fn send_edit(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<Edited, RequestError> {
        let run = |key: &Key, op, args: &[&str]| self.run_script(cx, key, op, args);
        Ok(match edit {
            Edit::Revoke { leases, force, by } => {
                let mut args = vec![if *force { "1" } else { "0" }.to_owned(), json!(by).to_string()];
                args.extend(leases.iter().map(|lease| lease.secret()));
                let args: Vec<&str> = args.iter().map(String::as_str).collect();
                let unlock = |_, key| run(key, "unlock", &args)?.read(Reply::unlocked);
                // The key itself comes last, so that the caller finds it again after a failure.
                self.with_copies(key).iter().rev().try_fold(Unlocked::default(), unlock)?.into()
            }
            Edit::RemoveWaiter { waiter, by } => {
                run(key, "remove", &[&waiter.secret(), &json!(by).to_string()])?.is("removed")?.into()
            }
            Edit::Pause { pause, instead_of } => {
                let args = arguments::pause(pause, *instead_of);
                for copy in self.with_copies(key) {
                    run(&copy, "pause", &[&args])?;
                }
                Edited::default()
            }
            Edit::NoteRefusal(refused) => {
                let info = json!(refused.info).to_string();
                let by = refused.by.as_ref().map_or_else(String::new, |by| json!(by).to_string());
                run(key, "refuse", &[&refused.reason, &refused.info.host, &info, &by])?;
                Edited::default()
            }
            Edit::SetSchedule(schedule) => {
                run(key, "schedule", &[&json!(schedule).to_string()])?;
                Edited::default()
            }
            Edit::NoteJob(note) => self.apply_note(key, note, self.time_left(cx))?.into(),
            Edit::Forget(state) => {
                run(key, "forget", &[&json!(state).to_string(), &arguments::job_fields()])?.is("forgotten")?.into()
            }
        })
    }

    /// Returns a record as an operation would find it now, without expired leases.
    fn current(&self, record: Option<StoredRecord>) -> Option<Record> {
        self.store_clock(record.as_ref().map(|stored| stored.now));
        record.map(|StoredRecord { record, now }| record.seen(&now))
    }

    /// Reads the clock of the server that has a slot.
    fn slot_clock(&self, slot: u16, until: BootInstant) -> Result<Timestamp, RequestError> {
        let server = self.router.server_of(slot, until)?;
        self.server_clock(slot, &server, until)
    }

    /// Reads the clock of `server`, which is expected to have the slot.
    fn server_clock(&self, slot: u16, server: &Endpoint, until: BootInstant) -> Result<Timestamp, RequestError> {
        let reply = self.router.ask_many_at(server, &[cmd("TIME")], RequestOptions::until(until));
        if reply.is_err() {
            self.router.update_route(slot, server, None);
        }
        match &reply?.0[..] {
            [Value::ServerError(error)] => Err(RequestError::from(error.clone()).at_server(server)),
            [reply] => reply::clock(reply).ok_or(RequestError::Protocol.at_server(server)),
            _ => Err(RequestError::Protocol.at_server(server)),
        }
    }

    /// Reads the clock of the store.
    ///
    /// In a cluster that is the clock of the first master that answers, not of any node.
    fn read_clock(&self, until: BootInstant) -> Result<Timestamp, RequestError> {
        if let Some(map) = self.router.cluster() {
            if map.first_master().is_none() {
                // Ignore errors: the user may not be allowed to read the slots. Then any node will do.
                let _ = self.router.slots(BootInstant::now().after(until.left() / 2));
            }
            while let Some(master) = map.first_master() {
                match self.server_clock(0, &master, BootInstant::now().after(until.left() / 2)) {
                    Err(failure) if !until.left().is_zero() && !failure.is_refused_command() => {}
                    reply => return reply,
                }
            }
        }
        self.slot_clock(0, until)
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
        if let StoreUrl::Redis(address) = url {
            self.router.use_credentials(address);
        }
    }

    fn reconnect(&self) {
        self.router.reconnect();
    }

    fn is_connecting(&self) -> bool {
        self.router.pool.is_connecting()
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
        self.request_alone(key, request, self.time_left(cx))
    }

    fn renew(&self, cx: Cx, key: &Key, level: LevelId, ttl: Duration) -> Result<Renewal, StoreError> {
        let counts_from = BootInstant::now();
        let args = [&*level.secret(), &micros(ttl)];
        let reply = self.run_script_for(None, self.address.replicas, key, "renew", &args, self.time_left(cx));
        let result = reply.and_then(|reply| reply.read(Reply::renewed)).map_err(|failure| self.store_error(failure))?;
        Ok(Renewal { result, counts_from })
    }

    fn release(&self, cx: Cx, key: &Key, level: LevelId, exit: Option<&CommandExit>) -> Result<Released, StoreError> {
        let pauses_seen = if exit.is_some_and(|exit| exit.pauses_seen) { "1" } else { "" };
        let replicas = if exit.is_some_and(CommandExit::must_be_recorded) { self.address.replicas } else { 0 };
        let exit = exit.map_or_else(String::new, |exit| json!(exit).to_string());
        let args = [&*level.secret(), &exit, pauses_seen];
        let reply = self.run_script_for(None, replicas, key, "release", &args, self.time_left(cx));
        // Do this after the release, which records the exit status. This only ends what a late request may still be
        // granted.
        self.cancel_unanswered(key, level, "release");
        let reply = reply.map_err(|failure| self.store_error(failure))?;
        lock(&self.positions).remove(&level);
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
                Ok(self.read_copies(cx, key, beside)?.into_iter().map(Ok).collect())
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
        let until = BootInstant::now().after(self.time_left(cx));
        let now = self.read_clock(until).map_err(|failure| self.store_error(failure))?;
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
