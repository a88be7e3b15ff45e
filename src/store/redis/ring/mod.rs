//! A store that spreads its keys over several independent servers.
//!
//! Consistent hashing assigns each key to one node. A node that fails affects only its own keys. All clients must use
//! the same node list, or two of them would look for a key on different nodes. Each node therefore stores its node
//! list, and grants keys only to clients that have the same list.

mod hash_ring;
mod membership;
mod reconfigure;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use self::hash_ring::HashRing;
pub use self::membership::{KeyHistory, Membership, Node, NodeList, Outcome, Step, StepReply};
use self::reconfigure::{Claim, Reconfiguration, ReconfigureOutcome};
use super::doctor::nodes;
use super::joint_observer::Observers;
use crate::codes::log_info;
use crate::model::{
    AcquireRequest, AcquireResult, CommandExit, Decision, Forgotten, JobNote, Key, LeaseId, LevelId, OwnerInfo, Pause,
    Record, RefusedRun, Released, Renewed, Schedule, Timestamp, Unlocked,
};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;
use crate::store::redis::fan_out::fan_out;
use crate::store::{
    Address, Capabilities, Connections, ErrorKind, Inspected, Listing, Observer, Scope, SetupOutcome, Store,
    StoreError, StoreUrl, WaitFor, examination,
};

/// Opens the node with a given name, `HOST:PORT`, which need not be in the list.
///
/// The duration limits operations that have no timeout of their own. The returned node answers requests whatever list
/// it belongs to.
pub type Connect = dyn Fn(&str, Duration) -> Result<Arc<dyn Node>, StoreError> + Send + Sync;

/// What an unreachable node means for locks.
const NODE_DOWN: &str = "dlock cannot acquire keys of this node, and stops the commands of their holders before the \
                         leases end; keys of other nodes still work";

/// A store that spreads its keys over several nodes.
pub struct Ring {
    identity: String,
    description: String,
    /// The nodes in the order of the URL.
    nodes: Vec<Arc<dyn Node>>,
    list: NodeList,
    hashing: HashRing,
    connect: Box<Connect>,
    timeout: Duration,
    /// The index of the node that is asked for the time first.
    clock_node: AtomicUsize,
}

impl Ring {
    /// Creates a ring of these nodes, which must have been opened for the list that they form.
    pub fn new(
        identity: String,
        description: String,
        nodes: Vec<Arc<dyn Node>>,
        connect: Box<Connect>,
        timeout: Duration,
    ) -> Self {
        let names: Vec<String> = nodes.iter().map(|node| node.name().to_owned()).collect();
        let list = NodeList::new(names.iter().map(String::as_str));
        let (hashing, clock_node) = (HashRing::new(&names), AtomicUsize::new(0));
        Self { identity, description, nodes, list, hashing, connect, timeout, clock_node }
    }

    fn node_of(&self, key: &Key) -> &dyn Node {
        &*self.nodes[self.hashing.node_of(key.as_str())]
    }

    fn reconfiguration<'a>(
        &'a self,
        claim: Claim,
        connect: &'a reconfigure::Connect<'a>,
    ) -> Result<Reconfiguration<'a>, StoreError> {
        let mut name = [0; 16];
        getrandom::fill(&mut name).map_err(|error| os_error("cannot get random bytes", &io::Error::other(error)))?;
        Ok(Reconfiguration::new(&self.list, claim, LeaseId::new(name).secret(), connect))
    }

    /// Installs the node list if all nodes are new, or have lost their data and belong to no other list.
    fn install_first(&self, within: Duration) -> Result<(), StoreError> {
        let connect = |name: &str| (self.connect)(name, within);
        self.reconfiguration(Claim::First, &connect)?.install(&|| false)?;
        self.spread_pauses();
        Ok(())
    }

    /// Gives the list of pauses to the nodes that have none, because they are new or have lost their data.
    ///
    /// Errors are ignored: a lock must not depend on other nodes than its own.
    fn spread_pauses(&self) {
        let Ok(lists) = self.ask_all(|node| node.inspect(&Key::pauses())) else { return };
        let listed = lists.iter().flatten().flatten().flat_map(Record::pauses);
        let pauses: Vec<Pause> = listed.filter_map(|pause| pause.as_pause(self.now())).collect();
        for (node, _) in self.nodes.iter().zip(&lists).filter(|(_, list)| matches!(list, Ok(None))) {
            let _ = pauses.iter().try_for_each(|pause| node.pause(&Key::pauses(), pause, None));
        }
    }

    /// Takes the id of the ring from a node that has left it, and may join another one. A node that is down keeps it.
    fn take_id_from(&self, name: &str) {
        let key = Key::store_id(&self.identity);
        let taken = (self.connect)(name, self.timeout).and_then(|node| {
            let ids: Vec<_> = node.inspect(&key)?.iter().flat_map(Record::pauses).map(|pause| pause.lease).collect();
            if ids.is_empty() { Ok(()) } else { node.revoke(&key, &ids, true, &OwnerInfo::default()).map(drop) }
        });
        if let Err(error) = taken {
            log_info!(NotNotified, "cannot remove the id of the ring from a node that has left it: {error}");
        }
    }

    /// Runs a request that may be the first one on a new ring. Installs the node list if it is missing.
    fn change<T>(
        &self,
        node: &dyn Node,
        within: Duration,
        request: impl Fn(&dyn Node, Duration) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let until = BootInstant::now().after(within);
        match request(node, within) {
            Err(error) if error.kind() == ErrorKind::Unprepared || self.is_abandoned(node, &error) => {
                self.install_first(until.left()).map_err(StoreError::before_anything)?;
                request(node, until.left())
            }
            answer => answer,
        }
    }

    /// Returns whether a node was closed for this list by a process that died before it opened the node.
    ///
    /// This happens if the first run on a new ring is killed.
    fn is_abandoned(&self, node: &dyn Node, error: &StoreError) -> bool {
        error.kind() == ErrorKind::Unreachable
            && !error.maybe_done
            && node.step(Step::Look).is_ok_and(|reply| reconfigure::is_abandoned(&reply, &self.list))
    }

    /// Runs a request on all nodes in parallel and returns the results in the order of the nodes.
    fn ask_all<T: Send>(&self, ask: impl Fn(&dyn Node) -> T + Sync) -> Result<Vec<T>, StoreError> {
        fan_out(&self.nodes, |node| ask(&**node)).map_err(|error| os_error("cannot start a thread", &error))
    }

    /// Replaces the error of a node that has never belonged to a list by the result of `default`.
    ///
    /// Fails if another node belongs to a different list.
    fn or_if_blank<T>(&self, answer: Result<T, StoreError>, default: impl FnOnce() -> T) -> Result<T, StoreError> {
        match answer {
            Err(error) if error.kind() == ErrorKind::Unprepared => {
                for result in self.ask_all(|node| self.check_readable(node))? {
                    result.or_else(|error| if error.is_temporary() { Ok(()) } else { Err(error) })?;
                }
                Ok(default())
            }
            answer => answer,
        }
    }

    /// Checks that a node may be asked for its keys.
    ///
    /// This is so if it belongs to this list, belonged to it until recently, or has never belonged to any.
    fn check_readable(&self, node: &dyn Node) -> Result<(), StoreError> {
        let membership = node.step(Step::Look)?.roll;
        if membership.is_blank() || membership.remembers(&self.list.stamp()) {
            Ok(())
        } else {
            Err(membership.error(node))
        }
    }
}

impl fmt::Debug for Ring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ring").field("list", &self.list).finish_non_exhaustive()
    }
}

fn os_error(what: &str, error: &io::Error) -> StoreError {
    StoreError::new(ErrorKind::Os, format_args!("{what}: {}", crate::os::sys::words(error))).before_anything()
}

/// Returns the results of the nodes that answer, unless none does.
fn of_nodes_that_answer(mut results: Vec<Inspected>) -> Result<Vec<Option<Record>>, StoreError> {
    if results.iter().any(Result::is_ok) {
        results.retain(|result| !result.as_ref().is_err_and(StoreError::is_temporary));
    }
    results.into_iter().collect()
}

impl Connections for Ring {
    fn reconnect(&self) {
        self.nodes.iter().for_each(|node| node.connections().reconnect());
    }

    fn reconnect_elsewhere(&self) {
        self.nodes.iter().for_each(|node| node.connections().reconnect_elsewhere());
    }

    fn shard_of(&self, key: &Key) -> Option<String> {
        Some(self.node_of(key).describe())
    }
}

impl Store for Ring {
    fn identity(&self) -> &str {
        &self.identity
    }

    fn describe(&self) -> String {
        self.description.clone()
    }

    fn use_credentials(&self, url: &StoreUrl) {
        let StoreUrl::Ring(servers) = url else { return };
        for node in &self.nodes {
            let is_this = |address: &&Address| address.identity() == node.identity();
            if let Some(address) = servers.addresses().iter().find(is_this) {
                node.use_credentials(&StoreUrl::Redis(Box::new(address.clone())));
            }
        }
    }

    fn connections(&self) -> &dyn Connections {
        self
    }

    fn capabilities(&self) -> Capabilities {
        let none =
            Capabilities { shared: true, slots: true, fifo: true, needs_heartbeat: true, least_ttl: Duration::ZERO };
        self.nodes.first().map_or(none, |node| node.capabilities())
    }

    fn acquire(&self, key: &Key, ask: &AcquireRequest, within: Duration) -> Result<AcquireResult, StoreError> {
        self.change(self.node_of(key), within, |node, within| node.acquire(key, ask, within))
    }

    fn decide(&self, key: &Key, ask: &AcquireRequest, within: Duration) -> Result<Decision, StoreError> {
        self.change(self.node_of(key), within, |node, within| node.decide(key, ask, within))
    }

    fn renew(&self, key: &Key, level: LevelId, ttl: Duration, within: Duration) -> Result<Renewed, StoreError> {
        self.node_of(key).renew(key, level, ttl, within)
    }

    fn release(
        &self,
        key: &Key,
        level: LevelId,
        ending: Option<CommandExit>,
        within: Duration,
    ) -> Result<Released, StoreError> {
        self.node_of(key).release(key, level, ending, within)
    }

    fn revoke(&self, key: &Key, leases: &[LeaseId], force: bool, by: &OwnerInfo) -> Result<Unlocked, StoreError> {
        if key.is_on_each_node() {
            let unlocked = self.ask_all(|node| node.revoke(key, leases, force, by))?;
            return unlocked.into_iter().reduce(Result::and).unwrap_or_else(|| Ok(Unlocked::default()));
        }
        self.node_of(key).revoke(key, leases, force, by)
    }

    fn remove_waiter(&self, key: &Key, waiter: LeaseId, by: &OwnerInfo) -> Result<bool, StoreError> {
        self.change(self.node_of(key), self.timeout, |node, _| node.remove_waiter(key, waiter, by))
    }

    fn pause(&self, key: &Key, pause: &Pause, instead_of: Option<LevelId>) -> Result<(), StoreError> {
        let request = |node: &dyn Node| self.change(node, self.timeout, |node, _| node.pause(key, pause, instead_of));
        if !key.is_on_each_node() {
            return request(self.node_of(key));
        }
        // Each node has the list, so that no key depends on another node. A failure does not keep the others from it.
        self.nodes.iter().map(|node| request(&**node)).fold(Ok(()), Result::and)
    }

    fn inspect_pauses(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        self.or_if_blank(self.node_of(key).inspect(&Key::pauses()), || None)
    }

    fn inspect_all_pauses(&self) -> Result<Vec<Record>, StoreError> {
        let copies = self.ask_all(|node| self.or_if_blank(node.inspect(&Key::pauses()), || None))?;
        Ok(of_nodes_that_answer(copies)?.into_iter().flatten().collect())
    }

    fn inspect_copies(&self, key: &Key, beside: Option<&Key>) -> Result<Vec<Option<Record>>, StoreError> {
        if let Some(beside) = beside {
            return Ok(vec![self.or_if_blank(self.node_of(beside).inspect(key), || None)?]);
        }
        // `dlock setup` needs the copies while the nodes still have another list.
        let names: Vec<&str> = self.list.names().collect();
        let copies = fan_out(&names, |name| (self.connect)(name, self.timeout)?.inspect(key));
        of_nodes_that_answer(copies.map_err(|error| os_error("cannot start a thread", &error))?)
    }

    fn note_refusal(&self, key: &Key, run: &RefusedRun, within: Duration) -> Result<(), StoreError> {
        self.node_of(key).note_refusal(key, run, within)
    }

    fn set_schedule(&self, key: &Key, schedule: &Schedule) -> Result<(), StoreError> {
        self.change(self.node_of(key), self.timeout, |node, _| node.set_schedule(key, schedule))
    }

    fn note_job(&self, key: &Key, note: &JobNote, within: Duration) -> Result<bool, StoreError> {
        self.node_of(key).note_job(key, note, within)
    }

    fn forget(&self, key: &Key, state: Forgotten) -> Result<bool, StoreError> {
        self.node_of(key).forget(key, state)
    }

    fn check_deletion(&self, _: Option<Duration>) -> Result<Duration, StoreError> {
        Ok(Duration::ZERO)
    }

    fn delete_if(&self, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.node_of(key).delete_if(key, is_unused)
    }

    fn inspect(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        let inspected = self.or_if_blank(self.node_of(key).inspect(key), || None);
        match inspected {
            Err(error) if *key == Key::pauses() && error.is_temporary() => {
                self.ask_all(|node| node.inspect(key))?.into_iter().find(Result::is_ok).unwrap_or(Err(error))
            }
            inspected => inspected,
        }
    }

    fn now(&self) -> Timestamp {
        // A node that has not answered yet returns the default, which is the lowest value.
        self.nodes.iter().map(|node| node.now()).max().unwrap_or_default()
    }

    fn inspect_all(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        let mut by_node: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (index, key) in keys.iter().enumerate() {
            by_node.entry(self.hashing.node_of(key.as_str())).or_default().push(index);
        }
        let by_node: Vec<_> = by_node.into_iter().collect();
        let inspect = |(node, places): &(usize, Vec<usize>)| {
            let keys: Vec<Key> = places.iter().map(|index| keys[*index].clone()).collect();
            let inspected = self.nodes[*node].inspect_all(&keys);
            let inspected = self.or_if_blank(inspected, || keys.iter().map(|_| Ok(None)).collect());
            inspected.unwrap_or_else(|error| keys.iter().map(|_| Err(error.clone())).collect())
        };
        let results = fan_out(&by_node, inspect).map_err(|error| os_error("cannot start a thread", &error))?;
        let places = by_node.iter().flat_map(|(_, places)| places);
        let mut inspected: Vec<(&usize, Inspected)> = places.zip(results.into_iter().flatten()).collect();
        inspected.sort_by_key(|(index, _)| **index);
        Ok(inspected.into_iter().map(|(_, inspected)| inspected).collect())
    }

    fn ask_clock(&self) -> Result<Timestamp, StoreError> {
        let mut failed = None;
        for _ in 0..self.nodes.len() {
            let first = self.clock_node.load(Ordering::Relaxed);
            match self.nodes[first % self.nodes.len()].ask_clock() {
                Ok(now) => return Ok(now),
                Err(error) => failed = Some(error),
            }
            // The next calls begin with the next node, even if this one recovers.
            self.clock_node.store(first + 1, Ordering::Relaxed);
        }
        Err(failed.unwrap_or_else(|| StoreError::new(ErrorKind::Unfit, "the ring has no nodes")))
    }

    fn examine(&self, silence: Duration) -> Result<examination::Diagnosis, StoreError> {
        self.run_doctor(silence).map(examination::Diagnosis::of)
    }

    fn run_doctor(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        let stores: Vec<&dyn Store> = self.nodes.iter().map(|node| &**node as &dyn Store).collect();
        let mut found = nodes::examine(&stores, silence, NODE_DOWN)?;
        for reply in self.ask_all(|node| Ok::<_, StoreError>((node.describe(), node.step(Step::Look)?.roll)))? {
            // The findings have the nodes that do not answer already.
            let Ok((name, membership)) = reply else { continue };
            if membership.open() != Some(&self.list.stamp()) {
                found.findings.push(membership.finding(&name));
            }
        }
        Ok(found)
    }

    fn set_up(&self, keep_waiting: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError> {
        let connect = |name: &str| (self.connect)(name, self.timeout);
        let old =
            self.ask_all(|node| node.step(Step::Look))?.into_iter().flatten().flat_map(|reply| reply.roll.lists());
        Ok(match self.reconfiguration(Claim::Replace, &connect)?.install(keep_waiting)? {
            ReconfigureOutcome::Done => {
                let removed = old.flat_map(|list| {
                    list.names().filter(|name| !self.list.has(name)).map(str::to_owned).collect::<Vec<_>>()
                });
                removed.collect::<BTreeSet<_>>().iter().for_each(|name| self.take_id_from(name));
                self.spread_pauses();
                SetupOutcome::Ready
            }
            ReconfigureOutcome::Held(keys) => SetupOutcome::Held(keys),
        })
    }

    fn list(&self, scope: Scope) -> Result<Listing, StoreError> {
        let listed = self.ask_all(|node| self.check_readable(node).and_then(|()| node.list(scope)))?;
        let mut listing = Listing::default();
        for (index, listed) in listed.into_iter().enumerate() {
            match listed {
                Ok(mut part) => {
                    // A node may still have old records of keys that moved away. Their current state is on another
                    // node.
                    part.keys.retain(|key| self.hashing.node_of(key.as_str()) == index);
                    listing.keys.extend(part.keys);
                    part.unseen.into_iter().for_each(|error| listing.miss(error));
                }
                Err(error) if error.is_temporary() => listing.miss(error),
                Err(error) => return Err(error),
            }
        }
        match listing.unseen.first() {
            Some(error) if listing.unseen.len() == self.nodes.len() => return Err(error.clone()),
            _ => listing.keys.sort_unstable(),
        }
        Ok(listing)
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        if let Some(key) = key {
            return self.node_of(key).observe(Some(key));
        }
        let observers = self.ask_all(|node| self.check_readable(node).and_then(|()| node.observe(None)))?;
        let all = Observers::new(observers.into_iter().collect::<Result<_, _>>()?, 0);
        Ok(Box::new(all.map_err(|error| os_error("cannot start a thread", &error))?))
    }

    fn await_change(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        self.node_of(key).await_change(key, watch, timeout)
    }

    fn sign_of_life(&self, level: LevelId) -> Result<Option<OwnedFd>, StoreError> {
        self.nodes.first().map_or(Ok(None), |node| node.sign_of_life(level))
    }
}
