//! Lost replies, closed connections, compacted history, and clients that disconnect during a request.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal::{SIGKILL, SIGTERM};
use serde_json::json;

use super::BOUNDED;
use crate::support::etcd::client::{all_under, ask, encoded};
use crate::support::etcd::proxy::{Fault, Proxy};
use crate::support::etcd::{Server, on_both, shared_cluster, usual_etcd};
use crate::support::{Running, Store, has, wait_for};

/// What each request that writes contains.
const WRITE: &str = "/etcdserverpb.KV/Txn";

/// The same for the JSON gateway.
const GATEWAY_WRITE: &str = "POST /v3/kv/txn";

/// Returns a proxy in front of a store's server, and the same store behind the proxy.
fn behind(near: &Store) -> (Proxy, Store) {
    let proxy = Proxy::to(near.etcd().host());
    let far = Store::new().at_url(&proxy.url(near.url()));
    (proxy, far)
}

fn check_with_fault(program: &'static str, fault: Fault) {
    let near = Store::on_etcd(program);
    let (proxy, far) = behind(&near);
    check_writes_with_fault(&near, &far, &proxy, (WRITE, fault));
}

fn check_writes_with_fault(near: &Store, far: &Store, proxy: &Proxy, (write, fault): (&'static str, Fault)) {
    // Lose the reply to the acquire request.
    proxy.inject(write, fault);
    let mut holder = far.holding("k", &["--ttl", "9"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null; exit 7");
    let fence = holder.read_line().expect("the fence");
    assert!(proxy.fault_occurred());
    assert_eq!(near.run(&["fence", "k"]).stdout.trim(), fence, "the key was granted once");
    // Lose the reply to a renewal.
    proxy.inject(write, fault);
    wait_for("a renewal without a reply", || proxy.fault_occurred());
    near.etcd().await_beat("k");
    near.etcd().await_beat("k");
    // Lose the reply to the release.
    proxy.inject(write, fault);
    holder.finish().is(7, "", "");
    assert!(proxy.fault_occurred());
    let history = near.run(&["history", "k", "--json"]).stdout;
    for event in ["granted", "released"] {
        assert_eq!(history.matches(&format!("\"{event}\"")).count(), 1, "{history}");
    }
    assert_eq!(near.leftovers(), [""; 0]);
}

#[test(all(etcd), calm)]
fn the_json_gateway_serves_clients_behind_a_proxy_without_http_2() {
    if !has(usual_etcd()) {
        return;
    }
    std::thread::scope(|scope| {
        for fault in [Fault::Mute, Fault::Cut] {
            scope.spawn(move || {
                let near = Store::on_etcd(usual_etcd());
                let (proxy, far) = behind(&near);
                proxy.refuse_http_2();
                check_writes_with_fault(&near, &far, &proxy, (GATEWAY_WRITE, fault));
                let holder = far.hold("k");
                let waiter = far.waiting("k", &BOUNDED, "echo in");
                wait_for("the waiter to listen", || proxy.is_listened_to_by(&waiter));
                near.run(&["unlock", "k", "--yes"]).is(0, "", "");
                holder.finish().says(76, &["unlocked by"]);
                waiter.finish().is(0, "in\n", "");
            });
        }
    });
}

#[test(ci(etcd), calm)]
fn a_lost_reply_causes_no_lost_key_and_no_second_grant() {
    on_both(|program| check_with_fault(program, Fault::Mute));
}

#[test(ci(etcd), calm)]
fn a_connection_cut_before_the_reply_causes_no_lost_key_and_no_second_grant() {
    on_both(|program| check_with_fault(program, Fault::Cut));
}

#[test(all(etcd), calm)]
fn late_replies_cost_no_holder_its_key() {
    on_both(|program| {
        let near = Store::on_etcd(program);
        let (proxy, far) = behind(&near);
        proxy.delay(Duration::from_millis(100));
        let holder = far.holding("k", &["--ttl", "9"], "echo ready; cat >/dev/null; exit 7");
        let waiter = far.waiting("k", &BOUNDED, "echo in");
        near.etcd().await_beat("k");
        near.etcd().await_beat("k");
        holder.finish().is(7, "", "");
        waiter.finish().is(0, "in\n", "");
    });
}

/// Half a second without an answer is no reason to leave a waiter in the queue, where it delays the others.
#[test(all(etcd), calm)]
fn a_client_leaves_the_queue_although_the_server_is_slow_when_its_time_is_up() {
    on_both(|program| {
        let near = Store::on_etcd(program);
        let (proxy, far) = behind(&near);
        let holder = near.hold("k");
        let start = Instant::now();
        let waiter = far.waiting("k", &["-w", "2"], "true");
        proxy.drop_all();
        wait_for("the first attempt to leave", || start.elapsed() > Duration::from_millis(2900));
        proxy.heal();
        waiter.finish().says(75, &["gave up after 2s"]);
        assert_eq!(near.status("k")["queue"], json!([]));
        holder.finish().is(0, "", "");
    });
}

#[test(all(etcd), calm)]
fn waiters_that_lose_each_swap_when_they_leave_wake_the_next_waiter() {
    assert_next_waiter_is_woken(2, 1);
}

#[test(all(etcd), calm)]
fn waiters_that_leave_together_do_not_keep_each_other_in_the_queue() {
    assert_next_waiter_is_woken(6, 6);
}

/// Lets the first `count` waiters leave, so many `at_once`, while another client rewrites the record.
///
/// Such waiters only delete their liveness keys. The waiter behind them has watched only its own key so far.
fn assert_next_waiter_is_woken(count: usize, at_once: usize) {
    on_both(|program| {
        let near = Store::on_etcd(program);
        let (proxy, far) = behind(&near);
        let holder = near.hold("k");
        let mut leaving: Vec<_> = (0..count).map(|_| far.waiting("k", &BOUNDED, "true")).collect();
        let next = near.waiting("k", &BOUNDED, "echo in");
        proxy.delay(Duration::from_millis(40));
        let record = near.etcd().record("k");
        let entries = || all_under(near.etcd().host(), record.trim_end_matches("record"));
        let text = entries().into_iter().find(|entry| entry.path == record).expect("a record").value;
        for group in leaving.chunks_mut(at_once) {
            for waiter in &*group {
                waiter.signal(SIGTERM);
            }
            while !group.iter_mut().all(Running::has_ended) {
                near.etcd().put("k", &text);
            }
        }
        assert_eq!(near.queue("k"), [next.pid().as_raw()]);
        assert!(entries().iter().any(|entry| entry.value == "look"), "the next waiter sleeps on");
        holder.finish().is(0, "", "");
        next.finish().is(0, "in\n", "");
    });
}

/// Compacts the whole history until now.
fn compact(store: &Store) {
    let host = store.etcd().host();
    let put = || ask(host, "kv/put", &json!({ "key": encoded("x"), "value": encoded("y") }));
    (0..20).for_each(|_| drop(put()));
    let last = put();
    let revision = last["header"]["revision"].as_str().expect("a number").to_owned();
    store.etcd().etcdctl(&["compact", &revision]);
}

#[test(all(etcd), calm)]
fn clients_that_missed_compacted_changes_still_learn_of_their_turn_and_of_an_unlock() {
    on_both(|program| {
        let near = Store::on_own_etcd(Server::start(program, &[]));
        let (proxy, far) = behind(&near);
        let holder = far.holding("k", &["--ttl", "12"], "echo ready; sleep 60");
        let waiter = far.waiting("k", &BOUNDED, "echo in");
        wait_for("both to listen", || proxy.is_listened_to_by(&holder) && proxy.is_listened_to_by(&waiter));
        for _ in 0..2 {
            proxy.drop_all();
            compact(&near);
            proxy.heal();
            near.etcd().await_beat("k");
        }
        compact(&near);
        let start = Instant::now();
        near.run(&["unlock", "k", "--yes"]).is(0, "", "");
        assert_within!(start, Duration::from_secs(1));
        holder.finish().says(76, &["'k' was unlocked by"]);
        waiter.finish().is(0, "in\n", "");
        assert_within!(start, Duration::from_secs(2));
    });
}

#[test(all(etcd), calm)]
fn a_waiter_learns_of_a_change_on_any_member_at_once() {
    if !has(usual_etcd()) {
        return;
    }
    let hosts = shared_cluster(usual_etcd()).hosts();
    let store = Store::on_etcd_cluster(shared_cluster(usual_etcd()));
    let store_at = |host: &str| {
        let (_, query) = store.url().split_once('?').expect("it has a prefix");
        Store::new().at_url(&format!("etcd://{host}:6390?{query}"))
    };
    let holder = store_at(&hosts[0]).hold("k");
    let waiter = store_at(&hosts[1]).waiting("k", &BOUNDED, "date +%s%3N");
    wait_for("the waiter to listen", || store.etcd().is_asleep(&waiter));
    holder.finish().is(0, "", "");
    let ended = std::time::UNIX_EPOCH.elapsed().expect("the time is after 1970");
    let began = Duration::from_millis(waiter.finish().stdout.trim().parse().expect("a time"));
    assert_shorter!(began.saturating_sub(ended), Duration::from_secs(1));
}

/// Stores so much data under a key that reading it takes a while.
fn crowd(store: &Store) {
    for many in 0..200 {
        let name = |one: u32| format!("{}/key/k/{:032x}", store.etcd().prefix(), many * 100 + one);
        let put = |one| json!({ "request_put": { "key": encoded(&name(one)), "value": "" } });
        let puts: Vec<_> = (0..100).map(put).collect();
        ask(store.etcd().host(), "kv/txn", &json!({ "success": puts }));
    }
}

/// etcd 3.5 before 3.5.5 and 3.4 before 3.4.20 crash if a client disconnects during a read-only transaction (etcd,
/// issue 14110).
#[test(all(etcd), crowd)]
fn clients_that_disconnect_during_a_request_do_not_crash_the_server() {
    const CLIENTS: u64 = 50;
    if !has(usual_etcd()) {
        return;
    }
    let store = Store::on_own_etcd(Server::start(usual_etcd(), &[]));
    let _holder = store.hold("k");
    crowd(&store);
    for number in 0..CLIENTS {
        let client = Running::start(&mut store.dlock(&["status", "k"]));
        // Some clients are killed before the request, some while the server reads, and some while it replies.
        std::thread::sleep(Duration::from_millis(number));
        client.signal(SIGKILL);
        client.finish();
    }
    assert!(store.etcd_server().is_up(), "{}", store.etcd_server().log());
}
