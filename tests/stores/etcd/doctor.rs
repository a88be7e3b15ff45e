//! The findings of `dlock doctor` for etcd. Each test sets up servers that have the problem.

use serde_json::json;

use crate::stores::common::doctor::read;
use crate::support::etcd::client::{ask, put_often};
use crate::support::etcd::proxy::Proxy;
use crate::support::etcd::{Cluster, ETCD_3_5, Server, on_both, shared_cluster, usual_etcd};
use crate::support::{Store, has, wait_for};

/// Returns all findings as one text, and the facts.
fn doctor(store: &Store) -> (String, serde_json::Value) {
    let report = read(&store.run(&["--store-timeout", "5", "doctor", "--json"]));
    (report["findings"].to_string(), report["facts"].clone())
}

#[test(all(etcd), calm)]
fn doctor_reports_the_version_and_the_members() {
    on_both(|program| {
        let (findings, facts) = doctor(&Store::on_etcd(program));
        let version = if program == ETCD_3_5 { "3.5." } else { "3.4." };
        assert!(
            facts["version"].as_str().is_some_and(|found| found.starts_with(&format!("etcd {version}"))),
            "{facts}"
        );
        assert_eq!((&facts["alarms"], &facts["members"]), (&"none".into(), &facts["leader"]));
        let has_faults = findings.contains("has faults with leases") && findings.contains("etcd 3.4.38");
        assert_eq!(has_faults, program != ETCD_3_5, "{findings}");
        assert!(findings.contains("the cluster has one member"), "{findings}");
        let three = Store::on_etcd_cluster(shared_cluster(program));
        let (findings, facts) = doctor(&three);
        assert_eq!(facts["members"].as_str().map(|members| members.split(", ").count()), Some(3), "{facts}");
        for word in ["member", "not answer", "names one host"] {
            assert!(!findings.contains(word), "{findings}");
        }
    });
}

#[test(all(etcd), calm)]
fn doctor_finds_members_that_are_down_or_missing_in_the_url() {
    if !has(usual_etcd()) {
        return;
    }
    let mut store = Store::on_own_etcd_cluster(Cluster::start(usual_etcd()));
    let leader = store.etcd().leader();
    let one = Store::new().at_url(&format!("etcd://{leader}:6390"));
    let (findings, _) = doctor(&one);
    assert!(findings.contains("the URL names one host, but the cluster has 3 members"), "{findings}");
    let victim =
        store.etcd_servers().iter_mut().find(|server| server.host != leader).expect("the cluster has followers");
    victim.kill();
    let away = victim.host.clone();
    let (findings, _) = doctor(&store);
    assert!(findings.contains("1 of 3 hosts in the URL do not answer") && findings.contains(&away), "{findings}");
}

#[test(all(etcd), calm)]
fn doctor_finds_a_full_database_and_an_unused_login() {
    if !has(usual_etcd()) {
        return;
    }
    let server = Server::start(usual_etcd(), &["--quota-backend-bytes", "1000000"]);
    let filling = "x".repeat(100_000);
    wait_for("the database to be full", || !server.etcdctl(&["put", "filling", &filling]).status.success());
    let store = Store::new().at_url(&server.url().replace("//", "//locks:t0p@"));
    let (findings, facts) = doctor(&store);
    assert_eq!(facts["alarms"], "NOSPACE");
    for words in ["the database is full (alarm NOSPACE)", "authentication is disabled, but the URL names a user"] {
        assert!(findings.contains(words), "{findings}");
    }
    assert!(!findings.contains("t0p"), "{findings}");
}

#[test(all(etcd), calm)]
fn doctor_learns_the_same_through_the_json_gateway() {
    on_both(|program| {
        let server = Server::start(program, &["--quota-backend-bytes", "1000000"]);
        let filling = "x".repeat(100_000);
        wait_for("the database to be full", || !server.etcdctl(&["put", "filling", &filling]).status.success());
        let proxy = Proxy::to(&server.host);
        proxy.refuse_http_2();
        let with_login = |url: &str| Store::new().at_url(&url.replace("//", "//locks:t0p@"));
        let (_, by_grpc) = doctor(&with_login(&server.url()));
        let (findings, facts) = doctor(&with_login(&proxy.url(&server.url())));
        for fact in ["version", "members", "leader", "alarms", "database"] {
            assert!(facts[fact].is_string() && facts[fact] == by_grpc[fact], "{facts} {by_grpc}");
        }
        assert_eq!(facts["alarms"], "NOSPACE");
        assert!(findings.contains("authentication is disabled, but the URL names a user"), "{findings}");
    });
}

#[test(ci(etcd), calm)]
fn hosts_of_two_clusters_are_rejected_as_a_store() {
    if !has(usual_etcd()) {
        return;
    }
    let [one, other] = [Server::start(usual_etcd(), &[]), Server::start(usual_etcd(), &[])];
    let both = format!("{},{}", one.url(), other.url().trim_start_matches("etcd://"));
    let store = Store::new().at_url(&both);
    let (findings, _) = doctor(&store);
    assert!(findings.contains("members of 2 different clusters"), "{findings}");
    // A holder that used one cluster must not take the other cluster's word for its lease.
    let holder = store.holding("k", &["--ttl", "3"], "echo ready; exec sleep 60");
    drop(one);
    holder.finish().says(76, &["different clusters", "stopping the command"]);
}

#[test(all(etcd), alone)]
fn doctor_finds_a_long_history_that_was_never_compacted() {
    const WORDS: &str = "the database was never compacted";
    if !has(usual_etcd()) {
        return;
    }
    let server = Server::start(usual_etcd(), &["--unsafe-no-fsync"]);
    let store = Store::new().at_url(&server.url());
    assert!(!doctor(&store).0.contains(WORDS));
    put_often(&server.host, 10_000);
    let (findings, _) = doctor(&store);
    assert!(findings.contains(WORDS) && findings.contains("--auto-compaction-retention"), "{findings}");
    ask(&server.host, "kv/compaction", &json!({ "revision": 9_000 }));
    assert!(!doctor(&store).0.contains(WORDS));
}
