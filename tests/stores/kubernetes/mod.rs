//! Tests that only concern Kubernetes. Tests for all stores are in the files of their topics.

mod access;
mod leases;
mod manifests;
mod network;
mod nginx;
mod oracle;

use crate::support::{Done, Running, Store, finish, wait_for};

/// Runs `true` under the key `k` in the store at `url`.
fn run_at(store: &Store, url: &str) -> Done {
    finish(store.dlock(&["run", "k", "--", "true"]).env("DLOCK_STORE", url))
}

/// Starts a dlock that holds `k` in the store at `url` with a short lease, until its stdin is closed.
fn hold_at(store: &Store, url: &str) -> Running {
    let args = ["run", "--ttl", "6", "k", "--", "sh", "-c", "echo ready; cat"];
    let mut holder = Running::start(store.dlock(&args).env("DLOCK_STORE", url));
    holder.await_line("ready");
    holder
}

/// Waits until the holder of the only key has renewed its lease.
#[track_caller]
fn await_renewal(store: &Store) {
    let renewed =
        || -> Vec<_> { store.kubernetes().leases().iter().map(|it| it["spec"]["renewTime"].clone()).collect() };
    let before = renewed();
    wait_for("a renewal", || renewed() != before);
}
