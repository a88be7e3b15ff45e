//! The cost of locks in PostgreSQL: statements, connections and disk space.

use std::thread;
use std::time::Duration;

use dlock::model::{AcquireRequest, CommandExit, Decision, Key, LeaseId, OwnerInfo, Released, Renewed};
use dlock::store::{Cx, PostgresAddress, PostgresBackend, Store as _};

use super::BOUNDED;
use crate::support::activity::Activity;
use crate::support::calls::Calls as _;
use crate::support::postgres::{Server, has_postgres};
use crate::support::{Running, Store, ask, wait_for};

const WITHIN: Duration = Duration::from_secs(20);

/// Starts a server that logs every statement.
fn logging_store() -> Store {
    Store::on_own_postgres(Server::start(&["log_statement=all", "log_line_prefix=%a|", "log_connections=on"]))
}

/// Returns the first words of each statement that dlock has sent so far.
fn statements(store: &Store) -> Vec<String> {
    let log = store.postgres().log();
    let ours = log.lines().filter_map(|line| line.strip_prefix("dlock|LOG:  execute <unnamed>: "));
    ours.map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" ")).collect()
}

fn connections(store: &Store) -> usize {
    let log = store.postgres().log();
    log.matches("connection authorized").count() - log.matches("application_name=psql").count()
}

#[test(all(postgres), calm)]
fn an_uncontended_run_reads_its_record_once_and_uses_one_connection() {
    if !has_postgres() {
        return;
    }
    let store = logging_store();
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let (before, connected) = (statements(&store).len(), connections(&store));
    store.run(&["run", "k", "--", "sleep", "0.2"]).is(0, "", "");
    let begin = ["BEGIN ISOLATION", "SELECT set_config('lock_timeout',"];
    let read = ["SELECT record", "SELECT (floor(extract(epoch"];
    let end = ["SELECT count(pg_notify(channel,", "COMMIT"];
    let expected = [&begin[..], &read, &["INSERT INTO"], &end, &begin, &["UPDATE \"dlock\""], &end].concat();
    assert_eq!(statements(&store)[before..], expected);
    assert_eq!(connections(&store) - connected, 1);
}

#[test(all(postgres), calm)]
fn waiters_that_join_a_long_queue_wake_no_other_session_and_are_seen_by_observers() {
    if !has_postgres() {
        return;
    }
    let store = logging_store();
    let notifications =
        || statements(&store).iter().filter(|statement| *statement == "SELECT count(pg_notify(channel,").count();
    let holder = store.hold("k");
    let join = || store.waiting("k", &[], "true");
    let mut waiters: Vec<Running> = std::iter::repeat_with(join).take(16).collect();
    let mut watcher = Running::start(&mut store.dlock(&["status", "--watch", "--json", "k"]));
    let mut await_length = |length| loop {
        let status: serde_json::Value = serde_json::from_str(&watcher.read_line().expect("it goes on")).expect("JSON");
        if status["keys"][0]["queue"].as_array().is_some_and(|queue| queue.len() == length) {
            break;
        }
    };
    await_length(16);
    let before = notifications();
    assert!(before >= 15, "the first waiters are announced: {before}");
    waiters.extend(std::iter::repeat_with(join).take(3));
    await_length(19);
    assert_eq!(notifications(), before);
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
}

#[test(all(postgres), calm)]
fn renewals_need_no_further_connections() {
    if !has_postgres() {
        return;
    }
    let store = logging_store();
    let holder = store.holding("k", &["--ttl", "9"], "echo ready; cat >/dev/null");
    let end = || store.sql("SELECT record->'holders'->0->'levels'->0->>'until' FROM dlock WHERE key = 'k'");
    let renewal = || {
        let before = end();
        wait_for("a renewal", || end() != before);
    };
    store.await_listening(&holder);
    // On a busy machine, the first watch may end before its connection is ready.
    renewal();
    let connected = connections(&store);
    (0..3).for_each(|_| renewal());
    let log = || store.postgres().log();
    assert_eq!(connections(&store), connected, "{}", log());
    holder.finish().is(0, "", "");
}

#[test(all(postgres), calm)]
fn the_server_counts_no_session_as_abandoned() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&[]));
    let holder = store.hold("k");
    let waiter = store.waiting("k", &BOUNDED, "true");
    store.await_listening(&holder);
    assert!(store.run(&["status", "k"]).status.success());
    assert!(store.run(&["unlock", "k", "--yes"]).status.success());
    assert_eq!(holder.finish().status.code(), Some(76));
    waiter.finish().is(0, "", "");
    let left = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'dlock'";
    wait_for("all sessions to end", || store.sql(left) == "0");
    // A session reports its end before the server forgets it.
    assert_eq!(store.sql("SELECT sum(sessions_abandoned) FROM pg_stat_database"), "0");
}

#[test(all(postgres), calm)]
fn holders_and_waiters_send_no_statements_while_nothing_changes() {
    if !has_postgres() {
        return;
    }
    let store = logging_store();
    let holder = store.holding("k", &["--ttl", "60"], "echo ready; cat >/dev/null");
    let waiters: Vec<Running> = (0..4).map(|_| store.waiting("k", &BOUNDED, "true")).collect();
    store.await_listening(&holder);
    let mut before = statements(&store);
    wait_for("all to sleep", || {
        thread::sleep(Duration::from_millis(300));
        let now = statements(&store);
        std::mem::replace(&mut before, now) == before
    });
    let pids: Vec<i32> = waiters.iter().chain([&holder]).map(|one| one.pid().as_raw()).collect();
    let activity = || pids[..4].iter().map(|pid| Activity::of(*pid)).collect::<Vec<_>>();
    let asleep = activity();
    thread::sleep(Duration::from_secs(3));
    assert_eq!(statements(&store), before);
    assert_eq!(activity(), asleep, "waiters sleep");
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
}

#[test(all(postgres))]
fn signs_of_life_do_not_change_the_record() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_postgres();
    // This lease has no heartbeat.
    let lease = store.run(&["acquire", "k", "--ttl", "10m"]).stdout;
    let waiter = store.waiting("k", &BOUNDED, "echo in");
    let version = store.sql("SELECT xmin FROM TABLE");
    wait_for("a sign of life", || store.sql("SELECT count(*) FROM TABLE_life") == "1");
    assert_eq!(store.sql("SELECT xmin FROM TABLE"), version);
    // The liveness row counts: the record alone would soon declare the waiter dead.
    let until = |store: &Store| store.status("k")["queue"][0]["until"].as_str().map(str::to_owned);
    let kept = store.sql("SELECT (record->'queue'->0->>'until')::bigint < (SELECT until FROM TABLE_life) FROM TABLE");
    assert_eq!(kept, "t", "{:?}", until(&store));
    let address = PostgresAddress::parse(store.url(), "/".as_ref()).expect("a URL");
    let table = PostgresBackend::new(&address, true, WITHIN);
    let key = Key::parse("k").expect("a key");
    let seen = || table.record(&key).expect("the server answers").expect("a record").queue[0].until;
    let good_until = seen();
    // An invalid row does not hide the valid one.
    store.sql("INSERT INTO TABLE_life VALUES ('k', '00', -1)");
    assert_eq!(seen(), good_until);
    store.run(&["release", "k", lease.trim()]).is(0, "", "");
    waiter.finish().is(0, "in\n", "");
    assert_eq!(store.sql("SELECT lease FROM TABLE_life"), "00");
}

/// Acquires and releases a key `times` times.
fn acquire_and_release(store: &Store, times: u32) {
    let address = PostgresAddress::parse(store.url(), "/".as_ref()).expect("a URL");
    let table = PostgresBackend::new(&address, true, WITHIN);
    let key = Key::parse("k").expect("a key");
    for time in 0..times {
        let lease = LeaseId::new(u128::from(time + 1).to_le_bytes());
        let ask = AcquireRequest {
            info: OwnerInfo {
                host: "a-host-with-a-name.example".into(),
                note: Some(format!("run {time}")),
                ..OwnerInfo::default()
            },
            ..ask::ask(lease, WITHIN)
        };
        assert!(matches!(table.request(&key, &ask, WITHIN), Ok(Decision::Granted { .. })));
        assert!(matches!(table.extend(&key, lease, WITHIN, WITHIN), Ok(Renewed::Until(_))));
        let ending = Some(CommandExit { exit: Some(0), ..CommandExit::default() });
        assert_eq!(
            table.release(Cx::within(WITHIN), &key, lease, ending.as_ref()).expect("the server answers"),
            Released::Freed
        );
    }
}

/// `DLOCK_TEST_RUNS=10000` repeats this more often. The result is the same.
#[test(all(postgres), crowd)]
#[expect(clippy::print_stderr, reason = "the user wants to see the sizes")]
fn the_table_does_not_grow_with_the_number_of_runs() {
    if !has_postgres() {
        return;
    }
    let times = std::env::var("DLOCK_TEST_RUNS").ok().and_then(|times| times.parse().ok()).unwrap_or(1000);
    // Other open transactions would keep old row versions. So this test uses its own server.
    let store = Store::on_own_postgres(Server::start(&[]));
    let size = || store.sql("SELECT pg_total_relation_size('TABLE'), pg_relation_size('TABLE')");
    acquire_and_release(&store, 50);
    let early = size();
    acquire_and_release(&store, times);
    let late = size();
    let updates = "SELECT n_tup_upd, n_tup_hot_upd FROM pg_stat_user_tables WHERE relname = 'TABLE'";
    let mut counts = Vec::new();
    wait_for("the statistics of the server", || {
        counts = store.sql(updates).split('|').map(|count| count.parse::<u32>().expect("a number")).collect();
        counts[0] >= times * 3
    });
    eprintln!("after 50 and after {times} runs, all and rows alone: {early}, {late}; updates, heap-only: {counts:?}");
    let bytes: u64 = late.split('|').next().and_then(|bytes| bytes.parse().ok()).expect("a number");
    assert!(bytes <= 64 << 10, "{late}");
    assert!(counts[1] * 100 >= counts[0] * 95, "{counts:?}");
}
