//! The overflow queue of etcd, where the waiters are for which a record has no room.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::support::etcd::client::all_under;
use crate::support::etcd::usual_etcd;
use crate::support::{DLOCK, Running, Store, has, wait_for};

/// The number of waiters that a record has room for, and the least that it has if more come at once.
const ROOM: usize = 8;
const CROWDED: usize = 3;

/// Returns the number of entries in the overflow queue of `k`.
fn overflow(store: &Store) -> usize {
    all_under(store.etcd().host(), &format!("{}/overflow/k/", store.etcd().prefix())).len()
}

/// Starts waiters for `k` that print `in`.
fn wait(store: &Store, binary: &'static str, count: usize) -> Vec<Running> {
    let start = || Running::start(&mut store.dlock_of(binary, &["run", "k", "--", "echo", "in"]));
    std::iter::repeat_with(start).take(count).collect()
}

/// Starts as many waiters as a record has room for, one after the other.
fn fill_record(store: &Store) -> Vec<Running> {
    let start = |place| {
        let waiter = wait(store, DLOCK.path(), 1).remove(0);
        store.await_waiting("k", place);
        waiter
    };
    (1..=ROOM).map(start).collect()
}

#[test(all(etcd), crowd)]
fn waiters_that_do_not_fit_in_the_record_move_up_and_leave_no_entries() {
    if !has(usual_etcd()) {
        return;
    }
    let store = Store::on_etcd(usual_etcd());
    let holder = store.hold("k");
    let waiters = wait(&store, DLOCK.path(), 60);
    store.await_waiting("k", 60);
    let record = &all_under(store.etcd().host(), &store.etcd().record("k"))[0].value;
    let record: serde_json::Value = serde_json::from_str(record).expect("a record");
    let queue = record["queue"].as_array().expect("a queue").len();
    assert!((CROWDED..2 * ROOM).contains(&queue), "{queue}");
    assert_eq!(overflow(&store), 60 - queue);
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "in\n", "");
    }
    assert_eq!(overflow(&store), 0);
}

#[test(all(etcd), calm)]
fn a_waiter_can_leave_the_overflow_queue() {
    if !has(usual_etcd()) {
        return;
    }
    let store = Store::on_etcd(usual_etcd());
    let holder = store.hold("k");
    let waiters = fill_record(&store);
    let stopped = wait(&store, DLOCK.path(), 1).remove(0);
    wait_for("an entry", || overflow(&store) == 1);
    store.run(&["run", "-w", "1", "k", "--", "true"]).says(75, &["'k' is held by"]);
    assert_eq!(overflow(&store), 1);
    stopped.signal(Signal::SIGTERM);
    stopped.finish().died_of(Signal::SIGTERM);
    assert_eq!(overflow(&store), 0);
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "in\n", "");
    }
}

#[test(all(etcd))]
fn a_waiter_in_the_overflow_queue_gets_the_key_after_all_others_have_died() {
    if !has(usual_etcd()) {
        return;
    }
    let store = Store::on_etcd(usual_etcd());
    // The leases of the dead waiters last as long as this.
    let tree = store.holding_tree(&["--ttl", "20"]);
    let dead = fill_record(&store);
    let survivor = wait(&store, DLOCK.path(), 1).remove(0);
    wait_for("an entry", || overflow(&store) == 1);
    for process in dead.iter().chain([&tree.dlock]) {
        process.signal(Signal::SIGKILL);
    }
    survivor.finish().is(0, "in\n", "");
}

#[test(all(etcd), crowd)]
fn readers_that_do_not_fit_in_the_record_soon_share_the_key() {
    const READERS: usize = 40;
    if !has(usual_etcd()) {
        return;
    }
    let store = Store::on_etcd(usual_etcd());
    let holder = store.hold("k");
    let start =
        || Running::start(&mut store.dlock(&["run", "--shared", "k", "--", "sh", "-c", "echo in; read line || :"]));
    let mut readers: Vec<Running> = std::iter::repeat_with(start).take(READERS).collect();
    store.await_waiting("k", READERS);
    holder.finish().is(0, "", "");
    let start = Instant::now();
    for reader in &mut readers {
        assert_eq!(reader.read_line().as_deref(), Some("in"));
    }
    // Without the help of the others, each group of eight would wait until one of them renews its sign of life.
    assert_within!(start, Duration::from_secs(16));
    for reader in readers {
        reader.finish().is(0, "", "");
    }
}
