//! A server that has too few connections, or too little time to start new ones.

use std::io::{BufRead as _, BufReader};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Resource, getrlimit};

use super::lease_end;
use crate::support::address::PORT;
use crate::support::postgres::{Server, has_postgres};
use crate::support::relay::{Connections, Pair, Relay, Verdict, pump};
use crate::support::{Running, Store, skipped, wait_for};

#[test(all(postgres), calm)]
fn a_request_that_is_repeated_waits_for_the_connection_that_the_last_one_began() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&["log_connections=on"]));
    store.run(&["setup"]).store_id();
    let connections = || store.postgres().log().matches("connection received").count();
    for mode in ["prefer", "disable"] {
        let url = format!("{}?sslmode={mode}", store.postgres().url());
        let before = connections();
        store.postgres().freeze();
        let mut run = Running::start(&mut store.dlock(&["run", "-v", "-S", &url, "k", "--", "true"]));
        let mut messages = BufReader::new(run.child.stderr.take().expect("it is piped")).lines().map_while(Result::ok);
        assert!(messages.any(|message| message.contains("did not answer in time; trying again")));
        store.postgres().thaw();
        assert_eq!(run.finish().status.code(), Some(0));
        assert_eq!(connections() - before, 1, "{mode}");
    }
}

#[test(all(postgres), calm)]
fn a_holder_does_not_rely_on_a_new_connection_that_leads_nowhere() {
    if !has_postgres() {
        return;
    }
    let near = Store::on_own_postgres(Server::start(&[]));
    let drops_next = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&drops_next);
    let balancer =
        Relay::before(&near.postgres().host, PORT, Connections::default(), move |Pair { client, server }| {
            if count.try_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_sub(1)).is_err() {
                pump((&client, &server), |_| Verdict::Forward);
                pump((&server, &client), |_| Verdict::Forward);
            }
        });
    let far = Store::new().at_url(&near.url().replace(&near.postgres().host, balancer.host()));
    let holder = far.holding("k", &["--ttl", "6"], "echo ready; cat >/dev/null; exit 7");
    drops_next.store(1, Ordering::Relaxed);
    balancer.cut();
    for _ in 0..2 {
        let end = lease_end(&near);
        wait_for("a renewal", || lease_end(&near) > end);
    }
    holder.finish().is(7, "", "");
}

/// Starts so many runs at once on a server with the usual 100 connections, and checks that all succeed.
fn all_succeed(count: usize, run: impl Fn(&Store, usize) -> Running) {
    // Each run has three pipes.
    let open_files = 3 * count as u64 + 200;
    if getrlimit(Resource::Nofile).current.is_some_and(|limit| limit < open_files) {
        skipped(&format!("'ulimit -n' is below {open_files}"));
    } else if has_postgres() {
        let store = Store::on_own_postgres(Server::start(&["max_connections=100"]));
        store.run(&["setup"]).store_id();
        let runs: Vec<Running> = (0..count).map(|number| run(&store, number)).collect();
        let ends = runs.into_iter().map(Running::finish).inspect(|_| harness::finish_round());
        let failed: Vec<_> = ends.filter(|done| !done.status.success()).collect();
        assert!(failed.is_empty(), "{} of {count} failed, the first with {:#?}", failed.len(), failed[0]);
    }
}

/// This test and the next one need an optimized build, such as that of `tests/run --all postgres`.
#[test(all(postgres), alone)]
fn two_hundred_holders_keep_short_leases() {
    all_succeed(200, |store, number| {
        Running::start(&mut store.dlock(&["run", "--ttl", "6", &number.to_string(), "--", "sleep", "25"]))
    });
}

#[test(all(postgres), alone)]
fn none_of_nine_hundred_runs_at_once_is_lost() {
    all_succeed(900, |store, _| Running::start(&mut store.dlock(&["run", "k", "--", "true"])));
}
