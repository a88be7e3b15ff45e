//! Tests that only apply to a ring of Redis servers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::access::{RULE, works};
use crate::support::programs::installed;
use crate::support::proxy::{Fault, Proxy};
use crate::support::redis::tls::{PORT as TLS_PORT, certify, with_tls};
use crate::support::redis::{PORT, REDIS, Server, ServerList, VALKEY, shared_nodes};
use crate::support::{Done, Running, Store, has, wait_for};

const SECRET: &str = "s3cr3t-W0rd";

/// Returns a store on a ring of these shared servers, and a function that creates the same store on other servers.
fn ring(numbers: &[usize]) -> (Store, impl Fn(&[usize]) -> Store) {
    let store = Store::on_ring();
    let prefix = store.prefix().to_owned();
    let other = move |numbers: &[usize]| {
        Store::on_ring().at(&format!("{}?prefix={prefix}", shared_nodes().url("ring", numbers)))
    };
    (other(numbers), other)
}

/// Returns, for each server, the keys of the store that it has a record of.
fn records(store: &Store, servers: &[Server]) -> Vec<BTreeSet<String>> {
    let key = |name: &String| {
        let (prefix, rest) = name.split_once(":{")?;
        (prefix == store.prefix()).then(|| rest.strip_suffix("}:record")).flatten().map(str::to_owned)
    };
    servers.iter().map(|server| server.keys().iter().filter_map(key).collect()).collect()
}

/// Acquires one key on each server for five minutes, and returns the keys in the order of the servers.
pub(super) fn key_on_each(store: &Store, servers: &[Server]) -> Vec<String> {
    let mut number = 0;
    let mut found = vec![None; servers.len()];
    while found.contains(&None) {
        let key = format!("k{number}");
        assert!(store.run(&["acquire", &key, "--ttl", "5m"]).status.success());
        let index = records(store, servers).iter().position(|keys| keys.contains(&key)).expect("a server has the key");
        if found[index].is_some() {
            store.run(&["unlock", &key, "--yes"]);
        }
        found[index].get_or_insert(key);
        number += 1;
    }
    found.into_iter().flatten().collect()
}

/// Acquires keys for five minutes, and returns their leases.
fn hold(store: &Store, keys: impl IntoIterator<Item = String>) -> BTreeMap<String, String> {
    let acquire = |key: String| {
        let done = store.run(&["acquire", &key, "--ttl", "5m"]);
        assert!(done.status.success(), "{done:#?}");
        (key, done.stdout.trim().to_owned())
    };
    keys.into_iter().map(acquire).collect()
}

fn try_run(store: &Store, key: &str) -> Done {
    store.run(&["run", "-n", key, "--", "echo", "in"])
}

/// Tries a run with a short timeout, for a ring with a node that is down or closed.
fn try_briefly(store: &Store, key: &str) -> Done {
    store.run(&["run", "-n", "--store-timeout", "300ms", key, "--", "echo", "in"])
}

/// Returns whether the output of `dlock status` lists a key.
fn shows(status: &Done, key: &str) -> bool {
    status.stdout.lines().any(|line| line.split_whitespace().next() == Some(key))
}

#[test(all(redis))]
fn each_key_is_on_one_of_five_servers_and_all_are_listed() {
    if !has(REDIS) {
        return;
    }
    let (store, _) = ring(&[0, 1, 2, 3, 4]);
    let keys: Vec<String> = (0..60).map(|number| format!("deploy/{number:02}")).collect();
    thread::scope(|scope| {
        for some in keys.chunks(30) {
            let store = &store;
            scope.spawn(move || hold(store, some.to_vec()));
        }
    });
    let records = records(&store, &shared_nodes().0);
    assert!(records.iter().all(|keys| !keys.is_empty()), "{records:?}");
    assert_eq!(records.iter().map(BTreeSet::len).sum::<usize>(), 60, "a key is on one of them");
    let status: serde_json::Value =
        serde_json::from_str(&store.run(&["status", "--json"]).stdout).expect("status prints JSON");
    let listed: Vec<&str> =
        status["keys"].as_array().expect("a list").iter().map(|key| key["key"].as_str().expect("a name")).collect();
    assert_eq!(listed, keys);
    let metrics = store.run(&["metrics", "--prefix", "deploy/4"]).stdout;
    assert_eq!(metrics.lines().filter(|line| line.starts_with("dlock_holders{")).count(), 10, "{metrics}");
    // The order of the servers in the URL does not matter.
    let reordered =
        Store::on_ring().at(&format!("{}?prefix={}", shared_nodes().url("ring", &[3, 1, 4, 0, 2]), store.prefix()));
    try_run(&reordered, "deploy/07").says(75, &["'deploy/07' is held"]);
    assert_eq!(reordered.identity(), status["store"].as_str().expect("a text"));
}

#[test(all(redis), calm)]
fn a_failed_node_affects_only_its_own_keys() {
    if !has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &["--appendonly", "yes"]);
    let store = Store::new().at(&nodes.url("ring", &[0, 1, 2]));
    let keys = key_on_each(&store, &nodes.0);
    nodes.0[1].kill();
    let dead = format!("node 2 ({}): connection refused", nodes.name(1));
    try_briefly(&store, &keys[1]).says(69, &[&dead, "gave up after 300ms"]);
    for key in [&keys[0], &keys[2]] {
        try_briefly(&store, key).says(75, &["is held"]);
        assert!(store.run(&["unlock", key, "--yes"]).status.success());
        store.run(&["run", "-n", key, "--", "echo", "in"]).is(0, "in\n", "");
    }
    let status = store.run(&["--store-timeout", "300ms", "status", "--all"]);
    status.says(69, &[&dead, "missing from the output"]);
    assert!(shows(&status, &keys[0]) && !shows(&status, &keys[1]), "{status:#?}");
    // The text of a pattern belongs to a node, too.
    for stars in 1..=20 {
        let status = store.run(&["--store-timeout", "300ms", "status", "--all", &"*".repeat(stars)]);
        assert!(shows(&status, &keys[0]) && status.status.code() == Some(69), "{status:#?}");
    }
    let page = store.run(&["--store-timeout", "300ms", "jobs", "--html"]);
    page.says(69, &[&dead, "missing from the output"]);
    assert!(page.stdout.contains("A part of the store did not answer") && page.stdout.ends_with("</html>\n"));
    assert!(!page.stdout.contains("No job needs attention") && !page.stdout.contains(&nodes.name(1)));
    store.run(&["--store-timeout", "300ms", "setup"]).says(69, &[&dead]);
    store.run(&["--store-timeout", "300ms", "metrics"]).says(69, &[&dead, "gave up after 300ms"]);
    // After a restart with its data, the node works as before.
    nodes.0[1].start_again();
    try_run(&store, &keys[1]).says(75, &["is held"]);
    // A node that has lost its data gets the node list from the others. All of them must be reachable for that.
    nodes.0[1].ask(&["FLUSHALL"]);
    nodes.0[2].kill();
    try_briefly(&store, &keys[1]).says(69, &[&format!("node 3 ({}): connection refused", nodes.name(2))]);
    nodes.0[2].start_again();
    try_run(&store, &keys[1]).is(0, "in\n", "");
    try_run(&store, &keys[2]).is(0, "in\n", "");
}

#[test(all(redis), calm)]
fn a_pause_works_without_the_failed_nodes() {
    if !has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &[]);
    let store = Store::new().at(&nodes.url("ring", &[0, 1, 2]));
    let keys = key_on_each(&store, &nodes.0);
    for key in &keys {
        assert!(store.run(&["unlock", key, "--yes"]).status.success());
    }
    store.run(&["pause", "new*", "--for", "1h"]).is(0, "", "");
    for (dead, node) in nodes.0.iter_mut().enumerate() {
        node.kill();
        // A new key on a live node is paused, and any other key works, whichever node is dead.
        let mut new = (0..20).map(|number| try_briefly(&store, &format!("new{dead}-{number}")));
        assert!(new.all(|done| done.stderr.contains("is paused") || done.status.code() == Some(69)));
        for (_, key) in keys.iter().enumerate().filter(|(index, _)| *index != dead) {
            try_briefly(&store, key).is(0, "in\n", "");
        }
        node.start_again();
        store.run(&["pause", "new*", "--for", "1h"]).is(0, "", "");
    }
}

#[test(ci(redis))]
fn the_first_of_two_overlapping_node_lists_wins() {
    const PROCESSES: usize = 8;
    if !has(REDIS) {
        return;
    }
    for _ in 0..3 {
        let (one, other) = ring(&[0, 1, 2]);
        let stores = [one, other(&[1, 2, 3])];
        let script = format!("{}; echo $DLOCK_FENCE", stores[0].alone());
        let runs: Vec<(usize, Done)> = thread::scope(|scope| {
            let run = |number: usize| {
                let (store, script) = (&stores[number % 2], &script);
                scope.spawn(move || (number % 2, store.run(&["run", "k", "--", "sh", "-c", script])))
            };
            let all: Vec<_> = (0..PROCESSES).map(run).collect();
            all.into_iter().map(|thread| thread.join().expect("it only runs dlock")).collect()
        });
        let mut ran = BTreeSet::new();
        for (list, run) in &runs {
            match run.status.code() {
                Some(0) => assert!(ran.insert(*list) || !run.stdout.contains("overlap"), "{run:#?}"),
                Some(78) => run.says(78, &["its ring has other nodes, '", "'dlock setup'"]),
                _ => panic!("{run:#?}"),
            }
        }
        assert_rule_eq!(ran.len(), 1, "two lists granted keys: {runs:#?}");
        // Commands that only read fail as well, because they would show only a part of the keys.
        let wrong = &stores[usize::from(ran.contains(&0))];
        for args in [&["status"][..], &["status", "--watch"], &["metrics"], &["status", "k"], &["fence", "k"]] {
            let done = wrong.run(args);
            assert_eq!(done.status.code(), Some(78), "{args:?}: {done:#?}");
        }
    }
}

#[test(ci(redis))]
fn setup_names_held_keys_that_would_move_and_keeps_the_leases_of_others() {
    if !has(REDIS) {
        return;
    }
    let (old, other) = ring(&[0, 1]);
    let new = other(&[0, 1, 2]);
    let leases = hold(&old, (0..40).map(|number| format!("k{number}")));
    let done = new.run(&["setup", "-w", "0"]);
    done.says(75, &["was not changed: 'k", " more are held"]);
    // The old node list is valid again.
    try_run(&old, "free").is(0, "in\n", "");
    try_run(&new, "free").says(78, &["its ring has other nodes"]);
    // Exactly these keys are on the new node in the end.
    let first = done.stderr.split('\'').nth(1).expect("a key").to_owned();
    let mut fence = String::new();
    let installed = loop {
        let done = new.run(&["setup", "-w", "0"]);
        let Some(key) = done.stderr.split('\'').nth(1).map(str::to_owned) else { break done };
        old.run(&["release", &key, &leases[&key]]).is(0, "", "");
        if key == first {
            fence = old.run(&["fence", &first]).stdout;
        }
    };
    installed.store_id();
    // The history of a key is available on its new node.
    new.run(&["fence", &first]).is(0, &fence, "");
    assert!(new.run(&["history", &first]).stdout.contains("released"));
    new.run(&["run", "--if-fence", "0", &first, "--", "true"]).says(75, &["fencing token"]);
    new.run(&["run", "--if-fence", fence.trim(), &first, "--", "echo", "in"]).is(0, "in\n", "");
    let moved = old.run(&["release", &first, &leases[&first]]);
    moved.says(78, &["its ring has other nodes"]);
    let held: BTreeSet<String> = {
        let status: serde_json::Value =
            serde_json::from_str(&new.run(&["status", "--json"]).stdout).expect("status prints JSON");
        status["keys"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|key| key["key"].as_str().expect("a name").into())
            .collect()
    };
    assert!((10..40).contains(&held.len()) && !held.contains(&first), "{held:?}");
    // Holders that use the old list keep their leases of keys that did not move, and can release them.
    for key in held.iter().take(3) {
        try_run(&new, key).says(75, &["is held"]);
        old.run(&["renew", key, &leases[key], "--ttl", "6m"]).is(0, "", "");
        old.run(&["release", key, &leases[key]]).is(0, "", "");
        try_run(&new, key).is(0, "in\n", "");
    }
    try_run(&new, &first).is(0, "in\n", "");
    // Each key is listed once, although its old node still has a record.
    assert_eq!(new.run(&["status", "--all", "--json"]).stdout.matches(&format!("\"{first}\"")).count(), 1);
}

#[test(ci(redis), crowd)]
fn keys_stay_exclusive_while_setup_changes_the_node_list() {
    const KEYS: usize = 4;
    if !has(REDIS) {
        return;
    }
    let (old, other) = ring(&[0, 1]);
    let new = other(&[1, 2, 0, 3]);
    let url = old.path("url");
    fs::write(&url, old.url()).expect("a file");
    let script = |key: usize| {
        format!(
            "{}; read n <{key}.n; sleep 0.002; echo $((n + 1)) >{key}.n; echo $DLOCK_FENCE >>{key}.fences",
            old.alone().replace("alone", &format!("{key}.alone"))
        )
    };
    let (over, ran) = (AtomicBool::new(false), [AtomicUsize::new(0), AtomicUsize::new(0)]);
    for key in 0..KEYS {
        fs::write(old.path(&format!("{key}.n")), "0\n").expect("a file");
    }
    thread::scope(|scope| {
        for worker in 0..6 {
            let (over, ran, url, old, script) = (&over, &ran, &url, &old, &script);
            scope.spawn(move || {
                let mut number = worker;
                while !over.load(Ordering::Relaxed) {
                    number += 1;
                    let key = number % KEYS;
                    let mut run = old.dlock(&["run", &format!("k{key}"), "--store-file"]);
                    run.env_remove("DLOCK_STORE").arg(url).args(["--", "sh", "-c", &script(key)]);
                    let done = crate::support::finish(&mut run);
                    match done.status.code() {
                        // Either list may have been current when the command started.
                        Some(0) => assert!(!done.stdout.contains("overlap"), "{done:#?}"),
                        Some(78) => done.says(78, &["its ring has other nodes"]),
                        _ => panic!("{done:#?}"),
                    }
                    ran[usize::from(!done.status.success())].fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let more = |count: usize| {
            let before = ran[0].load(Ordering::Relaxed);
            wait_for("runs", || ran[0].load(Ordering::Relaxed) >= before + count);
        };
        more(20);
        new.run(&["setup"]).store_id();
        let refused = ran[1].load(Ordering::Relaxed);
        wait_for("clients with the old node list", || ran[1].load(Ordering::Relaxed) > refused);
        // A client must never read an empty file.
        fs::write(old.path("next"), new.url()).and_then(|()| fs::rename(old.path("next"), &url)).expect("a file");
        more(20);
        over.store(true, Ordering::Relaxed);
    });
    for key in 0..KEYS {
        let count = fs::read_to_string(old.path(&format!("{key}.n"))).expect("the counter");
        let fences = fs::read_to_string(old.path(&format!("{key}.fences"))).expect("it was held");
        let fences: Vec<u64> = fences.lines().map(|fence| fence.parse().expect("a number")).collect();
        assert_rule_eq!(count.trim(), fences.len().to_string());
        assert_rule!(fences.is_sorted_by(|earlier, later| earlier < later), "{fences:?}");
    }
}

/// Returns a ring, and the same ring with another node in place of the one that has `k`.
fn rings_that_move_k() -> (Store, Store) {
    let (old, other) = ring(&[0, 1]);
    old.run(&["run", "k", "--", "true"]).is(0, "", "");
    let index =
        records(&old, &shared_nodes().0).iter().position(|keys| keys.contains("k")).expect("a server has the key");
    (old, other(&[1 - index, 2]))
}

/// Starts a `dlock setup` that waits for a holder. Returns once all nodes are closed for new leases.
fn waiting_setup(new: &Store, old: &Store) -> Running {
    let setup = Running::start(&mut new.dlock(&["setup", "-w", "1h"]));
    wait_for("all nodes to be closed", || try_briefly(old, "free").stderr.contains("it is being set up"));
    setup
}

#[test(all(redis), calm)]
fn an_expired_lease_is_recorded_on_the_new_node_of_its_key() {
    if !has(REDIS) {
        return;
    }
    let (old, new) = rings_that_move_k();
    let lease = old.run(&["acquire", "k", "--ttl", "500ms", "--json"]).stdout;
    let lease: serde_json::Value = serde_json::from_str(&lease).expect("it is JSON");
    wait_for("the lease to end", || old.run(&["status", "k"]).status.code() == Some(1));
    new.run(&["setup"]).store_id();
    let fence = lease["fence"].as_u64().expect("a number");
    new.run(&["fence", "k"]).is(0, &format!("{}\n", fence + 1), "");
    assert!(new.run(&["history", "k"]).stdout.contains("expired"));
}

#[test(ci(redis), calm)]
fn holders_keep_their_keys_and_no_others_are_granted_during_a_setup() {
    if !has(REDIS) {
        return;
    }
    let (old, new) = rings_that_move_k();
    let mut holder = old.holding("k", &["--ttl", "1"], "echo ready; cat >/dev/null");
    let setup = waiting_setup(&new, &old);
    for store in [&old, &new] {
        try_briefly(store, "free").says(69, &["it is being set up", "gave up after 300ms"]);
    }
    // Renewals continue.
    super::await_beat(&old);
    // After SIGINT, `dlock setup` restores the old node list.
    setup.signal(Signal::SIGINT);
    let ended = setup.finish();
    ended.died_of(Signal::SIGINT);
    assert!(ended.stderr.ends_with("was not changed: 'k' is held\n"), "{ended:#?}");
    try_run(&old, "free").is(0, "in\n", "");
    let setup = waiting_setup(&new, &old);
    let other_setup = new.run(&["setup", "--store-timeout", "300ms"]);
    other_setup.says(69, &["another 'dlock setup' is running"]);
    let waiter = Running::start(&mut new.dlock(&["run", "k", "--", "echo", "in"]));
    holder.close_stdin();
    holder.finish().is(0, "", "");
    setup.finish().store_id();
    waiter.finish().is(0, "in\n", "");
    try_run(&old, "k").says(78, &["it was removed from its ring, whose nodes are now '"]);
}

#[test(all(redis), calm)]
fn the_next_setup_completes_one_that_was_killed() {
    if !has(REDIS) {
        return;
    }
    let (old, new) = rings_that_move_k();
    let holder = old.holding("k", &["--ttl", "1"], "echo ready; cat >/dev/null");
    let setup = waiting_setup(&new, &old);
    setup.signal(Signal::SIGKILL);
    setup.finish().died_of(Signal::SIGKILL);
    super::await_beat(&old);
    try_briefly(&old, "free").says(69, &["if no 'dlock setup' is running any more, run it again"]);
    holder.finish().is(0, "", "");
    new.run(&["setup"]).store_id();
    try_run(&new, "k").is(0, "in\n", "");
}

#[test(all(redis))]
fn setup_repeats_requests_whose_replies_were_lost() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 2, &[]);
    let proxy = Proxy::to(&nodes.0[1]);
    let url = |proxy: &Proxy| format!("redis+ring://{},{}", nodes.name(0), proxy.url().trim_start_matches("redis://"));
    let store = Store::new().at(&url(&proxy));
    for step in ["look", "close", "keep", "open"] {
        nodes.0.iter().for_each(|server| drop(server.ask(&["FLUSHALL"])));
        proxy.inject(step, Fault::Torn);
        store.run(&["setup"]).store_id();
        assert!(proxy.fault_occurred(), "{step}");
        for number in 0..4 {
            try_run(&store, &format!("k{number}")).is(0, "in\n", "");
        }
    }
    // dlock repeats a request whose reply was lost, and gets the same reply, as with a single server.
    proxy.inject("acquire", Fault::Torn);
    for number in 0..20 {
        try_run(&store, &format!("k{number}")).is(0, "in\n", "");
    }
    assert!(proxy.fault_occurred());
}

#[test(all(redis), calm)]
fn the_next_run_completes_a_first_run_that_was_killed_while_it_set_up_the_ring() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 2, &[]);
    let proxy = Proxy::to(&nodes.0[1]);
    let store = Store::new().at(&format!("redis+ring://{},{}:{PORT}", nodes.name(0), proxy.host()));
    proxy.inject("close", Fault::Swallowed);
    let first = Running::start(&mut store.dlock(&["run", "k", "--", "true"]));
    let is_closed = |server: &Server| server.try_ask::<bool>(&["HEXISTS", "dlock:ring", "for"]).unwrap_or(false);
    wait_for("two closed nodes", || nodes.0.iter().all(is_closed));
    first.signal(Signal::SIGKILL);
    first.finish().died_of(Signal::SIGKILL);
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    assert!(!nodes.0.iter().any(is_closed));
}

#[test(all(redis))]
fn each_ring_node_can_have_its_own_password_and_the_acl_rule_is_sufficient() {
    for program in installed([REDIS, VALKEY]) {
        let nodes = ServerList::start(program, 3, &[]);
        let rule: Vec<&str> = RULE.split_whitespace().collect();
        let users = ["app", "app", "own"];
        let secrets = [SECRET, SECRET, "0ther"];
        for (server, (user, secret)) in nodes.0.iter().zip(users.iter().zip(secrets)) {
            server.ask(&[&["ACL", "SETUSER", user, "on", &format!(">{secret}")], &rule[..]].concat());
            server.ask(&["ACL", "SETUSER", "default", "off"]);
        }
        let [a, b, c] = [0, 1, 2].map(|number| nodes.name(number));
        let store = Store::new().at(&format!("redis+ring://app:{SECRET}@{a},{b},own:0ther@{c}"));
        store.run(&["setup"]).store_id();
        works(&store);
        let wrong = Store::new().at(&format!("redis+ring://app:{SECRET}@{a},{b},{c}"));
        let done = wrong.run(&["setup"]);
        done.says(77, &[&format!("node 3 ({c}): "), "WRONGPASS"]);
        assert!(!done.stderr.contains(SECRET), "{done:#?}");
    }
}

#[test(all(redis))]
fn dlock_uses_tls_with_all_ring_nodes() {
    if !has("openssl") {
        return;
    }
    let Some(program) = with_tls().into_iter().next() else { return };
    let nodes = ServerList::start(program, 2, &[]);
    let names: Vec<String> = nodes.0.iter().map(|server| format!("IP:{}", server.host)).collect();
    certify(nodes.0[0].path("").as_path(), &names.join(","));
    let file = |name: &str| nodes.0[0].path(name).display().to_string();
    for server in &nodes.0 {
        let files = [("tls-cert-file", "server.pem"), ("tls-key-file", "server.key"), ("tls-ca-cert-file", "ca.pem")];
        let mut set = vec!["CONFIG".to_owned(), "SET".to_owned(), "tls-auth-clients".into(), "no".into()];
        set.extend(files.iter().flat_map(|(option, name)| [(*option).to_owned(), file(name)]));
        server.ask(&set.iter().map(String::as_str).collect::<Vec<_>>());
        server.ask(&["CONFIG", "SET", "tls-port", &TLS_PORT.to_string()]);
    }
    let at_tls = nodes.url("ring", &[0, 1]).replace(&format!(":{PORT}"), &format!(":{TLS_PORT}"));
    let url = format!("{}?ca={}", at_tls.replace("redis+", "rediss+"), file("ca.pem"));
    works(&Store::new().at(&url));
    let distrusted = Store::new().at(&url.replace("ca.pem", "other.pem"));
    try_run(&distrusted, "k").says(77, &["node ", "not from a trusted authority"]);
}

#[test(all(redis), calm)]
fn a_slow_node_delays_only_its_own_keys() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 3, &[]);
    let store = Store::new().at(&nodes.url("ring", &[0, 1, 2]));
    let keys = key_on_each(&store, &nodes.0);
    nodes.0[0].freeze();
    let begun = std::time::Instant::now();
    for key in &keys[1..] {
        try_briefly(&store, key).says(75, &["is held"]);
    }
    assert_within!(begun, Duration::from_millis(500));
    let dead = format!("node 1 ({}): it did not answer in time", nodes.name(0));
    let status = store.run(&["--store-timeout", "300ms", "status"]);
    status.says(69, &[&dead, "missing from the output"]);
    assert!(keys[1..].iter().all(|key| shows(&status, key)), "{status:#?}");
    nodes.0[0].thaw();
}
