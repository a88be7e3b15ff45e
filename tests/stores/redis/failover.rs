//! Masters that are killed, frozen, or hand over their slots under load.
//!
//! Clients must keep getting the lock, and fencing tokens must rise. No client may write with an old token, and
//! commands whose lease cannot be confirmed must end in time.

use std::collections::HashMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::programs::installed;
use crate::support::redis::{Cluster, REDIS, Sentinels, Setup, VALKEY};
use crate::support::{DLOCK, Done, Store, wait_for};

/// The number of clients that compete for the key.
pub(super) const PROCESSES: usize = 8;

/// A timeout in seconds that is longer than any failover in these tests.
const STORE_TIMEOUT: &str = "40";

/// Options that make a server keep its data in a restart.
pub(super) const DURABLE: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "no"];

/// Runs a test for each installed server program, one after the other, because the clients need the processors.
fn on_each(test: impl Fn(&'static str)) {
    installed([REDIS, VALKEY]).for_each(test);
}

/// Clients that compete for a key. Each command increments a counter behind `dlock guard`, which rejects old fencing
/// tokens.
pub(super) struct Contention<'a> {
    store: &'a Store,
    /// The `--ttl` of each run.
    ttl: &'static str,
    over: AtomicBool,
}

impl<'a> Contention<'a> {
    pub(super) fn new(store: &'a Store) -> Self {
        fs::write(store.path("counter"), "0\n").expect("a file");
        fs::write(store.path("written"), "").expect("a file");
        Self { store, ttl: "3", over: AtomicBool::new(false) }
    }

    /// Returns how often the counter was incremented.
    fn count(&self) -> usize {
        self.fences().len()
    }

    /// Returns the fencing tokens of the increments, in order.
    fn fences(&self) -> Vec<u64> {
        let text = fs::read_to_string(self.store.path("written")).expect("a file");
        text.lines().map(|line| line.parse().expect("a fence")).collect()
    }

    /// Waits until the counter was incremented `times` more.
    #[track_caller]
    pub(super) fn await_increments(&self, times: usize) {
        let before = self.count();
        wait_for("others to get the key", || self.count() >= before + times);
    }

    /// Runs the competing clients while `meanwhile` runs, and returns the results of all commands.
    pub(super) fn during(&self, meanwhile: impl FnOnce(&Self)) -> Vec<Done> {
        let dir = self.store.dir.path().display();
        let raise = r#"read n <counter; sleep 0.01; echo $((n + 1)) >counter; echo "$DLOCK_FENCE" >>written"#;
        let script =
            format!("{}; '{DLOCK}' guard -S 'file:{dir}/guards' counter -- sh -c '{raise}'", self.store.alone());
        let args = ["--store-timeout", STORE_TIMEOUT, "run", "k", "--ttl", self.ttl, "--", "sh", "-c", &script];
        thread::scope(|scope| {
            let contender = || {
                let mut runs = Vec::new();
                while !self.over.load(Ordering::Relaxed) {
                    runs.push(self.store.run(&args));
                }
                runs
            };
            let all: Vec<_> = (0..PROCESSES).map(|_| scope.spawn(contender)).collect();
            self.await_increments(2 * PROCESSES);
            // The clients must stop even if `meanwhile` fails.
            let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| meanwhile(self)));
            self.over.store(true, Ordering::Relaxed);
            let runs = all.into_iter().flat_map(|thread| thread.join().expect("it only runs dlock")).collect();
            outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            runs
        })
    }

    /// Checks the results: exit codes, rising fencing tokens, and a counter without lost increments.
    ///
    /// Two commands may only have run at once if `may_overlap` is set.
    #[track_caller]
    pub(super) fn check_results(&self, runs: &[Done], may_overlap: bool) {
        let mut codes: HashMap<Option<i32>, usize> = HashMap::new();
        for run in runs {
            let code = run.status.code();
            // The code is 76 if the lease was lost, and also if the guard rejected the token.
            assert!([Some(0), Some(76)].contains(&code), "{run:#?}");
            assert!(may_overlap || !run.stdout.contains("overlap"), "{run:#?}");
            *codes.entry(code).or_default() += 1;
        }
        let fences = self.fences();
        assert_rule!(fences.is_sorted_by(|earlier, later| earlier < later), "{fences:?}");
        let counter = fs::read_to_string(self.store.path("counter")).expect("a file");
        assert_rule_eq!(counter.trim(), fences.len().to_string(), "an increment was lost: {codes:?}");
        assert!(fences.len() >= runs.len() / 2, "most commands must succeed: {codes:?}, {} did", fences.len());
    }
}

/// Kills the master three times under load.
fn kill_masters(program: &'static str, replicas: &str) {
    let mut group = Sentinels::start(program, &Setup { server: &DURABLE, ..Setup::default() });
    let store = Store::new().at(&format!("{}?wait_replicas={replicas}", group.url()));
    // A failover takes about three seconds, so the new master takes over a lease that has not ended.
    let contention = Contention { ttl: "4", ..Contention::new(&store) };
    let runs = contention.during(|contention| {
        for _ in 0..3 {
            let old = group.kill_master();
            let since = Instant::now();
            group.await_failover(old);
            let failover = since.elapsed();
            group.master().end_grace();
            let since = Instant::now();
            contention.await_increments(PROCESSES);
            // A new master may lack the last grants. It then offers the key again to each of their waiters, which takes
            // a second each, and may have to wait for the end of a lease.
            let limit = Duration::from_secs(if replicas == "0" { 3 + 2 * PROCESSES as u64 } else { 8 });
            assert_within!(since, limit, "after a failover of {failover:?}");
            group.servers[old].start_again();
            group.await_replicas();
        }
    });
    contention.check_results(&runs, replicas == "0");
}

#[test(all(redis), alone)]
fn clients_keep_getting_the_key_while_masters_are_killed() {
    on_each(|program| kill_masters(program, "0"));
}

#[test(ci(redis), alone)]
fn holders_never_overlap_while_masters_are_killed_if_a_replica_has_each_grant() {
    on_each(|program| kill_masters(program, "1"));
}

#[test(ci(redis), alone)]
fn clients_keep_getting_the_key_while_a_cluster_master_is_killed_and_its_slot_moves() {
    on_each(|program| {
        let mut cluster = Cluster::start(program, &Setup::default());
        let store = Store::new().at(&format!("{}?wait_replicas=1", cluster.url()));
        let slot = cluster.slot_of("dlock:{k}:record");
        let contention = Contention::new(&store);
        let runs = contention.during(|contention| {
            for _ in 0..3 {
                let from = cluster.owner_of(slot);
                let to = cluster.other_master(from);
                cluster.move_slot(slot, from, to);
                contention.await_increments(PROCESSES);
            }
            let old = cluster.owner_of(slot);
            cluster.nodes[old].kill();
            cluster.await_failover(old);
            // With `wait_replicas=1`, no grant counts without a replica.
            cluster.nodes[old].start_again();
            cluster.nodes[cluster.owner_of(slot)].end_grace();
            contention.await_increments(PROCESSES);
            let from = cluster.owner_of(slot);
            let to = cluster.owner_of((slot + 5461) % 16384);
            cluster.move_slot(slot, from, to);
            contention.await_increments(PROCESSES);
        });
        contention.check_results(&runs, false);
    });
}
