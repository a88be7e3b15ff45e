//! The cost of a hand-over: its time, and the requests of many readers.

use std::time::Duration;

use super::shared_store;
use crate::lock::waiting::hand_over;
use crate::support::address::PORT;
use crate::support::etcd::client::metric;
use crate::support::{Running, Store, etcd, has, nats, postgres, redis};

/// A client that polls first looks after 100 ms. So the mean time of a hand-over by polling exceeds the limit.
#[test(all(postgres, etcd), alone)]
#[expect(clippy::print_stderr, reason = "the user wants to see the times")]
fn a_release_notifies_the_next_waiter_without_polling(kind: &str) {
    let Some(store) = shared_store(kind) else { return };
    let took = hand_over(&store, 20);
    eprintln!("mean time of a hand-over: {took:?}");
    assert_shorter!(took, Duration::from_millis(100));
}

#[test(all(nats, etcd), alone)]
fn readers_that_may_take_a_key_at_once_leave_each_other_time(kind: &str) {
    if kind == "etcd" && has(etcd::usual_etcd()) {
        let store = Store::on_own_etcd(etcd::Server::start(etcd::usual_etcd(), &[]));
        let writes = || metric(store.etcd().host(), PORT, "grpc_server_started_total{grpc_method=\"Txn\"");
        let each = cost_of_each_reader(&store, writes);
        assert!(each < 10.0, "{each} attempts to write for each reader");
    }
    if kind == "nats" && has(nats::usual_nats()) {
        let store = Store::on_own_nats(nats::Server::start(nats::usual_nats(), ""));
        let each = cost_of_each_reader(&store, || store.nats().messages());
        // Each attempt to change the record takes four messages.
        assert!(each < 70.0, "{each} messages for each reader");
    }
}

/// Returns how much a `counter` of the server rises for each of many readers that get a key at once.
fn cost_of_each_reader(store: &Store, counter: impl Fn() -> f64) -> f64 {
    const READERS: u8 = 40;
    let holder = store.hold("k");
    let readers: Vec<Running> = (0..READERS).map(|_| store.waiting("k", &["--shared"], ":")).collect();
    let before = counter();
    holder.finish().is(0, "", "");
    for reader in readers {
        reader.finish().is(0, "", "");
    }
    (counter() - before) / f64::from(READERS)
}

/// Run this by hand: `cargo test --release a_hand_over_takes -- --ignored --nocapture`.
#[test(all(postgres, mysql), alone)]
#[ignore = "the comparison needs an idle machine"]
#[expect(clippy::print_stderr, reason = "the purpose of this test is to print times")]
fn a_hand_over_takes_at_most_three_times_as_long_as_with_redis(kind: &str) {
    if shared_store(kind).is_none() || !has(redis::REDIS) {
        return;
    }
    let median = |count: usize, new_store: &dyn Fn() -> Store| {
        let mut times: Vec<Duration> = (0..count).map(|_| hand_over(&new_store(), 20)).collect();
        times.sort_unstable();
        times[count / 2]
    };
    let on_redis = median(9, &|| Store::on(redis::Server::start(redis::REDIS, &[])));
    let on_database = median(9, &|| shared_store(kind).expect("it is installed"));
    eprintln!("mean time of a hand-over: redis {on_redis:?}, {kind} {on_database:?}");
    if kind == "postgres" && postgres::has_pooler() {
        eprintln!("behind a pooler: {:?}", median(3, &Store::on_pooler));
    }
    assert!(on_database <= on_redis * 3);
}
