//! Clusters of NATS and etcd: races of several clients for one key, and leaders that fail under load.
//!
//! NATS servers before 2.9.21 let two clients win if the bucket has replicas (nats-server, issue 4320). Clients that
//! replaced a deleted value without comparing its revision had several winners as well (nats.rs, issue 1301).

use serde_json::json;

use crate::stores::etcd::servers::{await_successor, leader};
use crate::support::etcd::client::{ask, encoded};
use crate::support::load::counts_exactly;
use crate::support::race::{race, rounds};
use crate::support::{Store, etcd, nats, wait_for};

/// Lets clients race on a shared cluster, for the usual number of rounds. `prepare` runs before each round.
fn race_on_cluster(kind: &str, usual_rounds: usize, prepare: impl Fn(&Store) + Sync) {
    if kind == "etcd" {
        etcd::on_both(|program| {
            let store = Store::on_etcd_cluster(etcd::shared_cluster(program));
            race(&|| Box::new(crate::stores::etcd::ledger(store.url())), rounds(usual_rounds), &|| prepare(&store));
        });
    } else {
        nats::on_both(|program| {
            let store = Store::on_nats_cluster(nats::shared_cluster(program));
            store.run(&["setup"]).store_id();
            race(&|| Box::new(crate::stores::nats::ledger(store.url())), rounds(usual_rounds), &|| prepare(&store));
        });
    }
}

#[test(ci(nats, etcd), crowd)]
fn one_of_eight_racing_clients_gets_the_key(kind: &str) {
    race_on_cluster(kind, if kind == "etcd" { 25 } else { 150 }, |_| {});
}

#[test(ci(nats, etcd), crowd)]
fn one_of_eight_racing_clients_gets_a_deleted_key_and_fences_still_rise(kind: &str) {
    if kind == "etcd" {
        race_on_cluster(kind, 15, |store| {
            ask(store.etcd().host(), "kv/deleterange", &json!({ "key": encoded(&store.etcd().record("k")) }));
        });
    } else {
        race_on_cluster(kind, 60, |store| store.bucket().delete("key.k"));
    }
}

/// Checks that runs under load count exactly, while `disrupt` disturbs a cluster of the test's own.
///
/// `disrupt` gets the index of the leader among the servers.
fn check_under_load(kind: &str, disrupt: impl Fn(&mut Store, usize) + Sync) {
    if kind == "etcd" {
        etcd::on_both(|program| {
            counts_exactly(Store::on_own_etcd_cluster(etcd::Cluster::start(program)), &|store| {
                let index = leader(store);
                disrupt(store, index);
            });
        });
    } else {
        nats::on_both(|program| {
            counts_exactly(Store::on_own_nats_cluster(nats::Cluster::start(program)), &|store| {
                let name = store.bucket().leader();
                let index = store.nats_mut().iter().position(|server| server.name() == name);
                disrupt(store, index.expect("the cluster has a leader"));
            });
        });
    }
}

#[test(ci(nats, etcd), alone)]
fn killing_the_leader_under_load_costs_no_lock_and_no_data(kind: &str) {
    check_under_load(kind, |store, leader| {
        if kind == "etcd" {
            store.etcd_servers()[leader].kill();
        } else {
            store.nats_mut()[leader].kill();
        }
    });
}

#[test(ci(nats, etcd), alone)]
fn a_leader_that_resumes_grants_no_key_that_its_successor_has_granted(kind: &str) {
    check_under_load(kind, |store, leader| {
        if kind == "etcd" {
            store.etcd_servers()[leader].freeze();
            await_successor(store, leader);
            store.etcd_servers()[leader].thaw();
        } else {
            let mut others: Vec<String> = store.nats_mut().iter().map(nats::Server::name).collect();
            others.remove(leader);
            store.nats_mut()[leader].freeze();
            wait_for("a new leader", || others.contains(&store.bucket().leader_seen_from(&others)));
            store.nats_mut()[leader].thaw();
        }
    });
}
