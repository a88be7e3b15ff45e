//! Compares a store with the model while the queue is too long for the record, so that the overflow queue is in use.
//!
//! The model has one queue. The store must grant the key to the same waiters, and show all of them in the same order.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use dlock::model::{
    AcquireRequest, Decision, Key, LevelId, LevelState, Mode, OFFER, OwnerInfo, Record, Released, Timestamp,
    WAITER_TTL, WaitMode,
};
use dlock::store::{Cx, Transact, WaitFor};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestCaseResult, TestRunner};

use super::differential::{WITHIN, without_doubt};
use super::id;
use super::terms::{Terms, terms};
use super::world::{operator, pause};
use crate::support::calls::Calls as _;
use crate::support::{ask, property};

/// The number of waiters at the start. No store keeps more than 64 in a record.
const WAITERS: usize = 80;

/// The start of the test clock, in the year 2096. Databases compare the entries of an overflow queue with their own clock.
const START: Timestamp = Timestamp::from_micros(4_000_000_000_000_000);

/// How many offers are missed at most. Each takes a second, and after five NATS doubts waiters that do not listen.
const MAX_MISSES: usize = 4;

/// How the clients of a sequence reach the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clients {
    /// Each has its own connections, and waits like a process of dlock.
    Separate,
    /// All use the same connections, because the server allows few.
    Shared,
}

#[derive(Clone, Debug)]
enum Step {
    /// A new client requests the key.
    Arrive(Terms),
    /// A waiter repeats its request.
    Repeat(Index),
    /// A waiter gives up.
    Leave(Index),
    /// A user removes a waiter, which then repeats its request and gives up.
    Remove(Index),
    /// A user pauses the key. A client with these terms arrives, and one waiter repeats its request. The pause then ends.
    Pause(Terms, Index),
    /// The holder releases the key, and the first waiter takes it.
    HandOver,
    /// The same, while that waiter sleeps until the store notifies it.
    Wake,
    /// The holder releases the key, the first waiter misses its offer, and the second one takes the key.
    Miss,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => Just(Step::Arrive(Terms::default())),
        4 => any::<Index>().prop_map(Step::Repeat),
        3 => any::<Index>().prop_map(Step::Leave),
        6 => Just(Step::HandOver),
        1 => Just(Step::Wake),
        1 => Just(Step::Miss),
    ]
}

fn step_with_terms() -> impl Strategy<Value = Step> {
    let terms = || terms().prop_map(|terms| Terms { sequence: terms.sequence.map(|number| number % 4), ..terms });
    prop_oneof![
        16 => step(),
        5 => terms().prop_map(Step::Arrive),
        1 => any::<Index>().prop_map(Step::Remove),
        1 => (terms(), any::<Index>()).prop_map(|(terms, index)| Step::Pause(terms, index)),
    ]
}

/// The model and a store, after the same steps.
struct Comparison<'a, B> {
    connect: &'a dyn Fn() -> B,
    set_clock: fn(&B, Option<Timestamp>),
    clients: Clients,
    /// The connection that reads the record. Shared clients use it, too.
    observer: Arc<B>,
    /// The request and the connection of each holder and waiter.
    present: HashMap<LevelId, (AcquireRequest, Arc<B>)>,
    model: Record,
    now: Timestamp,
    arrivals: usize,
    misses: usize,
}

impl<B: Transact> Comparison<'_, B> {
    fn execute(&mut self, step: &Step) -> TestCaseResult {
        // The time of a request gives its place in an overflow queue.
        self.now = self.now.after(Duration::from_micros(10));
        let queue: Vec<LevelId> = self.model.queue.iter().map(|waiter| waiter.lease).collect();
        match (step, &queue[..]) {
            (Step::Arrive(terms), _) => self.arrive(terms)?,
            (Step::Remove(index), [_, ..]) => self.remove(*index.get(&queue))?,
            (Step::Pause(terms, index), [_, ..]) => self.pause(terms, *index.get(&queue))?,
            (Step::Repeat(index), [_, ..]) => self.acquire(*index.get(&queue))?,
            (Step::Leave(index), [_, ..]) => self.release(*index.get(&queue))?,
            (Step::Wake, [first, ..]) if self.clients == Clients::Separate => self.wake(*first)?,
            (Step::HandOver | Step::Wake, [first, ..]) => {
                self.release_holder()?;
                self.acquire(*first)?;
            }
            (Step::Miss, [first, second, ..]) if self.misses < MAX_MISSES => {
                self.release_holder()?;
                self.now = self.now.after(OFFER);
                self.acquire(*second)?;
                self.present.remove(first);
                self.misses += 1;
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the connection of a client, with the present time.
    fn store_of(&self, level: LevelId) -> Arc<B> {
        let store = &self.present[&level].1;
        (self.set_clock)(store, Some(self.now));
        Arc::clone(store)
    }

    fn arrive(&mut self, terms: &Terms) -> TestCaseResult {
        self.arrivals += 1;
        // The numbers rise with time, so that not all builds are superseded.
        let terms =
            Terms { sequence: terms.sequence.map(|number| number + self.arrivals as u64 / 16), ..terms.clone() };
        let level = id(self.arrivals);
        // One slot excludes all others, too, but the stores notify such a waiter in another way.
        let mode =
            if self.arrivals.is_multiple_of(3) { Mode::Slots(std::num::NonZero::<u32>::MIN) } else { Mode::Exclusive };
        let request = AcquireRequest {
            mode,
            wait_mode: WaitMode::SignOfLife(WAITER_TTL),
            info: terms.add_to(OwnerInfo { note: Some(format!("\"{}\" é", self.arrivals)), ..OwnerInfo::default() }),
            ..ask::ask(level, Duration::from_secs(60))
        };
        let store = match self.clients {
            Clients::Separate => Arc::new((self.connect)()),
            Clients::Shared => Arc::clone(&self.observer),
        };
        self.present.insert(level, (request, store));
        self.acquire(level)
    }

    fn acquire(&mut self, level: LevelId) -> TestCaseResult {
        let request = &self.present[&level].0;
        let answer = self.store_of(level).request(&self.model.key, request, WITHIN).expect("it answers");
        match (self.model.acquire(&self.now, request), answer) {
            // A waiter in the overflow queue only learns how many are in the record. Later ones with terms are there, too.
            (Decision::Queued { place, .. }, Decision::Queued { place: told, .. }) => {
                let later = self.model.queue[place + 1..].iter().filter(|it| Terms::of(&it.info) != Terms::default());
                prop_assert!(told <= place + later.count());
            }
            (expected, answer) => prop_assert_eq!(without_doubt(expected), without_doubt(answer), "{:?}", level),
        }
        Ok(())
    }

    fn release(&mut self, level: LevelId) -> TestCaseResult {
        let answer =
            self.store_of(level).release(Cx::within(WITHIN), &self.model.key, level, None).expect("it answers");
        let expected = self.model.release(&self.now, level, None);
        // The record does not know a waiter in the overflow queue.
        if (expected, answer) != (Released::Unqueued, Released::NotYours) {
            prop_assert_eq!(expected, answer, "{:?}", level);
        }
        self.present.remove(&level);
        Ok(())
    }

    fn remove(&mut self, waiter: LevelId) -> TestCaseResult {
        (self.set_clock)(&self.observer, Some(self.now));
        let is_removed = self.observer.remove_waiter(&self.model.key, waiter, &operator()).expect("it answers");
        prop_assert_eq!(self.model.remove_waiter(&self.now, waiter, &operator()), is_removed);
        self.compare()?;
        self.acquire(waiter)?;
        self.compare()?;
        self.release(waiter)
    }

    fn pause(&mut self, terms: &Terms, waiter: LevelId) -> TestCaseResult {
        let (key, pause) = (self.model.key.clone(), pause(0, Duration::from_secs(60)));
        (self.set_clock)(&self.observer, Some(self.now));
        self.observer.pause(&key, &pause, None).expect("it answers");
        self.model.pause(&self.now, &pause, None);
        self.arrive(terms)?;
        self.acquire(waiter)?;
        self.compare()?;
        let resumed = self.observer.revoke(&key, &[pause.lease], true, &operator()).expect("it answers");
        prop_assert_eq!(self.model.unlock(&self.now, &[pause.lease], true, &operator()), resumed);
        Ok(())
    }

    fn release_holder(&mut self) -> TestCaseResult {
        // After a pause, the first waiter may have been superseded, or a later one may have replaced the holder.
        let Some(holder) = self.model.holders.first() else { return Ok(()) };
        self.release(holder.lease)
    }

    /// Hands the key over to a waiter that sleeps. On etcd it then takes the key with the record in its offer.
    fn wake(&mut self, waiter: LevelId) -> TestCaseResult {
        let (store, key) = (self.store_of(waiter), self.model.key.clone());
        thread::scope(|scope| {
            scope.spawn(|| store.wait(&key, &WaitFor::Turn(waiter), Some(WITHIN)).expect("it answers"));
            // A waiter that is not asleep by then reads the record. The result must be the same.
            thread::sleep(Duration::from_millis(50));
            self.release_holder()
        })?;
        // A build that has passed a pause is superseded by a newer one that the pause has kept out.
        let own = Terms::of(&self.present[&waiter].0.info).sequence;
        let newest = self.model.queue.iter().filter_map(|other| Terms::of(&other.info).sequence).max();
        let is_superseded = own.is_some() && own < newest;
        self.acquire(waiter)?;
        let expected = if is_superseded { LevelState::Gone } else { LevelState::Holding { revoked: false } };
        prop_assert_eq!(self.model.standing(waiter), expected);
        Ok(())
    }

    /// Checks that the store shows the same holders, waiters and history as the model.
    fn compare(&self) -> TestCaseResult {
        (self.set_clock)(&self.observer, Some(self.now));
        let kept = self.observer.record(&self.model.key).expect("it answers").expect("a record");
        let order = |record: &Record| record.queue.iter().map(|waiter| waiter.lease.short()).collect::<Vec<_>>();
        prop_assert_eq!(order(&self.model), order(&kept));
        prop_assert_eq!(comparable(self.model.clone()), comparable(kept));
        Ok(())
    }

    /// Returns the number of waiters in the record itself.
    fn waiters_in_record(&self) -> usize {
        self.observer.transact(&self.model.key, None, |record, _| record.queue.len()).expect("it answers")
    }
}

/// Returns the parts of a record that do not depend on where its waiters are kept.
///
/// A waiter gets its ticket and a new expiry when it moves to the record.
fn comparable(mut record: Record) -> impl PartialEq + std::fmt::Debug {
    for level in record.holders.iter_mut().flat_map(|hold| &mut hold.levels) {
        level.ticket = 0;
    }
    for waiter in &mut record.queue {
        (waiter.ticket, waiter.until, waiter.reads_offer) = (0, None, false);
    }
    let stored = serde_json::json!(record);
    let of_terms = ["sequence", "removed"].map(|name| stored[name].clone());
    (of_terms, record.fence, record.holders, record.queue, record.counters, record.events)
}

/// Runs random sequences that begin with a long queue and end with an empty one, and fails at the first difference.
///
/// Half of the sequences have waiters with terms, which stay in the record.
/// `clear` deletes all data of the store before each sequence.
pub(crate) fn agree<B: Transact>(
    connect: &dyn Fn() -> B,
    set_clock: fn(&B, Option<Timestamp>),
    clients: Clients,
    clear: &dyn Fn(),
) {
    // A sequence takes seconds, so a failed one is not shrunk.
    let config = Config { max_shrink_iters: 0, ..property::config(2) };
    let run = |steps: Vec<Step>| -> TestCaseResult {
        clear();
        let mut both = Comparison {
            connect,
            set_clock,
            clients,
            observer: Arc::new(connect()),
            present: HashMap::new(),
            model: Record::new(Key::parse("k").expect("a key")),
            now: START,
            arrivals: 0,
            misses: 0,
        };
        for _ in 0..=WAITERS {
            both.execute(&Step::Arrive(Terms::default()))?;
        }
        both.compare()?;
        prop_assert!(both.waiters_in_record() < WAITERS, "the overflow queue is not in use");
        for step in &steps {
            both.execute(step)?;
            both.compare()?;
        }
        while !both.model.queue.is_empty() {
            both.execute(&Step::HandOver)?;
        }
        both.release_holder()?;
        both.compare()
    };
    for step in [step().boxed(), step_with_terms().boxed()] {
        if let Err(error) = TestRunner::new(config.clone()).run(&proptest::collection::vec(step, 200), run) {
            panic!("{error}");
        }
    }
}
