//! Waits for notifications from several nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use super::Quorum;
use super::node::{Node, spawn};
use super::tally::Tally;
use crate::model::{Decision, Key, LevelId};
use crate::os::clock::{BootInstant, jitter};
use crate::store::redis::RedisStore;
use crate::store::{Cx, ErrorKind, StoreError, WaitFor};

/// The longest sleep without a notification, give or take a quarter. Notifications can get lost.
const POLL_INTERVAL: Duration = Duration::from_secs(12);

/// The longest pause of a waiter that was offered the key by some of the nodes. Another waiter may have offers from
/// all.
const OFFER_PAUSE: Duration = Duration::from_millis(10);

/// How long to wait for more offers after the first one. A majority usually makes its offers within this time.
const OFFER_WINDOW: Duration = Duration::from_millis(2);

/// The pause after an error of a node.
const ERROR_PAUSE: Duration = Duration::from_millis(400);

/// A wait for notifications from several nodes, with a thread for each.
///
/// There must be only one such wait for the same change, because a notification is gone once it was received.
pub(super) struct QueueWait {
    key: Key,
    watch: WaitFor,
    notifications: Receiver<Notification>,
    node_waits: Vec<NodeWait>,
}

/// The index of a node, and whether there was a notification.
type Notification = (usize, Result<bool, StoreError>);

/// The wait for a notification from one node.
struct NodeWait {
    index: usize,
    /// Starts the next wait, with its timeout.
    sleep: Sender<Option<Duration>>,
    asleep: bool,
    /// Whether the node had the waiter in its queue when it last voted.
    queued: bool,
}

/// Sleeps for a random time.
pub(super) fn pause(at_most: Duration) {
    thread::sleep(jitter(at_most));
}

impl Quorum {
    /// Prepares to wait for an offer from the nodes that have the waiter in their queues.
    pub(super) fn prepare_wait(&self, key: &Key, level: LevelId, tally: &Tally) {
        let mut levels = self.levels();
        if levels.ended.contains(&level) {
            return;
        }
        let wait =
            levels.waiting.entry(level).or_insert_with(|| QueueWait::new(&self.nodes, key, &WaitFor::Turn(level)));
        for node_wait in &mut wait.node_waits {
            node_wait.queued = tally
                .votes
                .iter()
                .any(|(index, vote)| *index == node_wait.index && matches!(vote.answer, Decision::Queued { .. }));
        }
    }

    /// Waits until nodes offer the key.
    pub(super) fn await_turn(&self, level: LevelId, timeout: Option<Duration>) {
        let Some(mut wait) = self.levels().waiting.remove(&level) else { return };
        let sleep = POLL_INTERVAL * 3 / 4 + jitter(POLL_INTERVAL / 2);
        let until = BootInstant::now().after(timeout.map_or(sleep, |timeout| timeout.min(sleep)));
        loop {
            let offers = wait.sleep(until.left(), self.majority());
            if offers == 0 || offers >= self.majority() {
                break;
            }
            // A node that does not have the current lease offers the key although others have granted it.
            let record = self.inspect(Cx::default(), &wait.key);
            if record.is_ok_and(|record| record.is_none_or(|record| record.holders.is_empty())) {
                pause(OFFER_PAUSE);
                break;
            }
        }
        let mut levels = self.levels();
        if !levels.ended.contains(&level) {
            levels.waiting.insert(level, wait);
        }
    }

    /// Waits until a node reports a change.
    ///
    /// Notifications from other nodes are kept for the next call: after the first one, the caller may have read
    /// records of nodes that did not know of the change yet.
    pub(super) fn await_any(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        let mut levels = self.levels();
        let known = levels.idle_waits.iter().position(|wait| wait.is_for(key, watch));
        let wait = known.map(|index| levels.idle_waits.swap_remove(index));
        drop(levels);
        let mut wait = wait.unwrap_or_else(|| QueueWait::new(&self.nodes, key, watch));
        let errors = wait.listen(timeout, self.minority());
        let mut levels = self.levels();
        if !matches!(watch, WaitFor::Hold(level) if levels.ended.contains(level)) {
            levels.idle_waits.push(wait);
        }
        drop(levels);
        if errors.is_empty() { Ok(()) } else { Err(self.majority_error(errors)) }
    }
}

impl QueueWait {
    fn new(nodes: &[Node], key: &Key, watch: &WaitFor) -> Self {
        let (sender, notifications) = mpsc::channel();
        let node_wait = |(index, node): (usize, &Node)| {
            let (sleep, begin) = mpsc::channel();
            let (store, key, watch, tell) = (Arc::clone(&node.store), key.clone(), watch.clone(), sender.clone());
            // If the thread cannot be started, notifications from this node are missed.
            let _ = spawn(move || listen(&store, &key, &watch, &begin, |result| tell.send((index, result)).is_ok()));
            NodeWait { index, sleep, asleep: false, queued: false }
        };
        let node_waits = nodes.iter().enumerate().map(node_wait).collect();
        Self { key: key.clone(), watch: watch.clone(), notifications, node_waits }
    }

    pub(super) fn is_for(&self, key: &Key, watch: &WaitFor) -> bool {
        self.key == *key && self.watch == *watch
    }

    /// Waits until nodes offer the key. Returns how many did.
    fn sleep(&mut self, at_most: Duration, enough: usize) -> usize {
        for node_wait in &mut self.node_waits {
            if node_wait.queued && !node_wait.asleep {
                node_wait.asleep = node_wait.sleep.send(None).is_ok();
            }
        }
        let mut until = BootInstant::now().after(at_most);
        let mut offers = BTreeSet::new();
        while let Ok((index, _)) = self.notifications.recv_timeout(until.left()) {
            if offers.is_empty() {
                until = BootInstant::now().after(OFFER_WINDOW);
            }
            offers.insert(index);
            self.node_waits[index].asleep = false;
            if offers.len() >= enough {
                break;
            }
        }
        offers.len()
    }

    /// Waits until a node reports a change, all waits time out, or more than `tolerated` nodes fail.
    ///
    /// Returns the errors in the last case, and otherwise no errors.
    fn listen(&mut self, timeout: Option<Duration>, tolerated: usize) -> Vec<(usize, StoreError)> {
        let mut errors = Vec::new();
        for node_wait in &mut self.node_waits {
            if !node_wait.asleep {
                node_wait.asleep = node_wait.sleep.send(timeout).is_ok();
                if !node_wait.asleep {
                    errors.push((node_wait.index, StoreError::new(ErrorKind::Os, "cannot start a thread")));
                }
            }
        }
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        while errors.len() <= tolerated && self.node_waits.iter().any(|node_wait| node_wait.asleep) {
            let notification = match until {
                Some(until) => self.notifications.recv_timeout(until.left()).ok(),
                None => self.notifications.recv().ok(),
            };
            let Some((index, result)) = notification else { return Vec::new() };
            self.node_waits[index].asleep = false;
            match result {
                Ok(true) => return Vec::new(),
                Ok(false) => {}
                Err(error) => errors.push((index, error)),
            }
        }
        if errors.len() > tolerated { errors } else { Vec::new() }
    }
}

/// Waits for a notification each time it is sent a timeout, and reports the result. Ends when the receiver is gone.
fn listen(
    store: &RedisStore,
    key: &Key,
    watch: &WaitFor,
    begin: &Receiver<Option<Duration>>,
    tell: impl Fn(Result<bool, StoreError>) -> bool,
) {
    while let Ok(timeout) = begin.recv() {
        let result = store.await_change(key, watch, timeout).map_err(|failure| store.store_error(failure));
        if result.is_err() {
            // The node's answer to the next request says more about the cause.
            thread::sleep(ERROR_PAUSE);
        }
        if !tell(result) {
            return;
        }
    }
}
