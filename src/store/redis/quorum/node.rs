//! The nodes of a quorum, each with a thread that sends its requests.
//!
//! A thread sends one request after the other. A withdrawal therefore arrives after the request that it withdraws, and
//! a slow node does not delay the others.

use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::Voter;
use crate::os::clock::BootInstant;
use crate::os::signal;
use crate::store::{ErrorKind, StoreError, lock};

/// The stack size of a node's thread in bytes. It needs no more; the main thread has 8 MiB.
const STACK: usize = 512 << 10;

/// One of the independent stores of a quorum.
pub(super) struct Node {
    pub(super) store: Arc<dyn Voter>,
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

type Request = Box<dyn FnOnce(&dyn Voter) + Send>;

/// A request to a node.
struct Job {
    ask: Request,
    number: u64,
}

/// A request that was sent to several nodes in parallel.
pub(super) struct Round<T> {
    answers: Receiver<Answered<T>>,
    /// The indexes of the nodes that have not answered yet.
    pub(super) silent: Vec<usize>,
    asked: Vec<AskedNode>,
}

/// A node that was sent a request.
struct AskedNode {
    index: usize,
    /// Whether it was still busy with an earlier request.
    was_busy: bool,
    /// The number of the request.
    number: u64,
}

/// The index of a node, and its answer.
pub(super) type Answered<T> = (usize, Result<T, StoreError>);

impl Node {
    pub(super) fn new(store: Arc<dyn Voter>) -> Self {
        Self {
            store,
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
        StoreError::new(ErrorKind::Unreachable, format_args!("{}: it did not answer in time", self.store.info().name))
    }

    /// Lets further requests pass those that wait for an answer, on a new connection. The old thread ends after its queue.
    pub(super) fn reconnect(&self) {
        let mut queue = lock(&self.queue);
        if self.pending.load(Ordering::SeqCst) > 0 {
            *queue = None;
            self.store.connections().reconnect_elsewhere();
        }
    }

    /// Queues a request to this node, which has this `index`.
    fn enqueue(&self, index: usize, ask: Request) -> io::Result<AskedNode> {
        let mut queue = lock(&self.queue);
        if queue.is_none() {
            let (sender, jobs) = mpsc::channel();
            let (store, pending) = (Arc::clone(&self.store), Arc::clone(&self.pending));
            let cancelled = Arc::clone(&self.cancelled);
            spawn(move || run_jobs(&*store, &jobs, &pending, &cancelled))?;
            *queue = Some(sender);
        }
        let sender = queue.as_ref().expect("the queue was created above");
        let was_busy = self.pending.fetch_add(1, Ordering::SeqCst) > 0;
        let number = self.requests.fetch_add(1, Ordering::SeqCst) + 1;
        // The thread runs as long as this sender exists, unless it panicked.
        sender.send(Job { ask, number }).map_err(|_| io::Error::other("the dlock thread for this node has stopped"))?;
        Ok(AskedNode { index, was_busy, number })
    }
}

/// Runs the requests to a node until the queue is closed.
fn run_jobs(store: &dyn Voter, jobs: &Receiver<Job>, pending: &AtomicUsize, cancelled: &AtomicU64) {
    while let Ok(job) = jobs.recv() {
        // In this order, a cancellation at the same time is not undone.
        store.hurry(false);
        if job.number <= cancelled.load(Ordering::SeqCst) {
            store.hurry(true);
        }
        (job.ask)(store);
        pending.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Starts a thread that has all signals blocked.
pub(super) fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let builder = || thread::Builder::new().name("node".into()).stack_size(STACK);
    signal::with_signals_blocked(|| builder().spawn(work)).map(drop)
}

impl<T: Send + 'static> Round<T> {
    /// Sends a request to the nodes with these indexes.
    ///
    /// `ask` gets the time that is left until the deadline. Waiting for earlier requests uses up some of it.
    pub(super) fn begin(
        nodes: &[Node],
        indexes: impl IntoIterator<Item = usize>,
        until: BootInstant,
        ask: impl Fn(&dyn Voter, Duration) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Self {
        Self::begin_with_index(nodes, indexes, until, move |_, store, within| ask(store, within))
    }

    /// Does the same as [`Self::begin`], but also passes the index of the node to `ask`.
    pub(super) fn begin_with_index(
        nodes: &[Node],
        indexes: impl IntoIterator<Item = usize>,
        until: BootInstant,
        ask: impl Fn(usize, &dyn Voter, Duration) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Self {
        let ask = Arc::new(ask);
        let (sender, answers) = mpsc::channel();
        let (mut silent, mut asked) = (Vec::new(), Vec::new());
        for index in indexes {
            let (ask, answers) = (Arc::clone(&ask), sender.clone());
            let last_error = Arc::clone(&nodes[index].last_error);
            let work = move |store: &dyn Voter| {
                let answer = ask(index, store, until.left());
                *lock(&last_error) = answer.as_ref().err().cloned();
                // The caller may have dropped the round already.
                let _ = answers.send((index, answer));
            };
            silent.push(index);
            match nodes[index].enqueue(index, Box::new(work)) {
                Ok(node) => asked.push(node),
                Err(error) => {
                    let error =
                        StoreError::new(ErrorKind::Os, format_args!("{}: {error}", nodes[index].store.info().name));
                    let _ = sender.send((index, Err(error)));
                }
            }
        }
        Self { answers, silent, asked }
    }

    /// Returns the next answer. Returns `None` if all nodes have answered, or at the deadline.
    pub(super) fn next(&mut self, until: BootInstant) -> Option<Answered<T>> {
        if self.silent.is_empty() {
            return None;
        }
        let (index, answer) = self.answers.recv_timeout(until.left()).ok()?;
        self.silent.retain(|other| *other != index);
        Some((index, answer))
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

/// Returns a timeout error for each silent node.
pub(super) fn timeout_errors(nodes: &[Node], silent: &[usize]) -> Vec<(usize, StoreError)> {
    silent.iter().map(|index| (*index, nodes[*index].timeout_error())).collect()
}
