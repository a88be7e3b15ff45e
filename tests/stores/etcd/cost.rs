//! The cost of locks in etcd: the requests of a hand-over, and those while nothing changes.

use std::time::{Duration, Instant};

use crate::lock::waiting::hand_over;
use crate::support::address::PORT;
use crate::support::etcd::client::{all_under, metric};
use crate::support::etcd::proxy::Proxy;
use crate::support::etcd::{Server, usual_etcd};
use crate::support::journal::Journal;
use crate::support::{Running, Store, command, has, wait_for};

/// Returns how many requests a server has received, without watches.
fn request_count(host: &str) -> f64 {
    metric(host, PORT, "grpc_server_started_total")
}

#[test(all(etcd), calm)]
fn holders_and_waiters_send_no_requests_while_nothing_changes() {
    if !has(usual_etcd()) {
        return;
    }
    let store = Store::on_own_etcd(Server::start(usual_etcd(), &[]));
    let holder = store.holding("k", &["--ttl", "60"], "echo ready; cat >/dev/null");
    let waiters: Vec<Running> = (0..4).map(|_| store.waiting("k", &[], ":")).collect();
    for waiter in &waiters {
        wait_for("the waiter to sleep", || store.etcd().is_asleep(waiter));
    }
    store.await_listening(&holder);
    let host = store.etcd().host().to_owned();
    let before = request_count(&host);
    // This is long enough to notice any polling, and shorter than the interval between renewals.
    std::thread::sleep(Duration::from_secs(4));
    assert!(request_count(&host) <= before, "{} requests", request_count(&host) - before);
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
}

#[test(all(etcd), calm)]
fn clients_reconnect_after_a_cut_with_few_requests() {
    if !has(usual_etcd()) {
        return;
    }
    let near = Store::on_own_etcd(Server::start(usual_etcd(), &[]));
    let host = near.etcd().host().to_owned();
    let proxy = Proxy::to(&host);
    let far = Store::new().at_url(&proxy.url(near.url()));
    let holder = far.holding("k", &["--ttl", "60"], "echo ready; cat >/dev/null");
    let waiter = far.waiting("k", &[], "echo in");
    wait_for("both to listen", || proxy.is_listened_to_by(&holder) && proxy.is_listened_to_by(&waiter));
    let before = request_count(&host);
    proxy.cut();
    std::thread::sleep(Duration::from_secs(3));
    assert!(request_count(&host) - before < 30.0, "{} requests", request_count(&host) - before);
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "in\n", "");
}

#[test(all(etcd), calm)]
fn a_hand_over_costs_two_writes_and_two_leases() {
    if !has(usual_etcd()) {
        return;
    }
    let store = Store::on_own_etcd(Server::start(usual_etcd(), &[]));
    let holder = store.hold("k");
    let waiters: Vec<Running> = (0..7).map(|_| store.waiting("k", &["-w", "60"], ":")).collect();
    for waiter in &waiters {
        wait_for("the waiter to sleep", || store.etcd().is_asleep(waiter));
    }
    let host = store.etcd().host().to_owned();
    let before = request_count(&host);
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
    let each = (request_count(&host) - before) / 7.0;
    // The waiters do not read the record. Some of the holders look whether others wait outside it.
    assert!(each < 5.2, "{each} requests per hand-over");
}

#[test(all(etcd), alone)]
fn clients_that_queue_at_once_rarely_write_in_vain() {
    const CLIENTS: u8 = 150;
    if !has(usual_etcd()) {
        return;
    }
    let store = Store::on_own_etcd(Server::start(usual_etcd(), &[]));
    let holder = store.hold("k");
    let writes = || {
        let of =
            |method| metric(store.etcd().host(), PORT, &format!("grpc_server_started_total{{grpc_method=\"{method}\""));
        of("Txn") + of("LeaseGrant")
    };
    let before = writes();
    let start = || Running::start(&mut store.dlock(&["run", "k", "--", ":"]));
    let clients: Vec<Running> = std::iter::repeat_with(start).take(CLIENTS.into()).collect();
    store.await_waiting("k", CLIENTS.into());
    let each = (writes() - before) / f64::from(CLIENTS);
    assert!(each < 4.0, "{each} writes for each client, of which two are needed");
    for client in &clients {
        client.signal(nix::sys::signal::Signal::SIGKILL);
    }
    holder.finish().is(0, "", "");
}

/// Returns the mean time of a hand-over between `waiting` clients of `etcdctl lock`.
fn hand_over_with_etcdctl(store: &Store, waiting: usize) -> Duration {
    let journal = Journal::new(store);
    let host = store.etcd().host().to_owned();
    let lock = |script: &str| {
        let mut lock = command("etcdctl-3.5");
        lock.args(["--endpoints", &format!("http://{host}:6390"), "lock", "other", "--", "sh", "-c", script]);
        lock.current_dir(store.dir.path());
        Running::start(&mut lock)
    };
    let in_line = |count| wait_for("the client in the queue", || all_under(&host, "other").len() == count);
    let holder = lock("until [ -e over ]; do sleep 0.01; done");
    in_line(1);
    let names: Vec<String> = (0..waiting).map(|number| number.to_string()).collect();
    let mut waiters = Vec::new();
    for name in &names {
        waiters.push(lock(&journal.visit(name, ":")));
        in_line(waiters.len() + 1);
    }
    let start = Instant::now();
    std::fs::write(store.path("over"), "").expect("a file");
    assert!(holder.finish().status.success());
    for waiter in waiters {
        assert!(waiter.finish().status.success());
    }
    let elapsed = start.elapsed() / u32::try_from(waiting).expect("a few");
    std::fs::remove_file(store.path("over")).expect("it is there");
    elapsed
}

/// Run this by hand: `cargo test --release a_hand_over_takes -- --ignored --nocapture`.
#[test(all(etcd), alone)]
#[ignore = "the comparison needs an idle machine"]
#[expect(clippy::print_stderr, reason = "the purpose of this test is to print times")]
fn a_hand_over_takes_at_most_twice_as_long_as_with_etcdctl_lock() {
    if !has(usual_etcd()) || !has("etcdctl-3.5") {
        return;
    }
    let mut ratios = Vec::new();
    for _ in 0..9 {
        let store = Store::on_etcd(usual_etcd());
        let (ours, theirs) = (hand_over(&store, 20), hand_over_with_etcdctl(&store, 20));
        eprintln!("mean time of a hand-over: dlock {ours:?}, etcdctl lock {theirs:?}");
        ratios.push(ours.as_secs_f64() / theirs.as_secs_f64());
    }
    ratios.sort_unstable_by(f64::total_cmp);
    eprintln!("the median of {ratios:.2?}");
    assert!(ratios[ratios.len() / 2] <= 2.0);
}
