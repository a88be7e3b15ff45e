//! A PostgreSQL server that ends its sessions, is replaced by its standby, or gets a crowd of clients.

use super::{BOUNDED, fence_of, lease_end};
use crate::support::postgres::{Server, has_postgres};
use crate::support::{Running, Store, wait_for};

#[test(all(postgres), calm)]
fn holders_and_waiters_replace_terminated_sessions() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&[]));
    let holder = store.holding("k", &["--ttl", "6"], "echo ready; cat >/dev/null; exit 7");
    let waiter = store.waiting("k", &BOUNDED, "echo in");
    store.await_listening(&holder);
    for _ in 0..3 {
        let before = lease_end(&store);
        store.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'dlock'");
        wait_for("a renewal", || lease_end(&store) > before);
        let back = "SELECT count(*) > 2 FROM pg_stat_activity WHERE application_name = 'dlock'";
        wait_for("all clients to reconnect", || store.sql(back) == "t");
    }
    holder.finish().is(7, "", "");
    waiter.finish().is(0, "in\n", "");
}

#[test(ci(postgres), calm)]
fn a_standby_grants_no_locks_until_it_is_promoted() {
    if !has_postgres() {
        return;
    }
    let mut store = Store::on_own_postgres(Server::start(&["wal_level=replica"]));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let standby = Server::standby_of(store.postgres());
    let store_at = |url: &str| Store::new().at_url(url);
    let alone = store_at(&standby.url());
    alone.run(&["run", "--store-timeout", "2s", "k", "--", "true"]).says(69, &["standby"]);
    wait_for("the standby to catch up", || standby.try_ask("SELECT key FROM dlock").is_ok_and(|keys| keys == "k"));
    for args in [&["status"][..], &["status", "k"], &["wait", "k"], &["overdue"], &["history", "k"]] {
        alone.run(&[args, &["--store-timeout", "2s"]].concat()).says(69, &["standby"]);
    }
    let doctor = alone.run(&["doctor"]);
    assert!(doctor.stdout.contains("the server is a standby"), "{doctor:#?}");
    // The base backup has the key before the standby connects for the changes.
    wait_for("the standby to connect", || store.sql("SELECT count(*) FROM pg_stat_replication") == "1");
    assert!(store.run(&["doctor"]).stdout.contains("the server does not wait for its standby"));
    let url = store.url().replace(&store.postgres().host, &format!("{}:6390,{}", standby.host, store.postgres().host));
    let both = store_at(&url);
    let holder = both.holding("k", &["--ttl", "9"], "echo ready; cat >/dev/null; exit 7");
    let waiter = both.waiting("k", &BOUNDED, "echo $DLOCK_FENCE");
    let (before, end) = (fence_of(&both), lease_end(&both));
    let seen = || standby.ask("SELECT json_array_length(record->'queue') FROM dlock WHERE key = 'k'") == "1";
    wait_for("the standby to have both clients", seen);
    store.postgres_mut().kill();
    standby.ask("SELECT pg_promote()");
    wait_for("a renewal", || lease_end(&alone) > end);
    holder.finish().is(7, "", "");
    let fence: u64 = waiter.finish().stdout.trim().parse().expect("a fence");
    assert_rule!(fence > before);
}

#[test(ci(postgres), calm)]
fn a_promoted_standby_without_the_lock_ends_the_run() {
    if !has_postgres() {
        return;
    }
    let mut store = Store::on_own_postgres(Server::start(&["wal_level=replica"]));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let standby = Server::standby_of(store.postgres());
    wait_for("the standby to catch up", || standby.try_ask("SELECT key FROM dlock").is_ok_and(|keys| keys == "k"));
    wait_for("the standby to connect", || store.sql("SELECT count(*) FROM pg_stat_replication") == "1");
    // From now on the standby receives no changes.
    standby.ask("ALTER SYSTEM SET primary_conninfo = ''");
    standby.ask("SELECT pg_reload_conf()");
    wait_for("the end of the replication", || store.sql("SELECT count(*) FROM pg_stat_replication") == "0");
    let url = store.url().replace(&store.postgres().host, &format!("{}:6390,{}", store.postgres().host, standby.host));
    let both = Store::new().at_url(&url);
    let mut holder =
        both.holding("k", &["--ttl", "9", "--max-run", "40s"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null");
    let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("a fence");
    store.postgres_mut().kill();
    standby.ask("SELECT pg_promote()");
    assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
    holder.finish().says(76, &["lost 'k'", "no longer has this lease"]);
    both.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    assert_rule!(fence_of(&both) > fence);
}

#[test(all(postgres), alone)]
fn a_crowd_that_starts_at_once_leaves_connections_to_others() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&["max_connections=60"]));
    store.run(&["setup"]).store_id();
    let run = || Running::start(&mut store.dlock(&["run", "k", "--", "sleep", "0.05"]));
    let runs: Vec<Running> = std::iter::repeat_with(run).take(200).collect();
    let mut used: Vec<u32> = Vec::new();
    for _ in 0..40 {
        let count = store.sql("SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'");
        used.push(count.parse().expect("a number"));
    }
    for run in runs {
        run.finish().is(0, "", "");
    }
    used.sort_unstable();
    assert!(used[used.len() / 2] <= 45, "{used:?}");
}
