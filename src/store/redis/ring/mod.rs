//! A store that spreads its keys over several independent servers.
//!
//! Consistent hashing assigns each key to one node. A node that fails affects only its own keys. All clients must use
//! the same node list, or two of them would look for a key on different nodes. Each node therefore stores its node
//! list, and grants keys only to clients that have the same list.

mod hash_ring;
mod membership;
mod node;
mod reconfigure;

pub use self::membership::{KeyHistory, Membership, Node, NodeList, Outcome, Step, StepReply};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use self::hash_ring::HashRing;
use self::reconfigure::{Claim, Connect, Reconfiguration, os_error};
use super::doctor::nodes;
use super::read::of_nodes_that_answer;
use super::watch::JointObserver;
use super::{RedisStore, ServerList};
use crate::codes::log_info;
use crate::model::{
    AcquireRequest, CommandExit, Decision, Key, LevelId, OwnerInfo, Pause, Record, Released, Timestamp,
};
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Diagnosis;
use crate::store::redis::fan_out::fan_out;
use crate::store::{
    Address, Admin, Capabilities, Connections, Cx, Edit, Edited, ErrorKind, Inspected, Observer, Page, Query, Recovery,
    Renewal, Scope, SetupOutcome, Store, StoreError, StoreInfo, StoreUrl, WaitFor,
};

/// What an unreachable node means for locks.
const NODE_DOWN: &str = "dlock cannot acquire keys of this node, and stops the commands of their holders before the \
                         leases end; keys of other nodes still work";

/// A store that spreads its keys over several nodes.
pub struct Ring {
    info: StoreInfo,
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
    /// Returns the ring of these servers. `timeout` limits operations that have no timeout of their own.
    pub(in crate::store) fn open(servers: &ServerList, timeout: Duration) -> Self {
        let list = servers.node_list();
        let node = |address: &Address| (address.name(), Arc::new(RedisStore::node(address, Some(&list), timeout)) as _);
        let nodes = servers.addresses().iter().map(node).collect();
        let known = servers.clone();
        let connect = move |name: &str, timeout| match known.address_of(name) {
            Some(address) => Ok(Arc::new(RedisStore::node(&address, None, timeout)) as _),
            None => Err(StoreError::new(
                ErrorKind::Unfit,
                format_args!("'{name}' is not the address (HOST:PORT) of a ring node"),
            )),
        };
        Self::new(servers.identity(), servers.to_string(), nodes, Box::new(connect), timeout)
    }

    /// Creates a ring of the nodes with these names, which must have been opened for the list that they form.
    #[must_use]
    pub fn new(
        identity: String,
        name: String,
        nodes: Vec<(String, Arc<dyn Node>)>,
        connect: Box<Connect>,
        timeout: Duration,
    ) -> Self {
        let (names, nodes): (Vec<_>, Vec<_>) = nodes.into_iter().unzip();
        let list = NodeList::new(names.iter().map(String::as_str));
        let (hashing, clock_node) = (HashRing::new(&names), AtomicUsize::new(0));
        let info = StoreInfo { identity, name, capabilities: Capabilities::OF_SERVER };
        Self { info, nodes, list, hashing, connect, timeout, clock_node }
    }

    fn node_of(&self, key: &Key) -> &dyn Node {
        &*self.nodes[self.hashing.node_of(key.as_str())]
    }

    /// Gives the list of pauses to the nodes that have none, because they are new or have lost their data.
    ///
    /// Errors are ignored: a lock must not depend on other nodes than its own.
    fn spread_pauses(&self) {
        let Ok(lists) = self.ask_all(|node| inspect(node, Cx::default(), &Key::pauses())) else { return };
        let listed = lists.iter().flatten().flatten().flat_map(Record::pauses);
        let pauses: Vec<Pause> = listed.filter_map(|pause| pause.as_pause(self.now())).collect();
        for (node, _) in self.nodes.iter().zip(&lists).filter(|(_, list)| matches!(list, Ok(None))) {
            let _ = pauses
                .iter()
                .try_for_each(|pause| node.edit(Cx::default(), &Key::pauses(), &Edit::pause(pause.clone())).map(drop));
        }
    }

    /// Takes the id of the ring from a node that has left it, and may join another one. A node that is down keeps it.
    fn take_id_from(&self, name: &str) {
        let key = Key::store_id(&self.info.identity);
        let taken = (self.connect)(name, self.timeout).and_then(|node| {
            let record = inspect(&*node, Cx::default(), &key)?;
            let ids: Vec<_> = record.iter().flat_map(Record::pauses).map(|pause| pause.lease).collect();
            if !ids.is_empty() {
                node.edit(Cx::default(), &key, &Edit::resume(ids, OwnerInfo::default()))?;
            }
            Ok(())
        });
        if let Err(error) = taken {
            log_info!(NotNotified, "cannot remove the id of the ring from a node that has left it: {error}");
        }
    }

    /// Runs a request that may be the first one on a new ring.
    ///
    /// Installs the node list if all nodes are new, or have lost their data and belong to no other list.
    fn change<T>(
        &self,
        cx: Cx,
        node: &dyn Node,
        request: impl Fn(Cx) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let began = BootInstant::now();
        match request(cx) {
            Err(error) if error.kind == ErrorKind::Unprepared || self.is_abandoned(node, &error) => {
                let left = cx.or_timeout(self.timeout).rest_since(began).time_left();
                let first = Reconfiguration::new(&self.list, Claim::First, &self.connect, left)?;
                first.install(&|| false).map_err(StoreError::before_anything)?;
                self.spread_pauses();
                request(cx.rest_since(began))
            }
            answer => answer,
        }
    }

    /// Returns whether a node was closed for this list by a process that died before it opened the node.
    ///
    /// This happens if the first run on a new ring is killed.
    fn is_abandoned(&self, node: &dyn Node, error: &StoreError) -> bool {
        error.kind == ErrorKind::Unreachable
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
            Err(error) if error.kind == ErrorKind::Unprepared => {
                for result in self.ask_all(|node| self.check_readable(node))? {
                    result.or_else(|error| if error.is_temporary() { Ok(()) } else { Err(error) })?;
                }
                Ok(default())
            }
            answer => answer,
        }
    }

    /// Reads the record of a key from a node.
    fn inspect_at(&self, cx: Cx, node: &dyn Node, key: &Key) -> Inspected {
        self.or_if_blank(inspect(node, cx, key), || None)
    }

    /// Reads the record of a key from its node. Any node has the list of pauses.
    fn inspect(&self, cx: Cx, key: &Key) -> Inspected {
        match self.inspect_at(cx, self.node_of(key), key) {
            Err(error) if *key == Key::pauses() && error.is_temporary() => {
                self.ask_all(|node| inspect(node, cx, key))?.into_iter().find(Result::is_ok).unwrap_or(Err(error))
            }
            inspected => inspected,
        }
    }

    /// Reads the copies of a record from all nodes that answer. Fails if none does.
    fn inspect_copies(&self, cx: Cx, key: &Key) -> Result<Vec<Inspected>, StoreError> {
        let copies = if *key == Key::pauses() {
            self.ask_all(|node| self.inspect_at(cx, node, key))?
        } else {
            // `dlock setup` needs the copies of the id while the nodes still have another list.
            let names: Vec<&str> = self.list.names().collect();
            let copies = fan_out(&names, |name| inspect(&*(self.connect)(name, self.timeout)?, cx, key));
            copies.map_err(|error| os_error("cannot start a thread", &error))?
        };
        of_nodes_that_answer(copies)
    }

    /// Reads the records of keys from all their nodes at once.
    fn inspect_all(&self, cx: Cx, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        let mut by_node: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (index, key) in keys.iter().enumerate() {
            by_node.entry(self.hashing.node_of(key.as_str())).or_default().push(index);
        }
        let by_node: Vec<_> = by_node.into_iter().collect();
        let inspect = |(node, places): &(usize, Vec<usize>)| {
            let keys: Vec<Key> = places.iter().map(|index| keys[*index].clone()).collect();
            let inspected = self.nodes[*node].read(cx, Query::Records(&keys));
            let inspected = self.or_if_blank(inspected, || keys.iter().map(|_| Ok(None)).collect());
            inspected.unwrap_or_else(|error| keys.iter().map(|_| Err(error.clone())).collect())
        };
        let results = fan_out(&by_node, inspect).map_err(|error| os_error("cannot start a thread", &error))?;
        let places = by_node.iter().flat_map(|(_, places)| places);
        let mut inspected: Vec<(&usize, Inspected)> = places.zip(results.into_iter().flatten()).collect();
        inspected.sort_by_key(|(index, _)| **index);
        Ok(inspected.into_iter().map(|(_, inspected)| inspected).collect())
    }

    /// Checks that a node may be asked for its keys.
    ///
    /// This is so if it belongs to this list, belonged to it until recently, or has never belonged to any.
    fn check_readable(&self, node: &dyn Node) -> Result<(), StoreError> {
        let membership = node.step(Step::Look)?.membership;
        if membership.is_blank() || membership.remembers(&self.list.stamp()) {
            Ok(())
        } else {
            Err(membership.error(node))
        }
    }
}

fn inspect(node: &dyn Store, cx: Cx, key: &Key) -> Inspected {
    node.read_one(cx, Query::Record(key))
}

impl Connections for Ring {
    fn now(&self) -> Timestamp {
        // A node that has not answered yet returns the default, which is the lowest value.
        self.nodes.iter().map(|node| node.connections().now()).max().unwrap_or_default()
    }

    fn use_credentials(&self, url: &StoreUrl) {
        self.nodes.iter().for_each(|node| node.connections().use_credentials(url));
    }

    fn reconnect(&self) {
        self.nodes.iter().for_each(|node| node.connections().reconnect());
    }

    fn recovery(&self, cx: Cx, key: Option<&Key>) -> Result<Recovery, StoreError> {
        if let Some(key) = key {
            return self.node_of(key).connections().recovery(cx, Some(key));
        }
        let answers = self.ask_all(|node| node.connections().recovery(cx, None))?;
        answers.into_iter().try_fold(Recovery::default(), |all, one| Ok(all.and(one?)))
    }

    fn shard_of(&self, key: &Key) -> Option<String> {
        Some(self.node_of(key).info().name.clone())
    }
}

impl Store for Ring {
    fn info(&self) -> &StoreInfo {
        &self.info
    }

    fn acquire(&self, cx: Cx, key: &Key, request: &AcquireRequest) -> Result<Decision, StoreError> {
        let node = self.node_of(key);
        self.change(cx, node, |cx| node.acquire(cx, key, request))
    }

    fn renew(&self, cx: Cx, key: &Key, level: LevelId, ttl: Duration) -> Result<Renewal, StoreError> {
        self.node_of(key).renew(cx, key, level, ttl)
    }

    fn release(&self, cx: Cx, key: &Key, level: LevelId, exit: Option<&CommandExit>) -> Result<Released, StoreError> {
        self.node_of(key).release(cx, key, level, exit)
    }

    fn edit(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<Edited, StoreError> {
        let send = |node: &dyn Node| node.edit(cx, key, edit);
        let send_first = |node: &dyn Node| self.change(cx, node, |cx| node.edit(cx, key, edit));
        // Each node has the list of pauses, so that no key depends on another node. A failure does not keep the others from it.
        let results = match edit {
            Edit::Revoke { .. } if key.is_on_each_node() => self.ask_all(send)?,
            Edit::Pause { .. } if key.is_on_each_node() => self.nodes.iter().map(|node| send_first(&**node)).collect(),
            Edit::RemoveWaiter { .. } | Edit::Pause { .. } | Edit::SetSchedule(_) => {
                return send_first(self.node_of(key));
            }
            _ => return send(self.node_of(key)),
        };
        results.into_iter().fold(Ok(Edited::default()), Result::and)
    }

    fn read(&self, cx: Cx, query: Query) -> Result<Vec<Inspected>, StoreError> {
        let record = match query {
            Query::Records(keys) => return self.inspect_all(cx, keys),
            Query::Copies { key, beside: None } => return self.inspect_copies(cx, key),
            Query::Copies { key, beside: Some(beside) } => self.inspect_at(cx, self.node_of(beside), key)?,
            Query::Record(key) | Query::Head(key) => self.inspect(cx, key)?,
        };
        Ok(vec![Ok(record)])
    }

    fn list(&self, cx: Cx, scope: Scope, _: Option<&str>) -> Result<Page, StoreError> {
        let listed = self.ask_all(|node| self.check_readable(node).and_then(|()| node.list(cx, scope, None)))?;
        let mut page = Page::only(scope);
        for (index, listed) in listed.into_iter().enumerate() {
            match listed {
                Ok(mut part) => {
                    // A node may still have old records of keys that moved away. Their current state is on another
                    // node.
                    part.keys.retain(|key| self.hashing.node_of(key.as_str()) == index);
                    page.merge(part);
                }
                Err(error) if error.is_temporary() => page.miss(error),
                Err(error) => return Err(error),
            }
        }
        match page.unseen.first() {
            Some(error) if page.unseen.len() == self.nodes.len() => return Err(error.clone()),
            _ => page.keys.sort_unstable(),
        }
        Ok(page)
    }

    fn delete_if(&self, cx: Cx, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.node_of(key).delete_if(cx, key, is_unused)
    }

    fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        self.node_of(key).wait(key, watch, timeout)
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        if let Some(key) = key {
            return self.node_of(key).observe(Some(key));
        }
        let observers = self.ask_all(|node| self.check_readable(node).and_then(|()| node.observe(None)))?;
        let all = JointObserver::new(observers.into_iter().collect::<Result<_, _>>()?, 0);
        Ok(Box::new(all.map_err(|error| os_error("cannot start a thread", &error))?))
    }

    fn clock(&self, cx: Cx) -> Result<Timestamp, StoreError> {
        let mut failed = None;
        for _ in 0..self.nodes.len() {
            let first = self.clock_node.load(Ordering::Relaxed);
            match self.nodes[first % self.nodes.len()].clock(cx) {
                Ok(now) => return Ok(now),
                Err(error) => failed = Some(error),
            }
            // The next calls begin with the next node, even if this one recovers.
            self.clock_node.store(first + 1, Ordering::Relaxed);
        }
        Err(failed.unwrap_or_else(|| StoreError::new(ErrorKind::Unfit, "the ring has no nodes")))
    }

    fn admin(&self) -> &dyn Admin {
        self
    }

    fn connections(&self) -> &dyn Connections {
        self
    }
}

impl Admin for Ring {
    fn diagnose(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        let stores: Vec<&dyn Store> = self.nodes.iter().map(|node| &**node as &dyn Store).collect();
        let mut found = nodes::examine(&stores, silence, NODE_DOWN)?;
        for (node, reply) in self.nodes.iter().zip(self.ask_all(|node| node.step(Step::Look))?) {
            // The findings have the nodes that do not answer already.
            let Ok(StepReply { membership, .. }) = reply else { continue };
            if membership.open() != Some(&self.list.stamp()) {
                found.findings.push(membership.finding(&node.info().name));
            }
        }
        Ok(found)
    }

    fn set_up(&self, keep_waiting: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError> {
        let before = self.ask_all(|node| node.step(Step::Look))?;
        let reconfiguration = Reconfiguration::new(&self.list, Claim::Replace, &self.connect, self.timeout)?;
        let outcome = reconfiguration.install(keep_waiting)?;
        if outcome == SetupOutcome::Ready {
            let old: Vec<NodeList> = before.iter().flatten().flat_map(|reply| reply.membership.lists()).collect();
            let removed = old.iter().flat_map(NodeList::names).filter(|name| !self.list.has(name));
            removed.collect::<BTreeSet<_>>().into_iter().for_each(|name| self.take_id_from(name));
            self.spread_pauses();
        }
        Ok(outcome)
    }

    fn check_deletion(&self, _: Option<Duration>) -> Result<Duration, StoreError> {
        Ok(Duration::ZERO)
    }
}
