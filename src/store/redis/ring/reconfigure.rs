//! Installs a new node list, and never lets two lists grant the same key at once.
//!
//! A node is either closed or open for one list. An open node grants keys only to clients that send the stamp of that
//! list. The steps of an installation are:
//!
//! 1. Close all nodes of the new list, and all nodes of every other list that any of these knows. A node knows the
//!    list that it was open for, lists whose installation was interrupted, and older lists. It remembers them while it
//!    is closed.
//! 2. Wait until no node holds a key that the new list assigns to another node. Closed nodes grant no keys, so this
//!    remains true. Then copy the history of such keys to their new nodes.
//! 3. Remove the nodes that are not in the new list from all lists, then open the others for the new list. Both forget
//!    older lists.
//!
//! A node accepts each step only from the client that closed it. When a client opens a list, it has therefore closed
//! all nodes of all lists that share a node with the new one, and no other client has opened any of them since.
//! Another client would have to close the same nodes first. It would learn of this list from any of them and close the
//! rest. This also holds if a client dies, if it is suspended for any time, and if its requests arrive late.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use super::hash_ring::HashRing;
use super::membership::{KeyHistory, Membership, Node, NodeList, Outcome, Step, StepReply};
use crate::codes::log_warn;
use crate::model::{Key, LeaseId, Timestamp};
use crate::store::{Cx, ErrorKind, Query, Scope, SetupOutcome, StoreError};

/// How often the client that installs a list sends [`Step::Keep`] while it waits.
const KEEP_INTERVAL: Duration = Duration::from_millis(100);

/// Other clients consider the client that closed a node dead after this silence.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of keys whose history is copied in one batch.
const BATCH_SIZE: usize = 100;

/// Opens the node with a given name, `HOST:PORT`, which need not be in the list.
///
/// The duration limits operations that have no timeout of their own. The returned node answers requests whatever list
/// it belongs to.
pub(super) type Connect = dyn Fn(&str, Duration) -> Result<Arc<dyn Node>, StoreError> + Send + Sync;

/// Which existing lists may be replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// None: the nodes must be new or must have lost their data.
    First,
    /// Any list, as long as no held key would move.
    Replace,
}

/// The installation of a node list.
pub(super) struct Reconfiguration<'a> {
    list: &'a NodeList,
    claim: Claim,
    connect: &'a Connect,
    /// The time limit of a request.
    timeout: Duration,
    /// The unique name of this client.
    client: String,
    nodes: BTreeMap<String, Arc<dyn Node>>,
    /// The nodes that this client has closed, with their membership before that.
    closed: BTreeMap<String, Membership>,
}

impl<'a> Reconfiguration<'a> {
    /// Prepares an installation.
    pub(super) fn new(
        list: &'a NodeList,
        claim: Claim,
        connect: &'a Connect,
        timeout: Duration,
    ) -> Result<Self, StoreError> {
        let mut name = [0; 16];
        getrandom::fill(&mut name).map_err(|error| os_error("cannot get random bytes", &io::Error::other(error)))?;
        let client = LeaseId::new(name).secret();
        Ok(Self { list, claim, connect, timeout, client, nodes: BTreeMap::new(), closed: BTreeMap::new() })
    }

    /// Installs the list. Waits for the release of keys that would move, as long as `keep_waiting` returns true.
    /// If such keys are still held then, nothing is changed.
    ///
    /// # Errors
    /// [`StoreError`]: the previous state was restored on all nodes that could be reached. After an error while the
    /// nodes are opened, some of them may stay closed instead.
    pub(super) fn install(mut self, keep_waiting: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError> {
        if self.is_installed()? {
            return Ok(SetupOutcome::Ready);
        }
        let held = self.close_all().and_then(|()| self.wait_until_movable(keep_waiting));
        let held = held.inspect_err(|_| self.undo())?;
        if !held.is_empty() {
            self.undo();
            return Ok(SetupOutcome::Held(held));
        }
        let moved = self.copy_histories().inspect_err(|_| self.undo())?;
        // The installation cannot be undone from here on.
        self.open_all()?;
        moved.iter().try_for_each(|(name, keys)| self.nodes[*name].retire(keys))?;
        Ok(SetupOutcome::Ready)
    }

    fn node(&mut self, name: &str) -> Result<Arc<dyn Node>, StoreError> {
        if let Some(node) = self.nodes.get(name) {
            return Ok(Arc::clone(node));
        }
        let node = (self.connect)(name, self.timeout)?;
        self.nodes.insert(name.to_owned(), Arc::clone(&node));
        Ok(node)
    }

    /// Returns whether the list is installed already.
    ///
    /// Fails before anything is closed if one of the nodes that must be closed does not answer.
    fn is_installed(&mut self) -> Result<bool, StoreError> {
        let stamp = self.list.stamp();
        let mut open = true;
        self.with_each(|this, name| {
            let node = this.node(name)?;
            let reply = node.step(Step::Look).map_err(|error| this.add_remedy(error, name))?;
            this.may_close(&*node, &reply.membership, reply.now)?;
            open &= reply.membership.open() == Some(&stamp);
            Ok(reply.membership)
        })?;
        Ok(open)
    }

    /// Adds a remedy to the error of an unreachable node that is not in the new list.
    fn add_remedy(&self, error: StoreError, name: &str) -> StoreError {
        if self.list.has(name) || error.kind != ErrorKind::Unreachable {
            return error;
        }
        let message = format!(
            "{error}; clients may hold keys there: if the node is lost for good, start an empty server in its place"
        );
        StoreError { message, ..error }
    }

    /// Closes all nodes of the list and of all lists that these know.
    ///
    /// Clients close nodes in the order of their names, so of two concurrent clients one gets ahead of the other.
    fn close_all(&mut self) -> Result<(), StoreError> {
        self.with_each(|this, name| {
            let node = this.node(name)?;
            let closed = node.step(Step::Close { by: &this.client, list: this.list, timeout: CLIENT_TIMEOUT });
            // The node may be closed even if its answer is lost, and must then be restored.
            this.closed.insert(name.to_owned(), Membership::default());
            let reply = closed?;
            if reply.outcome != Outcome::Done {
                return Err(busy_error(&*node));
            }
            this.may_close(&*node, &reply.membership, reply.now)?;
            this.closed.insert(name.to_owned(), reply.membership.clone());
            Ok(reply.membership)
        })
    }

    /// Calls `work` with each node of the list, and with each node of the lists that `work` returns.
    fn with_each(
        &mut self,
        mut work: impl FnMut(&mut Self, &str) -> Result<Membership, StoreError>,
    ) -> Result<(), StoreError> {
        let mut left: BTreeSet<String> = self.list.names().map(str::to_owned).collect();
        let mut done = BTreeSet::new();
        while let Some(name) = left.pop_first() {
            let membership = work(self, &name)?;
            done.insert(name);
            let known = membership.lists();
            let names = known.iter().flat_map(NodeList::names).filter(|name| !done.contains(*name));
            left.extend(names.map(str::to_owned));
        }
        Ok(())
    }

    /// Checks that no other client is closing the node, and that its lists may be replaced.
    fn may_close(&self, node: &dyn Node, membership: &Membership, now: Timestamp) -> Result<(), StoreError> {
        let ours = membership.left_for().is_none() && membership.lists().iter().all(|list| list == self.list);
        let is_busy = membership.silence(now).is_some_and(|silence| silence < CLIENT_TIMEOUT);
        if is_busy && membership.by() != Some(&self.client) {
            return Err(busy_error(node));
        }
        if self.claim == Claim::Replace || ours { Ok(()) } else { Err(membership.error(node)) }
    }

    /// Waits until no key is held that the new list assigns to another node.
    ///
    /// Returns the keys that are still held when `keep_waiting` returns false.
    fn wait_until_movable(&self, keep_waiting: &dyn Fn() -> bool) -> Result<Vec<Key>, StoreError> {
        let assignment = KeyAssignment::of(self.list);
        loop {
            let mut held = BTreeSet::new();
            for name in self.closed.keys() {
                let node = &self.nodes[name];
                take_step(&**node, Step::Keep(&self.client))?;
                let mut keys = assignment.elsewhere(node.list(Cx::default(), Scope::Live, None)?.keys, name);
                // The loops add their entries again.
                keys.retain(|key| !key.has_only_entries());
                for record in node.read(Cx::default(), Query::Records(&keys))? {
                    held.extend(record?.filter(|record| !record.holders.is_empty()).map(|record| record.key));
                }
            }
            if held.is_empty() || !keep_waiting() {
                return Ok(held.into_iter().collect());
            }
            thread::sleep(KEEP_INTERVAL);
        }
    }

    /// Copies the history of keys to the nodes that the new list assigns them to. Returns these keys, in batches
    /// with the name of their old node.
    ///
    /// Without it, the next fence of a moved key could be lower than its last one if the clocks of the nodes differ,
    /// and the key would look as if it had never been held.
    fn copy_histories(&self) -> Result<Vec<(&String, Vec<Key>)>, StoreError> {
        let assignment = KeyAssignment::of(self.list);
        let mut moved = Vec::new();
        for (name, before) in &self.closed {
            if before.lists().iter().all(|list| list == self.list) {
                continue;
            }
            let node = &self.nodes[name];
            let keys = assignment.elsewhere(node.list(Cx::default(), Scope::All, None)?.keys, name);
            for batch in keys.chunks(BATCH_SIZE) {
                self.keep_all()?;
                let mut by_node: BTreeMap<&str, Vec<KeyHistory>> = BTreeMap::new();
                for past in node.past(batch)? {
                    by_node.entry(assignment.of_key(&past.key)).or_default().push(past);
                }
                for (name, past) in by_node {
                    let node = &self.nodes[name];
                    if node.adopt(&self.client, &past)? != Outcome::Done {
                        return Err(busy_error(&**node));
                    }
                }
                moved.push((name, batch.to_vec()));
            }
        }
        Ok(moved)
    }

    /// Tells all closed nodes that this client is alive.
    fn keep_all(&self) -> Result<(), StoreError> {
        self.closed.keys().try_for_each(|name| take_step(&*self.nodes[name], Step::Keep(&self.client)))
    }

    fn open_all(&self) -> Result<(), StoreError> {
        self.keep_all()?;
        let (ours, elsewhere): (Vec<_>, Vec<_>) = self.closed.keys().partition(|name| self.list.has(name));
        let leave = elsewhere.into_iter().map(|name| (name, Step::Leave(&self.client)));
        for (name, step) in leave.chain(ours.into_iter().map(|name| (name, Step::Open(&self.client)))) {
            take_step(&*self.nodes[name], step)?;
        }
        Ok(())
    }

    /// Restores the previous state of the closed nodes. A node that cannot be reached stays closed until
    /// another client opens it.
    fn undo(&self) {
        for name in self.closed.keys() {
            if let Some(Err(error)) = self.nodes.get(name).map(|node| node.step(Step::Undo(&self.client))) {
                log_warn!(NodeClosed, "{error}; the node may grant no keys until 'dlock setup' is run again");
            }
        }
    }
}

/// The assignment of keys to the nodes of a list.
struct KeyAssignment {
    names: Vec<String>,
    hashing: HashRing,
}

impl KeyAssignment {
    fn of(list: &NodeList) -> Self {
        let names: Vec<String> = list.names().map(str::to_owned).collect();
        Self { hashing: HashRing::new(&names), names }
    }

    fn of_key(&self, key: &Key) -> &str {
        &self.names[self.hashing.node_of(key.as_str())]
    }

    /// Returns the keys that are not assigned to the node with this name. Each node has the list of pauses, and the id.
    fn elsewhere(&self, mut keys: Vec<Key>, name: &str) -> Vec<Key> {
        keys.retain(|key| self.of_key(key) != name && *key != Key::pauses());
        keys
    }
}

/// Returns whether a node was closed by a client that is considered dead, and knows no list but `list`.
pub(super) fn is_abandoned(reply: &StepReply, list: &NodeList) -> bool {
    let is_dead = reply.membership.silence(reply.now).is_some_and(|silence| silence >= CLIENT_TIMEOUT);
    is_dead && reply.membership.lists().iter().all(|other| other == list)
}

/// Takes a step that only the client that closed the node may take.
fn take_step(node: &dyn Node, step: Step) -> Result<(), StoreError> {
    if node.step(step)?.outcome == Outcome::Done { Ok(()) } else { Err(busy_error(node)) }
}

fn busy_error(node: &dyn Node) -> StoreError {
    StoreError::new(
        ErrorKind::Unreachable,
        format_args!("{}: another 'dlock setup' is running, or was interrupted just now", node.info().name),
    )
}

pub(super) fn os_error(what: &str, error: &io::Error) -> StoreError {
    StoreError::new(ErrorKind::Os, format_args!("{what}: {}", crate::os::sys::words(error))).before_anything()
}
