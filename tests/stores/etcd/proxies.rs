//! etcd behind nginx, haproxy and `etcd grpc-proxy`.

use dlock::model::Key;

use super::{BOUNDED, ledger};
use crate::support::address::{PORT, new_host};
use crate::support::calls::Calls as _;
use crate::support::etcd::client::metric;
use crate::support::etcd::front::Front;
use crate::support::etcd::{Server, on_both, usual_etcd};
use crate::support::race::{WITHIN, ask};
use crate::support::{Running, Store, has, wait_for};

/// The settings of nginx for gRPC.
const GRPC: &str = "location / { grpc_pass grpc://ETCD; }";

/// The settings of nginx for the JSON gateway.
const GATEWAY: &str = "location / { proxy_pass http://ETCD; proxy_http_version 1.1; proxy_buffering off; }";

/// Checks that clients behind a proxy hold a key, wait for it, learn of an unlock, and list many keys.
fn check_behind(start: impl FnOnce(&str) -> Front) {
    const KEYS: usize = 30;
    let near = Store::on_etcd(usual_etcd());
    let front = start(near.etcd().host());
    let far = front.store(&near);
    let holder = far.holding("k", &["--ttl", "9"], "echo ready; cat >/dev/null");
    let waiters = ["a", "b"].map(|name| far.waiting("k", &BOUNDED, &format!("echo {name}")));
    near.etcd().await_beat("k");
    near.run(&["unlock", "k", "--yes"]).is(0, "", "");
    holder.finish().says(76, &["unlocked by"]);
    let [first, second] = waiters;
    first.finish().is(0, "a\n", "");
    second.finish().is(0, "b\n", "");
    let history = far.run(&["history", "k", "--json"]).stdout;
    assert_eq!(history.matches("\"granted\"").count(), 3, "{history}");
    let direct = ledger(near.url());
    for number in 0..KEYS {
        let key = Key::parse(&format!("listed{number}")).expect("a key");
        direct.request(&key, &ask(1, WITHIN), WITHIN).expect("the server answers");
    }
    let all = far.run(&["status", "--all"]);
    assert_eq!(all.stdout.matches("listed").count(), KEYS, "{all:#?}");
    let some = far.run(&["status", "listed1", "listed2", "listed3"]);
    assert_eq!(some.stdout.matches("listed").count(), 3, "{some:#?}");
}

fn check_behind_nginx(listen: &str, settings: &[&str]) {
    if has(usual_etcd()) && has("nginx") && has("openssl") {
        check_behind(|server| Front::nginx(server, listen, &settings.join(" ")));
    }
}

/// With a small buffer, nginx refuses the requests that come before the client has acknowledged its settings.
#[test(all(etcd), calm)]
fn requests_that_nginx_refuses_are_sent_again() {
    check_behind_nginx("http2", &["http2_body_preread_size 16k;", GRPC]);
}

#[test(all(etcd), calm)]
fn one_request_at_a_time_is_enough() {
    check_behind_nginx("ssl http2", &["http2_max_concurrent_streams 1;", GRPC]);
}

#[test(all(etcd), calm)]
fn requests_continue_on_a_new_connection_after_a_goaway() {
    for limit in ["keepalive_requests 7;", "keepalive_requests 1;"] {
        check_behind_nginx("http2", &[limit, GRPC]);
    }
}

#[test(all(etcd), calm)]
fn requests_to_the_gateway_continue_on_a_new_connection() {
    check_behind_nginx("", &["keepalive_requests 1;", GATEWAY]);
    check_behind_nginx("ssl http2", &["keepalive_requests 7;", GATEWAY]);
}

#[test(all(etcd), calm)]
fn haproxy_serves_clients_in_each_of_its_modes() {
    if !has(usual_etcd()) || !has("haproxy") {
        return;
    }
    for settings in
        [["mode tcp", "server one ETCD"], ["mode http", "server one ETCD"], ["mode http", "server one ETCD proto h2"]]
    {
        check_behind(|server| Front::haproxy(server, &settings));
    }
}

#[test(all(etcd), calm)]
fn the_status_of_a_proxy_is_named() {
    if !has(usual_etcd()) || !has("nginx") || !has("haproxy") || !has("openssl") {
        return;
    }
    let near = Store::on_etcd(usual_etcd());
    let (server, absent) = (near.etcd().host(), new_host());
    let only_reads = format!("location /etcdserverpb.KV/Txn {{ deny all; }} {GRPC}");
    for (front, code, words) in [
        (Front::nginx(server, "http2", "deny all;"), 77, "HTTP status 403"),
        (Front::nginx(server, "ssl http2", "deny all;"), 77, "HTTP status 403"),
        (Front::nginx(server, "", "deny all;"), 77, "HTTP status 403"),
        (Front::nginx(server, "http2", &only_reads), 77, "HTTP status 403"),
        (Front::haproxy(server, &["mode http", "http-request auth"]), 77, "HTTP status 401"),
        (Front::nginx(server, "http2", "return 404;"), 78, "HTTP 404"),
        (Front::nginx(server, "http2", "return 500;"), 69, "HTTP status 500"),
        (Front::nginx(&absent, "http2", GRPC), 69, "HTTP status 502"),
        (Front::nginx(&absent, "", GATEWAY), 69, "HTTP status 502"),
    ] {
        let done = front.store(&near).run(&["--store-timeout", "3", "run", "k", "--", "echo", "started"]);
        done.says(code, &[words]);
        assert!(done.stdout.is_empty() && !done.stderr.contains("<html>"), "{done:#?}");
    }
}

#[test(all(etcd))]
fn waiters_behind_a_grpc_proxy_renew_their_leases_and_wait() {
    const WAITERS: u8 = 11;
    on_both(|program| {
        let near = Store::on_own_etcd(Server::start(program, &[]));
        let server = near.etcd().host();
        let front = Front::grpc_proxy(program, server, false);
        let far = front.store(&near);
        let holder = far.hold("k");
        let waiters: Vec<_> = (0..WAITERS).map(|_| far.waiting("k", &["-v", "-w", "120"], "echo in")).collect();
        let renewals = || metric(server, PORT, "etcd_debugging_lease_renewed_total");
        wait_for("the renewals of the waiters", || renewals() >= WAITERS.into());
        holder.finish().is(0, "", "");
        for done in waiters.into_iter().map(Running::finish) {
            assert!(done.status.success() && done.stdout == "in\n" && !done.stderr.contains("canceled"), "{done:#?}");
        }
    });
}
