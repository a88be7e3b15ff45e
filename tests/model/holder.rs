//! The client side of a lease: acquire, heartbeat, loss and release.
//!
//! The tests use a backend in memory that can be made unresponsive. Its leases end by time, and it has the same lock
//! rules as all other backends.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::support::ask;
use crate::support::calls::Calls as _;
use dlock::events::event::Event;
use dlock::events::event_loop::{EventLoop, Woken};
use dlock::holder::{self, Acquired, Lease, LeaseSet, Timeouts};
use dlock::model::{
    AcquireRequest, Clock, CommandExit, Decision, Fence, Key, LeaseId, LevelId, OwnerInfo, Record, Released, Role,
    Ticket, Timestamp, WaitMode,
};
use dlock::os::clock::{BootInstant, Deadline};
use dlock::store::{
    Admin, Capabilities, Connections, Cx, Edit, Edited, ErrorKind, Inspected, Observer, Page, Query, Renewal, Scope,
    Store, StoreError, StoreInfo, WaitFor,
};
use nix::sys::signal::Signal;

/// The TTL for tests in which no lease may end by time.
const LONG_TTL: Duration = Duration::from_secs(3600);

/// Short enough for fast tests, and long enough for a calm machine.
const TTL: Duration = Duration::from_millis(1500);
const KILL_AFTER: Duration = Duration::from_millis(300);
const BEAT: Duration = Duration::from_millis(400);

struct Memory(Arc<MemoryState>, StoreInfo);

#[derive(Default)]
struct MemoryState {
    records: Mutex<HashMap<Key, Record>>,
    changed: Condvar,
    silent: AtomicBool,
    /// Rejects the next request before it is executed.
    rejects_a_request: AtomicBool,
    /// Executes the next change, but loses the reply.
    loses_a_reply: AtomicBool,
}

struct Now;

impl Clock for Now {
    fn now(&self) -> Timestamp {
        Timestamp::default().after(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    fn attends(&self, _: Ticket, _: Role) -> bool {
        panic!("everything goes by time here")
    }
}

fn no_answer() -> StoreError {
    StoreError::new(ErrorKind::Unreachable, "no answer")
}

impl Memory {
    fn transact<T>(&self, key: &Key, mut change: impl FnMut(&mut Record, &dyn Clock) -> T) -> Result<T, StoreError> {
        if self.0.silent.load(Ordering::SeqCst) {
            return Err(no_answer());
        }
        if self.0.rejects_a_request.swap(false, Ordering::SeqCst) {
            return Err(StoreError::new(ErrorKind::Unreachable, "connection refused").before_anything());
        }
        let mut records = self.0.records.lock().expect("no test panics inside");
        let answer = change(records.entry(key.clone()).or_insert_with(|| Record::new(key.clone())), &Now);
        self.0.changed.notify_all();
        if self.0.loses_a_reply.swap(false, Ordering::SeqCst) { Err(no_answer()) } else { Ok(answer) }
    }
}

impl Connections for Memory {
    fn now(&self) -> Timestamp {
        Now.now()
    }
}

impl Store for Memory {
    fn info(&self) -> &StoreInfo {
        &self.1
    }

    fn acquire(&self, _: Cx, key: &Key, request: &AcquireRequest) -> Result<Decision, StoreError> {
        self.transact(key, |record, clock| record.acquire(clock, request))
    }

    fn renew(&self, _: Cx, key: &Key, level: LevelId, ttl: Duration) -> Result<Renewal, StoreError> {
        let counts_from = BootInstant::now();
        Ok(Renewal { result: self.transact(key, |record, clock| record.renew(clock, level, ttl))?, counts_from })
    }

    fn release(&self, _: Cx, key: &Key, level: LevelId, exit: Option<&CommandExit>) -> Result<Released, StoreError> {
        self.transact(key, |record, clock| record.release(clock, level, exit.cloned()))
    }

    fn edit(&self, _: Cx, key: &Key, edit: &Edit) -> Result<Edited, StoreError> {
        self.transact(key, edit.change())
    }

    fn read(&self, _: Cx, query: Query) -> Result<Vec<Inspected>, StoreError> {
        let keys = match query {
            Query::Records(keys) => keys,
            Query::Record(key) | Query::Head(key) | Query::Copies { key, .. } => std::slice::from_ref(key),
        };
        let records = self.0.records.lock().expect("no test panics inside");
        Ok(keys.iter().map(|key| Ok(records.get(key).map(|record| record.clone().seen(&Now)))).collect())
    }

    fn list(&self, _: Cx, _: Scope, _: Option<&str>) -> Result<Page, StoreError> {
        unreachable!("a holder lists no keys")
    }

    fn delete_if(&self, _: Cx, _: &Key, _: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        unreachable!("a holder deletes no keys")
    }

    fn clock(&self, _: Cx) -> Result<Timestamp, StoreError> {
        Ok(Now.now())
    }

    fn observe(&self, _: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        Err(StoreError::new(ErrorKind::Unfit, "these tests do not observe the store"))
    }

    fn wait(&self, key: &Key, _: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        let records = self.0.records.lock().expect("no test panics inside");
        let before = records.get(key).cloned();
        // No notification comes when a lease expires. A real backend sleeps until that instant, this one polls.
        let timeout = timeout.unwrap_or(BEAT).min(BEAT);
        let same = |records: &mut HashMap<Key, Record>| records.get(key) == before.as_ref();
        drop(self.0.changed.wait_timeout_while(records, timeout, same).expect("no test panics inside"));
        Ok(())
    }

    fn admin(&self) -> &dyn Admin {
        unreachable!("a holder is no administrator")
    }

    fn connections(&self) -> &dyn Connections {
        self
    }
}

struct Fixture {
    memory: Arc<MemoryState>,
    store: Arc<dyn Store>,
    key: Key,
    ttl: Duration,
    events: RefCell<EventLoop>,
}

impl Fixture {
    fn new() -> Self {
        let memory = Arc::<MemoryState>::default();
        let events = RefCell::new(EventLoop::new().expect("a loop"));
        let info =
            StoreInfo { identity: "memory".into(), name: "memory".into(), capabilities: Capabilities::OF_SERVER };
        let store = Arc::new(Memory(Arc::clone(&memory), info));
        Self { memory, store, key: Key::parse("k").expect("a key"), ttl: TTL, events }
    }

    fn acquire(&self, wait: Option<Duration>) -> Result<Acquired, StoreError> {
        let id = holder::new_lease_id().expect("random bytes");
        let ask = AcquireRequest { wait_mode: WaitMode::SignOfLife(Duration::from_secs(15)), ..ask::ask(id, self.ttl) };
        let limits = Timeouts { wait, store: Duration::from_secs(5), release: Duration::MAX };
        let mut held = LeaseSet::new(Arc::clone(&self.store));
        holder::acquire(&mut held, &self.key, &ask, limits, &mut self.events.borrow_mut(), &|| Some(Box::new(())))
    }

    fn lease(&self) -> Lease {
        match self.acquire(None) {
            Ok(Acquired::Lease(lease)) => lease,
            _ => panic!("the key is free"),
        }
    }

    fn kept_lease(&self) -> Lease {
        let lease = self.lease();
        lease.keep(KILL_AFTER, self.events.borrow().sender()).expect("a thread");
        lease
    }

    fn record(&self) -> Record {
        self.store.record(&self.key).expect("memory answers").expect("there is a record")
    }

    fn next(&self) -> Event {
        match self.events.borrow_mut().wait(&[], Some(BootInstant::now().after(Duration::from_secs(20)))) {
            Woken::Event(event) => event,
            woken => panic!("nothing happened: {woken:?}"),
        }
    }

    /// Returns the next event that is no renewal, and the last deadline before it.
    fn next_event(&self) -> (Event, Option<Deadline>) {
        let mut last = None;
        loop {
            match self.next() {
                Event::Renewed(_, deadline) => last = Some(deadline),
                event => return (event, last),
            }
        }
    }

    fn await_renewal(&self) -> Deadline {
        match self.next() {
            Event::Renewed(_, deadline) => deadline,
            event => panic!("{event:?} came first"),
        }
    }
}

#[test(calm)]
fn a_heartbeat_keeps_a_lease_beyond_its_ttl() {
    let fixture = Fixture::new();
    let lease = fixture.kept_lease();
    let first = lease.deadline().expect("it goes by time");
    let mut deadline = first;
    while deadline.moment().since(first.moment()) < 2 * TTL {
        let next = fixture.await_renewal();
        assert!(next > deadline && next.moment() < BootInstant::now().after(TTL));
        deadline = next;
    }
    assert!(fixture.record().hold(lease.id()).is_some());
    assert_eq!(lease.release(None).expect("memory answers"), Released::Freed);
}

#[test(calm)]
fn a_lease_survives_a_short_silence_of_the_store() {
    let fixture = Fixture::new();
    let _lease = fixture.kept_lease();
    fixture.await_renewal();
    fixture.memory.silent.store(true, Ordering::SeqCst);
    std::thread::sleep(BEAT);
    fixture.memory.silent.store(false, Ordering::SeqCst);
    fixture.await_renewal();
    fixture.await_renewal();
}

#[test(calm)]
fn a_silent_store_ends_the_lease_in_time_to_stop_the_command() {
    let fixture = Fixture::new();
    let _lease = fixture.kept_lease();
    let deadline = fixture.await_renewal();
    fixture.memory.silent.store(true, Ordering::SeqCst);
    let (event, later) = fixture.next_event();
    let now = BootInstant::now();
    let deadline = later.unwrap_or(deadline).moment();
    assert!(matches!(&event, Event::Lost(_, why) if why.contains("no answer")), "{event:?}");
    let stop_at = deadline.before(KILL_AFTER);
    assert!(now >= stop_at, "the lease counts as lost when there is just enough time to stop the command");
    assert_shorter!(now.since(stop_at), KILL_AFTER, "the loss is reported before the deadline");
}

#[test(calm)]
fn a_rejected_renewal_is_reported_as_a_loss_at_once() {
    let fixture = Fixture::new();
    let lease = fixture.kept_lease();
    fixture.await_renewal();
    fixture.store.revoke(&fixture.key, &[lease.id()], true, &OwnerInfo::default()).expect("memory answers");
    let start = Instant::now();
    let (event, _) = fixture.next_event();
    assert!(matches!(event, Event::Lost(..)), "{event:?}");
    assert_within!(start, Duration::from_secs(1));
    assert_eq!(lease.release(None).expect("memory answers"), Released::NotYours);
}

#[test(calm)]
fn the_holder_learns_of_a_revocation_within_a_second() {
    let fixture = Fixture::new();
    let lease = fixture.kept_lease();
    fixture.store.revoke(&fixture.key, &[lease.id()], false, &OwnerInfo::default()).expect("memory answers");
    let start = Instant::now();
    let (event, _) = fixture.next_event();
    assert!(matches!(&event, Event::Revoked(_, Some(by)) if *by == OwnerInfo::default().to_string()), "{event:?}");
    assert_within!(start, Duration::from_secs(1));
}

#[test(calm)]
fn a_lost_reply_does_not_lock_out_the_caller() {
    let fixture = Fixture::new();
    fixture.memory.loses_a_reply.store(true, Ordering::SeqCst);
    let lease = fixture.lease();
    // The client counts from when it sent the granted request or a later renewal, so its lease ends before the store's.
    let store_left = fixture.record().holders[0].levels[0].until.expect("it goes by time").since(Now.now());
    let client_left = lease.deadline().expect("it goes by time").moment().left();
    assert!(client_left < store_left, "{client_left:?} is not less than {store_left:?}");
    assert_eq!((lease.fence(), fixture.record().counters.grants), (fixture.record().fence, 1));
    assert_ne!(lease.fence(), Fence(0));
}

#[test]
fn releasing_a_revoked_lease_reports_not_yours_after_a_failed_attempt() {
    let fixture = Fixture { ttl: LONG_TTL, ..Fixture::new() };
    let lease = fixture.lease();
    fixture.store.revoke(&fixture.key, &[lease.id()], true, &OwnerInfo::default()).expect("memory answers");
    fixture.memory.rejects_a_request.store(true, Ordering::SeqCst);
    assert_eq!(lease.release(None).expect("memory answers"), Released::NotYours);
    // After a lost reply, the first attempt may have released the lease. So the retry reports a success.
    let lease = fixture.lease();
    fixture.memory.loses_a_reply.store(true, Ordering::SeqCst);
    assert_eq!(lease.release(None).expect("memory answers"), Released::Freed);
}

#[test(calm)]
fn a_waiter_that_gives_up_leaves_the_queue() {
    let fixture = Fixture { ttl: LONG_TTL, ..Fixture::new() };
    let first: LeaseId = fixture.lease().id();
    let limit = Some(Duration::from_millis(50));
    assert!(matches!(fixture.acquire(limit), Ok(Acquired::Busy(holders, 0)) if holders[0].lease == first));
    assert_eq!(fixture.record().queue, []);
    fixture.events.borrow().sender().send(Event::Signal(Signal::SIGTERM));
    assert!(matches!(fixture.acquire(None), Ok(Acquired::Signal(Signal::SIGTERM))));
    assert_eq!(fixture.record().queue, []);
}

#[test(calm)]
fn a_release_gives_up_on_a_silent_store_after_two_seconds() {
    let fixture = Fixture::new();
    let lease = fixture.lease();
    fixture.memory.silent.store(true, Ordering::SeqCst);
    let start = Instant::now();
    assert_eq!(lease.release(None).map_err(|error| error.kind), Err(ErrorKind::Unreachable));
    assert_within!(start, Duration::from_secs(3));
}
