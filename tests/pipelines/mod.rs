//! The options for pipelines: the newest build, a lease across steps, a hotfix, a replacement, and a waiter that is removed.

mod long_queue;
mod mix;
mod order;
mod owner;
#[cfg(feature = "redis")]
mod recipes;
mod replace;
mod sequence;
mod steps;

use crate::support::journal::Journal;
use crate::support::{Running, Store};

/// Starts a run of `k` that writes its name to the journal.
fn start(store: &Store, journal: &Journal, name: &str, options: &[&str]) -> Running {
    let script = journal.visit(name, ":");
    Running::start(&mut store.dlock(&[&["run", "k"], options, &["--", "sh", "-c", &script]].concat()))
}

/// Does the same as [`start`], and waits until the run is in the queue.
#[track_caller]
fn join(store: &Store, journal: &Journal, name: &str, options: &[&str]) -> Running {
    store.waiting("k", options, &journal.visit(name, ":"))
}

/// Returns the beginning of the lease id of a waiter of `k`.
fn lease_of(store: &Store, waiter: &Running) -> String {
    let status = store.status("k");
    let mut queue = status["queue"].as_array().expect("status names the queue").iter();
    let found = queue.find(|other| other["pid"] == waiter.pid().as_raw()).expect("it waits");
    found["lease"].as_str().expect("a lease id").to_owned()
}

/// Checks that each run ends without an error.
#[track_caller]
fn all_succeed(runs: impl IntoIterator<Item = Running>) {
    for run in runs {
        run.finish().is(0, "", "");
    }
}
