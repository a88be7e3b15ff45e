//! The findings of `dlock doctor` for rings and quorums: those about one node, and those about all nodes together.

use serde_json::Value;

use super::doctor::{SOUND, doctor, has_finding, is_sound, received_only_reads, shift_time};
use crate::stores::common::doctor::{finds, read};
use crate::support::proxy::{Fault, Proxy};
use crate::support::redis::{PORT, REDIS, Server, ServerList};
use crate::support::{Store, has};

/// Checks that the only finding is about this node, and names it. Returns the report.
#[track_caller]
fn finds_of(url: &str, severity: &str, nodes: &ServerList, number: usize, words: &str) -> Value {
    finds(&doctor(url), severity, &[&format!("node {} ({}): ", number + 1, nodes.name(number)), words])
}

#[test(all(redis), calm)]
fn doctor_names_the_ring_node_that_has_a_problem() {
    if !has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &SOUND);
    let url = nodes.url("ring", &[0, 1, 2]);
    let unused = read(&doctor(&url));
    assert!(has_finding(&unused, "note", "it does not belong to the ring yet"), "{unused:#}");
    for server in &nodes.0 {
        received_only_reads(server, &[]);
    }
    Store::new().at(&url).run(&["setup"]).store_id();
    let report = is_sound(&url);
    assert_eq!(report["facts"]["servers"], "3 of 3 answer");
    nodes.0[2].ask(&["CONFIG", "SET", "appendonly", "no"]);
    finds_of(&url, "warning", &nodes, 2, "Redis does not persist locks");
    nodes.0[2].ask(&["CONFIG", "SET", "appendonly", "yes"]);
    nodes.0[1].ask(&["REPLICAOF", &nodes.0[0].host, &PORT.to_string()]);
    let report = read(&doctor(&url));
    let of_node = format!("node 2 ({}): the server is a replica of {}", nodes.name(1), nodes.name(0));
    assert!(has_finding(&report, "warning", &of_node), "{report:#}");
    nodes.0[1].ask(&["REPLICAOF", "NO", "ONE"]);
    let other = nodes.url("ring", &[1, 2]);
    let report = read(&doctor(&other));
    assert!(has_finding(&report, "warning", "its ring has other nodes"), "{report:#}");
    nodes.0[0].kill();
    let done = doctor(&url);
    assert_eq!(done.status.code(), Some(1), "{done:#?}");
    let report = read(&done);
    assert!(has_finding(&report, "warning", &format!("node 1 ({}): connection refused", nodes.name(0))), "{report:#}");
    assert_eq!(report["facts"]["servers"], "2 of 3 answer");
    nodes.0[1].kill();
    nodes.0[2].kill();
    let done = Store::new().run(&["doctor", "--json", "-S", &url, "--store-timeout", "200ms"]);
    assert_eq!(done.status.code(), Some(69), "{done:#?}");
    finds(&done, "error", &["connection refused"]);
}

#[test(all(redis), calm)]
fn doctor_finds_ring_nodes_that_are_the_same_server_and_clocks_that_differ() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 2, &SOUND);
    let proxy = Proxy::to(&nodes.0[1]);
    let at_proxy = proxy.url().trim_start_matches("redis://").to_owned();
    let url = format!("redis+ring://{},{at_proxy}", nodes.name(0));
    Store::new().at(&url).run(&["setup"]).store_id();
    is_sound(&url);
    // dlock asks for the time once to connect, and once for the measurement.
    for fault in [|time: &str| shift_time(time, 5), |time: &str| shift_time(time, -60)] {
        proxy.inject("time", Fault::Replaced(fault));
        proxy.inject("time", Fault::Replaced(fault));
        let report = read(&doctor(&url));
        let (early, late) = if has_finding(&report, "warning", "is 5s ahead of") { (2, 1) } else { (1, 2) };
        let at = [nodes.name(0), at_proxy.clone()];
        let named = |number: usize| format!("node {number} ({})", at[number - 1]);
        let words = ["5s", "1m"][late - 1];
        let words = format!("the clock of {} is {words} ahead of that of {}", named(early), named(late));
        assert!(has_finding(&report, "warning", &words), "{words}: {report:#}");
        assert!(proxy.fault_occurred());
    }
    let twice = format!("redis+ring://{},{at_proxy}", nodes.name(1));
    let words = format!("node 1 ({}) and node 2 ({at_proxy}) are the same server", nodes.name(1));
    let report = read(&doctor(&twice));
    assert!(has_finding(&report, "warning", &words), "{report:#}");
}

#[test(all(redis), calm)]
fn doctor_finds_problems_of_quorum_nodes() {
    if !has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &SOUND);
    let url = nodes.url("quorum", &[0, 1, 2]);
    let report = is_sound(&url);
    assert_eq!(report["facts"]["servers"], "3 of 3 answer");
    for server in &nodes.0 {
        assert!(server.keys().iter().all(|name| !name.contains('{') || name.contains("{dlock:doctor:0}")));
    }
    // A node that loses data in a restart does not vote for a while. Unlike on a single server, keys do not become
    // free.
    nodes.0[2].ask(&["CONFIG", "SET", "appendonly", "no"]);
    let report = finds_of(&url, "warning", &nodes, 2, "Redis does not persist locks");
    let why = report["findings"][0]["why"].as_str().expect("a text");
    assert!(why.contains("its vote does not count"), "{why}");
    nodes.0[2].ask(&["CONFIG", "SET", "appendonly", "yes"]);
    let proxy = Proxy::to(&nodes.0[1]);
    let other = Server::start(REDIS, &[&SOUND[..], &["--cluster-enabled", "yes"]].concat());
    let url_with =
        |second: usize, last: &str| format!("redis+quorum://{},{},{last}:{PORT}", nodes.name(0), nodes.name(second));
    let report = read(&doctor(&url_with(1, proxy.host())));
    let words = format!("node 2 ({}) and node 3 ({}:{PORT}) are the same server", nodes.name(1), proxy.host());
    assert!(has_finding(&report, "warning", &words), "{report:#}");
    // The clock stays wrong for all further requests.
    for _ in 0..100 {
        proxy.inject("time", Fault::Replaced(|time| shift_time(time, 60)));
    }
    let report = read(&doctor(&url_with(2, proxy.host())));
    let words = format!("the clock of node 3 ({}:{PORT}) is 1m ahead of that of node", proxy.host());
    assert!(has_finding(&report, "warning", &words), "{report:#}");
    let report = read(&doctor(&url_with(1, &other.host)));
    assert!(has_finding(&report, "warning", "the server is a node of a cluster"), "{report:#}");
    nodes.0[1].ask(&["REPLICAOF", &nodes.0[0].host, &PORT.to_string()]);
    let report = read(&doctor(&url));
    let of_node = format!("node 2 ({}): the server is a replica of {}", nodes.name(1), nodes.name(0));
    assert!(has_finding(&report, "warning", &of_node), "{report:#}");
    nodes.0[1].ask(&["REPLICAOF", "NO", "ONE"]);
    nodes.0[0].kill();
    let done = doctor(&url);
    assert_eq!(done.status.code(), Some(1), "{done:#?}");
    let report = read(&done);
    assert!(has_finding(&report, "warning", &format!("node 1 ({}): connection refused", nodes.name(0))), "{report:#}");
}

#[test(all(redis))]
fn doctor_names_the_node_that_has_the_keys_of_an_application() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 3, &SOUND);
    nodes.0[1].ask(&["SET", "session:1", "private"]);
    for kind in ["quorum", "ring"] {
        let url = format!("{}?prefix={kind}", nodes.url(kind, &[0, 1, 2]));
        let note = format!("node 2 ({}): the database has keys of another program", nodes.name(1));
        assert!(has_finding(&read(&doctor(&url)), "note", &note), "{kind}");
        Store::new().at(&url).run(&["setup"]).store_id();
        is_sound(&url);
    }
}
