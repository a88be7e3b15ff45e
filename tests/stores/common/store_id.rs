//! The id of a store: `dlock setup` gives one, and `DLOCK_STORE_ID` keeps a client out of any other store.

use std::fs;

use crate::stores::common::doctor::read;
use crate::support::{Done, Running, Store, finish};

const LEASE: &str = "0123456789abcdef0123456789abcdef";

const VERBS: [&[&str]; 16] = [
    &["run", "k", "--", "echo", "in"],
    &["run", "k", "--or", "j", "--", "echo", "in"],
    &["acquire", "--ttl=30s", "k"],
    &["renew", "k", LEASE],
    &["release", "k", LEASE],
    &["check", "k", LEASE],
    &["wait", "k"],
    &["status"],
    &["history", "k"],
    &["fence", "k"],
    &["metrics"],
    &["overdue"],
    &["pause", "k", "--for", "1h"],
    &["resume", "k"],
    &["unlock", "k", "--yes"],
    &["forget", "k", "--yes"],
];

fn with_id(store: &Store, id: &str, args: &[&str]) -> Done {
    finish(store.dlock(args).env("DLOCK_STORE_ID", id))
}

#[test(quick(file, redis), all(every_store))]
fn a_store_keeps_its_first_id_and_shows_it_only_in_doctor(store: &Store) {
    let lists = || [&["status", "--all", "--json"][..], &["metrics"], &["overdue"]].map(|args| store.run(args).stdout);
    let before = lists();
    let setup = store.run(&["setup"]);
    let id = setup.store_id();
    assert_eq!(lists(), before);
    assert!(store.run(&["pause", "*", "--for", "1h"]).status.success());
    assert!(store.run(&["resume", "*"]).status.success());
    assert_eq!(store.run(&["setup"]).store_id(), id);
    assert_eq!(read(&with_id(store, id, &["doctor", "--json"]))["store_id"], id);
    with_id(store, id, VERBS[0]).is(0, "in\n", "");
}

#[test(quick(file, redis), ci(every_store))]
fn each_verb_refuses_a_store_without_the_id_and_creates_nothing(store: &Store) {
    for args in VERBS {
        with_id(store, "prod", args).says(78, &["lacks the id 'prod' (DLOCK_STORE_ID)", "dlock setup"]);
    }
    assert_eq!(with_id(store, "prod", &["doctor"]).status.code(), Some(78));
    assert!(store.is_untouched());
    with_id(store, "prod", &["setup"]).is(0, "prod\n", "");
    with_id(store, "prod", VERBS[0]).is(0, "in\n", "");
}

#[test(quick(file, redis), all(every_store))]
fn each_verb_refuses_another_id(store: &Store) {
    with_id(store, "prod", &["setup"]).is(0, "prod\n", "");
    let status: serde_json::Value = serde_json::from_str(&store.run(&["status", "--json"]).stdout).expect("JSON");
    let identity = status["store"].as_str().expect("status names the store");
    for args in VERBS.into_iter().chain([&["setup"][..]]) {
        with_id(store, "test", args).says(78, &[identity, "has the id 'prod', not 'test'"]);
    }
    store.run(&["setup"]).is(0, "prod\n", "");
}

#[test(quick(file, redis), all(every_store))]
fn setups_at_the_same_time_agree(store: &Store) {
    // The first run on a ring installs its list of nodes, which one client at a time can do.
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    if store.url().starts_with("redis+ring") {
        return assert_eq!(store.run(&["setup"]).store_id(), store.run(&["setup"]).store_id());
    }
    let setups = [(); 4].map(|()| Running::start(&mut store.dlock(&["setup"]))).map(Running::finish);
    assert!(setups.iter().all(|setup| setup.store_id() == setups[0].store_id()), "{setups:#?}");
}

#[test]
fn the_config_file_names_the_id_unless_the_variable_does() {
    let store = Store::new();
    let config = store.path("config.toml");
    let args = ["--config", config.to_str().expect("text"), "run", "k", "--", "true"];
    with_id(&store, "prod\r\n", &["setup"]).is(0, "prod\n", "");
    fs::write(&config, "store_id = 'test'\n").expect("a file");
    store.run(&args).says(78, &["not 'test'", "config.toml"]);
    with_id(&store, "prod", &args).is(0, "", "");
    with_id(&store, "", &args).says(78, &["DLOCK_STORE_ID is set, but empty"]);
    fs::write(&config, "store_id = 'redis://:s3cret@h'\n").expect("a file");
    let done = store.run(&args);
    done.says(78, &["line 1: 'store_id' must have"]);
    assert!(!done.stderr.contains("s3cret"), "{done:#?}");
}

#[cfg(feature = "redis")]
mod on_redis {
    use super::{VERBS, with_id};
    use crate::support::redis::{Cluster, REDIS, Server, ServerList, Setup};
    use crate::support::{Running, Store, has};

    #[test(ci(redis))]
    fn a_waiter_does_not_run_on_a_server_that_has_lost_its_data() {
        if !has(REDIS) {
            return;
        }
        let mut store = Store::on(Server::start(REDIS, &[]));
        with_id(&store, "prod", &["setup"]).is(0, "prod\n", "");
        assert!(store.run(&["acquire", "k", "--ttl", "1h"]).status.success());
        let waiter = Running::start(store.dlock(VERBS[0]).env("DLOCK_STORE_ID", "prod"));
        store.await_waiting("k", 1);
        store.server_mut().kill();
        store.server_mut().start_again();
        waiter.finish().says(78, &["has lost its data"]);
        assert_eq!(store.status("k")["held"], false);
    }

    #[test(all(redis))]
    fn only_the_present_nodes_of_a_ring_have_its_id_and_only_together() {
        if !has(REDIS) {
            return;
        }
        let nodes = ServerList::start(REDIS, 4, &[]);
        let ring = |numbers: &[usize]| Store::new().at_url(&nodes.url("ring", numbers));
        with_id(&ring(&[0, 1, 2]), "prod", &["setup"]).is(0, "prod\n", "");
        with_id(&ring(&[0, 1]), "test", &["setup"]).says(78, &["has the id 'prod'"]);
        with_id(&ring(&[0, 1, 2]), "prod", VERBS[0]).is(0, "in\n", "");
        with_id(&Store::new().at_url(&nodes.0[0].url()), "prod", VERBS[0]).says(78, &["lacks the id"]);
        ring(&[0, 1]).run(&["setup"]).is(0, "prod\n", "");
        ring(&[2, 3]).run(&["setup"]).store_id();
    }

    #[test(all(redis), calm)]
    fn each_master_of_a_cluster_has_the_id_for_its_own_keys() {
        if !has(REDIS) {
            return;
        }
        let cluster = Cluster::start(REDIS, &Setup::default());
        let store = Store::new().at_url(&cluster.url());
        with_id(&store, "prod", &["setup"]).is(0, "prod\n", "");
        for master in cluster.masters() {
            master.ask(&["FLUSHALL"]);
            let mut refused = 0;
            for key in (0..12).map(|number| format!("k{number}")) {
                let done = with_id(&store, "prod", &["run", &key, "--", "true"]);
                let is_emptied = master.try_ask::<u8>(&["EXISTS", &format!("{{{key}}}")]).is_ok();
                assert_eq!(done.status.code(), Some(if is_emptied { 78 } else { 0 }), "{done:#?}");
                refused += usize::from(is_emptied);
            }
            assert!(refused > 0);
            assert!(store.run(&["doctor"]).stdout.contains("missing on 1 of its 3 nodes"));
            with_id(&store, "prod", &["status"]).says(78, &["has a node that lacks the id"]);
            store.run(&["setup"]).is(0, "prod\n", "");
        }
        store.run(&["resume", "dlock:id"]).is(0, "", "");
        with_id(&store, "test", &["setup"]).is(0, "test\n", "");
        with_id(&store, "test", &["overdue"]).is(0, "", "");
    }

    #[test(all(redis), calm)]
    fn a_quorum_keeps_its_id_while_nodes_are_replaced_and_a_ring_notices_that() {
        if !has(REDIS) {
            return;
        }
        let nodes = ServerList::start(REDIS, 3, &[]);
        let [quorum, ring] = ["quorum", "ring"].map(|kind| format!("{}?prefix={kind}", nodes.url(kind, &[0, 1, 2])));
        let [quorum, ring] = [quorum, ring].map(|url| Store::new().at_url(&url));
        for store in [&quorum, &ring] {
            with_id(store, "prod", &["setup"]).is(0, "prod\n", "");
        }
        for server in &nodes.0 {
            server.ask(&["FLUSHALL"]);
            with_id(&quorum, "prod", &["wait", "k"]).is(0, "", "");
            with_id(&ring, "prod", &["status"]).says(78, &["lacks the id"]);
            with_id(&ring, "prod", &["setup"]).is(0, "prod\n", "");
            with_id(&ring, "prod", VERBS[0]).is(0, "in\n", "");
        }
    }
}
