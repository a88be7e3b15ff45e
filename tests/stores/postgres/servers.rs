//! A PostgreSQL server that is restarted, frozen, ends its sessions, or is replaced by its standby.

use std::os::unix::process::ExitStatusExt as _;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGSTOP};

use super::{BOUNDED, fence_of, lease_end};
use crate::support::journal::Journal;
use crate::support::postgres::{Server, has_postgres};
use crate::support::{Running, Store, wait_for};

#[test(ci(postgres), calm)]
fn a_server_restart_costs_no_client_its_key_or_its_place_and_fences_rise() {
    if !has_postgres() {
        return;
    }
    let mut store = Store::on_own_postgres(Server::start(&[]));
    let journal = Journal::new(&store);
    let mut holder = store.holding("k", &["--ttl", "9"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null; exit 7");
    let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("the fence");
    let waiters = ["a", "b", "c"].map(|name| store.waiting("k", &BOUNDED, &journal.visit(name, ":")));
    let before = lease_end(&store);
    store.postgres_mut().kill();
    let left = || before.duration_since(SystemTime::now()).unwrap_or_default();
    wait_for("a missed renewal", || left() < Duration::from_millis(6500));
    // A new client may find the server starting up, or not listening yet.
    store.postgres_mut().launch_again();
    let newcomer = store.waiting("k", &BOUNDED, &journal.visit("d", ":"));
    wait_for("a renewal", || lease_end(&store) > before);
    holder.finish().is(7, "", "");
    for waiter in waiters.into_iter().chain([newcomer]) {
        waiter.finish().is(0, "", "");
    }
    journal.assert_order(&["a", "b", "c", "d"]);
    assert_eq!(journal.most_at_once(), 1, "{:?}", journal.lines());
    let fences = journal.fences();
    assert_rule!(fence < fences[0] && fences.is_sorted_by(|one, next| one < next), "{fence} {fences:?}");
}

#[test(ci(postgres), calm)]
fn a_server_frozen_for_longer_than_a_lease_ends_the_command_before_the_lease() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&[]));
    let tree = store.holding_tree(&["--ttl", "3", "-k", "0.5"]);
    let waiter = store.waiting("k", &["-w", "60", "--store-timeout", "30"], "echo in");
    let start = Instant::now();
    store.postgres().freeze();
    let end = SystemTime::now() + Duration::from_secs(3);
    assert!(tree.await_set_end(&store) < end, "the tree ends before the lease");
    tree.dlock.finish().says(76, &["lost 'k'", "did not answer in time"]);
    // A new client does not hang on the frozen server.
    store.run(&["run", "--store-timeout", "1", "k", "--", "true"]).says(69, &["did not answer in time"]);
    assert_within!(start, Duration::from_secs(8));
    store.postgres().thaw();
    waiter.finish().is(0, "in\n", "");
}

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

#[test(all(postgres), calm)]
fn dead_and_frozen_waiters_are_skipped_and_the_key_of_a_dead_holder_is_free_after_its_lease() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_postgres();
    let tree = store.holding_tree(&["--ttl", "2"]);
    let [dead, frozen] = [(); 2].map(|()| store.waiting("k", &BOUNDED, "echo never"));
    let next = store.waiting("k", &BOUNDED, "date +%s%6N");
    dead.signal(SIGKILL);
    frozen.signal(SIGSTOP);
    tree.dlock.signal(SIGKILL);
    let end = lease_end(&store);
    let done = next.finish();
    let micros: u64 = done.stdout.trim().parse().unwrap_or_else(|_| panic!("{done:#?}"));
    let started = SystemTime::UNIX_EPOCH + Duration::from_micros(micros);
    // Each of the two is offered the key until the offer expires. The next waiter notices that both are unresponsive
    // only with its own next sign of life.
    let late = started.duration_since(end).expect("the key is not free before the lease ends");
    assert_shorter!(late, Duration::from_secs(22));
    frozen.signal(SIGCONT);
    assert_eq!(frozen.finish().stdout, "never\n");
    assert_eq!(dead.finish().status.signal(), Some(SIGKILL as i32));
    let _ = tree.dlock.finish();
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
        both.holding("k", &["--ttl", "9", "--max-run", "40"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null");
    let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("a fence");
    store.postgres_mut().kill();
    standby.ask("SELECT pg_promote()");
    assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
    holder.finish().says(76, &["lost 'k'", "no longer has this lease"]);
    both.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    assert_rule!(fence_of(&both) > fence);
}

#[test(all(postgres), alone)]
fn more_waiters_than_connections_all_get_the_key() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&["max_connections=20"]));
    store.run(&["setup"]).store_id();
    // The waiters take more time than dlock gives to an unreachable server.
    let run = || Running::start(&mut store.dlock(&["--store-timeout", "2", "run", "k", "--", "sleep", "0.1"]));
    let runs: Vec<Running> = std::iter::repeat_with(run).take(60).collect();
    for run in runs {
        run.finish().is(0, "", "");
    }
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

#[test(all(postgres), crowd)]
fn holders_leave_half_of_the_connections_to_others() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&["max_connections=40"]));
    store.run(&["setup"]).store_id();
    let mut holders: Vec<_> = (0..60)
        .map(|number| store.holding(&number.to_string(), &["--ttl", "12"], "echo ready; cat >/dev/null"))
        .collect();
    // The query itself uses one connection, and some holders are just sending a heartbeat. While many of them do, the
    // server may refuse the query.
    wait_for("most holders to disconnect", || {
        let used = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'";
        store.postgres().try_ask(used).is_ok_and(|used| used.parse::<u32>().expect("a number") <= 22)
    });
    store.run(&["unlock", "7", "--yes"]).is(0, "", "");
    wait_for("the next heartbeat of the unlocked run", || holders[7].has_ended());
    for (number, holder) in holders.into_iter().enumerate() {
        assert_eq!(holder.finish().status.code(), Some(if number == 7 { 76 } else { 0 }), "{number}");
    }
}
