//! A store in which a majority of several independent nodes grants each lease (Redlock).
//!
//! Sources: Redlock (S. Sanfilippo, 2014, "Distributed Locks with Redis"), and its critique (M. Kleppmann, 2016, "How
//! to do distributed locking"). Unlike in Redlock, the client proposes the fence of the lease. A node agrees only to
//! rising fences, like an acceptor of Paxos (L. Lamport, 1998) to rising ballots. Two majorities have a node in
//! common, so later leases have higher fences, even if nodes lose some of them.

mod lease;
mod merge;
mod node;
mod past;
mod pauses;
mod propose;
mod tally;
mod voter;
mod wait;

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use self::node::Node;
use self::tally::majority;
use super::doctor::nodes;
use super::watch::JointObserver;
use super::{RedisStore, ServerList};
use crate::model::{
    AcquireRequest, CommandExit, Decision, Holder, JobNote, Key, LevelId, Mode, Record, Refusal, RefusedRun, Released,
    SkipReason, Terms, Timestamp, Unlocked,
};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;
use crate::store::{
    Admin, Capabilities, Connections, Cx, Edit, Edited, ErrorKind, Inspected, Observer, Page, Query, Renewal, Scope,
    SetupOutcome, Store, StoreError, StoreInfo, StoreUrl, WaitFor, lock,
};

/// Once a majority has answered, the other nodes get as long again, and this much more.
const GRACE: Duration = Duration::from_millis(20);

/// How long to wait until nodes that may have something of a lease were sent the request that ends it.
const SEND_TIMEOUT: Duration = Duration::from_millis(200);

/// A store that keeps each lease on a majority of its nodes.
pub(in crate::store) struct Quorum {
    nodes: Vec<Node>,
    info: StoreInfo,
    /// The limit for operations that have no timeout of their own.
    timeout: Duration,
    levels: Mutex<Levels>,
    /// The nodes that have answered a vote on a level, and therefore may store something about it.
    voted: Arc<Mutex<HashSet<(usize, LevelId)>>>,
}

/// What is known of the levels that this process has asked for.
#[derive(Default)]
struct Levels {
    /// Levels that were released. A late request must not acquire them again.
    ended: HashSet<LevelId>,
    /// Levels that were requested with a build number, and their terms.
    builds: HashMap<LevelId, Terms>,
    waiting: HashMap<LevelId, wait::QueueWait>,
    /// The waits for other changes than an offer, kept between two calls of [`Store::wait`].
    idle_waits: Vec<wait::QueueWait>,
    /// The nodes that had all pauses when this process read their list.
    nodes_with_pauses: Vec<usize>,
}

impl Quorum {
    /// Returns the quorum of these servers. `timeout` limits operations that have no timeout of their own.
    pub(in crate::store) fn new(servers: &ServerList, timeout: Duration) -> Self {
        let stamp = servers.node_list().stamp();
        let node = |address| Node::new(RedisStore::voter(address, &stamp, timeout));
        let capabilities = Capabilities { shared: false, slots: false, fifo: false, ..Capabilities::OF_SERVER };
        Self {
            nodes: servers.addresses().iter().map(node).collect(),
            info: StoreInfo { identity: servers.identity(), name: servers.to_string(), capabilities },
            timeout,
            levels: Mutex::default(),
            voted: Arc::default(),
        }
    }

    fn levels(&self) -> MutexGuard<'_, Levels> {
        lock(&self.levels)
    }

    /// Returns the indexes of all nodes.
    fn all(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    /// Returns the number of nodes that a majority can do without.
    fn minority(&self) -> usize {
        self.nodes.len() - self.majority()
    }

    fn majority(&self) -> usize {
        majority(self.nodes.len())
    }

    /// Returns how long an operation in this context may take.
    fn time_left(&self, cx: Cx) -> Duration {
        cx.or_timeout(self.timeout).time_left()
    }

    /// Sends an edit to all nodes, and returns the answers of at least a majority.
    fn edit_all(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<Vec<Edited>, StoreError> {
        let (key, edit, has_timeout) = (key.clone(), edit.clone(), cx.timeout.is_some());
        let send = move |node: &RedisStore, left| {
            node.edit(if has_timeout { Cx::within(left) } else { Cx::default() }, &key, &edit)
        };
        Ok(self.gather(cx, send)?.into_iter().map(|(_, edited)| edited).collect())
    }

    /// Returns the merged record of a key.
    fn inspect(&self, cx: Cx, key: &Key) -> Inspected {
        Ok(self.merge(cx, key, &self.read_nodes(cx, key)?))
    }

    /// Returns the merged records of several keys.
    fn inspect_all(&self, cx: Cx, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        let asked = keys.to_vec();
        let mut records = self.gather(cx, move |node, _| node.inspect_keys(Cx::default(), &asked))?;
        records.extend(self.read_slow_nodes(cx, keys, &records));
        let mut columns: Vec<_> = records.into_iter().map(|(index, records)| (index, records.into_iter())).collect();
        let row = |key| {
            let (mut records, mut errors) = (Vec::new(), Vec::new());
            for (index, column) in &mut columns {
                match column.next() {
                    Some(Ok(record)) => records.push((*index, record)),
                    Some(Err(error)) => errors.push((*index, error)),
                    None => {}
                }
            }
            if records.len() < self.majority() {
                return Err(self.majority_error(errors));
            }
            Ok(self.merge(cx, key, &records))
        };
        Ok(keys.iter().map(row).collect())
    }

    /// Returns the records of a key on the nodes that answer.
    fn read_nodes(&self, cx: Cx, key: &Key) -> Result<Vec<(usize, Option<Record>)>, StoreError> {
        let key = key.clone();
        self.gather(cx, move |node, _| node.inspect(Cx::default(), &key))
    }

    /// Corrects the nodes that lack the reason for which a run was refused.
    fn spread_reason(&self, cx: Cx, key: &Key, run: &RefusedRun) -> Result<(), StoreError> {
        match run.skip_reason() {
            SkipReason::Paused => {
                // A read gives the pause to nodes that have lost it.
                self.inspect(cx, key)?;
                self.inspect(cx, &Key::pauses())?;
            }
            SkipReason::Done | SkipReason::Attempts | SkipReason::Late | SkipReason::Superseded => {
                self.complete_all_nodes(cx, key);
            }
            _ => {}
        }
        Ok(())
    }

    /// Reads the record to learn the slot of a grant or the reason of a refusal. The nodes may give different reasons.
    fn explain(&self, key: &Key, request: &AcquireRequest, decision: Decision) -> Result<Decision, StoreError> {
        let read = || self.inspect(Cx::default(), key).map(|record| record.unwrap_or_else(|| Record::new(key.clone())));
        match (decision, request.mode) {
            // The votes may name only the pause, which is not the reason.
            (Decision::Busy { waiting, .. }, _) if request.terms().ignore_pause => {
                Ok(Decision::Busy { holders: read()?.holders, waiting })
            }
            (Decision::Granted { grant, .. }, Mode::Slots(_)) => {
                Ok(Decision::Granted { grant, slot: read()?.hold(request.lease).and_then(Holder::slot_of_runs) })
            }
            (Decision::Refused(Refusal::Lost), _) => match read()?.obstacle(request) {
                Some(obstacle) => Ok(Decision::Obstructed(obstacle)),
                // The obstacle was gone when the record was read, so the caller has to ask again.
                None if request.level == request.lease && !request.terms().is_empty() => {
                    let message = format!("{}: it refuses the request, but its record shows no reason", self.info.name);
                    Err(StoreError::new(ErrorKind::Unreachable, message))
                }
                None => Ok(Decision::Refused(Refusal::Lost)),
            },
            (decision, _) => Ok(decision),
        }
    }

    /// Merges the records of a key, and corrects the nodes that have other pauses or lack a part of its past.
    fn merge(&self, cx: Cx, key: &Key, records: &[(usize, Option<Record>)]) -> Option<Record> {
        self.repeat_forget(key, records);
        let has_added = self.correct_pauses(key, records).has_added;
        let merged = merge::merge(self.nodes.len(), records.iter().map(|(_, record)| record.clone()).collect())?;
        self.restore_past(cx, &merged, records);
        if has_added && *key == Key::pauses() {
            // This happens only once, and may take longer than the read of one key.
            self.correct_all_keys(Cx { timeout: None, ..cx }, &merged);
        }
        Some(merged)
    }
}

impl Connections for Quorum {
    fn now(&self) -> Timestamp {
        let clocks = self.nodes.iter().map(|node| node.store.now());
        merge::median(clocks.filter(|now| *now != Timestamp::default()))
    }

    fn use_credentials(&self, url: &StoreUrl) {
        self.nodes.iter().for_each(|node| node.store.use_credentials(url));
    }

    fn reconnect(&self) {
        self.nodes.iter().for_each(Node::reconnect);
    }

    fn explain_silence(&self) -> Option<String> {
        let errors = self.nodes.iter().enumerate().filter_map(|(index, node)| Some((index, node.error()?)));
        Some(self.majority_error(errors.collect()).message)
    }
}

impl Store for Quorum {
    fn info(&self) -> &StoreInfo {
        &self.info
    }

    fn acquire(&self, cx: Cx, key: &Key, request: &AcquireRequest) -> Result<Decision, StoreError> {
        let (terms, within) = (request.terms(), self.time_left(cx));
        if terms.sequence.is_some() {
            self.levels().builds.insert(request.level, terms.clone());
        }
        // A run inside a lease excludes other runs, like the holder of a lease.
        let is_exclusive = request.level == request.lease || terms.is_inner_run();
        let result = if is_exclusive { self.propose(key, request, within) } else { self.reenter(key, request, within) };
        self.explain(key, request, result?)
    }

    fn renew(&self, cx: Cx, key: &Key, level: LevelId, ttl: Duration) -> Result<Renewal, StoreError> {
        let counts_from = BootInstant::now();
        let result = self.renew_on_all(key, level, ttl, self.time_left(cx))?;
        Ok(Renewal { result, counts_from })
    }

    fn release(&self, cx: Cx, key: &Key, level: LevelId, exit: Option<&CommandExit>) -> Result<Released, StoreError> {
        self.release_on_all(key, level, exit.cloned(), self.time_left(cx))
    }

    fn edit(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<Edited, StoreError> {
        match edit {
            Edit::NoteJob(JobNote::Start { .. }) => return self.note_start(cx, key, edit).map(Edited::from),
            Edit::NoteRefusal(run) => self.spread_reason(cx, key, run)?,
            _ => {}
        }
        let answers = self.edit_all(cx, key, edit)?;
        let effects = answers.iter().filter(|edited| edited.has_effect).count();
        let has_effect = match edit {
            Edit::RemoveWaiter { .. } => effects == answers.len(),
            // Every later reader learns what a majority has forgotten.
            Edit::Forget(_) => effects >= self.majority(),
            // Racing clients may each be the first on another node. Then all of them act, rather than none.
            _ => effects > 0,
        };
        let most =
            |count: fn(&Unlocked) -> usize| answers.iter().map(|it| count(&it.unlocked)).max().unwrap_or_default();
        Ok(Edited { has_effect, unlocked: Unlocked { ended: most(|done| done.ended), told: most(|done| done.told) } })
    }

    fn read(&self, cx: Cx, query: Query) -> Result<Vec<Inspected>, StoreError> {
        let record = match query {
            Query::Records(keys) => return self.inspect_all(cx, keys),
            Query::Copies { key, beside: Some(beside) } if *key == Key::pauses() => {
                self.read_pauses(cx)?.inspect(|list| self.correct_exceptions(cx, beside, list))
            }
            Query::Record(key) | Query::Head(key) | Query::Copies { key, .. } => self.inspect(cx, key)?,
        };
        Ok(vec![Ok(record)])
    }

    fn list(&self, cx: Cx, scope: Scope, _: Option<&str>) -> Result<Page, StoreError> {
        let mut page = Page::only(scope);
        // A lease is on a majority of the nodes, so any majority knows all leases.
        for (_, part) in self.gather(cx, move |node, _| node.list(Cx::default(), scope, None))? {
            page.merge(part);
        }
        page.keys.sort_unstable();
        page.keys.dedup();
        Ok(page)
    }

    fn delete_if(&self, _: Cx, _: &Key, _: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.check_deletion(None).map(|_| false)
    }

    fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        match watch {
            WaitFor::Turn(level) => {
                self.await_turn(*level, timeout);
                Ok(())
            }
            WaitFor::Hold(_) | WaitFor::Ends(_) => self.await_any(key, watch, timeout),
        }
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        let key = key.cloned();
        let observers = self.gather(Cx::default(), move |node, _| node.observe(key.as_ref()))?;
        let observers: Vec<_> = observers.into_iter().map(|(_, observer)| observer).collect();
        let tolerated = observers.len() - self.majority();
        let all = JointObserver::new(observers, tolerated);
        Ok(Box::new(all.map_err(|error| StoreError::new(ErrorKind::Os, format!("cannot start a thread: {error}")))?))
    }

    fn clock(&self, cx: Cx) -> Result<Timestamp, StoreError> {
        let clocks = self.gather(cx, |node, _| node.clock(Cx::default()))?;
        Ok(merge::median(clocks.into_iter().map(|(_, clock)| clock)))
    }

    fn admin(&self) -> &dyn Admin {
        self
    }

    fn connections(&self) -> &dyn Connections {
        self
    }
}

impl Admin for Quorum {
    fn diagnose(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        let impact = "the quorum tolerates fewer further failures: if most of the nodes are down, dlock cannot acquire \
                      locks, and holders lose their locks";
        let stores: Vec<&dyn Store> = self.nodes.iter().map(|node| &*node.store as &dyn Store).collect();
        nodes::examine(&stores, silence, impact)
    }

    fn set_up(&self, _: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError> {
        self.clock(Cx::default()).map(|_| SetupOutcome::NotNeeded)
    }

    fn check_deletion(&self, _: Option<Duration>) -> Result<Duration, StoreError> {
        let why = "a quorum cannot delete a key on all nodes at once; it drops a free key after 30 days, and one with a \
                   schedule or a build number 30 days after 'dlock forget'";
        Err(StoreError::new(ErrorKind::Unfit, format_args!("{}: {why}", self.info.name)))
    }
}
