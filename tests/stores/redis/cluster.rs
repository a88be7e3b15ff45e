//! Tests that only apply to Redis Cluster.

use std::time::Duration;

use super::await_beat;
use crate::support::redis::{Cluster, PORT, REDIS, Server, Setup, on_each, shared_cluster};
use crate::support::{Store, has, wait_for};

#[test(ci(redis), calm)]
fn holders_keep_their_leases_while_a_slot_moves_slowly() {
    on_each(|program| {
        // A failover would end the move.
        let cluster = Cluster::start(program, &Setup { down_after: Duration::from_secs(60), ..Setup::default() });
        let store = Store::new().at(&cluster.url());
        let slot = cluster.slot_of("dlock:{k}:record");
        let from = cluster.owner_of(slot);
        let to = cluster.other_master(from);
        let holder = store.holding("k", &["--ttl", "4"], "echo ready; cat >/dev/null");
        let end = |node: usize| -> Option<u64> {
            let record = cluster.nodes[node].record("k");
            let (_, hold) = record.iter().find(|(field, _)| field.starts_with("h:"))?;
            hold.split_once("\"until\":\"")?.1.split('"').next()?.parse().ok()
        };
        let beats_at = |node: usize| {
            let before = end(node).expect("it is there");
            wait_for("renewals for longer than a TTL", || end(node).is_some_and(|end| end > before + 5_000_000));
        };
        cluster.begin_move(slot, from, to);
        // Older versions of dlock set such a TTL.
        cluster.nodes[from].ask(&["EXPIRE", "dlock:{k}:record", "1000000"]);
        beats_at(from);
        cluster.migrate_keys(slot, from, to);
        // The test's own connection must send ASKING, because the slot is being moved.
        let before = lease_end_by_asking(&cluster, to);
        // Commands that only read follow the redirection as well.
        assert_eq!(store.status("k")["held"], true);
        assert!(store.run(&["fence", "k"]).status.success());
        wait_for("renewals for longer than a TTL", || lease_end_by_asking(&cluster, to) > before + 5_000_000);
        cluster.end_move(slot, from, to);
        await_beat(&store);
        beats_at(to);
        holder.finish().is(0, "", "");
        store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    });
}

/// Returns the name of a lock whose keys are on this node.
fn key_at(cluster: &Cluster, node: usize) -> String {
    let mut names = (0..).map(|number| format!("k{number}"));
    names.find(|name| cluster.master_of(&format!("dlock:{{{name}}}:record")) == node).expect("there is one")
}

/// Returns the end of the lease of `k` in microseconds, according to a node that is importing the slot.
fn lease_end_by_asking(cluster: &Cluster, node: usize) -> u64 {
    let mut connection = cluster.nodes[node].connection();
    let (): () = redis::cmd("ASKING").query(&mut connection).expect("it is a node");
    let record: std::collections::HashMap<String, String> =
        redis::cmd("HGETALL").arg("dlock:{k}:record").query(&mut connection).expect("it is a hash");
    let (_, hold) = record.iter().find(|(field, _)| field.starts_with("h:")).expect("it is held");
    let (_, end) = hold.split_once("\"until\":\"").expect("it has an end");
    end.split('"').next().and_then(|end| end.parse().ok()).expect("a number")
}

#[test(all(redis), crowd)]
fn keys_in_all_slots_are_held_and_listed_and_braces_in_names_are_no_hash_tags() {
    if !has(REDIS) {
        return;
    }
    let store = Store::on_cluster();
    let mut keys: Vec<String> = (0..500).map(|number| format!("key/{number}")).collect();
    keys.extend(["{a}b", "{", "}{", "a{b}c", "{}"].map(str::to_owned));
    let of_each = keys.len() / 4 + 1;
    std::thread::scope(|scope| {
        for some in keys.chunks(of_each) {
            let store = &store;
            scope.spawn(move || {
                for key in some {
                    assert!(store.run(&["acquire", key, "--ttl", "5m"]).status.success(), "{key}");
                }
            });
        }
    });
    let status = store.run(&["status", "--json"]);
    let status: serde_json::Value = serde_json::from_str(&status.stdout).expect("status prints JSON");
    let listed: Vec<&str> =
        status["keys"].as_array().expect("a list").iter().map(|key| key["key"].as_str().expect("a name")).collect();
    keys.sort();
    assert_eq!(listed, keys);
    let cluster = shared_cluster();
    let with_record = |node: &crate::support::redis::Server| {
        node.keys().iter().filter(|name| name.starts_with(store.prefix()) && name.ends_with(":record")).count()
    };
    for master in cluster.masters() {
        let count = with_record(master);
        assert!(count > 100, "{} has {count} of 505", master.host);
    }
}

#[test(all(redis), calm)]
fn a_failed_shard_affects_only_its_own_keys() {
    on_each(|program| {
        let setup = Setup { server: &["--cluster-require-full-coverage", "no"], ..Setup::default() };
        let mut cluster = Cluster::start(program, &setup);
        let store = Store::new().at(&cluster.url());
        let keys = [0, 1, 2].map(|node| key_at(&cluster, node));
        for key in &keys {
            store.run(&["acquire", key, "--ttl", "5m"]);
        }
        // This node is also the first one in the URL.
        let replica = cluster.replica_of(0);
        cluster.nodes[replica].kill();
        cluster.nodes[0].kill();
        let lost = store.run(&["--store-timeout", "4", "run", "-n", &keys[0], "--", "echo", "started"]);
        assert_eq!((lost.status.code(), &*lost.stdout), (Some(69), ""), "{lost:#?}");
        for key in &keys[1..] {
            store.run(&["run", "-n", key, "--", "true"]).says(75, &["is held"]);
            assert!(store.run(&["unlock", key, "--yes"]).status.success());
            store.run(&["run", "-n", key, "--", "echo", "in"]).is(0, "in\n", "");
            store.run(&["acquire", key, "--ttl", "5m"]);
        }
        // Each process starts with another node.
        for _ in &cluster.nodes {
            let status = store.run(&["--store-timeout", "4", "status"]);
            status.says(69, &[&format!("redis at {}:{PORT}", cluster.nodes[0].host), "missing from the output"]);
            assert!(!status.stdout.contains(&keys[0]), "{status:#?}");
            assert!(keys[1..].iter().all(|key| status.stdout.contains(&**key)), "{status:#?}");
        }
        let named = store.run(&["--store-timeout", "4", "status", &keys[0], &keys[1]]);
        named.says(69, &["missing from the output"]);
        assert!(named.stdout.contains(&*keys[1]), "{named:#?}");
    });
}

#[test(all(redis), calm)]
fn the_url_can_name_any_node_even_if_some_are_silent() {
    if !has(REDIS) {
        return;
    }
    let mut cluster = Cluster::start(REDIS, &Setup { down_after: Duration::from_secs(60), ..Setup::default() });
    for node in &cluster.nodes {
        let store = Store::new().at(&format!("redis+cluster://{}:{PORT}", node.host));
        store.run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
        assert_eq!(store.run(&["status", "--all"]).status.code(), Some(1));
    }
    // These replicas are frozen and dead.
    cluster.nodes[3].freeze();
    cluster.nodes[4].kill();
    let hosts: Vec<String> = cluster.nodes[3..].iter().map(|node| format!("{}:{PORT}", node.host)).collect();
    let store = Store::new().at(&format!("redis+cluster://{}", hosts.join(",")));
    for _ in 0..6 {
        store.run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    }
}

#[test(ci(redis))]
fn servers_outside_of_a_cluster_grant_no_keys_as_one() {
    on_each(|program| {
        let (one, other) = (Server::start(program, &[]), Server::start(program, &[]));
        let both = Store::new().at(&format!("redis+cluster://{}:{PORT},{}:{PORT}", one.host, other.host));
        for _ in 0..4 {
            let done = both.run(&["run", "k", "--", "echo", "started"]);
            done.says(78, &["redis at ", "'redis://'"]);
            assert_eq!(done.stdout, "");
        }
        assert_eq!([one.keys(), other.keys()], [[""; 0], [""; 0]]);
    });
}

#[test(all(redis), calm)]
fn holders_and_waiters_survive_the_failure_of_all_nodes_in_the_url() {
    on_each(|program| {
        let mut cluster = Cluster::start(program, &Setup::default());
        let first = cluster.master_of("dlock:{k}:record");
        let store = Store::new().at(&format!("redis+cluster://{}:{PORT}", cluster.nodes[first].host));
        let options = ["--ttl", "12", "--store-timeout", "30"];
        let holder = store.holding("k", &options, "echo ready; cat >/dev/null");
        let waiter = store.waiting("k", &options, "echo in");
        await_beat(&store);
        cluster.nodes[first].kill();
        cluster.await_failover(first);
        let near = Store::new().at(&cluster.url());
        await_beat(&near);
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "in\n", "");
    });
}

#[test(all(redis), calm)]
fn a_silent_node_hides_no_keys_of_other_nodes() {
    if !has(REDIS) {
        return;
    }
    let cluster = Cluster::start(REDIS, &Setup { down_after: Duration::from_secs(60), ..Setup::default() });
    let store = Store::new().at(&cluster.url());
    let keys = [0, 1, 2].map(|node| key_at(&cluster, node));
    for key in &keys {
        store.run(&["acquire", key, "--ttl", "5m"]);
    }
    cluster.nodes[2].freeze();
    for args in [&["status"][..], &["status", &keys[0], &keys[1], &keys[2]]] {
        let done = store.run(&[&["--store-timeout", "5"], args].concat());
        done.says(69, &[&format!("redis at {}:{PORT}: it did not answer in time", cluster.nodes[2].host)]);
        assert!(done.stdout.contains(&*keys[0]) && done.stdout.contains(&*keys[1]), "{done:#?}");
    }
    cluster.nodes[2].thaw();
}
