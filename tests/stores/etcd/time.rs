//! The timing of leases: lengths that etcd does not support, holders that are killed, slow replies, and wrong clocks.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dlock::model::Decision;
use nix::sys::signal::Signal::SIGKILL;

use super::{BOUNDED, ledger};
use crate::support::calls::Calls as _;
use crate::support::etcd::proxy::Proxy;
use crate::support::etcd::{Cluster, Server, on_both};
use crate::support::race::{WITHIN, ask, key};
use crate::support::wall_clock::WallClock;
use crate::support::{Store, finish, wait_for};

#[test(all(etcd), calm)]
fn a_lease_that_is_too_short_for_etcd_is_extended() {
    on_both(|program| {
        let store = Store::on_etcd(program);
        let holder = store.holding("k", &["--ttl", "500ms"], "echo ready; cat >/dev/null; exit 7");
        let life = store.etcd().life("k").expect("it is held");
        let ask = serde_json::json!({ "ID": life.lease.to_string() });
        let lease = crate::support::etcd::client::ask(store.etcd().host(), "lease/timetolive", &ask);
        assert_eq!(lease["grantedTTL"], "2", "{lease}");
        store.etcd().await_beat("k");
        store.etcd().await_beat("k");
        holder.finish().is(7, "", "");
        let done = store.run(&["-v", "run", "--ttl", "500ms", "k", "--", "true"]);
        assert!(
            done.status.success()
                && done.stderr.contains("the ttl was raised from 500ms to 2s, the minimum of etcd at"),
            "{done:#?}"
        );
        let done = store.run(&["-v", "run", "--min-hold", "200ms", "k", "--", "true"]);
        assert!(done.stderr.contains("'--min-hold' was raised from 200ms to 2s, the minimum of etcd at"), "{done:#?}");
    });
}

#[test(all(etcd), calm)]
fn the_key_of_a_killed_holder_is_free_at_most_a_second_after_its_lease() {
    on_both(|program| {
        const TTL: Duration = Duration::from_secs(2);
        let kill = || {
            let store = Store::on_etcd(program);
            let tree = store.holding_tree(&["--ttl", "2"]);
            let mut waiter = store.tree(&BOUNDED);
            store.await_waiting("k", 1);
            let killed = Instant::now();
            tree.dlock.signal(SIGKILL);
            waiter.await_start();
            let took = killed.elapsed();
            tree.is_gone();
            waiter.await_all();
            waiter.dlock.signal(SIGKILL);
            took
        };
        let took = [kill(), kill(), kill()];
        // Single runs may be slow on a busy machine.
        let late = Duration::from_millis(1300);
        assert_shorter!(*took.iter().min().expect("a round"), TTL + late);
        assert_shorter!(*took.iter().max().expect("a round"), TTL + late * 2);
    });
}

#[test(ci(etcd), calm)]
fn a_lease_lasts_at_least_its_ttl_from_the_request_even_with_slow_replies() {
    on_both(|program| {
        const DELAY: Duration = Duration::from_millis(300);
        const TTL: Duration = Duration::from_secs(3);
        let store = Store::on_etcd(program);
        let proxy = Proxy::to(store.etcd().host());
        let (near, far) = (ledger(store.url()), ledger(&proxy.url(store.url())));
        proxy.delay(DELAY);
        let (first, second) = (ask(1, TTL), ask(2, TTL));
        let asked = Instant::now();
        let answer = far.request(&key(), &first, WITHIN).expect("the server answers");
        assert!(matches!(answer, Decision::Granted { .. }), "{answer:?}");
        // A client that learns of the lease late must not consider it expired. No client gets the key before the lease
        // ends.
        assert!(matches!(far.request(&key(), &second, WITHIN), Ok(Decision::Busy { .. })));
        while !matches!(near.request(&key(), &second, WITHIN).expect("the server answers"), Decision::Granted { .. }) {
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(asked.elapsed() >= TTL, "{:?}", asked.elapsed());
    });
}

#[test(all(etcd), calm)]
fn an_unlock_reaches_a_holder_within_a_second() {
    on_both(|program| {
        let store = Store::on_etcd(program);
        let holder = store.hold("k");
        store.await_listening(&holder);
        let start = Instant::now();
        store.run(&["unlock", "k", "--yes"]).is(0, "", "");
        assert_within!(start, Duration::from_secs(1));
        holder.finish().says(76, &["unlocked by"]);
    });
}

#[test(ci(etcd), calm)]
fn the_recorded_end_of_a_lease_counts_unless_the_clock_was_far_off() {
    on_both(|program| {
        let store = Store::on_etcd(program);
        // Leaves an expired lease whose end was recorded by a clock that is `ahead` of this machine's.
        let ended = |ahead: Duration| {
            store.run(&["acquire", "k", "--ttl", "5"]);
            let life = store.etcd().life("k").expect("it is held");
            let start = Instant::now();
            let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("the time is after 1970");
            let end = format!("{} 5000000", (since + ahead).as_micros());
            store.etcd().etcdctl(&["put", &format!("{}.end", life.path), &end]);
            store.etcd().etcdctl(&["lease", "revoke", &format!("{:x}", life.lease)]);
            start
        };
        let run = |options: &[&str]| store.run(&[&["run", "k"], options, &["--", "echo", "in"]].concat());
        ended(Duration::from_secs(3600));
        run(&["-n"]).is(0, "in\n", "");
        // A clock may be slightly ahead.
        ended(Duration::from_secs(7));
        run(&["-n"]).says(75, &["'k' is held by"]);
        store.run(&["unlock", "k", "--force"]);
        let start = ended(Duration::from_secs(4));
        run(&["-n"]).says(75, &["'k' is held by"]);
        run(&["-w", "30"]).is(0, "in\n", "");
        let waited = start.elapsed();
        assert!(waited > Duration::from_millis(3900), "{waited:?}");
        assert_shorter!(waited, Duration::from_secs(10));
    });
}

/// The duration of the pauses and minimum hold times that end in a test.
const SHORT: Duration = Duration::from_secs(8);

/// Checks that `disturb`, which makes etcd renew all leases, changes the end of no pause and of no minimum hold time.
///
/// `disturb` gets the instant at which the first of them began.
fn check_recorded_ends(mut store: Store, disturb: fn(&mut Store, Instant)) {
    let clock = WallClock::new(&store);
    let run = |store: &Store, shift, args: &[&str]| {
        finish(clock.shift(store.dlock(&["--store-timeout", "30"]).args(args), shift))
    };
    let short = format!("{}s", SHORT.as_secs());
    run(&store, 0, &["run", "old", "--", "true"]).is(0, "", "");
    run(&store, -7200, &["pause", "long", "--for", "1h"]).is(0, "", "");
    let start = Instant::now();
    run(&store, 0, &["run", "cooling", "--min-hold", &short, "--", "true"]).is(0, "", "");
    for (shift, pattern) in [(0, "old"), (7200, "new*")] {
        run(&store, shift, &["pause", pattern, "--for", &short]).is(0, "", "");
    }
    let written = Instant::now();
    disturb(&mut store, start);
    // The writer and the reader each know the time within a second.
    wait_for("the recorded ends", || written.elapsed() > SHORT + Duration::from_millis(3500));
    for (shift, key) in [(0, "old"), (-7200, "new"), (0, "cooling")] {
        run(&store, shift, &["run", "-n", key, "--", "true"]).is(0, "", "");
    }
    for shift in [7200, 0] {
        run(&store, shift, &["run", "-n", "long", "--", "true"]).says(75, &["paused"]);
    }
}

#[test(all(etcd))]
fn a_pause_and_a_minimum_hold_keep_their_ends_through_a_restart() {
    on_both(|program| {
        check_recorded_ends(Store::on_own_etcd(Server::start(program, &[])), |store, start| {
            store.etcd_servers()[0].kill();
            wait_for("the end of the outage", || start.elapsed() > SHORT);
            store.etcd_servers()[0].start_again();
        });
    });
}

#[test(all(etcd), calm)]
fn a_pause_and_a_minimum_hold_keep_their_ends_under_a_new_leader() {
    on_both(|program| {
        check_recorded_ends(Store::on_own_etcd_cluster(Cluster::start(program)), |store, start| {
            wait_for("most of the pause", || start.elapsed() > SHORT * 3 / 4);
            let leader = store.etcd().leader();
            store.etcd_servers().iter_mut().find(|server| server.host == leader).expect("a leader").kill();
        });
    });
}

#[test(all(etcd))]
fn a_waiter_with_a_wrong_clock_waits_for_the_whole_pause_after_a_restart() {
    on_both(|program| {
        let mut store = Store::on_own_etcd(Server::start(program, &[]));
        let clock = WallClock::new(&store);
        let start = Instant::now();
        let mut pause = store.dlock(&["pause", "k", "--for", &format!("{}s", SHORT.as_secs())]);
        finish(clock.shift(&mut pause, -7200)).is(0, "", "");
        store.etcd_servers()[0].kill();
        store.etcd_servers()[0].start_again();
        finish(clock.shift(&mut store.dlock(&["run", "-q", "k", "--", "true"]), 7200)).is(0, "", "");
        assert!(start.elapsed() >= SHORT, "{:?}", start.elapsed());
    });
}
