//! Quorum nodes that lose their data, or all restart at once.

use std::time::{Duration, Instant};

use crate::support::redis::{REDIS, Server, ServerList};
use crate::support::{DLOCK, Store, has, wait_for};

/// Starts a quorum whose nodes have these options.
fn quorum(options: &[&str]) -> (ServerList, Store) {
    let nodes = ServerList::start(REDIS, 3, options);
    let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
    (nodes, store)
}

fn restart_all(nodes: &mut ServerList) {
    nodes.0.iter_mut().for_each(Server::kill);
    nodes.0.iter_mut().for_each(Server::start_again);
}

#[test(ci(redis), calm)]
fn no_held_key_is_granted_after_a_restart_of_all_nodes_with_their_data() {
    const TTL: Duration = Duration::from_secs(4);
    if !has(REDIS) {
        return;
    }
    let (mut nodes, store) = quorum(&["--appendonly", "yes", "--appendfsync", "always"]);
    assert!(store.run(&["acquire", "k", "--ttl", "4s"]).status.success());
    let taken = Instant::now();
    restart_all(&mut nodes);
    let newcomer = |key: &str| store.run(&["run", "-n", "--store-timeout", "300ms", key, "--ttl", "1s", "--", "true"]);
    newcomer("k").says(75, &["'k' is held"]);
    newcomer("other").says(69, &["was started", "may have lost a lease"]);
    store.run(&["run", "k", "--ttl", "4s", "--", "echo", "in"]).is(0, "in\n", "");
    assert!(taken.elapsed() >= TTL, "{:?}", taken.elapsed());
}

#[test(ci(redis), calm)]
fn a_holder_learns_that_all_nodes_have_lost_its_lease() {
    if !has(REDIS) {
        return;
    }
    let (mut nodes, store) = quorum(&[]);
    let options = ["--ttl", "3", "--max-run", "40s"];
    let mut holder = store.holding("k", &options, "echo ready; echo $DLOCK_FENCE; cat >/dev/null");
    let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("a fence");
    restart_all(&mut nodes);
    assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
    holder.finish().says(76, &["lost 'k'"]);
    let next = store.run(&["run", "k", "--ttl", "3", "--", "sh", "-c", "echo $DLOCK_FENCE"]);
    assert_rule!(next.stdout.trim().parse::<u64>().is_ok_and(|next| next > fence), "{fence} {next:#?}");
}

#[test(quick(redis), calm)]
fn a_nested_run_reports_an_outage_if_one_node_has_lost_its_lease_and_another_is_down() {
    if !has(REDIS) {
        return;
    }
    let (mut nodes, store) = quorum(&[]);
    let script = format!("echo ready; read -r _; '{}' run --store-timeout 500ms k -- echo in; echo $?", DLOCK.path());
    let mut outer = store.holding("k", &["--ttl", "1h"], &format!("{script}; exec sleep 100"));
    wait_for("the lease on all nodes", || {
        nodes.0.iter().all(|node| node.record("k").keys().any(|field| field.starts_with("h:")))
    });
    nodes.0[0].ask(&["FLUSHALL"]);
    nodes.0[1].kill();
    outer.write_line("");
    assert_eq!(outer.read_line().as_deref(), Some("69"));
}
