//! The nodes of a quorum, each with a thread that sends its requests.
//!
//! A thread sends one request after the other. A withdrawal therefore arrives after the request that it withdraws, and
//! a slow node does not delay the others.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, thread};

use super::{GRACE, Quorum};
use crate::os::clock::BootInstant;
use crate::os::signal;
use crate::store::redis::RedisStore;
use crate::store::{Connections as _, Cx, ErrorKind, Rejection, StoreError, lock};

/// The stack size of a node's thread in bytes. It needs no more; the main thread has 8 MiB.
const STACK: usize = 512 << 10;

/// One of the independent stores of a quorum.
pub(super) struct Node {
    pub(super) store: Arc<RedisStore>,
    /// The queue of the node's thread. `None` before the first request.
    queue: Mutex<Option<Sender<Job>>>,
    /// The number of queued and running requests.
    pending: Arc<AtomicUsize>,
    /// The number of all requests so far.
    requests: AtomicU64,
    /// The number of the last request whose caller no longer waits for the answer. The earlier ones must not delay it.
    cancelled: Arc<AtomicU64>,
    /// The error of the request that has ended last, if it has failed.
    last_error: Arc<Mutex<Option<StoreError>>>,
}

type Work = Box<dyn FnOnce(&RedisStore) + Send>;

/// A request to a node.
struct Job {
    work: Work,
    number: u64,
}

/// A request that was sent to several nodes in parallel.
pub(super) struct Round<T> {
    answers: Receiver<(usize, Result<T, StoreError>)>,
    /// The indexes of the nodes that have not answered yet.
    pub(super) silent: Vec<usize>,
    /// The errors of the nodes that have failed.
    pub(super) errors: Vec<(usize, StoreError)>,
    asked: Vec<AskedNode>,
    /// The deadline of the request.
    until: BootInstant,
}

/// A node that was sent a request.
struct AskedNode {
    index: usize,
    /// Whether it was still busy with an earlier request.
    was_busy: bool,
    /// The number of the request.
    number: u64,
}

impl Node {
    pub(super) fn new(store: RedisStore) -> Self {
        Self {
            store: Arc::new(store),
            queue: Mutex::default(),
            pending: Arc::default(),
            requests: AtomicU64::new(0),
            cancelled: Arc::default(),
            last_error: Arc::default(),
        }
    }

    /// Returns why the newest request has no answer, or `None` if the node has answered it.
    pub(super) fn error(&self) -> Option<StoreError> {
        if self.pending.load(Ordering::SeqCst) > 0 {
            return Some(self.timeout_error());
        }
        lock(&self.last_error).clone()
    }

    /// Returns whether the newest request has to wait for an earlier one.
    pub(super) fn has_backlog(&self) -> bool {
        self.pending.load(Ordering::SeqCst) > 1
    }

    fn timeout_error(&self) -> StoreError {
        StoreError::new(ErrorKind::Unreachable, format_args!("{}: it did not answer in time", self.store.info.name))
    }

    /// Lets further requests pass those that wait for an answer, on a new connection. The old thread ends after its queue.
    pub(super) fn reconnect(&self) {
        let mut queue = lock(&self.queue);
        if self.pending.load(Ordering::SeqCst) > 0 {
            *queue = None;
            self.store.reconnect_elsewhere();
        }
    }

    /// Queues a request to this node, which has this `index`.
    fn enqueue(&self, index: usize, work: Work) -> io::Result<AskedNode> {
        let mut queue = lock(&self.queue);
        if queue.is_none() {
            let (sender, jobs) = mpsc::channel();
            let (store, pending) = (Arc::clone(&self.store), Arc::clone(&self.pending));
            let cancelled = Arc::clone(&self.cancelled);
            spawn(move || run_jobs(&store, &jobs, &pending, &cancelled))?;
            *queue = Some(sender);
        }
        let sender = queue.as_ref().expect("the queue was created above");
        let was_busy = self.pending.fetch_add(1, Ordering::SeqCst) > 0;
        let number = self.requests.fetch_add(1, Ordering::SeqCst) + 1;
        // The thread runs as long as this sender exists, unless it panicked.
        sender
            .send(Job { work, number })
            .map_err(|_| io::Error::other("the dlock thread for this node has stopped"))?;
        Ok(AskedNode { index, was_busy, number })
    }
}

/// Runs the requests to a node until the queue is closed.
fn run_jobs(store: &RedisStore, jobs: &Receiver<Job>, pending: &AtomicUsize, cancelled: &AtomicU64) {
    while let Ok(job) = jobs.recv() {
        // In this order, a cancellation at the same time is not undone.
        store.hurry(false);
        if job.number <= cancelled.load(Ordering::SeqCst) {
            store.hurry(true);
        }
        (job.work)(store);
        pending.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Starts a thread that has all signals blocked.
pub(super) fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let builder = || thread::Builder::new().name("node".into()).stack_size(STACK);
    signal::with_signals_blocked(|| builder().spawn(work)).map(drop)
}

impl Quorum {
    /// Sends a request to the nodes with these indexes.
    ///
    /// `ask` gets the time that is left until the deadline. Waiting for earlier requests uses up some of it.
    pub(super) fn ask<T: Send + 'static>(
        &self,
        indexes: impl IntoIterator<Item = usize>,
        until: BootInstant,
        ask: impl Fn(&RedisStore, Duration) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Round<T> {
        self.ask_with_index(indexes, until, move |_, store, within| ask(store, within))
    }

    /// Does the same as [`Self::ask`], but also passes the index of the node to `ask`.
    pub(super) fn ask_with_index<T: Send + 'static>(
        &self,
        indexes: impl IntoIterator<Item = usize>,
        until: BootInstant,
        ask: impl Fn(usize, &RedisStore, Duration) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Round<T> {
        let ask = Arc::new(ask);
        let (sender, answers) = mpsc::channel();
        let (mut silent, mut asked) = (Vec::new(), Vec::new());
        for index in indexes {
            let (ask, answers) = (Arc::clone(&ask), sender.clone());
            let node = &self.nodes[index];
            let last_error = Arc::clone(&node.last_error);
            let work = move |store: &RedisStore| {
                let answer = ask(index, store, until.left());
                *lock(&last_error) = answer.as_ref().err().cloned();
                // The caller may have dropped the round already.
                let _ = answers.send((index, answer));
            };
            silent.push(index);
            match node.enqueue(index, Box::new(work)) {
                Ok(node) => asked.push(node),
                Err(error) => {
                    let error = StoreError::new(ErrorKind::Os, format_args!("{}: {error}", node.store.info.name));
                    let _ = sender.send((index, Err(error)));
                }
            }
        }
        Round { answers, silent, errors: Vec::new(), asked, until }
    }

    /// Sends a request to all nodes, and returns the answers of at least a majority, with the index of each node.
    ///
    /// Once a majority has answered, the others get only a little more time.
    pub(super) fn gather<T: Send + 'static>(
        &self,
        cx: Cx,
        ask: impl Fn(&RedisStore, Duration) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Result<Vec<(usize, T)>, StoreError> {
        let began = BootInstant::now();
        let mut until = began.after(self.time_left(cx));
        let mut round = self.ask(self.all(), until, ask);
        let mut answers = Vec::new();
        while let Some(answer) = round.next_answer(until) {
            answers.push(answer);
            if answers.len() == self.majority() {
                let took = BootInstant::now().since(began);
                until = until.min(BootInstant::now().after(took + GRACE));
            }
        }
        if answers.len() < self.majority() {
            return Err(self.round_error(round));
        }
        answers.sort_unstable_by_key(|(index, _)| *index);
        Ok(answers)
    }

    /// Returns the error for a round in which too many nodes have failed or are silent.
    pub(super) fn round_error<T>(&self, mut round: Round<T>) -> StoreError {
        round.errors.extend(round.timeout_errors(&self.nodes));
        self.majority_error(round.errors)
    }

    /// Returns the error for a missing majority.
    ///
    /// It can be retried unless so many nodes have a lasting error that no majority is left.
    pub(super) fn majority_error(&self, mut errors: Vec<(usize, StoreError)>) -> StoreError {
        errors.sort_by_key(|(index, _)| *index);
        let others = self.minority();
        let is_lasting = |(_, error): &&(usize, StoreError)| !error.is_temporary() || error.is_unknown();
        let is_down = |(_, error): &&(usize, StoreError)| error.kind != ErrorKind::Crowded;
        let down = errors.iter().filter(is_down).count();
        let kind = match errors.iter().find(is_lasting) {
            Some((_, error)) if errors.iter().filter(is_lasting).count() > others => error.kind,
            // With the nodes that only have too many clients, there would be a majority.
            _ if down <= others && down < errors.len() => ErrorKind::Crowded,
            _ => ErrorKind::Unreachable,
        };
        let messages: Vec<&str> = errors.iter().map(|(_, error)| &*error.message).collect();
        let messages = if messages.is_empty() { "its nodes do not answer".into() } else { messages.join("; ") };
        let mut error = StoreError::new(kind, format_args!("redis quorum: {messages}"));
        // With new credentials, this node and those that answered may be a majority.
        let is_rejected = errors.iter().any(|(_, error)| error.rejection.is_some());
        error.rejection =
            is_rejected.then_some(if kind == ErrorKind::Unfit { Rejection::Unknown } else { Rejection::Access });
        if errors.iter().all(|(_, error)| !error.maybe_done) { error.before_anything() } else { error }
    }
}

impl<T> Round<T> {
    /// Returns the next result, with the index of its node. Returns `None` if no node is silent, or at `until`.
    pub(super) fn next(&mut self, until: BootInstant) -> Option<(usize, Result<T, StoreError>)> {
        if self.silent.is_empty() {
            return None;
        }
        let (index, answer) = self.answers.recv_timeout(until.left()).ok()?;
        self.silent.retain(|other| *other != index);
        Some((index, answer))
    }

    /// Does the same as [`Self::next`], but adds errors to [`Self::errors`] and goes on waiting.
    pub(super) fn next_answer(&mut self, until: BootInstant) -> Option<(usize, T)> {
        loop {
            match self.next(until)? {
                (index, Ok(answer)) => return Some((index, answer)),
                (index, Err(error)) => self.errors.push((index, error)),
            }
        }
    }

    /// Waits for all nodes, at most until the deadline of the request. Returns their answers.
    pub(super) fn finish(&mut self) -> Vec<(usize, T)> {
        std::iter::from_fn(|| self.next_answer(self.until)).collect()
    }

    /// Returns a timeout error for each silent node.
    pub(super) fn timeout_errors(&self, nodes: &[Node]) -> Vec<(usize, StoreError)> {
        self.silent.iter().map(|index| (*index, nodes[*index].timeout_error())).collect()
    }

    /// Stops waiting for nodes that were busy with an earlier request, unless they `have` something to take back.
    ///
    /// Their requests are still sent if that takes no time. Returns whether all silent nodes are of this kind.
    pub(super) fn cancel_late(&self, nodes: &[Node], have: impl Fn(usize) -> bool) -> bool {
        self.cancel(nodes, |asked| asked.was_busy && !have(asked.index))
    }

    /// Stops waiting for all nodes.
    pub(super) fn cancel_all(&self, nodes: &[Node]) {
        self.cancel(nodes, |_| true);
    }

    fn cancel(&self, nodes: &[Node], which: impl Fn(&&AskedNode) -> bool) -> bool {
        let silent = self.asked.iter().filter(|asked| self.silent.contains(&asked.index));
        let (cancelled, others): (Vec<_>, Vec<_>) = silent.partition(which);
        for asked in cancelled {
            nodes[asked.index].cancelled.fetch_max(asked.number, Ordering::SeqCst);
            nodes[asked.index].store.hurry(true);
        }
        others.is_empty()
    }
}
