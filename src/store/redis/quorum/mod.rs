//! A store in which a majority of several independent nodes grants each lease (Redlock).
//!
//! Sources: Redlock (S. Sanfilippo, 2014, "Distributed Locks with Redis"), and its critique (M. Kleppmann, 2016, "How
//! to do distributed locking"). Unlike in Redlock, the client proposes the fence of the lease. A node agrees only to
//! rising fences, like an acceptor of Paxos (L. Lamport, 1998) to rising ballots. Two majorities have a node in
//! common, so later leases have higher fences, even if nodes lose some of them.

mod error;
mod forget;
mod merge;
mod node;
mod past;
mod pauses;
mod propose;
mod release;
mod tally;
mod voter;
mod wait;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use self::node::{Node, Round, timeout_errors};
use self::tally::majority;
pub use self::voter::{NodeUptime, Origin, Vote, Voter};

use super::doctor::nodes;
use super::joint_observer::Observers;
use crate::model::{
    AcquireRequest, AcquireResult, CommandExit, Forgotten, JobNote, Key, LeaseId, LevelId, OwnerInfo, Pause, Record,
    Refusal, RefusedRun, Released, Renewed, Schedule, SkipReason, Terms, Timestamp, Unlocked,
};
use crate::os::clock::BootInstant;
use crate::os::time_limit;
use crate::store::diagnosis::Diagnosis;
use crate::store::{
    Address, Capabilities, Connections, ErrorKind, Inspected, Listing, Observer, Scope, Store, StoreError, StoreUrl,
    WaitFor, examination, lock,
};

/// Once a majority has answered, the other nodes get as long again, and this much more.
const GRACE: Duration = Duration::from_millis(20);

/// How long to wait until nodes that may have something of a lease were sent the request that ends it.
const SEND_TIMEOUT: Duration = Duration::from_millis(200);

/// A store that keeps each lease on a majority of its nodes.
pub struct Quorum {
    nodes: Vec<Node>,
    identity: String,
    name: String,
    /// The limit for operations that have no timeout of their own.
    timeout: Duration,
    state: Mutex<State>,
    /// The nodes that have answered a vote on a level, and therefore may store something about it.
    voted: Arc<Mutex<HashSet<(usize, LevelId)>>>,
}

/// What is known of the levels that this process has asked for.
#[derive(Default)]
struct State {
    /// Levels that were released. A late request must not acquire them again.
    ended: HashSet<LevelId>,
    /// Levels that were requested with a build number, and their terms.
    builds: HashMap<LevelId, Terms>,
    waiting: HashMap<LevelId, wait::QueueWait>,
    /// The waits for other changes than an offer, kept between two calls of [`Store::await_change`].
    idle_waits: Vec<wait::QueueWait>,
    /// The nodes that had all pauses when this process read their list.
    nodes_with_pauses: Vec<usize>,
}

impl Quorum {
    /// Creates a quorum of these nodes. `timeout` limits operations that have no timeout of their own.
    #[must_use]
    pub fn new(
        nodes: impl IntoIterator<Item = Arc<dyn Voter>>,
        identity: String,
        name: String,
        timeout: Duration,
    ) -> Self {
        let nodes = nodes.into_iter().map(Node::new).collect();
        Self { nodes, identity, name, timeout, state: Mutex::default(), voted: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn majority(&self) -> usize {
        majority(self.nodes.len())
    }

    /// Sends a request to all nodes.
    fn ask_all<T: Send + 'static>(
        &self,
        until: BootInstant,
        ask: impl Fn(&dyn Voter, Duration) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Round<T> {
        Round::begin(&self.nodes, 0..self.nodes.len(), until, ask)
    }

    /// Sends a request to all nodes and returns their answers, with the index of each node.
    ///
    /// Once a majority has answered, the others get only a little more time.
    ///
    /// # Errors
    /// [`StoreError`] if no majority answers.
    fn gather<T: Send + 'static>(
        &self,
        within: Duration,
        ask: impl Fn(&dyn Voter, Duration) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Result<Vec<(usize, T)>, StoreError> {
        let began = BootInstant::now();
        let mut until = began.after(time_limit::shorten(within));
        let mut round = self.ask_all(until, ask);
        let (mut answers, mut errors) = (Vec::new(), Vec::new());
        while let Some((index, answer)) = round.next(until) {
            match answer {
                Ok(answer) => answers.push((index, answer)),
                Err(error) => errors.push((index, error)),
            }
            if answers.len() == self.majority() {
                let took = BootInstant::now().since(began);
                until = until.min(BootInstant::now().after(took + GRACE));
            }
        }
        if answers.len() < self.majority() {
            errors.extend(timeout_errors(&self.nodes, &round.silent));
            return Err(self.majority_error(errors));
        }
        answers.sort_unstable_by_key(|(index, _)| *index);
        Ok(answers)
    }

    /// Does the work of [`Store::inspect`], with a timeout.
    fn inspect_within(&self, key: &Key, within: Duration) -> Result<Option<Record>, StoreError> {
        Ok(self.merge(key, &self.read(key, within)?))
    }

    /// Returns the records of a key on the nodes that answer.
    fn read(&self, key: &Key, within: Duration) -> Result<Vec<(usize, Option<Record>)>, StoreError> {
        let key = key.clone();
        self.gather(within, move |node, _| node.inspect(&key))
    }

    /// Merges the records of a key, and corrects the nodes that have other pauses or lack a part of its past.
    fn merge(&self, key: &Key, records: &[(usize, Option<Record>)]) -> Option<Record> {
        self.repeat_forget(key, records);
        let has_added = self.correct_pauses(key, records).has_added;
        let merged = merge::merge(self.nodes.len(), records.iter().map(|(_, record)| record.clone()).collect())?;
        self.restore_past(&merged, records);
        if has_added && *key == Key::pauses() {
            self.correct_all_keys(&merged);
        }
        Some(merged)
    }

    /// Re-enters a lease on all nodes that have it, for a request that starts no command.
    fn reenter(&self, key: &Key, ask: &AcquireRequest, within: Duration) -> Result<AcquireResult, StoreError> {
        let until = BootInstant::now().after(within);
        let (key, request) = (key.clone(), ask.clone());
        let mut round = self.ask_all(until, move |node, within| node.acquire(&key, &request, within));
        let (mut grants, mut refusals, mut errors) = (Vec::new(), Vec::new(), Vec::new());
        while let Some((index, answer)) = round.next(until) {
            match answer {
                Ok(AcquireResult::Granted(grant)) => grants.push(grant),
                Ok(AcquireResult::Refused(refusal)) => refusals.push(refusal),
                Ok(_) => refusals.push(Refusal::Lost),
                Err(error) => errors.push((index, error)),
            }
            if grants.len() == self.majority() {
                return Ok(AcquireResult::Granted(grants[0]));
            }
        }
        errors.extend(timeout_errors(&self.nodes, &round.silent));
        match refusals.first() {
            // A node that lost its data reports the lease as lost. Any other refusal tells more.
            Some(first) if refusals.len() > self.nodes.len() - self.majority() => {
                let other = refusals.iter().find(|refusal| **refusal != Refusal::Lost);
                Ok(AcquireResult::Refused(*other.unwrap_or(first)))
            }
            _ => Err(self.majority_error(errors)),
        }
    }
}

impl fmt::Debug for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Quorum").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl Connections for Quorum {
    fn reconnect(&self) {
        self.nodes.iter().for_each(Node::reconnect);
    }

    fn explain_silence(&self) -> Option<String> {
        let errors = self.nodes.iter().enumerate().filter_map(|(index, node)| Some((index, node.error()?)));
        Some(self.majority_error(errors.collect()).words)
    }
}

impl Store for Quorum {
    fn identity(&self) -> &str {
        &self.identity
    }

    fn describe(&self) -> String {
        self.name.clone()
    }

    fn use_credentials(&self, url: &StoreUrl) {
        let StoreUrl::Quorum(servers) = url else { return };
        for node in &self.nodes {
            let is_this = |address: &&Address| address.identity() == node.store.identity();
            if let Some(address) = servers.addresses().iter().find(is_this) {
                node.store.use_credentials(&StoreUrl::Redis(Box::new(address.clone())));
            }
        }
    }

    fn connections(&self) -> &dyn Connections {
        self
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { shared: false, slots: false, fifo: false, needs_heartbeat: true, least_ttl: Duration::ZERO }
    }

    fn acquire(&self, key: &Key, ask: &AcquireRequest, within: Duration) -> Result<AcquireResult, StoreError> {
        let terms = ask.terms();
        if terms.sequence.is_some() {
            self.state().builds.insert(ask.level, terms.clone());
        }
        // A run inside a lease excludes other runs, like the holder of a lease.
        let is_exclusive = ask.level == ask.lease || terms.is_inner_run();
        if is_exclusive { self.propose(key, ask, within) } else { self.reenter(key, ask, within) }
    }

    fn renew(&self, key: &Key, level: LevelId, ttl: Duration, within: Duration) -> Result<Renewed, StoreError> {
        let mut until = BootInstant::now().after(within);
        let asked = key.clone();
        let mut round = self.ask_all(until, move |node, within| node.renew(&asked, level, ttl, within));
        let (mut renewed, mut lost, mut errors) = (Vec::new(), Vec::new(), Vec::new());
        while let Some((index, answer)) = round.next(until) {
            match answer {
                Ok(Renewed::Until(until)) => renewed.push(until),
                Ok(Renewed::Revoked) => return Ok(Renewed::Revoked),
                Ok(Renewed::NotYours) => lost.push(index),
                Err(error) => errors.push((index, error)),
            }
            if lost.len() > self.nodes.len() - self.majority() {
                return Ok(Renewed::NotYours);
            }
            if renewed.len() == self.majority() {
                // The lease is renewed. Wait a little to learn which nodes have lost it.
                until = until.min(BootInstant::now().after(GRACE));
            }
        }
        if renewed.len() < self.majority() {
            errors.extend(timeout_errors(&self.nodes, &round.silent));
            return Err(self.majority_error(errors));
        }
        if !lost.is_empty() {
            self.state().nodes_with_pauses.retain(|index| !lost.contains(index));
            self.restore(key, level, ttl, &lost);
        }
        Ok(Renewed::Until(renewed.into_iter().min().flatten()))
    }

    fn release(
        &self,
        key: &Key,
        level: LevelId,
        ending: Option<CommandExit>,
        within: Duration,
    ) -> Result<Released, StoreError> {
        self.release_on_all(key, level, ending, within)
    }

    fn revoke(&self, key: &Key, leases: &[LeaseId], force: bool, by: &OwnerInfo) -> Result<Unlocked, StoreError> {
        let (key, leases, by) = (key.clone(), leases.to_vec(), by.clone());
        let done = self.gather(self.timeout, move |node, _| node.revoke(&key, &leases, force, &by))?;
        let most = |count: fn(&Unlocked) -> usize| done.iter().map(|(_, done)| count(done)).max().unwrap_or_default();
        Ok(Unlocked { ended: most(|done| done.ended), told: most(|done| done.told) })
    }

    fn remove_waiter(&self, key: &Key, waiter: LeaseId, by: &OwnerInfo) -> Result<bool, StoreError> {
        let (key, by) = (key.clone(), by.clone());
        let done = self.gather(self.timeout, move |node, _| node.remove_waiter(&key, waiter, &by))?;
        Ok(done.iter().all(|(_, is_removed)| *is_removed))
    }

    fn pause(&self, key: &Key, pause: &Pause, instead_of: Option<LevelId>) -> Result<(), StoreError> {
        let (key, pause) = (key.clone(), pause.clone());
        self.gather(self.timeout, move |node, _| node.pause(&key, &pause, instead_of)).map(drop)
    }

    fn note_refusal(&self, key: &Key, run: &RefusedRun, within: Duration) -> Result<(), StoreError> {
        match run.skip_reason() {
            SkipReason::Paused => {
                // A read gives the pause to nodes that have lost it.
                [key, &Key::pauses()].into_iter().try_for_each(|key| self.inspect_within(key, within).map(drop))?;
            }
            SkipReason::Done | SkipReason::Attempts | SkipReason::Late | SkipReason::Superseded => {
                self.complete_all_nodes(key);
            }
            _ => {}
        }
        let (key, run) = (key.clone(), run.clone());
        self.gather(within, move |node, within| node.note_refusal(&key, &run, within)).map(drop)
    }

    fn set_schedule(&self, key: &Key, schedule: &Schedule) -> Result<(), StoreError> {
        let (key, schedule) = (key.clone(), schedule.clone());
        self.gather(self.timeout, move |node, _| node.set_schedule(&key, &schedule)).map(drop)
    }

    fn note_job(&self, key: &Key, note: &JobNote, within: Duration) -> Result<bool, StoreError> {
        self.note_job_on_all(key, note, within)
    }

    fn forget(&self, key: &Key, state: Forgotten) -> Result<bool, StoreError> {
        self.forget_on_all(key, state)
    }

    fn check_deletion(&self, _: Option<Duration>) -> Result<Duration, StoreError> {
        let why = "a quorum cannot delete a key on all nodes at once; it drops a free key after 30 days, and one with a \
                   schedule or a build number 30 days after 'dlock forget'";
        Err(StoreError::new(ErrorKind::Unfit, format_args!("{}: {why}", self.describe())))
    }

    fn inspect(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        self.inspect_within(key, self.timeout)
    }

    fn inspect_pauses(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        Ok(self.read_pauses()?.inspect(|list| self.correct_exceptions(key, list)))
    }

    fn now(&self) -> Timestamp {
        merge::median(self.nodes.iter().map(|node| node.store.now()).filter(|now| *now != Timestamp::default()))
    }

    fn inspect_all(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        let asked = keys.to_vec();
        let mut records = self.gather(self.timeout, move |node, _| node.inspect_all(&asked))?;
        records.extend(self.read_slow_nodes(keys, &records));
        let mut columns: Vec<_> = records.into_iter().map(|(index, records)| (index, records.into_iter())).collect();
        let row = |key| {
            let row = columns.iter_mut().filter_map(|(index, records)| Some((*index, records.next()?)));
            let (records, errors): (Vec<_>, Vec<_>) = row.partition(|(_, record)| record.is_ok());
            if records.len() < self.majority() {
                return Err(self.majority_error(
                    errors.into_iter().filter_map(|(index, error)| Some((index, error.err()?))).collect(),
                ));
            }
            let records: Vec<_> =
                records.into_iter().filter_map(|(index, record)| Some((index, record.ok()?))).collect();
            Ok(self.merge(key, &records))
        };
        Ok(keys.iter().map(row).collect())
    }

    fn ask_clock(&self) -> Result<Timestamp, StoreError> {
        let clocks = self.gather(self.timeout, |node, _| node.ask_clock())?;
        Ok(merge::median(clocks.into_iter().map(|(_, clock)| clock)))
    }

    fn examine(&self, silence: Duration) -> Result<examination::Diagnosis, StoreError> {
        self.run_doctor(silence).map(examination::Diagnosis::of)
    }

    fn run_doctor(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        let impact = "the quorum tolerates fewer further failures: if most of the nodes are down, dlock cannot acquire \
                      locks, and holders lose their locks";
        let stores: Vec<&dyn Store> = self.nodes.iter().map(|node| &*node.store as &dyn Store).collect();
        nodes::examine(&stores, silence, impact)
    }

    fn list(&self, scope: Scope) -> Result<Listing, StoreError> {
        // A lease is on a majority of the nodes, so any majority knows all leases.
        let lists = self.gather(self.timeout, move |node, _| node.list(scope))?;
        let mut listing = Listing::default();
        for (_, list) in lists {
            listing.keys.extend(list.keys);
            list.unseen.into_iter().for_each(|error| listing.miss(error));
        }
        listing.keys.sort_unstable();
        listing.keys.dedup();
        Ok(listing)
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        let key = key.cloned();
        let observers = self.gather(self.timeout, move |node, _| node.observe(key.as_ref()))?;
        let observers: Vec<_> = observers.into_iter().map(|(_, observer)| observer).collect();
        let tolerated = observers.len() - self.majority();
        let all = Observers::new(observers, tolerated);
        Ok(Box::new(all.map_err(|error| StoreError::new(ErrorKind::Os, format!("cannot start a thread: {error}")))?))
    }

    fn await_change(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        match watch {
            WaitFor::Turn(level) => {
                self.await_turn(*level, timeout);
                Ok(())
            }
            WaitFor::Hold(_) | WaitFor::Ends(_) => self.await_any(key, watch, timeout),
        }
    }
}
