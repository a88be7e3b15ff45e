//! Redis servers that reach their memory limit and evict keys with a TTL, as all `volatile-*` policies do. They must
//! not evict locks.

use std::thread;
use std::time::Duration;

use dlock::model::{AcquireRequest, Decision, Key, LeaseId, Timestamp, WaitMode};
use dlock::store::{Address, RedisStore, Scope};
use redis::{Commands as _, Value};

use crate::support::calls::Calls as _;
use crate::support::programs::installed;
use crate::support::redis::{Cluster, REDIS, REDIS_6, REDIS_8, Sentinels, Server, ServerList, Setup, VALKEY};
use crate::support::{Store, ask, has, wait_for};

const POLICIES: [&str; 4] = ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"];

const LIMIT: [&str; 2] = ["--maxmemory-policy", "volatile-lru"];

/// The timeout of a request. No request of these tests takes this long.
const WITHIN: Duration = Duration::from_secs(20);

/// Limits the memory of the servers until they have evicted all keys with a TTL.
fn evict(servers: &[&Server]) {
    for server in servers {
        server.ask(&["CONFIG", "SET", "maxmemory", "1"]);
        wait_for("the server to evict keys", || {
            let keys: String = server.try_ask(&["INFO", "keyspace"]).expect("the server answers");
            !keys.contains("expires=") || keys.contains("expires=0")
        });
        server.ask(&["CONFIG", "SET", "maxmemory", "0"]);
    }
}

/// Checks that holders and waiters keep their locks and places after `servers` have evicted what they may.
#[track_caller]
fn check_eviction(store: &Store, servers: &[&Server]) {
    // The data of free keys has a TTL.
    store.run(&["run", "run", "--", "true"]).is(0, "", "");
    let mut holder = store.hold("run");
    let waiter = store.waiting("run", &[], "echo in");
    assert!(store.run(&["acquire", "--ttl", "1h", "acquired"]).status.success());
    store.run(&["run", "--min-hold", "1h", "cooling", "--", "true"]).is(0, "", "");
    evict(servers);
    for (key, words) in [("run", "is held by"), ("acquired", "is held by"), ("cooling", "stays taken for")] {
        store.run(&["run", "-n", key, "--", "echo", "in"]).says(75, &[words]);
    }
    let shown = store.run(&["status"]).stdout;
    assert!(["run", "acquired", "cooling"].iter().all(|key| shown.contains(key)), "{shown}");
    assert_eq!(store.queue("run"), [waiter.pid().as_raw()]);
    holder.close_stdin();
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "in\n", "");
}

#[test(ci(redis))]
fn no_volatile_policy_evicts_a_held_key_or_its_queue() {
    thread::scope(|scope| {
        for program in installed([REDIS, VALKEY, REDIS_6, REDIS_8]) {
            scope.spawn(move || {
                let store = Store::on(Server::start(program, &[]));
                for policy in POLICIES {
                    store.server().ask(&["FLUSHALL"]);
                    store.server().ask(&["CONFIG", "SET", "maxmemory-policy", policy]);
                    check_eviction(&store, &[store.server()]);
                }
            });
        }
    });
}

#[test(ci(redis))]
fn a_server_at_its_memory_limit_grants_no_key_twice() {
    if !has(REDIS) {
        return;
    }
    let store = Store::on(Server::start(REDIS, &[&LIMIT[..], &["--maxmemory", "4mb"]].concat()));
    let mut holder = store.hold("k");
    let mut own = store.server().connection();
    let value = "x".repeat(10_000);
    let filled = (0..1000).find(|number| own.set::<_, _, Value>(format!("others/{number}"), &value).is_err());
    // Free the memory, so that the next run can write.
    own.del::<_, Value>((0..filled.expect("it is full")).map(|number| format!("others/{number}")).collect::<Vec<_>>())
        .expect("the server deletes the keys");
    store.run(&["run", "-n", "k", "--", "echo", "in"]).says(75, &["is held by"]);
    holder.close_stdin();
    holder.finish().is(0, "", "");
}

#[test(ci(redis))]
fn a_master_with_sentinels_evicts_no_locks() {
    if has(REDIS) {
        let setup = Setup { server: &LIMIT, down_after: Duration::from_secs(60), ..Setup::default() };
        let group = Sentinels::start(REDIS, &setup);
        check_eviction(&Store::new().at(&group.url()), &[group.master()]);
    }
}

#[test(ci(redis), calm)]
fn cluster_nodes_evict_no_locks() {
    if has(REDIS) {
        let group = Cluster::start(REDIS, &Setup { server: &LIMIT, ..Setup::default() });
        check_eviction(&Store::new().at(&group.url()), &group.masters());
    }
}

#[test(ci(redis))]
fn ring_and_quorum_nodes_evict_no_locks() {
    if !has(REDIS) {
        return;
    }
    for kind in ["ring", "quorum"] {
        let nodes = ServerList::start(REDIS, 3, &LIMIT);
        let store = Store::new().at(&nodes.url(kind, &[0, 1, 2]));
        check_eviction(&store, &nodes.0.iter().collect::<Vec<_>>());
    }
}

#[test(ci(redis))]
fn quorum_nodes_keep_the_fence_of_a_key_that_was_just_released() {
    if has(REDIS) {
        let nodes = ServerList::start(REDIS, 3, &LIMIT);
        let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        let fence = store.run(&["fence", "k"]).stdout;
        evict(&nodes.0.iter().collect::<Vec<_>>());
        assert_eq!(store.run(&["fence", "k"]).stdout, fence);
    }
}

#[test(all(redis), calm)]
fn a_renewal_removes_the_ttl_of_a_record() {
    for program in installed([REDIS, VALKEY, REDIS_6, REDIS_8]) {
        let store = Store::on(Server::start(program, &[]));
        let mut own = store.server().connection();
        let mut lasts = |part: &str| own.ttl::<_, i64>(format!("dlock:{{k}}:{part}")).expect("a number") == -1;
        let mut holder = store.holding("k", &["--ttl", "1s"], "echo ready; cat >/dev/null");
        let waiter = store.waiting("k", &[], "echo in");
        for part in ["record", "queue", "waiters", "life"] {
            assert!(lasts(part), "{program}: {part}");
        }
        store.server().ask(&["EXPIRE", "dlock:{k}:record", "2592000"]);
        wait_for("the holder to renew its lease", || lasts("record"));
        holder.close_stdin();
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "in\n", "");
    }
}

#[test(quick(redis))]
fn a_new_queue_of_an_abandoned_key_has_no_ttl() {
    if !has(REDIS) {
        return;
    }
    let server = Server::start(REDIS, &[]);
    let store = RedisStore::new(&Address::parse(&server.url(), "/".as_ref()).expect("a URL"), WITHIN);
    let start = Timestamp::from_micros(1_700_000_000_000_000);
    let acquire = |name: &str, number| {
        let ask = ask::ask(LeaseId::new([number; 16]), Duration::from_secs(30));
        let ask = AcquireRequest { wait_mode: WaitMode::Attended, ..ask };
        store.request(&Key::parse(name).expect("a key"), &ask, WITHIN).expect("the server answers");
    };
    let ttl = |part: &str| server.try_ask::<i64>(&["TTL", &format!("dlock:{{k}}:{part}")]).expect("a number");
    // The server may evict any part that has a TTL.
    for evicted in ["nothing", "record", "queue", "waiters", "life"] {
        server.ask(&["FLUSHALL"]);
        store.set_clock(Some(start));
        (1..=3).for_each(|number| acquire("k", number));
        store.set_clock(Some(start.after(Duration::from_secs(600))));
        acquire("other", 4);
        assert!(ttl("record") > 0);
        server.ask(&["DEL", &format!("dlock:{{k}}:{evicted}")]);
        // The first of these clients is a waiter that was frozen.
        for number in [3, 5, 6] {
            acquire("k", number);
        }
        assert_eq!(["record", "queue", "waiters", "life"].map(ttl), [-1; 4], "without {evicted}");
    }
}

#[test(all(redis))]
fn the_next_run_of_any_key_gives_the_data_of_dead_holders_and_waiters_a_ttl() {
    for program in installed([REDIS, VALKEY, REDIS_6, REDIS_8]) {
        let server = Server::start(program, &[]);
        let store = RedisStore::new(&Address::parse(&server.url(), "/".as_ref()).expect("a URL"), WITHIN);
        let start = Timestamp::from_micros(1_700_000_000_000_000);
        let key = |name: &str| Key::parse(name).expect("a key");
        let mut number = 0;
        let mut acquire = |name: &str, ttl: u64, wait_mode| {
            number += 1;
            let ask = AcquireRequest { wait_mode, ..ask::ask(LeaseId::new([number; 16]), Duration::from_secs(ttl)) };
            store.request(&key(name), &ask, WITHIN).expect("the server answers")
        };
        let dead = ["dead", "a b", "{é}%\u{1d55c}", "dlock"];
        store.set_clock(Some(start));
        for name in dead {
            assert!(matches!(acquire(name, 30, WaitMode::None), Decision::Granted { .. }));
        }
        acquire("dead", 30, WaitMode::SignOfLife(Duration::from_secs(24)));
        acquire("alive", 3600, WaitMode::None);
        server.ask(&["HSET", "dlock:{newer}:record", "layout", "2"]);
        server.ask(&["ZADD", "dlock:in_use", "1", "newer"]);
        let lasting = || {
            let mut own = server.connection();
            let mut names = server.keys();
            names.retain(|name| own.ttl::<_, i64>(name).expect("a number") == -1);
            names
        };
        assert_eq!(lasting().len(), 10, "{:?}", lasting());
        for after in [60, 91, 92] {
            store.set_clock(Some(start.after(Duration::from_secs(after))));
            acquire(&format!("next {after}"), 3600, WaitMode::None);
            if after == 60 {
                assert_eq!(lasting().len(), 11, "{:?}", lasting());
            }
        }
        let alive = ["alive", "newer", "next 60", "next 91", "next 92"].map(|name| format!("dlock:{{{name}}}:record"));
        assert_eq!(lasting(), [&["dlock:in_use".to_owned()][..], &alive].concat());
        // The keys remain known for as long as any free key.
        assert_eq!((&store as &dyn dlock::store::Store).keys(Scope::All).expect("the server answers").len(), 9);
        assert!(store.record(&key("dead")).expect("the server answers").is_some());
    }
}

#[test(ci(redis))]
fn a_success_is_not_evicted_while_runs_need_it() {
    if has(REDIS) {
        let store = Store::on(Server::start(REDIS, &LIMIT));
        let job = || store.run(&["run", "--once-per", "1h", "k", "--", "echo", "in"]);
        job().is(0, "in\n", "");
        // This success counts, too.
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        for _ in 0..2 {
            evict(&[store.server()]);
            job().says(75, &["has succeeded"]);
        }
    }
}
