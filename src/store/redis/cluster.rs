//! Finds the node of a cluster that has a slot.
//!
//! Any node redirects a client to the right one, and the client remembers that. Source: "Redis cluster specification".

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::address::Endpoint;
use super::error::{RequestError, ServerError, is_down};
use super::names::SLOTS;
use super::pool::RequestOptions;
use super::{lock, reply};
use crate::os::clock::BootInstant;
use crate::store::net::socket::share_of_time;

/// The maximum number of redirections of a request. More of them mean that the nodes do not agree yet.
const MAX_REDIRECTS: usize = 8;

/// The pause before a request for a slot that is moving is repeated.
const MIGRATION_PAUSE: Duration = Duration::from_millis(20);

/// The minimum time left for which another try is worthwhile.
pub(super) const MIN_TRY: Duration = Duration::from_millis(50);

/// The known topology of a cluster.
pub(super) struct ClusterMap {
    seeds: Vec<Endpoint>,
    known: Mutex<KnownNodes>,
}

#[derive(Default)]
struct KnownNodes {
    owners: HashMap<u16, Endpoint>,
    /// The first slot of each range, and the lowest slot of its master. A failover changes neither.
    homes: BTreeMap<u16, u16>,
    /// All known masters and replicas. The seeds may be gone when they are needed again.
    nodes: Vec<Endpoint>,
    /// The offset of the first node to ask if the owner of a slot is unknown. It changes with each request.
    next: usize,
    /// The node of each request that is on its way.
    asked: Vec<Endpoint>,
}

/// A command for a key in a slot.
///
/// While a slot moves to another node, a command must not use several names. Then `record_only` is sent instead, if
/// there is one.
pub(super) struct RoutedCommand {
    pub(super) slot: u16,
    pub(super) command: Cmd,
    pub(super) record_only: Option<Cmd>,
}

impl RoutedCommand {
    pub(super) const fn new(slot: u16, command: Cmd) -> Self {
        Self { slot, command, record_only: None }
    }
}

/// A range of slots with their master, and those of its replicas that are not known to be down.
pub(super) struct Range {
    pub(super) from: u16,
    pub(super) to: u16,
    pub(super) owner: Endpoint,
    pub(super) replicas: Vec<Endpoint>,
}

/// A reply that redirects the client, or asks it to try again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Redirection {
    /// This node has the slot.
    Moved(Endpoint),
    /// The slot is moving to this node, and the key may be there already.
    Ask(Endpoint),
    /// The slot is moving, and the names in the command are spread over both nodes.
    TryAgain,
    /// The node does not know who has the slot, or has lost contact with the cluster.
    Down,
}

impl Redirection {
    /// Returns the redirection in a reply of `node`, if there is one.
    pub(super) fn read(reply: &Value, node: &Endpoint) -> Option<Self> {
        let Value::ServerError(error) = reply else { return None };
        let to = || {
            let (host, port) = error.details()?.split_once(' ')?.1.rsplit_once(':')?;
            let host = host.trim_start_matches('[').trim_end_matches(']');
            Some(endpoint(node, host, port.parse().ok()?))
        };
        match error.code() {
            "MOVED" => to().map(Self::Moved),
            "ASK" => to().map(Self::Ask),
            "TRYAGAIN" => Some(Self::TryAgain),
            "CLUSTERDOWN" => Some(Self::Down),
            _ if error.details().is_some_and(is_down) => Some(Self::Down),
            _ => None,
        }
    }
}

impl ClusterMap {
    pub(super) fn new(seeds: &[Endpoint]) -> Self {
        // Spread the first requests of many processes over the nodes.
        let next = std::process::id() as usize;
        Self { seeds: seeds.to_vec(), known: Mutex::new(KnownNodes { next, ..KnownNodes::default() }) }
    }

    pub(super) fn learn(&self, slot: u16, owner: &Endpoint) {
        lock(&self.known).owners.insert(slot, owner.clone());
    }

    /// Forgets which slots a node has, after it failed. Another node may have taken over.
    pub(super) fn forget(&self, node: &Endpoint) {
        lock(&self.known).owners.retain(|_, owner| owner != node);
    }

    /// Does the same for all nodes.
    pub(super) fn forget_all(&self) {
        lock(&self.known).owners.clear();
    }

    /// Returns whether a node has reported the slots of the cluster.
    ///
    /// This also proves that it belongs to a cluster. A single server would execute any command.
    pub(super) fn is_known(&self) -> bool {
        !lock(&self.known).nodes.is_empty()
    }

    /// Returns the nodes that can redirect a request, starting with a different one each time.
    ///
    /// A node that has yet to answer comes last. It may be a frozen master, which would execute the request when it continues.
    fn candidates(&self) -> Vec<Endpoint> {
        let mut known = lock(&self.known);
        let mut candidates = self.seeds.clone();
        candidates.extend(known.nodes.iter().cloned());
        let mut seen = HashSet::new();
        candidates.retain(|candidate| seen.insert(candidate.clone()));
        let first = known.next % candidates.len().max(1);
        known.next = known.next.wrapping_add(1);
        candidates.rotate_left(first);
        candidates.sort_by_key(|candidate| known.asked.contains(candidate));
        candidates
    }

    /// Runs a `request` to `node`, and notes meanwhile that it is on its way.
    fn while_asking<T>(&self, node: &Endpoint, request: impl FnOnce() -> T) -> T {
        lock(&self.known).asked.push(node.clone());
        let result = request();
        let mut known = lock(&self.known);
        if let Some(at) = known.asked.iter().position(|asked| asked == node) {
            known.asked.swap_remove(at);
        }
        result
    }

    /// Returns the node that has a slot, or any node if that is unknown.
    pub(super) fn server_of(&self, slot: u16) -> Result<Endpoint, RequestError> {
        let owner = self.owner(slot);
        owner.or_else(|| self.candidates().into_iter().next()).ok_or_else(no_nodes)
    }

    /// Returns the lowest slot of the master that has a slot, as far as is known.
    pub(super) fn home_of(&self, slot: u16) -> u16 {
        lock(&self.known).homes.range(..=slot).next_back().map_or(slot, |(_, home)| *home)
    }

    /// Returns the lowest slot of each master.
    pub(super) fn homes(&self) -> Vec<u16> {
        lock(&self.known).homes.iter().filter(|(first, home)| first == home).map(|(_, home)| *home).collect()
    }

    /// Groups the positions of `slots` by the node that has the slot, as far as is known.
    pub(super) fn by_owner(&self, slots: impl Iterator<Item = u16>) -> BTreeMap<Option<Endpoint>, Vec<usize>> {
        let known = lock(&self.known);
        let mut positions: BTreeMap<Option<Endpoint>, Vec<usize>> = BTreeMap::new();
        for (position, slot) in slots.enumerate() {
            positions.entry(known.owners.get(&slot).cloned()).or_default().push(position);
        }
        positions
    }

    /// Asks one node after the other until one answers.
    pub(super) fn ask_any<T>(
        &self,
        until: BootInstant,
        ask: impl Fn(&Endpoint, BootInstant) -> Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        let mut failed = None;
        let mut candidates = self.candidates().into_iter();
        while let Some(candidate) = candidates.next() {
            match ask(&candidate, time_for_node(until, candidates.len())) {
                Ok(answer) => return Ok(answer),
                Err(failure) => failed = Some(failure),
            }
        }
        Err(failed.unwrap_or_else(no_nodes))
    }

    /// Sends a request to the node that has its slot, and follows redirections.
    pub(super) fn ask(
        &self,
        request: &RoutedCommand,
        options: RequestOptions,
        ask: impl Fn(&Endpoint, &Cmd, RequestOptions) -> Result<Value, RequestError>,
    ) -> Result<(Value, Endpoint), RequestError> {
        let mut command = &request.command;
        let mut candidates = self.candidates().into_iter();
        let mut next = self.owner(request.slot).map(|owner| (owner, false));
        let mut failed: Option<(Endpoint, RequestError)> = None;
        let mut owner_failed = false;
        let mut hops = 0;
        while let Some((node, asking, is_named)) = match next.take() {
            Some((node, asking)) => Some((node, asking, true)),
            None => candidates.next().map(|candidate| (candidate, false, false)),
        } {
            if failed.as_ref().is_some_and(|(failing, _)| *failing == node) {
                if is_named {
                    // The other nodes still redirect to the node that failed.
                    self.forget(&node);
                    break;
                }
                continue;
            }
            let until = if is_named { options.until } else { time_for_node(options.until, candidates.len()) };
            let reply =
                match self.while_asking(&node, || ask(&node, command, RequestOptions { until, asking, ..options })) {
                    Ok(reply) => reply,
                    Err(failure) => {
                        self.forget(&node);
                        let may_go_on = options.may_repeat || failure.is_unsent();
                        let is_done = matches!(failure.cause(), RequestError::Server(ServerError::Unconfirmed(..)));
                        if !may_go_on || is_done {
                            return Err(failure);
                        }
                        // Report the error of the node that has the slot, not that of a node that could have redirected the
                        // request.
                        if is_named || !owner_failed {
                            failed = Some((node, failure));
                        }
                        owner_failed |= is_named;
                        if options.until.left() < MIN_TRY {
                            break;
                        }
                        continue;
                    }
                };
            next = match Redirection::read(&reply, &node) {
                None => {
                    if !asking {
                        self.learn(request.slot, &node);
                    }
                    return Ok((reply, node));
                }
                Some(Redirection::Down) => {
                    self.forget(&node);
                    failed = Some((node.clone(), server_error(reply).at_server(&node)));
                    None
                }
                Some(Redirection::Moved(to)) => {
                    self.learn(request.slot, &to);
                    hops += 1;
                    Some((to, false))
                }
                Some(Redirection::Ask(to)) => {
                    self.learn(request.slot, &node);
                    hops += 1;
                    Some((to, true))
                }
                Some(Redirection::TryAgain) => {
                    if options.until.left() < MIN_TRY {
                        return Err(server_error(reply).at_server(&node));
                    }
                    match &request.record_only {
                        Some(record_only) => command = record_only,
                        None => thread::sleep(MIGRATION_PAUSE),
                    }
                    hops = 0;
                    Some((self.owner(request.slot).unwrap_or_else(|| node.clone()), false))
                }
            };
            if hops > MAX_REDIRECTS {
                return Err(disagreement().at_server(&node));
            }
        }
        Err(failed.map_or_else(no_nodes, |(_, failure)| failure))
    }

    /// Returns the master with the lowest known slot.
    pub(super) fn first_master(&self) -> Option<Endpoint> {
        let known = lock(&self.known);
        known.owners.iter().min_by_key(|(slot, _)| **slot).map(|(_, owner)| owner.clone())
    }

    fn owner(&self, slot: u16) -> Option<Endpoint> {
        lock(&self.known).owners.get(&slot).cloned()
    }

    /// Parses and stores the reply of `node` to `CLUSTER SLOTS`.
    pub(super) fn read_slots(&self, reply: &Value, node: &Endpoint) -> Result<Vec<Range>, RequestError> {
        let ranges = match reply {
            Value::Array(ranges) => ranges,
            Value::ServerError(error) => return Err(RequestError::from(error.clone())),
            _ => return Err(RequestError::Protocol),
        };
        let mut found = Vec::new();
        for range in ranges {
            let Value::Array(parts) = range else { return Err(RequestError::Protocol) };
            let [from, to, nodes @ ..] = &parts[..] else { return Err(RequestError::Protocol) };
            let bound =
                |value| reply::number(value).and_then(|slot| u16::try_from(slot).ok()).filter(|slot| *slot < SLOTS);
            let (Some(from), Some(to)) = (bound(from), bound(to)) else { return Err(RequestError::Protocol) };
            let nodes: Option<Vec<Endpoint>> = nodes.iter().map(|named| node_address(node, named)).collect();
            let mut nodes = nodes.ok_or(RequestError::Protocol)?.into_iter();
            let owner = nodes.next().ok_or(RequestError::Protocol)?;
            found.push(Range { from, to, owner, replicas: nodes.collect() });
        }
        let mut known = lock(&self.known);
        known.homes.clear();
        for Range { from, to, owner, replicas } in &found {
            let home = found.iter().filter(|other| other.owner == *owner).map(|other| other.from).min();
            known.homes.insert(*from, home.unwrap_or(*from));
            known.owners.extend((*from..=*to).map(|slot| (slot, owner.clone())));
            for node in std::iter::once(owner).chain(replicas) {
                if !known.nodes.contains(node) {
                    known.nodes.push(node.clone());
                }
            }
        }
        drop(known);
        Ok(found)
    }
}

/// Parses a host and a port in the reply of `node` to `CLUSTER SLOTS`.
fn node_address(node: &Endpoint, named: &Value) -> Option<Endpoint> {
    let Value::Array(parts) = named else { return None };
    let host = parts.first().and_then(reply::text).unwrap_or_default();
    Some(endpoint(node, host, u16::try_from(reply::number(parts.get(1)?)?).ok()?))
}

/// Returns the address that `node` names in a reply.
///
/// A node that does not know its own host name leaves it out. Then the host is the one at which the node was reached.
fn endpoint(node: &Endpoint, host: &str, port: u16) -> Endpoint {
    match node {
        Endpoint::Tcp { host: own, .. } if ["", "?"].contains(&host) => Endpoint::Tcp { host: own.clone(), port },
        _ => Endpoint::Tcp { host: host.to_lowercase(), port },
    }
}

/// Returns the command that reads all slots.
pub(super) fn slots() -> Cmd {
    cmd("CLUSTER").arg("SLOTS").take()
}

/// Returns the end of the time for a node that so many `others` follow. Any node can answer, so it leaves time for only one.
fn time_for_node(until: BootInstant, others: usize) -> BootInstant {
    share_of_time(until, 1 + others.min(1))
}

pub(super) fn no_nodes() -> RequestError {
    RequestError::Server(ServerError::NoServer("it has no nodes".into()))
}

/// Returns the error for a request that was redirected too often.
pub(super) fn disagreement() -> RequestError {
    RequestError::Server(ServerError::NoServer("its nodes do not agree on which of them has this key".into()))
}

fn server_error(reply: Value) -> RequestError {
    match reply {
        Value::ServerError(error) => RequestError::from(error),
        _ => RequestError::Protocol,
    }
}
