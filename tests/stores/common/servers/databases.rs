//! The SQL databases: transactions, commits that are lost, and few connections.

use std::thread;

use dlock::store::{MysqlAddress, MysqlBackend, PostgresAddress, PostgresBackend};

use super::{await_renewal, shared_store};
use crate::model::lock_rules::differential::{WITHIN, changes_once_after_a_stop};
use crate::model::lock_rules::long_queue::{self, Clients};
use crate::support::commit_proxy::{Fault, Proxy};
use crate::support::{Running, Store, mysql, postgres, wait_for};

fn mysql_backend(store: &Store) -> MysqlBackend {
    MysqlBackend::new(&MysqlAddress::parse(store.url(), "/".as_ref()).expect("a URL"), true, WITHIN)
}

fn postgres_backend(store: &Store) -> PostgresBackend {
    PostgresBackend::new(&PostgresAddress::parse(store.url(), "/".as_ref()).expect("a URL"), true, WITHIN)
}

#[test(ci(postgres, mysql), crowd)]
fn a_long_queue_in_a_table_agrees_with_the_model(kind: &str) {
    let Some(store) = shared_store(kind) else { return };
    store.run(&["setup"]).store_id();
    if kind == "mysql" {
        let connect = || mysql_backend(&store);
        let forget = || drop(store.mysql_sql("DELETE FROM $T; DELETE FROM $T_life"));
        long_queue::agree(&connect, MysqlBackend::set_clock, Clients::Shared, &forget);
    } else {
        let connect = || postgres_backend(&store);
        let forget = || drop(store.sql("DELETE FROM TABLE; DELETE FROM TABLE_life"));
        long_queue::agree(&connect, PostgresBackend::set_clock, Clients::Shared, &forget);
    }
}

#[test(ci(postgres, mysql), calm)]
fn a_client_that_was_stopped_in_a_transaction_tries_again(kind: &str) {
    let Some(store) = shared_store(kind) else { return };
    if kind == "mysql" {
        let wait_for_row = || drop(store.mysql_sql("SELECT version FROM $T FOR UPDATE"));
        changes_once_after_a_stop(&mysql_backend(&store), &wait_for_row);
    } else {
        let wait_for_row = || drop(store.sql("SELECT 1 FROM TABLE FOR UPDATE"));
        changes_once_after_a_stop(&postgres_backend(&store), &wait_for_row);
    }
}

#[test(ci(postgres, mysql), calm)]
fn a_lost_or_unanswered_commit_is_repeated_without_side_effects(kind: &str) {
    check_each_fault(kind, "15");
}

/// After a timeout, about a fifth of the ttl is left to connect again and renew.
#[test(all(postgres, mysql), alone)]
fn a_short_lease_survives_a_lost_or_unanswered_commit(kind: &str) {
    check_each_fault(kind, "4");
}

/// The commits of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Commit {
    Acquire,
    Renewal,
    Release,
}

fn check_each_fault(kind: &str, ttl: &str) {
    let mut commits = vec![Commit::Acquire, Commit::Renewal];
    let mut faults = vec![Fault::Unanswered, Fault::Cut, Fault::HeldUp];
    if kind == "postgres" {
        commits.push(Commit::Release);
        faults.push(Fault::Disowned);
    }
    thread::scope(|scope| {
        for commit in commits {
            for &fault in &faults {
                let Some(near) = shared_store(kind) else { return };
                scope.spawn(move || check_with_fault(kind, &near, commit, fault, ttl));
            }
        }
    });
}

/// Returns a proxy in front of the shared server, and the store `near` behind that proxy.
fn behind_proxy(kind: &str, near: &Store) -> (Proxy, Store) {
    if kind == "mysql" {
        let proxy = Proxy::before(&mysql::shared_server().host, b"COMMIT");
        let far = near.mysql_at(proxy.host());
        return (proxy, far);
    }
    let proxy = Proxy::to(postgres::shared_server());
    let far = Store::new().at_url(&format!("{}?prefix={}", proxy.url(), near.prefix_of_tables()));
    (proxy, far)
}

/// Runs a command through a proxy with a fault in one commit.
fn check_with_fault(kind: &str, near: &Store, commit: Commit, fault: Fault, ttl: &str) {
    let case = format!("{commit:?}, {fault:?}");
    let (proxy, far) = behind_proxy(kind, near);
    near.run(&["setup"]).store_id();
    match commit {
        Commit::Acquire => proxy.inject(0, fault),
        Commit::Renewal => proxy.inject(1, fault),
        Commit::Release => {}
    }
    // The command must start. A client must not be locked out by its own earlier attempt.
    let mut run = far.holding("k", &["-n", "--ttl", ttl], "echo ready; echo $DLOCK_FENCE; cat >/dev/null; exit 7");
    let fence: u64 = run.read_line().and_then(|line| line.parse().ok()).expect("the fence");
    let commits = proxy.commits();
    wait_for("renewals", || proxy.commits() >= commits + 3 || run.has_ended());
    if commit == Commit::Release {
        proxy.inject(0, fault);
    }
    let done = run.finish();
    assert_eq!((done.status.code(), &*done.stderr), (Some(7), ""), "{case}: {done:#?}");
    assert!(proxy.fault_occurred() || commit == Commit::Release, "{case}");
    let grants = if kind == "mysql" {
        near.mysql_sql("SELECT JSON_EXTRACT(record, '$.counters.grants') FROM $T WHERE name = 'k'")
    } else {
        near.sql("SELECT record->'counters'->>'grants' FROM TABLE WHERE key = 'k'")
    };
    assert_eq!(grants, "1", "{case}");
    assert_eq!(near.run(&["fence", "k"]).stdout, format!("{}\n", fence + 1), "{case}");
    assert_eq!(near.status("k")["held"], false, "{case}");
}

/// Returns a store on a new server that allows this many connections, or `None` if the server is not installed.
fn with_connections(kind: &str, limit: u32) -> Option<Store> {
    let setting = format!("max_connections={limit}");
    let store = if kind == "mysql" {
        mysql::has_mysql().then(|| Store::on_own_mysql(mysql::Server::start(&[&setting])))?
    } else {
        postgres::has_postgres().then(|| Store::on_own_postgres(postgres::Server::start(&[&setting])))?
    };
    store.run(&["setup"]).store_id();
    Some(store)
}

#[test(all(postgres, mysql), crowd)]
fn holders_leave_half_of_the_connections_to_others(kind: &str) {
    let Some(store) = with_connections(kind, 40) else { return };
    let mut holders: Vec<_> = (0..60)
        .map(|number| store.holding(&number.to_string(), &["--ttl", "12"], "echo ready; cat >/dev/null"))
        .collect();
    // The query itself may use one connection, and some holders are just sending a heartbeat. While many of them do, the
    // server may refuse the query.
    wait_for("most holders to disconnect", || {
        let used = if kind == "mysql" {
            store.mysql().try_ask("SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER = 'dlock'")
        } else {
            store.postgres().try_ask("SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'")
        };
        used.is_ok_and(|used| used.parse::<u32>().expect("a number") <= 22)
    });
    store.run(&["unlock", "7", "--yes"]).is(0, "", "");
    wait_for("the next heartbeat of the unlocked run", || holders[7].has_ended());
    for (number, holder) in holders.into_iter().enumerate() {
        assert_eq!(holder.finish().status.code(), Some(if number == 7 { 76 } else { 0 }), "{number}");
    }
}

#[test(all(postgres, mysql), calm)]
fn holders_keep_their_connections_while_an_application_takes_all_others(kind: &str) {
    let Some(store) = with_connections(kind, 30) else { return };
    // The application has the login of dlock.
    let connect = || {
        let mut client = if kind == "mysql" {
            Running::start(store.mysql_client().args(["-udlock", "-ppass word", "-e", "SELECT 1; \\! cat"]))
        } else {
            store.postgres().session()
        };
        client.read_line().map(|_| client)
    };
    let (mut monitor, query) = if kind == "mysql" {
        (Running::start(&mut store.mysql_client()), "SELECT version FROM dlock WHERE name = 'k';")
    } else {
        (connect().expect("a session"), "SELECT xmin FROM dlock WHERE key = 'k';")
    };
    let mut version = || {
        monitor.write_line(query);
        monitor.read_line().expect("a version")
    };
    let other = store.hold("z");
    let mut application: Vec<Running> = std::iter::from_fn(connect).take(20).collect();
    let holder = store.holding("k", &["--ttl", "6"], "echo ready; cat >/dev/null; exit 7");
    // This run holds one key, and finds no room to wait for the other.
    let both = Running::start(&mut store.dlock(&["run", "--ttl", "6", "a", "--also", "z", "--", "echo", "in"]));
    wait_for("the first key", || store.status("a")["held"] == true);
    let fence = store.status("a")["fence"].clone();
    for _ in 0..2 {
        await_renewal(&store);
    }
    for _ in 0..5 {
        let before = version();
        wait_for("a renewal", || {
            application.extend(connect());
            version() != before
        });
    }
    holder.finish().is(7, "", "");
    for client in application {
        client.finish();
    }
    assert_eq!(store.status("a")["fence"], fence);
    other.finish().is(0, "", "");
    both.finish().is(0, "in\n", "");
}

#[test(all(postgres, mysql), alone)]
fn more_waiters_than_connections_all_get_the_key(kind: &str) {
    let Some(store) = with_connections(kind, 20) else { return };
    // The waiters take more time than dlock gives to an unreachable server.
    let run = || Running::start(&mut store.dlock(&["--store-timeout", "2", "run", "k", "--", "sleep", "0.1"]));
    let runs: Vec<Running> = std::iter::repeat_with(run).take(60).collect();
    for run in runs {
        run.finish().is(0, "", "");
    }
}

#[test(ci(postgres, mysql))]
fn a_dry_run_tells_whether_the_missing_table_can_be_created(kind: &str) {
    let Some(store) = shared_store(kind) else { return };
    let dry_run = |store: &Store| store.run(&["run", "--dry-run", "k", "--", "true"]);
    let limited = Store::new().at_url(&if kind == "mysql" {
        let user = format!("d_{}", store.mysql_table());
        store.mysql_sql(&format!("CREATE USER {user} IDENTIFIED BY 'x'"));
        store.mysql_sql(&format!("GRANT SELECT, INSERT, UPDATE, DELETE ON locks.* TO {user}"));
        store.url().replace("dlock:pass%20word", &format!("{user}:x"))
    } else {
        let user = format!("d_{}", store.prefix_of_tables());
        store.sql(&format!("CREATE ROLE {user} LOGIN"));
        store.url().replace(&format!("//{}@", postgres::ADMIN), &format!("//{user}@"))
    });
    let refused = dry_run(&limited);
    for done in [&refused, &limited.run(&["run", "k", "--", "true"])] {
        done.says(78, &["it has no table", "dlock may not create it", "'dlock setup'"]);
    }
    assert!(refused.stdout.contains("would not start"), "{refused:#?}");

    let allowed = dry_run(&store);
    assert!(allowed.status.success() && allowed.stdout.contains("would start; there is no table"), "{allowed:#?}");
    assert!(store.is_untouched());
    store.run(&["run", "other", "--", "true"]).is(0, "", "");
    assert!(dry_run(&store).stdout.contains("would start\n"));
}

#[test(all(postgres, mysql))]
fn more_keys_than_one_statement_reads_are_all_found(kind: &str) {
    let Some(store) = shared_store(kind) else { return };
    let _holders = [store.hold("k0000"), store.hold("k4999")];
    let keys: Vec<String> = (0..5000).map(|number| format!("k{number:04}")).collect();
    let done = crate::support::finish(store.dlock(&["status", "--json"]).args(&keys));
    let status: serde_json::Value = serde_json::from_str(&done.stdout).expect("status prints JSON");
    let is_held = |key: &&serde_json::Value| !key["holders"][0].is_null();
    assert_eq!(status["keys"].as_array().into_iter().flatten().filter(is_held).count(), 2);
}
