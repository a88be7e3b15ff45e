//! With default settings, holders survive long outages, restarts and failovers.

use std::thread;
use std::time::{Duration, SystemTime};

use crate::support::redis::{Cluster, REDIS, Sentinels, Setup};
use crate::support::slow::{SILENCE, SlowProxy};
use crate::support::{Running, Store, has, kubernetes, s3, wait_for};

/// The default ttl, and the longest time between two renewals.
const TTL: Duration = Duration::from_mins(3);
const HEARTBEAT: Duration = Duration::from_secs(8);

const KEYS: [&str; 6] = ["k1", "k2", "k3", "k4", "k5", "k6"];

/// Starts a holder of each key, at different phases of a heartbeat.
fn start_holders(store: &Store) -> [Running; 6] {
    KEYS.map(|key| {
        thread::sleep(HEARTBEAT / 6);
        store.holding(key, &[], "echo ready; cat >/dev/null")
    })
}

fn await_renewals(store: &Store) {
    // etcd tells only whole seconds.
    let renewed_until = SystemTime::now() + TTL - Duration::from_secs(1);
    for key in KEYS {
        wait_for("a renewal", || {
            let status = store.run(&["status", "--json", key]).stdout;
            let status: serde_json::Value = serde_json::from_str(&status).unwrap_or_default();
            let until = status["keys"][0]["holders"][0]["until"].as_str().map(humantime::parse_rfc3339);
            until.and_then(Result::ok).is_some_and(|until| until > renewed_until)
        });
    }
    harness::finish_round();
}

/// Checks that six holders keep their keys through an `outage`.
pub(super) fn holders_survive(store: &mut Store, outage: impl FnOnce(&mut Store)) {
    let holders = start_holders(store);
    outage(store);
    await_renewals(store);
    for holder in holders {
        holder.finish().is(0, "", "");
    }
}

#[test(all(redis, valkey, sentinel, cluster, ring, postgres, mysql, nats, etcd, kubernetes, s3))]
fn holders_survive_a_silent_store_that_is_slow_afterwards(store: &Store) {
    let proxy = SlowProxy::before(store);
    let holders = start_holders(&proxy.store);
    for seconds in [20, 60, 120] {
        proxy.delay(SILENCE);
        thread::sleep(Duration::from_secs(seconds));
        proxy.delay(Duration::from_secs(3));
        await_renewals(proxy.bypass(store));
    }
    proxy.delay(Duration::ZERO);
    for holder in holders {
        holder.finish().is(0, "", "");
    }
}

#[test(all(redis))]
fn holders_survive_a_failover_at_the_defaults_of_sentinel() {
    if has(REDIS) {
        let mut group = Sentinels::start(REDIS, &Setup { down_after: Duration::from_secs(30), ..Setup::default() });
        holders_survive(&mut Store::new().at(&group.url()), |_| {
            let old = group.kill_master();
            group.await_failover(old);
        });
    }
}

#[test(all(redis))]
fn holders_survive_a_failover_at_the_defaults_of_a_cluster() {
    if has(REDIS) {
        let mut cluster = Cluster::start(REDIS, &Setup { down_after: Duration::from_secs(15), ..Setup::default() });
        holders_survive(&mut Store::new().at(&cluster.url()), |_| {
            let old = cluster.master_of("dlock:{k1}:record");
            cluster.nodes[old].kill();
            cluster.await_failover(old);
        });
    }
}

/// For how long a server is down in a restart.
pub(super) const DOWNTIME: Duration = Duration::from_secs(40);

#[test(all(kubernetes))]
fn holders_survive_a_restart_of_the_api_server() {
    let Some(mut server) = kubernetes::is_installed().then(kubernetes::Server::start) else { return };
    holders_survive(&mut Store::on_kubernetes(&server), |_| {
        server.kill();
        thread::sleep(DOWNTIME);
        server.start_again();
    });
}

#[test(all(s3))]
fn holders_survive_a_restart_of_minio() {
    let Some(mut server) = s3::Server::start(s3::MINIO) else { return };
    holders_survive(&mut Store::on_s3(&server), |_| {
        server.kill();
        thread::sleep(DOWNTIME);
        server.start_again();
    });
}
