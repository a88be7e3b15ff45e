//! A store that has run for years: lists of many keys, `dlock prune`, and the keys that expire by themselves.

mod expiry;
#[cfg(all(feature = "etcd", feature = "kubernetes", feature = "mysql", feature = "nats", feature = "nfs"))]
#[cfg(all(feature = "postgres", feature = "redis", feature = "s3"))]
mod on_servers;
mod prune;

use crate::support::{Done, Store};

/// Leaves a record of a key. The run fails, because a success would keep the key for 30 days.
fn use_key(store: &Store, key: &str) {
    store.run(&["run", key, "--", "false"]).is(1, "", "");
}

/// Returns the arguments that delete the keys of a pattern however briefly they were unused.
fn prune_args<'a>(pattern: &'a str, options: &[&'a str]) -> Vec<&'a str> {
    [&["prune", pattern, "--unused-for", "0s"], options].concat()
}

fn prune(store: &Store, pattern: &str, options: &[&str]) -> Done {
    store.run(&prune_args(pattern, options))
}

/// Waits until a key counts as unused. A coarse clock may not have passed its last run yet.
fn await_unused(store: &Store, key: &str) {
    let is_listed = || prune(store, key, &["--dry-run", "--build-numbers", "-q"]).stdout == format!("{key}\n");
    crate::support::wait_for("an unused key", is_listed);
    // Each process estimates such a clock by itself, and the next one may get an earlier time.
    std::thread::sleep(store.grain());
}

/// Gives the user of the tests the right to delete, where it has only those of `dlock setup --print`.
fn allow_deletion(store: &Store) {
    if store.url().starts_with("kubernetes") {
        #[cfg(feature = "kubernetes")]
        store.kubernetes().allow_deletion();
    }
}
