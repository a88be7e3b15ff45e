//! Hosts whose wall clock is wrong, on each way to a member.

use serde_json::{Value, json};

use super::access::Certificates;
use crate::stores::common::doctor::read;
use crate::support::address::{PORT, new_host};
use crate::support::etcd::client::{all_under, ask};
use crate::support::etcd::front::Front;
use crate::support::etcd::{Server, on_both, usual_etcd};
use crate::support::wall_clock::WallClock;
use crate::support::{Done, Store, finish, has};

/// Checks that hosts with a wrong clock go by that of the store, and that `doctor` tells the difference.
fn check_wrong_clocks(store: &Store) {
    let clock = WallClock::new(store);
    let run = |shift, args: &[&str]| -> Done { finish(clock.shift(&mut store.dlock(args), shift)) };
    for shift in [-7200, 7200] {
        let key = format!("k{shift}");
        let once = ["run", "-n", &key, "--once-per", "1h", "--", "echo", "done"];
        run(0, &once).is(0, "done\n", "");
        run(shift, &once).says(75, &["has succeeded "]);
        let report = read(&run(shift, &["doctor", "--json"]));
        let offset = report["clock_offset_ms"].as_i64().expect("a number");
        assert!((offset / 1000 + shift).abs() < 60, "{report:#}");
    }
}

#[test(ci(etcd))]
fn a_host_with_a_wrong_clock_goes_by_the_date_of_a_member_with_tls() {
    if !has("openssl") {
        return;
    }
    on_both(|program| {
        let certificates = Certificates::new();
        let (_server, url) = certificates.start_with_users(program, true);
        check_wrong_clocks(&Store::new().at_url(&url));
    });
}

#[test(ci(etcd))]
fn a_host_with_a_wrong_clock_goes_by_the_date_of_a_grpc_proxy_with_tls() {
    if !has("openssl") {
        return;
    }
    on_both(|program| {
        let near = Store::on_etcd(program);
        let front = Front::grpc_proxy(program, near.etcd().host(), true);
        check_wrong_clocks(&front.store(&near));
    });
}

#[test(ci(etcd))]
fn a_host_with_tls_whose_clock_is_ahead_leaves_the_key_to_the_holder_of_a_revoked_lease() {
    if !has(usual_etcd()) || !has("openssl") {
        return;
    }
    let (certificates, plain) = (Certificates::new(), new_host());
    let both = format!("https://{}:{PORT},http://{plain}:{PORT}", certificates.host);
    let server = certificates.start(usual_etcd(), false, &["--listen-client-urls", &both]);
    let store = Store::new().at_url(&format!("etcds://{}:{PORT}?ca={}", server.host, certificates.file("ca.pem")));
    assert!(store.run(&["acquire", "k", "--ttl", "10m"]).status.success());
    for entry in all_under(&plain, "dlock/key/k/").iter().filter(|entry| entry.lease != 0) {
        ask(&plain, "lease/revoke", &json!({ "ID": entry.lease.to_string() }));
    }
    let mut newcomer = store.dlock(&["run", "-n", "k", "--", "echo", "in"]);
    finish(WallClock::new(&store).shift(&mut newcomer, 7200)).says(75, &["'k' is held by"]);
}

#[test(all(etcd))]
fn doctor_says_that_the_clock_of_a_port_without_dates_is_unknown() {
    if !has(usual_etcd()) || !has("haproxy") {
        return;
    }
    // This proxy passes all requests on to the part of the member that only serves gRPC.
    let near = Store::on_own_etcd(Server::start(usual_etcd(), &[]));
    let front = Front::haproxy(near.etcd().host(), &["mode http", "server one ETCD proto h2"]);
    let store = front.store(&near);
    let text = store.run(&["doctor"]).stdout;
    let clocks: Vec<&str> = text.lines().filter(|line| line.starts_with("clock ")).collect();
    assert!(matches!(clocks[..], [line] if line.contains(" unknown, because ")), "{text}");
    let report = read(&store.run(&["doctor", "--json"]));
    assert_eq!([&report["clock_offset_ms"], &report["clock_bound_ms"]], [&Value::Null; 2], "{report:#}");
}
