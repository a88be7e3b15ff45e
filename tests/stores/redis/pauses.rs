//! Pauses on servers that are down for a time, or lose a part of their data.

use super::failover::DURABLE;
use crate::support::redis::{REDIS, ServerList, on_both};
use crate::support::{Store, has, wait_for};

/// Returns the exit code of a run that does not wait, once the store can tell.
fn try_key(store: &Store, key: &str) -> Option<i32> {
    // A restarted node of a quorum does not vote until the longest lease has ended.
    let is_quorum = store.url().starts_with("redis+quorum:");
    let options: &[&str] = if is_quorum { &["--ttl", "2", "--store-timeout", "1"] } else { &[] };
    let mut code = None;
    wait_for("nodes that may vote", || {
        code = store.run(&[&["run", "-n", key], options, &["--", "true"]].concat()).status.code();
        code != Some(69)
    });
    code
}

#[test(all(redis))]
fn a_pause_includes_a_key_that_the_index_has_lost() {
    on_both(|store| {
        assert_eq!(["k", "named"].map(|key| try_key(store, key)), [Some(0); 2]);
        store.server().ask(&["DEL", "dlock:index"]);
        store.run(&["pause", "*", "--for", "1h"]).is(0, "", "");
        store.run(&["pause", "named", "--for", "1ms"]).is(0, "", "");
        assert_eq!(["k", "named"].map(|key| try_key(store, key)), [Some(75); 2]);
    });
}

#[test(all(redis), calm)]
fn resume_can_be_repeated_on_a_ring() {
    if !has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &DURABLE);
    let store = Store::new().at(&nodes.url("ring", &[0, 1, 2]));
    for (down, node) in nodes.0.iter_mut().enumerate() {
        let keys: Vec<String> = (0..24).map(|number| format!("n{down}/{number}")).collect();
        let pattern = format!("n{down}/*");
        assert!(keys[..12].iter().all(|key| try_key(&store, key) == Some(0)));
        store.run(&["pause", &pattern, "--for", "1h"]).is(0, "", "");
        node.kill();
        for _ in 0..2 {
            store.run(&["resume", &pattern, "--store-timeout", "100ms"]).says(69, &["connection refused"]);
        }
        node.start_again();
        if down == 1 {
            // The only node that still has the pause misses the first request.
            crate::support::wait_for("the node to load its data", || store.run(&["status"]).stderr.is_empty());
            node.ask(&["CLIENT", "PAUSE", "6000", "ALL"]);
        }
        store.run(&["resume", &pattern]).is(0, "", "");
        assert_eq!(keys.iter().find(|key| try_key(&store, key) != Some(0)), None);
    }
}

#[test(all(redis))]
fn a_node_of_a_ring_gets_the_pauses_again_after_a_restart() {
    if !has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &[]);
    let store = Store::new().at(&nodes.url("ring", &[0, 1, 2]));
    store.run(&["pause", "*", "--for", "1h"]).is(0, "", "");
    nodes.0[0].kill();
    nodes.0[0].start_again();
    assert_eq!((0..24).find(|key| try_key(&store, &key.to_string()) != Some(75)), None);
}

#[test(all(redis), calm)]
fn a_quorum_keeps_a_pause_while_its_nodes_restart_in_turn() {
    if !has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &[]);
    let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
    assert_eq!(["used", "out"].map(|key| try_key(&store, key)), [Some(0); 2]);
    store.run(&["pause", "u*", "o*", "--for", "1h"]).is(0, "", "");
    store.run(&["resume", "out"]).is(0, "", "");
    // Only another job runs between the restarts.
    for node in &mut nodes.0 {
        node.kill();
        node.start_again();
        let has_pause = |key| node.record(key).keys().any(|field| field.starts_with("h:"));
        wait_for("a run that corrects the node", || try_key(&store, "free") == Some(0) && has_pause("dlock:pauses"));
    }
    assert_eq!(["used", "unused", "out"].map(|key| try_key(&store, key)), [Some(75), Some(75), Some(0)]);
}

#[test(all(redis), calm)]
fn a_node_of_a_quorum_that_restarts_during_a_run_gets_a_pause_from_the_next_one() {
    if !has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &[]);
    let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
    assert_eq!(try_key(&store, "used"), Some(0));
    store.run(&["pause", "u*", "--for", "1h"]).is(0, "", "");
    let holder = store.holding("free", &["--ttl", "3s"], "echo ready; cat >/dev/null");
    let node = &mut nodes.0[2];
    node.kill();
    node.start_again();
    let is_held = |key| node.record(key).keys().any(|field| field.starts_with("h:"));
    wait_for("the heartbeat to restore the lease", || is_held("free"));
    holder.finish().is(0, "", "");
    wait_for("a run that corrects the node", || try_key(&store, "free") == Some(0) && is_held("dlock:pauses"));
}

#[test(all(redis), calm)]
fn a_node_of_a_quorum_that_missed_the_end_of_a_pause_does_not_bring_it_back() {
    if !has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &DURABLE);
    let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
    assert_eq!(try_key(&store, "k"), Some(0));
    store.run(&["pause", "k*", "--for", "1h"]).is(0, "", "");
    wait_for("the pause on the first node", || {
        store.run(&["status", "k"]);
        nodes.0[0].record("k").keys().any(|field| field.starts_with("h:"))
    });
    nodes.0[0].kill();
    store.run(&["resume", "k*"]).is(0, "", "");
    nodes.0[0].start_again();
    nodes.0[1].kill();
    assert_eq!(["k", "k-new"].map(|key| try_key(&store, key)), [Some(0); 2]);
    store.run(&["status"]).is(1, "", "");
}
