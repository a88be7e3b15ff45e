//! Tries a lock on a key of `doctor`'s own. That finds each setting under which no run works, without a check for it.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use crate::codes::FindingId;
use crate::config::settings::Settings;
use crate::connect::retry;
use crate::holder::{self, REQUEST_TIMEOUT};
use crate::model::{AcquireRequest, Decision, Key, Renewed, WAITER_TTL, WaitMode};
use crate::os::clock::BootInstant;
use crate::run::lease::acquire;
use crate::store::diagnosis::Finding;
use crate::store::{self, Cx, ErrorKind, OpenMode, Store, StoreError, WaitFor};
use crate::url_scheme::Scheme;

/// How long the waiter has to begin its watch before the holder releases the key.
const HEAD_START: Duration = Duration::from_millis(100);

/// How long the waiter watches. If it takes that long, the release has not woken it.
const WATCH: Duration = Duration::from_secs(6);

/// The time for each request to a single host of the URL, and to take back the requests of a failed trial.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of new connections over which the trial requests its held key, and the time after which it opens no further one.
const FRESH_CONNECTIONS: (u32, Duration) = (12, Duration::from_secs(6));

/// The number of keys. Each trial that runs at the same time needs its own, on each node.
const KEYS: usize = 1024;

const SEPARATE: &str = "these are separate stores: two clients can hold the same key";

/// A trial that is under way.
struct Trial<'a> {
    settings: &'a Settings,
    store: &'a dyn Store,
    ttl: Duration,
    key: Key,
    holder: AcquireRequest,
    waiter: AcquireRequest,
    /// What dlock does now, for the message.
    step: &'static str,
}

/// Tries a lock, and returns what that shows. A store that is not set up shows nothing.
///
/// Each node of a ring, a cluster or a quorum has its own settings and users, so each gets a trial, until one fails. A node
/// that is silent according to the `known` findings gets none.
pub(super) fn run(
    settings: &Settings,
    store: &dyn Store,
    ttl: Duration,
    known: &[Finding],
) -> Result<Option<Finding>, StoreError> {
    let is_silent = |node: &str| known.iter().any(|it| it.id == FindingId::SilentNode && it.what.contains(node));
    let keys: Vec<Key> = (0..KEYS).map(Key::of_trial).collect();
    let voters = settings.store.value.voters();
    // A vote would bind the nodes to the list of this URL, which may not be the one in use yet.
    for url in &voters {
        let node = store::open(url, OpenMode::Look, settings.store_timeout.value.min(REQUEST_TIMEOUT))?;
        if !is_silent(node.describe())
            && let Some(finding) = run_on(&keys, settings, &*node, ttl)?
        {
            return Ok(Some(Finding { why: format!("on this node of the quorum, {}", finding.why), ..finding }));
        }
    }
    if !voters.is_empty() {
        return Ok(None);
    }
    let mut shards: BTreeMap<Option<String>, Vec<Key>> = BTreeMap::new();
    for key in keys {
        shards.entry(store.connections().shard_of(&key)).or_default().push(key);
    }
    shards.retain(|node, _| !node.as_deref().is_some_and(is_silent));
    shards.values().find_map(|keys| run_on(keys, settings, store, ttl).transpose()).transpose()
}

/// Tries a lock on one of these keys.
fn run_on(keys: &[Key], settings: &Settings, store: &dyn Store, ttl: Duration) -> Result<Option<Finding>, StoreError> {
    // The lease outlasts the requests to each host.
    let hosts = u32::try_from(settings.store.value.each_host().len()).unwrap_or(u32::MAX);
    let ttl = ttl
        .max(store.capabilities().least_ttl)
        .saturating_add(SHORT_TIMEOUT.saturating_mul(hosts) * 3 + FRESH_CONNECTIONS.1);
    let (holder, waiter) = (request(ttl, WaitMode::None)?, request(ttl, WaitMode::SignOfLife(WAITER_TTL))?);
    let mut trial = Trial { settings, store, ttl, key: Key::of_trial(0), holder, waiter, step: "acquire a key" };
    let result = trial.run(keys);
    if result.is_err() {
        for level in [trial.waiter.level, trial.holder.level] {
            // The first error is the finding. The store removes both levels by itself.
            let _ = store.release(Cx::within(SHORT_TIMEOUT), &trial.key, level, None);
        }
    }
    Ok(result.unwrap_or_else(|error| {
        if error.kind == ErrorKind::Crowded {
            let (why, remedy) = (
                "runs wait until the store has room, and then get their keys in any order",
                "raise the limits of the server, or use a pooler",
            );
            return Some(Finding::warning(FindingId::FewConnections, error.message, why, remedy));
        }
        let Finding { id, remedy, .. } = Finding::from(&error);
        let remedy = if error.is_temporary() {
            "check that the server takes writes, and has the replicas that it needs".into()
        } else {
            remedy
        };
        let what = format!("dlock cannot {} as this user: {error}", trial.step);
        Some(Finding::warning(id, what, "runs would fail in the same way", remedy))
    }))
}

fn request(ttl: Duration, wait_mode: WaitMode) -> Result<AcquireRequest, StoreError> {
    let lease = holder::new_lease_id().map_err(|error| StoreError::new(ErrorKind::Os, error))?;
    Ok(acquire::hidden_request(lease, ttl, wait_mode))
}

impl Trial<'_> {
    fn run(&mut self, keys: &[Key]) -> Result<Option<Finding>, StoreError> {
        let store = self.store;
        self.take_free_key(keys)?;
        if retry(self.settings, store, || store.inspect_head(&self.key))?.is_none() {
            // This host has no tables or no bucket, and has granted the key only in this process.
            return Ok(
                self.split(&self.ask_each_host(|host, _| host.inspect_head(&self.key).is_ok_and(|it| it.is_some()))?)
            );
        }
        self.step = "be refused a key that is held";
        let refused = self.ask(&AcquireRequest { wait_mode: WaitMode::None, ..self.waiter.clone() })?;
        self.expect(matches!(refused, Decision::Busy { .. }), "it grants the key twice")?;
        self.step = "wait for a key";
        let queued = self.ask(&self.waiter)?;
        self.expect(matches!(queued, Decision::Queued { .. }), "it does not queue the request")?;
        let separate = self.ask_each_host(|_, result| !self.knows_holder(result))?;
        if separate.is_empty() && self.is_granted_on_new_connection()? {
            let what = "its address leads to several servers that do not see each other's locks";
            let (id, _) = self.split_id();
            let remedy = "name one server in the URL, or let the load balancer lead only to the primary";
            return Ok(Some(Finding::warning(id, what, SEPARATE, remedy)));
        }
        self.step = "renew a lease";
        let renewed = retry(self.settings, store, || {
            store.renew(Cx::within(REQUEST_TIMEOUT), &self.key, self.holder.level, self.ttl)
        })?;
        self.expect(matches!(renewed.result, Renewed::Until(_)), "it has lost the lease")?;
        self.step = "hand a key over";
        // A repeated request is the sign of life of a waiter, which needs further rights.
        self.ask(&self.waiter)?;
        let was_woken = self.release_and_watch()?;
        self.expect(was_woken, "a release does not wake the waiter")?;
        self.ask(&self.waiter)?;
        retry(self.settings, store, || store.release(Cx::within(REQUEST_TIMEOUT), &self.key, self.waiter.level, None))?;
        Ok(self.split(&separate))
    }

    fn knows_holder(&self, result: &Decision) -> bool {
        matches!(result, Decision::Busy { holders, .. } if holders.iter().any(|it| it.lease == self.holder.lease))
    }

    /// Requests the held key over new connections. Returns whether one of them reaches a server that does not know the holder.
    ///
    /// The lease on the first server then ends by itself.
    fn is_granted_on_new_connection(&self) -> Result<bool, StoreError> {
        let (count, time) = FRESH_CONNECTIONS;
        let until = BootInstant::now().after(time);
        for _ in (0..count).take_while(|_| !until.left().is_zero()) {
            let request = request(self.ttl, WaitMode::None)?;
            self.store.connections().reconnect_elsewhere();
            match self.store.acquire(Cx::within(SHORT_TIMEOUT), &self.key, &request) {
                Ok(result) if self.knows_holder(&result) => {}
                Ok(_) => {
                    // The lease ends by itself, too.
                    let _ = self.store.release(Cx::within(SHORT_TIMEOUT), &self.key, request.level, None);
                    return Ok(true);
                }
                // The server that has granted the key is not in its grace, so this is another server.
                Err(error) if error.kind == ErrorKind::Recovering => return Ok(true),
                // A server that grants nothing, like a standby, gives no second holder.
                Err(error) => log::debug!("{error}"),
            }
        }
        Ok(false)
    }

    /// Releases the key while the waiter watches it. Returns whether the watch has ended before its time.
    fn release_and_watch(&self) -> Result<bool, StoreError> {
        let (settings, store, key) = (self.settings, self.store, &self.key);
        let (turn, started) = (WaitFor::Turn(self.waiter.level), BootInstant::now());
        thread::scope(|scope| {
            let watch = thread::Builder::new().spawn_scoped(scope, || {
                retry(settings, store, || store.wait(key, &turn, Some(WATCH))).map(|()| BootInstant::now())
            });
            let watch = watch
                .map_err(|error| StoreError::new(ErrorKind::Os, format_args!("cannot start a thread: {error}")))?;
            thread::sleep(HEAD_START);
            retry(settings, store, || store.release(Cx::within(REQUEST_TIMEOUT), key, self.holder.level, None))?;
            // A release that takes most of the time shows nothing.
            let is_slow = BootInstant::now().since(started) > WATCH / 3;
            let ended = watch.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            Ok(is_slow || ended.since(started) < WATCH)
        })
    }

    /// Acquires the first key that no other trial has.
    fn take_free_key(&mut self, keys: &[Key]) -> Result<(), StoreError> {
        for key in keys {
            self.key = key.clone();
            if let Decision::Granted { .. } = self.ask(&self.holder)? {
                return Ok(());
            }
        }
        self.expect(false, "it grants no key")
    }

    fn ask(&self, request: &AcquireRequest) -> Result<Decision, StoreError> {
        retry(self.settings, self.store, || self.store.acquire(Cx::within(REQUEST_TIMEOUT), &self.key, request))
    }

    fn expect(&self, is_right: bool, otherwise: &str) -> Result<(), StoreError> {
        if is_right {
            return Ok(());
        }
        Err(StoreError::new(ErrorKind::Unfit, format_args!("{}: {otherwise}", self.store.describe())))
    }

    /// Requests the key through each host of the URL. Returns those that answer, and that `is_separate` selects.
    fn ask_each_host(&self, is_separate: impl Fn(&dyn Store, &Decision) -> bool) -> Result<Vec<String>, StoreError> {
        let mut separate = Vec::new();
        for url in self.settings.store.value.each_host() {
            let (host, request) =
                (store::open(&url, OpenMode::Look, SHORT_TIMEOUT)?, request(self.ttl, WaitMode::None)?);
            match host.acquire(Cx::within(SHORT_TIMEOUT), &self.key, &request) {
                Ok(result) => {
                    separate.extend(is_separate(&*host, &result).then(|| host.describe().to_owned()));
                    // The lease ends by itself, too.
                    let _ = host.release(Cx::within(SHORT_TIMEOUT), &self.key, request.level, None);
                }
                // A host that grants nothing, like a standby, gives no second holder.
                Err(error) => log::debug!("{error}"),
            }
            host.connections().close();
        }
        Ok(separate)
    }

    fn split(&self, separate: &[String]) -> Option<Finding> {
        if separate.is_empty() {
            return None;
        }
        let (id, remedy) = self.split_id();
        let what =
            format!("the hosts of the URL do not see each other's locks: {} has its own", separate.join(", and "));
        Some(Finding::warning(id, what, SEPARATE, remedy))
    }

    /// Returns the id of the finding for separate stores, and the remedy if the URL names them.
    fn split_id(&self) -> (FindingId, &'static str) {
        if Scheme::is_of_database(self.store.identity()) {
            (FindingId::SeveralPrimaries, "make all servers but one read-only, or remove them from the URL")
        } else {
            (FindingId::SeveralClusters, "name only the servers of one cluster in the URL")
        }
    }
}
