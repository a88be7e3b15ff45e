//! With default settings, holders survive long outages, restarts and failovers.

use std::thread;
use std::time::{Duration, SystemTime};

use crate::support::redis::{Cluster, REDIS, Sentinels, Setup};
use crate::support::slow::{SILENCE, SlowProxy};
use crate::support::{Store, has, kubernetes, s3, wait_for};

/// The default ttl, and the longest time between two renewals.
const TTL: Duration = Duration::from_mins(3);
const HEARTBEAT: Duration = Duration::from_secs(8);

/// Checks that six holders keep their keys through an `outage`. They begin at different phases of a heartbeat.
pub(super) fn holders_survive(store: &mut Store, name: &str, outage: impl FnOnce(&mut Store)) {
    let keys = [1, 2, 3, 4, 5, 6].map(|number| format!("{name}-{number}"));
    let holders = keys.each_ref().map(|key| {
        thread::sleep(HEARTBEAT / 6);
        store.holding(key, &[], "echo ready; cat >/dev/null")
    });
    outage(store);
    harness::finish_round();
    // etcd tells only whole seconds.
    let renewed_until = SystemTime::now() + TTL - Duration::from_secs(1);
    for key in &keys {
        wait_for("a renewal", || {
            let status = store.run(&["status", "--json", key]).stdout;
            let status: serde_json::Value = serde_json::from_str(&status).unwrap_or_default();
            let until = status["keys"][0]["holders"][0]["until"].as_str().map(humantime::parse_rfc3339);
            until.and_then(Result::ok).is_some_and(|until| until > renewed_until)
        });
    }
    for holder in holders {
        holder.finish().is(0, "", "");
    }
}

#[test(all(every_server))]
fn holders_survive_a_silent_store_that_is_slow_afterwards(store: &Store) {
    thread::scope(|scope| {
        for seconds in [20, 60, 120] {
            scope.spawn(move || {
                let proxy = SlowProxy::before(store);
                holders_survive(&mut Store::new().at_url(proxy.store.url()), &seconds.to_string(), |_| {
                    proxy.delay(SILENCE);
                    thread::sleep(Duration::from_secs(seconds));
                    proxy.delay(Duration::from_secs(3));
                });
            });
        }
    });
}

#[test(all(redis))]
fn holders_survive_a_failover_at_the_defaults_of_sentinel() {
    if has(REDIS) {
        let mut group = Sentinels::start(REDIS, &Setup { down_after: Duration::from_secs(30), ..Setup::default() });
        holders_survive(&mut Store::new().at(&group.url()), "k", |_| {
            let old = group.kill_master();
            group.await_failover(old);
        });
    }
}

#[test(all(redis))]
fn holders_survive_a_failover_at_the_defaults_of_a_cluster() {
    if has(REDIS) {
        let mut cluster = Cluster::start(REDIS, &Setup { down_after: Duration::from_secs(15), ..Setup::default() });
        holders_survive(&mut Store::new().at(&cluster.url()), "k", |_| {
            let old = cluster.master_of("dlock:{k-1}:record");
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
    holders_survive(&mut Store::on_kubernetes(&server), "k", |_| {
        server.kill();
        thread::sleep(DOWNTIME);
        server.start_again();
    });
}

#[test(all(s3))]
fn holders_survive_a_restart_of_minio() {
    let Some(mut server) = s3::Server::start(s3::MINIO) else { return };
    holders_survive(&mut Store::on_s3(&server), "k", |_| {
        server.kill();
        thread::sleep(DOWNTIME);
        server.start_again();
    });
}
