//! Changes to the node list of a ring, interrupted at every step and by other changes. No key may ever be granted by
//! two lists at once.
//!
//! The nodes are databases of a single server. Their names are never used for connections.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dlock::model::{AcquireRequest, CommandExit, Decision, Key, LeaseId, LevelId, Record, Released, Timestamp};
use dlock::store::ring::{KeyHistory, Membership, Node, NodeList, Outcome, Ring, Step, StepReply};
use dlock::store::{
    Address, Admin, Capabilities, Connections, Cx, Edit, Edited, ErrorKind, Inspected, Observer, Page, Query,
    RedisStore, Renewal, Scope, SetupOutcome, Store, StoreError, StoreInfo, WaitFor,
};

use crate::support::calls::Calls as _;
use crate::support::redis::{REDIS, Server};
use crate::support::{ask, has};

/// The timeout of a request. No request of these tests takes this long.
const WITHIN: Duration = Duration::from_secs(20);

/// The names of all nodes.
const NAMES: [&str; 5] = ["a:1", "b:1", "c:1", "d:1", "e:1"];

/// The number of keys.
const KEYS: u64 = 4;

/// What happens to the last request of a client that is killed: the server either never executes it, or executes it and
/// the reply is lost.
#[derive(Clone, Copy, Debug)]
enum LastRequest {
    Dropped,
    Executed,
}

/// A client that changes the node list. It is killed after `left` requests, and may pause between two of them.
struct Lifetime {
    left: AtomicI64,
    end: LastRequest,
    pauses: bool,
}

impl Lifetime {
    fn of(steps: i64, end: LastRequest) -> Arc<Self> {
        Arc::new(Self { left: AtomicI64::new(steps), end, pauses: false })
    }

    fn long() -> Arc<Self> {
        Self::of(i64::MAX, LastRequest::Executed)
    }
}

/// How many seconds the clock of each node is ahead.
const CLOCK_OFFSETS: [i64; 5] = [0, -4, 3, -2, 5];

/// A node as seen by a client that may be killed.
///
/// Other clients can take over a change from a killed client at once, instead of waiting until it has been silent for a
/// while.
struct MortalNode {
    info: StoreInfo,
    ahead: i64,
    node: RedisStore,
    lifetime: Arc<Lifetime>,
}

impl MortalNode {
    /// Returns the node after setting its clock to the current time.
    fn with_current_time(&self) -> &RedisStore {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("the time is after 1970");
        let now = Timestamp::default().after(now).moved(self.ahead * 1_000_000);
        self.node.set_clock(Some(now));
        &self.node
    }
}

impl Node for MortalNode {
    fn step(&self, step: Step) -> Result<StepReply, StoreError> {
        let step = match step {
            Step::Close { by, list, .. } => Step::Close { by, list, timeout: Duration::ZERO },
            step => step,
        };
        if self.lifetime.pauses {
            thread::sleep(Duration::from_micros(random(2_000)));
        }
        let left = self.lifetime.left.fetch_sub(1, Ordering::SeqCst);
        let killed = || StoreError::new(ErrorKind::Unreachable, "the client was killed");
        if left < 0 || left == 0 && matches!(self.lifetime.end, LastRequest::Dropped) {
            return Err(killed());
        }
        let mut reply = self.node.step(step)?;
        if let Some(since) = reply.membership.0.get_mut("since") {
            *since = "0".into();
        }
        if left == 0 { Err(killed()) } else { Ok(reply) }
    }

    fn past(&self, keys: &[Key]) -> Result<Vec<KeyHistory>, StoreError> {
        self.node.past(keys)
    }

    fn adopt(&self, by: &str, past: &[KeyHistory]) -> Result<Outcome, StoreError> {
        self.node.adopt(by, past)
    }

    fn retire(&self, keys: &[Key]) -> Result<(), StoreError> {
        self.node.retire(keys)
    }
}

impl Store for MortalNode {
    fn info(&self) -> &StoreInfo {
        &self.info
    }

    fn acquire(&self, cx: Cx, key: &Key, request: &AcquireRequest) -> Result<Decision, StoreError> {
        self.with_current_time().acquire(cx, key, request)
    }

    fn renew(&self, cx: Cx, key: &Key, level: LevelId, ttl: Duration) -> Result<Renewal, StoreError> {
        self.with_current_time().renew(cx, key, level, ttl)
    }

    fn release(&self, cx: Cx, key: &Key, level: LevelId, exit: Option<&CommandExit>) -> Result<Released, StoreError> {
        self.with_current_time().release(cx, key, level, exit)
    }

    fn edit(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<Edited, StoreError> {
        self.with_current_time().edit(cx, key, edit)
    }

    fn read(&self, cx: Cx, query: Query) -> Result<Vec<Inspected>, StoreError> {
        self.with_current_time().read(cx, query)
    }

    fn list(&self, cx: Cx, scope: Scope, from: Option<&str>) -> Result<Page, StoreError> {
        self.node.list(cx, scope, from)
    }

    fn delete_if(&self, cx: Cx, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.node.delete_if(cx, key, is_unused)
    }

    fn wait(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        self.node.wait(key, watch, timeout)
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        self.node.observe(key)
    }

    fn clock(&self, cx: Cx) -> Result<Timestamp, StoreError> {
        self.node.clock(cx)
    }

    fn admin(&self) -> &dyn Admin {
        self.node.admin()
    }

    fn connections(&self) -> &dyn Connections {
        self.node.connections()
    }
}

/// Returns a random number below `below`. The seed is fixed, because the timing differs in each run anyway.
fn random(below: u64) -> u64 {
    static STATE: AtomicU64 = AtomicU64::new(0x9E37_79B9_7F4A_7C15);
    let mut x = STATE.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed);
    x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    (x ^ (x >> 31)) % below
}

/// A server, and the prefix of the nodes on it.
#[derive(Clone)]
struct TestRing {
    url: String,
    prefix: String,
}

impl TestRing {
    fn new(server: &Server) -> Self {
        static USED: AtomicUsize = AtomicUsize::new(0);
        let prefix = format!("r{}", USED.fetch_add(1, Ordering::Relaxed));
        Self { url: server.url(), prefix }
    }

    fn node(&self, name: &str, list: Option<&NodeList>, lifetime: &Arc<Lifetime>) -> MortalNode {
        let db = NAMES.iter().position(|known| *known == name).expect("it is one of them");
        let url = format!("{}/{db}?prefix={}", self.url, self.prefix);
        let address = Address::parse(&url, "/".as_ref()).expect("a URL");
        MortalNode {
            info: StoreInfo { identity: url.clone(), name: name.into(), capabilities: Capabilities::OF_SERVER },
            ahead: CLOCK_OFFSETS[db],
            node: RedisStore::node(&address, list, WITHIN),
            lifetime: Arc::clone(lifetime),
        }
    }

    /// Returns the ring of the nodes whose names begin with these letters.
    fn ring(&self, letters: &str, lifetime: &Arc<Lifetime>) -> Ring {
        let list = list(letters);
        let nodes =
            list.names().map(|name| (name.to_owned(), Arc::new(self.node(name, Some(&list), lifetime)) as _)).collect();
        let (test_ring, lifetime) = (self.clone(), Arc::clone(lifetime));
        let connect = move |name: &str, _| Ok(Arc::new(test_ring.node(name, None, &lifetime)) as Arc<dyn Node>);
        Ring::new(letters.into(), letters.into(), nodes, Box::new(connect), WITHIN)
    }

    /// Returns the node list that each node has stored.
    fn memberships(&self) -> BTreeMap<&'static str, Membership> {
        let look = |name: &&'static str| {
            let node = self.node(name, None, &Lifetime::long());
            (*name, node.node.step(Step::Look).expect("the server is there").membership)
        };
        NAMES.iter().map(look).collect()
    }

    /// Checks that no node is open for a list unless all other nodes of that list are open for it as well, or closed.
    #[track_caller]
    fn is_sound(&self, when: &str) {
        let memberships = self.memberships();
        for (name, membership) in &memberships {
            let Some(stamp) = membership.open() else { continue };
            let list = membership.list().expect("it is open");
            for other in list.names() {
                let carries = memberships[other].list().is_some_and(|list| list.stamp() == stamp);
                assert!(
                    carries || memberships[other].is_closed(),
                    "{when}: {name} is open and {other} is not: {memberships:#?}"
                );
            }
        }
    }
}

fn list(letters: &str) -> NodeList {
    NodeList::new(NAMES.into_iter().filter(|name| letters.contains(&name[..1])))
}

fn key(number: u64) -> Key {
    Key::parse(&format!("k{number}")).expect("a key")
}

fn ask(ttl: Duration) -> AcquireRequest {
    let lease = LeaseId::new([0; 16].map(|_: u8| u8::try_from(random(256)).expect("it is a byte")));
    ask::ask(lease, ttl)
}

/// Acquires a key from a ring, and returns its level and fence. Returns `None` if the ring currently does not grant it.
fn take(ring: &Ring, key: &Key) -> Option<(LevelId, u64)> {
    let ask = ask(WITHIN);
    match ring.request(key, &ask, WITHIN) {
        Ok(Decision::Granted { grant, .. }) => Some((ask.level, grant.fence.0)),
        Ok(_) | Err(StoreError { kind: ErrorKind::Unfit | ErrorKind::Unreachable, .. }) => None,
        Err(error) => panic!("{error}"),
    }
}

#[track_caller]
fn grants_all_keys(ring: &Ring) {
    for number in 0..KEYS {
        let key = key(number);
        let (level, _) = take(ring, &key).unwrap_or_else(|| panic!("{key} of {}", ring.info().name));
        assert_eq!(ring.release(Cx::within(WITHIN), &key, level, None).expect("it is there"), Released::Freed);
    }
}

#[test(ci(redis), crowd)]
fn a_client_that_dies_during_a_setup_leaves_no_two_lists_open() {
    if !has(REDIS) {
        return;
    }
    let server = Server::start(REDIS, &[]);
    let one = |steps: i64, end: LastRequest| {
        let test_ring = TestRing::new(&server);
        let (old, new) = (test_ring.ring("abc", &Lifetime::long()), test_ring.ring("ad", &Lifetime::long()));
        assert_eq!(old.set_up(&|| true).expect("all answer"), SetupOutcome::Ready);
        grants_all_keys(&old);
        let when = format!("dead after {steps} steps, the last one {end:?}");
        let is_over = test_ring.ring("ad", &Lifetime::of(steps, end)).set_up(&|| true).is_ok();
        test_ring.is_sound(&when);
        for number in 0..KEYS {
            let key = key(number);
            let taken = [&old, &new].map(|ring| take(ring, &key).map(|(level, _)| (ring, level)));
            assert_rule!(!matches!(taken, [Some(_), Some(_)]), "{when}: {key} was granted twice");
            for (ring, level) in taken.into_iter().flatten() {
                assert_eq!(
                    ring.release(Cx::within(WITHIN), &key, level, None).expect(&when),
                    Released::Freed,
                    "{when}"
                );
            }
        }
        // Another client completes a change: to the new list, to the old one, or to a list that shares one node with
        // both.
        let letters = ["ad", "abc", "ae"][usize::try_from(steps % 3).expect("it is small")];
        let last = test_ring.ring(letters, &Lifetime::long());
        assert_eq!(last.set_up(&|| true).expect(&when), SetupOutcome::Ready, "{when}");
        test_ring.is_sound(&when);
        grants_all_keys(&last);
        for other in [&old, &new].into_iter().filter(|other| other.info().identity != letters) {
            let error = other.request(&key(0), &ask(WITHIN), WITHIN).expect_err("its list is not installed");
            assert!(matches!(error.kind, ErrorKind::Unfit | ErrorKind::Unreachable), "{when}: {error}");
        }
        is_over
    };
    for end in [LastRequest::Dropped, LastRequest::Executed] {
        let steps = (0..100).find(|steps| one(*steps, end)).expect("a setup completes");
        assert!(steps > 15, "too few steps: {steps}");
    }
}

#[test(ci(redis), crowd)]
fn concurrent_setups_never_let_two_lists_grant_the_same_key() {
    // Any two lists have a node in common. Lists without a common node would be two separate rings.
    const LISTS: [&str; 6] = ["abc", "bcd", "cde", "ade", "be", "abcde"];
    if !has(REDIS) {
        return;
    }
    let server = Server::start(REDIS, &[]);
    let test_ring = TestRing::new(&server);
    let over = AtomicBool::new(false);
    let held: [AtomicBool; 4] = Default::default();
    let fences: [AtomicU64; 4] = Default::default();
    let given = Mutex::new(BTreeMap::<&str, usize>::new());
    let (turn, installed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                while !over.load(Ordering::Relaxed) {
                    let letters = LISTS[turn.fetch_add(1, Ordering::Relaxed) % LISTS.len()];
                    let end = if random(2) == 0 { LastRequest::Dropped } else { LastRequest::Executed };
                    // Some changes are killed, others are completed.
                    let steps = if random(3) == 0 { i64::try_from(random(40)).expect("it is small") } else { i64::MAX };
                    let lifetime = Lifetime {
                        pauses: random(2) == 0,
                        ..Arc::into_inner(Lifetime::of(steps, end)).expect("there is no other reference")
                    };
                    let begun = Instant::now();
                    let looks = AtomicU64::new(random(4));
                    let keep_waiting =
                        || looks.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok();
                    let done = test_ring.ring(letters, &Arc::new(lifetime)).set_up(&keep_waiting);
                    installed.fetch_add(usize::from(matches!(done, Ok(SetupOutcome::Ready))), Ordering::Relaxed);
                    // The slower the machine, the longer the others need to complete a change, and to take keys.
                    thread::sleep(begun.elapsed() * u32::try_from(random(10)).expect("it is small"));
                }
            });
        }
        for letters in LISTS {
            let (over, held, fences, given, test_ring) = (&over, &held, &fences, &given, &test_ring);
            scope.spawn(move || {
                let ring = test_ring.ring(letters, &Lifetime::long());
                while !over.load(Ordering::Relaxed) {
                    let number = random(KEYS);
                    let (key, number) = (key(number), usize::try_from(number).expect("it is small"));
                    let Some((level, fence)) = take(&ring, &key) else {
                        // Leave some processor time for the clients that change the list.
                        thread::sleep(Duration::from_millis(10));
                        continue;
                    };
                    assert_rule!(!held[number].swap(true, Ordering::SeqCst), "{key} was granted twice");
                    let before = fences[number].swap(fence, Ordering::SeqCst);
                    assert_rule!(before < fence, "{key}: {before} came before {fence}");
                    // Some leases last longer than a change of the list.
                    thread::sleep(Duration::from_millis(if random(4) == 0 { random(100) } else { random(3) }));
                    *given.lock().expect("no thread panics with the lock").entry(letters).or_default() += 1;
                    held[number].store(false, Ordering::SeqCst);
                    // A client may be changing the list at this time. That must not prevent a release.
                    assert_eq!(
                        ring.release(Cx::within(WITHIN), &key, level, None).expect("it is there"),
                        Released::Freed
                    );
                }
            });
        }
        let begun = Instant::now();
        let span = || begun.elapsed().as_secs();
        let enough = || {
            let given = given.lock().expect("no thread panics with the lock");
            given.len() > 3 && given.values().sum::<usize>() > 60 && installed.load(Ordering::Relaxed) > 15
        };
        // The scope only reports a panic of a thread after all threads have ended.
        while span() < 60 && (!enough() || span() < 2) {
            thread::sleep(Duration::from_millis(10));
        }
        over.store(true, Ordering::Relaxed);
    });
    test_ring.is_sound("at the end");
    let given = given.into_inner().expect("no thread panics with the lock");
    assert!(given.len() > 2 && installed.load(Ordering::Relaxed) > 5, "too little happened: {given:?}, {installed:?}");
}
