//! `dlock wait`.

use nix::sys::signal::Signal;

use crate::support::{DLOCK, Running, Store};

/// Starts a `dlock wait` for a key or a pattern, and returns once it has found it taken.
fn waiting(store: &Store, key: &str) -> Running {
    let mut waiter =
        Running::start(&mut store.dlock_of("sh", &["-c", &format!("exec '{DLOCK}' wait -v '{key}' 2>&1")]));
    assert!(waiter.read_line().is_some_and(|line| line.contains("; waiting")));
    waiter
}

#[test(quick(file, redis), all(every_store))]
fn it_returns_when_the_holder_ends_and_leaves_no_trace(store: &Store) {
    store.run(&["wait", "k"]).is(0, "", "");
    assert!(store.is_untouched());
    let holder = store.hold("k");
    let history = store.run(&["history", "k", "--json"]).stdout;
    let mut waiter = waiting(store, "k");
    store.run(&["wait", "k", "-w", "0"]).says(75, &["'k' is held by"]);
    store.run(&["wait", "k", "-w", "0.3"]).says(75, &["gave up after 300ms"]);
    assert!(!waiter.has_ended());
    assert_eq!(store.status("k")["queue"], serde_json::json!([]));
    store.run(&["history", "k", "--json"]).is(0, &history, "");
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn it_returns_when_a_holder_dies_or_a_pause_ends(store: &Store) {
    // No run has used the key, so only the list of pauses knows this one.
    store.run(&["pause", "*", "--for", "1h"]).is(0, "", "");
    let waiter = waiting(store, "k");
    store.run(&["resume", "*"]).is(0, "", "");
    waiter.finish().is(0, "", "");
    let holder = store.holding("k", &["--ttl", "3s"], "echo ready; cat");
    let waiter = waiting(store, "k");
    holder.signal(Signal::SIGKILL);
    waiter.finish().is(0, "", "");
}

#[test]
fn it_does_not_wait_for_the_run_that_waits_for_it() {
    let store = Store::new();
    // A shell that runs the tests in the background ignores SIGINT, and dlock would take this for a background job.
    let run = ["run", "k", "--wait-for-background", "--", DLOCK.path(), "wait", "k"];
    store.run(&run).says(75, &["held by the enclosing dlock run"]);
}

/// Checks that more waiters than the database has connections leave room for a run.
#[cfg(any(feature = "mysql", feature = "postgres"))]
fn leaves_connections(store: &Store) {
    let holder = store.hold("k");
    let waiters: Vec<_> = (0..20).map(|_| waiting(store, "k")).collect();
    store.run(&["run", "-w", "30", "other", "--", "true"]).is(0, "", "");
    for run in [holder].into_iter().chain(waiters) {
        assert_eq!(run.finish().status.code(), Some(0));
    }
}

#[cfg(feature = "postgres")]
#[test(all(postgres), calm)]
fn it_leaves_the_connections_of_postgres_to_others() {
    use crate::support::postgres::{Server, has_postgres};
    if has_postgres() {
        leaves_connections(&Store::on_own_postgres(Server::start(&["max_connections=20"])));
    }
}

#[cfg(feature = "postgres")]
#[test(all(postgres))]
fn it_listens_for_changes_while_postgres_has_room() {
    use crate::support::postgres::{Server, has_postgres};
    if has_postgres() {
        let store = Store::on_own_postgres(Server::start(&["log_statement=all"]));
        assert!(store.run(&["acquire", "k", "--ttl", "1h"]).status.success());
        let _waiter = waiting(&store, "k");
        crate::support::wait_for("a listener", || store.postgres().log().contains("LISTEN"));
    }
}

#[cfg(feature = "mysql")]
#[test(all(mysql), calm)]
fn it_leaves_the_connections_of_mysql_to_others() {
    use crate::support::mysql::{Server, has_mysql};
    if has_mysql() {
        leaves_connections(&Store::on_own_mysql(Server::start(&["max-connections=20"])));
    }
}

#[test(quick(file, redis), all(every_store))]
fn a_pattern_is_free_when_all_its_keys_are(store: &Store) {
    let _other = store.hold("other");
    let first = store.hold("n/x");
    let mut waiter = waiting(store, "n/*");
    let second = store.hold("n/y");
    first.finish().is(0, "", "");
    store.run(&["wait", "n/*", "-w", "0.3"]).says(75, &["'n/y' is held by"]);
    assert!(!waiter.has_ended());
    second.finish().is(0, "", "");
    waiter.finish().is(0, "", "");
    store.run(&["run", "o*", "--", "true"]).is(0, "", "");
    store.run(&["wait", "o*", "-w", "0"]).says(75, &["'other' is held by"]);
}
