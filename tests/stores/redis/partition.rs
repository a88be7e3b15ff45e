//! Masters that are cut off from the other servers, and new masters that lack the last locks.

use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal;

use super::failover::DURABLE;
use crate::support::fake::Fake;
use crate::support::redis::{Cluster, PORT, REDIS, Sentinels, Server, Setup, on_each};
use crate::support::{Running, Store, has, wait_for};

/// Options for a waiter that tolerates a time without a master.
const PATIENT: [&str; 4] = ["-w", "60", "--store-timeout", "30"];

/// The login of clients that keep access to an isolated master, and the user name of all other clients.
const LOGIN: &str = "tests:any@";
const DEFAULT_USER: &str = "default";

/// Permanently stops replication from a master to its replicas. Nothing else changes.
fn stop_replication(master: &Server, replicas: &[&Server]) {
    for replica in replicas {
        replica.ask(&["CONFIG", "SET", "masteruser", "nobody"]);
        replica.ask(&["CONFIG", "SET", "masterauth", "wrong"]);
    }
    master.ask(&["CLIENT", "KILL", "TYPE", "replica"]);
    let connected = || master.try_ask::<String>(&["INFO", "replication"]).unwrap_or_default();
    wait_for("a master without replicas", || connected().contains("connected_slaves:0"));
}

/// Takes `k` on a master without replicas, and then fails over. The holder must keep its key from a waiter.
fn a_grant_that_no_replica_has(store: &Store, fail_over: impl FnOnce()) {
    let mut holder = store.holding("k", &["--max-run", "90s"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null");
    let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("a fence");
    holder.freeze();
    fail_over();
    let options = ["run", "-v", "k", "--store-timeout", "30", "--", "sh", "-c", "echo $DLOCK_FENCE"];
    let mut next = Running::start(&mut store.dlock(&options));
    next.await_message("has just started or taken over");
    holder.signal(Signal::SIGCONT);
    wait_for("the lease to come back", || store.status("k")["holders"][0]["fence"] == fence);
    holder.finish().is(0, "", "");
    let next = next.finish();
    assert_rule!(next.stdout.trim().parse::<u64>().is_ok_and(|next| next > fence), "{fence} {next:#?}");
}

mod a_replica_that_had_not_got_a_lock_gets_it_from_the_holder_when_it_becomes_the_master {
    use super::{
        Cluster, DURABLE, Sentinels, Server, Setup, Store, a_grant_that_no_replica_has, on_each, stop_replication,
    };

    #[test(ci(redis), calm)]
    fn sentinel() {
        on_each(|program| {
            let mut group = Sentinels::start(program, &Setup { server: &DURABLE, ..Setup::default() });
            let store = Store::new().at(&group.url());
            let replicas: Vec<&Server> = group.servers[1..].iter().collect();
            stop_replication(&group.servers[0], &replicas);
            a_grant_that_no_replica_has(&store, || {
                let old = group.kill_master();
                group.await_failover(old);
            });
        });
    }

    #[test(ci(redis), calm)]
    fn cluster() {
        on_each(|program| {
            let mut cluster = Cluster::start(program, &Setup { server: &DURABLE, ..Setup::default() });
            let store = Store::new().at(&cluster.url());
            let old = cluster.master_of("dlock:{k}:record");
            stop_replication(&cluster.nodes[old], &[&cluster.nodes[cluster.replica_of(old)]]);
            a_grant_that_no_replica_has(&store, || {
                cluster.nodes[old].kill();
                cluster.await_failover(old);
            });
        });
    }
}

/// Returns the end of the lease of `k` according to a server, or `None` if the server lacks the lease. The server may
/// be a replica.
fn replicated_lease_end(server: &Server) -> Option<SystemTime> {
    let record = server.record("k");
    let (_, hold) = record.iter().find(|(field, _)| field.starts_with("h:"))?;
    let (_, end) = hold.split_once("\"until\":\"").expect("it has an end");
    let micros = end.split('"').next().and_then(|end| end.parse().ok()).expect("a number");
    Some(SystemTime::UNIX_EPOCH + Duration::from_micros(micros))
}

/// Cuts a master off from its replicas and from the sentinels. Clients with a login still reach it.
fn isolate(master: &Server) {
    master.ask(&["ACL", "SETUSER", DEFAULT_USER, "off"]);
    master.ask(&["CLIENT", "KILL", "TYPE", "replica"]);
    master.ask(&["CLIENT", "KILL", "USER", DEFAULT_USER]);
}

#[test(ci(redis), calm)]
fn an_isolated_master_grants_only_leases_that_need_no_replica() {
    on_each(|program| {
        let group = Sentinels::start(program, &Setup::default());
        let old = &group.servers[0];
        // The answer of a sentinel that is on the same side of the partition as the old master.
        let answer = format!("*2\r\n${}\r\n{}\r\n$4\r\n{PORT}\r\n-ERR no more\r\n", old.host.len(), old.host);
        let sentinel = Fake::answering(answer.as_bytes()).url().replace("redis://", "");
        let near = Store::new().at(&group.url().replace("//", &format!("//{LOGIN}")));
        let far = Store::new().at(&format!("redis+sentinel://{LOGIN}{sentinel}/mymaster"));
        let confirmed = Store::new().at(&format!("{}?wait_replicas=1", far.url()));
        let tree = confirmed.holding_tree(&["--ttl", "6", "-k", "0.5"]);
        let next = near.waiting("k", &PATIENT, &format!("{}; echo in", confirmed.alone()));
        isolate(old);
        // The replicas have the last lease that was confirmed.
        let end = group.servers[1..].iter().filter_map(replicated_lease_end).max().expect("a replica has the lease");
        let gone = tree.await_set_end(&confirmed);
        assert!(gone < end, "the tree lived for {:?} too long", gone.duration_since(end));
        group.await_failover(0);
        // A holder whose lease needs a replica has stopped before the next one starts. Such clients get no new leases
        // either.
        next.finish().is(0, "in\n", "");
        tree.is_gone();
        tree.dlock.finish().without_kill_warning().says(76, &["lost 'k'"]);
        let refused = confirmed.run(&["run", "--store-timeout", "1", "other", "--", "echo", "in"]);
        assert_eq!((refused.status.code(), &*refused.stdout), (Some(69), ""), "{refused:#?}");
        // Without that option two clients hold a key at once, and neither notices.
        let holder = far.holding("other", &[], "echo ready; cat >/dev/null; exit 7");
        near.run(&["run", "-n", "other", "--", "echo", "in"]).is(0, "in\n", "");
        holder.finish().is(7, "", "");
    });
}

/// Freezes all nodes except for the one that has `k`. `reads` is the node's setting for reads in this state.
fn isolate_node(reads: &str) {
    let setup = Setup { server: &["--cluster-allow-reads-when-down", reads], ..Setup::default() };
    let cluster = Cluster::start(REDIS, &setup);
    let index = cluster.master_of("dlock:{k}:record");
    let store = Store::new().at(&format!("redis+cluster://{}:{PORT}", cluster.nodes[index].host));
    let tree = store.holding_tree(&["--ttl", "5", "-k", "0.5"]);
    let others = || cluster.nodes.iter().enumerate().filter(|(number, _)| *number != index).map(|(_, node)| node);
    others().for_each(Server::freeze);
    // The node takes a while to notice, and works as before until then.
    let gone = tree.await_set_end(&store);
    let end = (reads == "yes").then(|| replicated_lease_end(&cluster.nodes[index]).expect("it is held"));
    assert!(end.is_none_or(|end| gone < end), "{gone:?} {end:?}");
    tree.is_gone();
    tree.dlock.finish().without_kill_warning().says(76, &["lost 'k': its lease of "]);
    let refused = store.run(&["run", "--store-timeout", "1", "k", "--", "echo", "in"]);
    assert_eq!((refused.status.code(), &*refused.stdout), (Some(69), ""), "{refused:#?}");
    others().for_each(Server::thaw);
    store.run(&["run", "k", "--store-timeout", "30", "--", "echo", "in"]).is(0, "in\n", "");
}

#[test(ci(redis), calm)]
fn an_isolated_cluster_master_grants_no_keys_and_running_commands_end() {
    if has(REDIS) {
        // With one setting the node rejects dlock's requests, with the other the commands inside the lock script.
        std::thread::scope(|scope| ["no", "yes"].map(|reads| drop(scope.spawn(|| isolate_node(reads)))));
    }
}
