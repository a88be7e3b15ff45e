//! The store, the clock and the log that all simulated processes share, and the calls by which a child uses them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future;
use std::ops::Range;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use super::scenario::{MINUTE, SECOND, START, STORM, Scenario};
use crate::exit::Code;
use crate::job::simulation::dice::Dice;
use crate::job::simulation::run::Store;
use crate::model::{HostTime, Key, Timestamp};
use crate::os::clock::BootInstant;
use crate::scheduler::fault::Fault;
use crate::scheduler::inspection::ProbeRequest;
use crate::scheduler::jobs::Jobs;
use crate::scheduler::machine::{ChildId, Event};
use crate::scheduler::moment::Moment;

/// The default of `--store-timeout`.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// A moment that does not come.
const NEVER: Timestamp = Timestamp::from_micros(u64::MAX);

pub(super) struct World<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) now: Cell<Timestamp>,
    pub(super) dice: RefCell<Dice>,
    pub(super) log: RefCell<Log>,
    records: RefCell<BTreeMap<Key, Store>>,
}

/// What has happened.
#[derive(Default)]
pub(super) struct Log {
    pub(super) lives: Vec<Life>,
    pub(super) attempts: Vec<Attempt>,
    pub(super) messages: Vec<Delivered>,
    /// What the loops have printed, and what has happened to their children.
    pub(super) lines: Vec<(Timestamp, String)>,
    pub(super) kinds: BTreeSet<&'static str>,
}

/// One loop, from its start to its end.
pub(super) struct Life {
    pub(super) host: String,
    pub(super) span: Range<Timestamp>,
    pub(super) is_killed: bool,
}

/// An attempt that the store has recorded.
pub(super) struct Attempt {
    pub(super) key: Key,
    pub(super) time: Timestamp,
    pub(super) began: Timestamp,
    /// When the store has learned the result, or when its last lease expires.
    pub(super) ended: Timestamp,
    pub(super) is_success: bool,
    pub(super) has_run_on: bool,
}

/// A notification whose command has succeeded.
pub(super) struct Delivered {
    pub(super) at: Timestamp,
    pub(super) keys: Vec<Key>,
    pub(super) reason: &'static str,
    pub(super) is_recovery: bool,
    pub(super) summary: String,
}

/// What a child and its loop share.
#[derive(Default)]
pub(super) struct Channel {
    /// The messages that the loop has yet to get, and when each arrives.
    pub(super) events: RefCell<VecDeque<(Timestamp, Event)>>,
    pub(super) requests: RefCell<VecDeque<ProbeRequest>>,
    pub(super) is_starting: Cell<bool>,
    pub(super) is_halted: Cell<bool>,
    pub(super) is_killed: Cell<bool>,
    pub(super) frozen_until: Cell<Timestamp>,
}

/// One thread of a child.
#[derive(Clone)]
pub(super) struct Child<'a> {
    pub(super) world: &'a World<'a>,
    pub(super) id: ChildId,
    pub(super) host: usize,
    /// The jobs that the loop had at the start of the child.
    pub(super) jobs: Rc<Jobs>,
    pub(super) channel: Rc<Channel>,
    /// When the thread goes on.
    pub(super) wake_at: Rc<Cell<Timestamp>>,
}

/// Returns by how many microseconds the clock of a host is ahead of that of the store.
pub(super) const fn skew(host: usize) -> i64 {
    [0, 700_000, -400_000][host]
}

impl<'a> World<'a> {
    pub(super) fn new(scenario: &'a Scenario, dice: Dice) -> Self {
        Self {
            scenario,
            now: Cell::new(START),
            dice: dice.into(),
            log: RefCell::default(),
            records: RefCell::default(),
        }
    }

    pub(super) fn moment(&self, host: usize) -> Moment {
        let now = self.now.get();
        Moment { wall: HostTime::showing(now.moved(skew(host))), boot: BootInstant::since_boot(now.since(START)) }
    }

    pub(super) fn up_to(&self, longest: Duration) -> Duration {
        self.dice.borrow_mut().up_to(longest)
    }

    /// Returns whether a fault occurs that has this rarity during the storm.
    pub(super) fn has_fault(&self, rarity: u32) -> bool {
        self.now.get().since(START) < STORM && self.dice.borrow_mut().one_in(rarity)
    }

    pub(super) fn note(&self, kind: &'static str) {
        self.log.borrow_mut().kinds.insert(kind);
    }

    pub(super) fn print(&self, host: usize, line: &str) {
        self.log.borrow_mut().lines.push((self.now.get(), format!("host{host}: {line}")));
    }

    /// Passes the record of a key to `work`.
    pub(super) fn at<T>(&self, key: &Key, work: impl FnOnce(&mut Store) -> T) -> T {
        let mut records = self.records.borrow_mut();
        let store = records.entry(key.clone()).or_insert_with(|| Store::of(key.clone(), START));
        store.advance(self.now.get());
        work(store)
    }
}

impl Child<'_> {
    pub(super) fn now(&self) -> Timestamp {
        self.world.now.get()
    }

    pub(super) async fn sleep(&self, span: Duration) {
        self.wake_at.set(self.now().after(span));
        let mut has_slept = false;
        future::poll_fn(|_| if std::mem::replace(&mut has_slept, true) { Poll::Ready(()) } else { Poll::Pending })
            .await;
    }

    /// Takes a step of the process, before which it may be delayed, frozen or killed.
    pub(super) async fn step(&self) {
        let Self { world, host, id, .. } = *self;
        if world.has_fault(world.scenario.rarity) {
            if world.dice.borrow_mut().one_in(2) {
                world.note("killed child");
                world.print(host, &format!("{id:?} is killed"));
                self.channel.is_killed.set(true);
            } else {
                let longest = world.dice.borrow_mut().pick(&[SECOND * 3, MINUTE * 2, MINUTE * 30]);
                let span = world.up_to(longest);
                world.note("frozen child");
                world.print(host, &format!("{id:?} is frozen for {span:?}"));
                self.channel.frozen_until.set(self.now().after(span));
            }
        }
        self.sleep(world.up_to(SECOND / 100)).await;
    }

    /// Sends a request, which is retried for `--store-timeout`. The store does the `work` half-way.
    pub(super) async fn request<T>(&self, work: impl FnOnce() -> T) -> Result<T, Fault> {
        let way = || self.world.scenario.latency / 4 + self.world.up_to(self.world.scenario.latency / 2);
        self.step().await;
        self.sleep(way()).await;
        let deadline = self.now().after(STORE_TIMEOUT);
        while self.world.scenario.is_down(self.now()) {
            if self.now() >= deadline {
                self.world.note("failed request");
                return Err(Fault::new(Code::Unreachable, "the store is down".into()));
            }
            self.sleep(SECOND * 2).await;
        }
        let result = work();
        self.sleep(way()).await;
        Ok(result)
    }

    /// Sends a request about one key.
    pub(super) async fn edit<T>(&self, key: &Key, work: impl FnOnce(&mut Store) -> T) -> Result<T, Fault> {
        self.request(|| self.world.at(key, work)).await
    }

    /// Sends a message to the loop. Those of one child keep their order.
    pub(super) fn send(&self, event: Event) {
        let delay = if self.world.has_fault(10) { self.world.up_to(SECOND * 2) } else { Duration::ZERO };
        self.channel.events.borrow_mut().push_back((self.now().after(delay), event));
    }

    pub(super) async fn receive(&self) -> ProbeRequest {
        future::poll_fn(|_| {
            self.wake_at.set(NEVER);
            self.channel.requests.borrow_mut().pop_front().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Returns when the thread can go on.
    pub(super) fn next_turn(&self) -> Timestamp {
        let has_request = self.wake_at.get() == NEVER && !self.channel.requests.borrow().is_empty();
        if has_request { self.now() } else { self.wake_at.get() }.max(self.channel.frozen_until.get())
    }
}
