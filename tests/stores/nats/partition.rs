//! A network partition between the servers of a NATS cluster.
//!
//! One server is cut off from the two others, but clients still reach all three. The isolated server keeps answering
//! with what it last knew.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dlock::model::WAITER_TTL;

use super::lease_end;
use crate::support::journal::Journal;
use crate::support::nats::routes::{Cut, Routes};
use crate::support::nats::{Cluster, Server, on_both, usual_nats};
use crate::support::{Done, Store, finish, wait_for};

/// The number of workers that count under a lock. Half of them contact the isolated server first.
const COUNTERS: usize = 4;

/// Options with a lease that ends before another server can become the leader.
const SHORT: [&str; 6] = ["--ttl", "3", "-k", "0.5", "--store-timeout", "50"];

/// Options with a lease that outlasts the election of a new leader.
const LONG: [&str; 6] = ["--ttl", "24", "-k", "1", "--store-timeout", "50"];

/// Options for a waiter that tolerates a long time without a leader.
const PATIENT: [&str; 4] = ["-w", "300", "--store-timeout", "50"];

/// A cluster of three servers, one of which will be isolated.
struct Partition {
    routes: Routes,
    store: Store,
    names: Vec<String>,
    /// The index of the server that will be isolated.
    victim: usize,
    /// Stores whose clients contact that server first (`near`) or last (`far`).
    near: Store,
    far: Store,
}

impl Partition {
    /// Starts a cluster. The victim is the leader if `leads` is set, otherwise a follower.
    fn new(program: &'static str, leads: bool) -> Self {
        let (cluster, routes) = Cluster::start_apart(program);
        let hosts = cluster.hosts();
        let mut store = Store::on_own_nats_cluster(cluster);
        store.run(&["setup"]).store_id();
        let names: Vec<String> = store.nats_mut().iter().map(Server::name).collect();
        let leader = store.bucket().leader();
        let victim =
            names.iter().position(|name| (*name == leader) == leads).expect("there are a leader and followers");
        let store_at = |order: [usize; 3]| {
            let hosts = order.map(|number| format!("{}:6390", hosts[(victim + number) % 3]));
            Store::new().at_url(&format!("nats://{}?replicas=3", hosts.join(",")))
        };
        Self { routes, names, victim, near: store_at([0, 1, 2]), far: store_at([1, 2, 0]), store }
    }

    /// Returns the leader according to the isolated server, and according to the others.
    fn leaders(&self) -> [String; 2] {
        let (own, others): (Vec<_>, Vec<_>) =
            self.names.iter().cloned().partition(|name| *name == self.names[self.victim]);
        [own, others].map(|names| self.store.bucket().leader_seen_from(&names))
    }

    /// Reconnects all servers, and waits until they agree on the leaders of the bucket and of the metadata.
    ///
    /// The returning server may cause an election for each. Without the second leader, servers refuse reads.
    #[track_caller]
    fn heal(&self) {
        self.routes.heal();
        wait_slowly_for("the servers to agree", || {
            let [own, others] = self.leaders();
            !own.is_empty() && own == others && self.store.bucket().has_meta_leader()
        });
    }
}

/// Waits for a condition that takes seconds. It polls slowly, to leave processor time for the others.
#[track_caller]
fn wait_slowly_for(description: &str, mut condition: impl FnMut() -> bool) {
    wait_for(description, || {
        thread::sleep(Duration::from_millis(100));
        condition()
    });
}

/// A counter that commands increment under a lock, and their journal.
struct SharedCounter {
    journal: Journal,
    alone: String,
    counter: String,
    file: String,
}

impl SharedCounter {
    fn new(store: &Store) -> Self {
        let [counter, file] = ["counter", "journal"].map(|name| store.path(name).display().to_string());
        fs::write(&counter, "0\n").expect("a file");
        Self { journal: Journal::new(store), alone: store.alone(), counter, file }
    }

    /// Returns a script that runs `body` and increments the counter. It does not count if it gets SIGTERM before that.
    fn script(&self, name: &str, body: &str) -> String {
        let Self { alone, counter, file, .. } = self;
        format!(
            "{alone}; echo \"enter {name} $DLOCK_FENCE\" >>'{file}'
             trap \"echo 'leave {name} stopped' >>'{file}'; exit 1\" TERM
             read n <'{counter}'; {body}; trap '' TERM
             echo $((n + 1)) >'{counter}'; echo 'leave {name} counted' >>'{file}'"
        )
    }

    fn entered(&self) -> usize {
        self.journal.entered().len()
    }

    /// Waits until `many` more commands have started.
    #[track_caller]
    fn await_more(&self, many: usize) {
        let before = self.entered();
        wait_slowly_for("more commands", || self.entered() > before + many);
    }

    /// Checks that no commands overlapped, that no increment was lost, and that fencing tokens rose.
    #[track_caller]
    fn check_total(&self) {
        let lines = self.journal.lines();
        let counted = lines.iter().filter(|line| line[2] == "counted").count();
        assert_rule_eq!(fs::read_to_string(&self.counter).expect("the counter"), format!("{counted}\n"), "{lines:?}");
        assert_eq!(self.journal.most_at_once(), 1, "{lines:?}");
        let entries = lines.iter().filter(|line| line[0] == "enter");
        let fences: Vec<u64> = entries.map(|line| line[2].parse().expect("a fence")).collect();
        assert!(fences.is_sorted_by(|one, next| one < next), "{fences:?}");
    }
}

/// Runs many counting commands while `disrupt` runs. Each must succeed, or report that it lost its lease.
#[track_caller]
fn count_during(partition: &Partition, count: &SharedCounter, disrupt: impl FnOnce()) {
    let over = AtomicBool::new(false);
    let work = |number: usize| {
        let store = if number.is_multiple_of(2) { &partition.near } else { &partition.far };
        let mut done = 0;
        while !over.load(Ordering::Relaxed) {
            let script = count.script(&format!("{number}.{done}"), "sleep 0.2");
            let args = [&["run", "k"][..], &SHORT, &["--", "sh", "-c", &script]].concat();
            check_end(&finish(&mut store.dlock(&args)));
            done += 1;
        }
    };
    thread::scope(|scope| {
        let work = &work;
        let workers: Vec<_> = (0..COUNTERS).map(|number| scope.spawn(move || work(number))).collect();
        let watched = std::panic::AssertUnwindSafe(|| {
            count.await_more(8);
            disrupt();
            count.await_more(8);
        });
        let outcome = std::panic::catch_unwind(watched);
        over.store(true, Ordering::Relaxed);
        for worker in workers {
            worker.join().expect("a counter");
        }
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

#[track_caller]
fn check_end(run: &Done) {
    let is_lost = run.status.code() == Some(76) && run.stderr.contains("lost 'k'");
    assert!((run.status.success() || is_lost) && run.stdout.is_empty(), "{run:#?}");
}

/// Isolates the leader.
///
/// A holder with a short lease must stop in time. A holder with a long lease must find the new leader.
fn cut_off_a_leader(program: &'static str, how: Cut) {
    let partition = Partition::new(program, true);
    let count = SharedCounter::new(&partition.store);
    let patient = partition.near.holding("long", &LONG, "echo ready; cat >/dev/null; exit 7");
    count_during(&partition, &count, || {
        let script = count.script("holder", "echo ready; sleep 60");
        let holder = partition.near.holding("k", &SHORT, &script);
        partition.routes.cut_off(partition.victim, how);
        let lost = holder.finish();
        check_end(&lost);
        assert_eq!(lost.status.code(), Some(76), "no new leader can be elected in time: {lost:#?}");
        let name = &*partition.names[partition.victim];
        wait_slowly_for("a new leader", || !["", name].contains(&&*partition.leaders()[1]));
        // The isolated server may still consider itself the leader, and does not know the following leases.
        let other = partition.far.hold("other");
        let done = partition.near.run(&["run", "other", "-n", "--", "echo", "beside it"]);
        assert_rule_eq!((done.status.code(), &*done.stdout), (Some(75), ""), "{done:#?}");
        other.finish().is(0, "", "");
        let lease = partition.far.run(&["acquire", "script", "--ttl", "50"]).stdout;
        for verb in ["check", "renew", "release"] {
            let done = partition.near.run(&[verb, "script", lease.trim()]);
            assert_eq!(done.status.code(), Some(0), "{verb}: {done:#?}");
        }
        count.await_more(8);
        wait_slowly_for("the isolated server to notice", || partition.leaders()[0].is_empty());
        count.await_more(8);
        partition.heal();
    });
    count.check_total();
    patient.finish().is(7, "", "");
}

/// Isolates a follower through which a client holds the key.
///
/// The holder must continue through another server. A waiter for another key must also continue, and keep its place.
fn cut_off_a_follower(program: &'static str, how: Cut) {
    let partition = Partition::new(program, false);
    let count = SharedCounter::new(&partition.store);
    let ahead = partition.far.holding("line", &["--ttl", "60", "--store-timeout", "50"], "echo ready; cat >/dev/null");
    let waiters = [&partition.near, &partition.far].map(|store| store.waiting("line", &PATIENT, "true"));
    let queue = partition.far.queue("line");
    count_during(&partition, &count, || {
        let script = count.script("holder", "echo ready; cat >/dev/null");
        let holder = partition.near.holding("k", &SHORT, &script);
        partition.routes.cut_off(partition.victim, how);
        let cut = Instant::now();
        for _ in 0..3 {
            let before = lease_end(&partition.far);
            wait_slowly_for("a renewal", || lease_end(&partition.far) > before);
        }
        holder.finish().is(0, "", "");
        count.await_more(8);
        wait_slowly_for("the isolated server to notice", || partition.leaders()[0].is_empty());
        let holder = partition.near.holding("k", &SHORT, &count.script("late", "echo ready; cat >/dev/null"));
        wait_slowly_for("earlier signs of life to expire", || cut.elapsed() > WAITER_TTL);
        assert_eq!(partition.far.queue("line"), queue);
        let before = lease_end(&partition.far);
        wait_slowly_for("a renewal", || lease_end(&partition.far) > before);
        holder.finish().is(0, "", "");
        partition.heal();
    });
    count.check_total();
    ahead.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
}

/// Runs a test on both versions, with a silent partition on one and closed connections on the other.
///
/// With `DLOCK_TEST_ROUNDS` set, each version is tested with both.
fn on_both_and_both_ways(test: fn(&'static str, Cut), new: Cut) {
    let old = if new == Cut::Silent { Cut::Closed } else { Cut::Silent };
    let is_long = std::env::var_os("DLOCK_TEST_ROUNDS").is_some();
    on_both(|program| {
        let (one, other) = if program == usual_nats() { (new, old) } else { (old, new) };
        test(program, one);
        if is_long {
            test(program, other);
        }
    });
}

#[test(ci(nats), calm)]
fn an_isolated_leader_grants_no_key_that_its_successor_has_granted() {
    on_both_and_both_ways(cut_off_a_leader, Cut::Silent);
}

#[test(all(nats), calm)]
fn a_holder_on_an_isolated_server_continues_through_another_one() {
    on_both_and_both_ways(cut_off_a_follower, Cut::Closed);
}
