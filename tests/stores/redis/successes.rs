//! The success of a run with `--once-per` is recorded, or dlock says that it is not.

use std::time::Duration;

use crate::support::proxy::{Fault, Proxy};
use crate::support::redis::{PORT, REDIS, Server, ServerList};
use crate::support::{Running, Store, has, wait_for};

const NOT_RECORDED: &str = "cannot record the success of 'k'";

/// Starts a quiet job that succeeds when its stdin is closed.
fn job(store: &Store, ttl: &str) -> Running {
    store.holding("k", &["-q", "--once-per", "1h", "--ttl", ttl, "-k", "0.1"], "echo ready; cat >/dev/null")
}

/// Runs a test with a store, a proxy before its server, and the store behind that proxy.
fn behind_a_proxy(test: impl FnOnce(&Store, &Proxy, &Store)) {
    if has(REDIS) {
        let near = Store::on(Server::start(REDIS, &[]));
        let proxy = Proxy::to(near.server());
        test(&near, &proxy, &Store::new().at(&proxy.url()));
    }
}

#[test(ci(redis))]
fn a_success_is_repeated_after_a_refusal() {
    if !has(REDIS) {
        return;
    }
    let store = Store::on(Server::start(REDIS, &[]));
    let mut job = job(&store, "60");
    let refusals = || {
        let errors: String = store.server().try_ask(&["INFO", "errorstats"]).expect("it answers");
        errors.lines().find_map(|line| line.strip_prefix("errorstat_NOPERM:count=")?.parse::<u32>().ok())
    };
    store.server().ask(&["ACL", "SETUSER", "default", "-evalsha", "-eval"]);
    job.close_stdin();
    wait_for("several attempts", || job.has_ended() || refusals() > Some(4));
    store.server().ask(&["ACL", "SETUSER", "default", "+@all"]);
    job.finish().is(0, "", "");
    store.run(&["run", "k", "--once-per", "1h", "--", "true"]).says(75, &["has succeeded"]);
}

#[test(ci(redis), calm)]
fn a_success_that_no_replica_has_is_reported() {
    if !has(REDIS) {
        return;
    }
    let master = Server::start(REDIS, &["--repl-diskless-sync-delay", "0"]);
    let mut replica = Server::start(REDIS, &["--replicaof", &master.host, &PORT.to_string()]);
    let store = Store::new().at(&format!("{}?wait_replicas=1", master.url()));
    wait_for("the replica", || store.run(&["run", "other", "--", "true"]).status.success());
    let job = job(&store, "6");
    replica.kill();
    job.finish().says(0, &[NOT_RECORDED, "replica"]);
}

#[test(ci(redis), calm)]
fn a_success_that_only_one_node_of_a_quorum_has_is_reported() {
    if !has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &[]);
    let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
    let job = job(&store, "6");
    nodes.0[0].kill();
    nodes.0[1].ask(&["FLUSHALL"]);
    job.finish().says(0, &[NOT_RECORDED]);
}

#[test(ci(redis), calm)]
fn a_success_is_no_alarm_if_another_run_succeeds_before_its_answer() {
    // The first reply never arrives. The second one is late enough for a repetition, and overtakes the hedge.
    for faults in [&[Fault::Swallowed][..], &[Fault::Late(Duration::from_secs(4)), Fault::Swallowed]] {
        behind_a_proxy(|near, proxy, far| {
            let mut job = job(far, "12");
            for fault in faults {
                proxy.inject("release", *fault);
            }
            job.close_stdin();
            near.run(&["run", "k", "--", "true"]).is(0, "", "");
            job.finish().is(0, "", "");
        });
    }
}

#[test(ci(redis))]
fn a_success_without_its_lease_is_recorded_after_an_unknown_error() {
    behind_a_proxy(|near, proxy, far| {
        let job = job(far, "60");
        near.server().ask(&["FLUSHALL"]);
        proxy.inject("release", Fault::Replaced(|_| "-ERR something new\r\n".into()));
        job.finish().is(0, "", "");
        near.run(&["run", "k", "--once-per", "1h", "--", "true"]).says(75, &["has succeeded"]);
    });
}

#[test(ci(redis))]
fn a_success_does_not_count_if_the_lease_was_deleted_without_an_outage(store: &Store) {
    let job = job(store, "60");
    store.server().ask(&["FLUSHALL"]);
    job.finish().says(76, &["'k'"]);
    store.run(&["run", "k", "--once-per", "1h", "--", "echo", "again"]).is(0, "again\n", "");
}
