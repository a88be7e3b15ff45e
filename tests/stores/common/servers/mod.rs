//! Tests that are the same for several kinds of server, but need the tools of each kind to disturb or to observe it.

mod clients;
mod clusters;
mod cost;
mod databases;
mod faults;
mod records;

use std::time::SystemTime;

use crate::support::{Store, etcd, has, mysql, nats, postgres, wait_for};

/// A wait limit. It makes a test fail instead of hang if a waiter is never notified.
const BOUNDED: [&str; 2] = ["-w", "60"];

/// Returns a store on the shared server of this kind, or `None` if the server is not installed.
fn shared_store(kind: &str) -> Option<Store> {
    match kind {
        "postgres" => postgres::has_postgres().then(Store::on_postgres),
        "mysql" => mysql::has_mysql().then(Store::on_mysql),
        "nats" => has(nats::usual_nats()).then(|| Store::on_nats(nats::usual_nats())),
        "etcd" => has(etcd::usual_etcd()).then(|| Store::on_etcd(etcd::usual_etcd())),
        _ => panic!("{kind} has no shared server"),
    }
}

/// Returns when the lease of `k` ends according to the server, or the Unix epoch if the server does not answer.
fn lease_end(store: &Store) -> SystemTime {
    let done = store.run(&["status", "--json", "k"]);
    let status: serde_json::Value = serde_json::from_str(&done.stdout).unwrap_or_default();
    let end = status["keys"][0]["holders"][0]["until"].as_str().map(humantime::parse_rfc3339);
    end.and_then(Result::ok).unwrap_or(SystemTime::UNIX_EPOCH)
}

/// Returns a number that rises with each renewal of the lease of `k`.
fn last_renewal(store: &Store) -> u128 {
    if store.url().starts_with("etcd") {
        // etcd tells only the remaining whole seconds, so the end of a lease seems to change without a renewal.
        let revision = store.etcd().life("k").map_or(0, |life| life.revision);
        return u128::try_from(revision).expect("a revision is positive");
    }
    lease_end(store).duration_since(SystemTime::UNIX_EPOCH).expect("it is after 1970").as_micros()
}

/// Waits until the holder of `k` renews its lease.
#[track_caller]
fn await_renewal(store: &Store) {
    let before = last_renewal(store);
    assert!(before > 0, "the key has no holder");
    wait_for("a renewal", || last_renewal(store) > before);
}
