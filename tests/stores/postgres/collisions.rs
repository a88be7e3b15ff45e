//! Conflicts with other clients of the same database: deadlocks, serialization failures, and unusual session settings.

use std::thread;

use crate::support::postgres::{Server, has_postgres, program, shared_server};
use crate::support::{Running, Store, command, wait_for};

/// Starts an interactive session of another client.
fn session(host: &str) -> Running {
    let psql = program("psql").expect("PostgreSQL includes this program");
    let mut psql = command(psql.to_str().expect("UTF-8"));
    psql.args(["-XqAt", "-h", host, "-p", "6390", "-U", "postgres", "-d", "postgres"]);
    Running::start(&mut psql)
}

/// Returns a session that lets dlock lock and read a record, but keeps it from writing until the session ends.
fn block_writes(store: &Store) -> Running {
    let mut blocker = session(&store.postgres().host);
    blocker.write_line("BEGIN; LOCK TABLE dlock IN SHARE MODE; SELECT 'blocked';");
    blocker.await_line("blocked");
    blocker
}

/// Waits until a server with `log_lock_waits` reports a wait for this kind of lock, which it does after `deadlock_timeout`.
#[track_caller]
fn await_wait(store: &Store, lock: &str) {
    wait_for(lock, || store.postgres().log().contains(&format!("still waiting for {lock}")));
}

#[test(ci(postgres), calm)]
fn a_newcomer_that_has_the_row_waits_for_a_slow_write() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&["log_lock_waits=on", "deadlock_timeout=200ms"]));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let blocker = block_writes(&store);
    let run = Running::start(&mut store.dlock(&["run", "-n", "k", "--", "echo", "in"]));
    await_wait(&store, "RowExclusiveLock");
    blocker.finish();
    run.finish().is(0, "in\n", "");
    let log = store.postgres().log();
    assert!(!log.contains("canceling statement"), "{log}");
}

#[test(ci(postgres), calm)]
fn dlock_retries_after_a_deadlock_with_another_client() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&["log_lock_waits=on", "deadlock_timeout=20ms"]));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    // A liveness row without a waiter. The next change removes it.
    store.sql(&format!("INSERT INTO TABLE_life VALUES ('k', '{}', 0)", "0".repeat(32)));
    let mut other = session(&store.postgres().host);
    other.write_line("BEGIN; SELECT 'has it' FROM dlock_life FOR UPDATE;");
    other.await_line("has it");
    let blocker = block_writes(&store);
    let run = Running::start(&mut store.dlock(&["run", "-v", "k", "--", "echo", "in"]));
    await_wait(&store, "RowExclusiveLock");
    // The other session waits for the table, which dlock is using, and looks for a deadlock only once. Then dlock needs the
    // liveness row, which the other session has locked. So dlock's transaction detects the deadlock and fails.
    //
    // The server grants a table in order. At a row, dlock's retry could overtake the other session, and deadlock again.
    other.write_line("LOCK TABLE dlock IN EXCLUSIVE MODE; SELECT 'has both'; COMMIT;");
    await_wait(&store, "ExclusiveLock");
    blocker.finish();
    other.finish().is(0, "has both\n", "");
    let done = run.finish();
    assert_eq!((done.status.code(), &*done.stdout), (Some(0), "in\n"), "{done:#?}");
    let log = store.postgres().log();
    assert!(log.contains("deadlock detected"), "{log}");
    assert_eq!(store.sql("SELECT count(*) FROM TABLE_life"), "0");
}

#[test(ci(postgres), calm)]
fn dlock_retries_after_a_serialization_failure() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_postgres();
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    // Sequences keep counting when a transaction is rolled back.
    store.sql(
        "CREATE SEQUENCE TABLE_tries; \
         CREATE FUNCTION TABLE_fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
             IF nextval('TABLE_tries') % 3 <> 0 THEN RAISE EXCEPTION 'no' USING ERRCODE = 'serialization_failure'; END IF; \
             RETURN NEW; END $$; \
         CREATE TRIGGER TABLE_t BEFORE UPDATE ON TABLE FOR EACH ROW EXECUTE FUNCTION TABLE_fail()",
    );
    store.run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    // The acquire and the release each fail twice.
    assert_eq!(store.sql("SELECT last_value FROM TABLE_tries"), "6");
}

#[test(ci(postgres))]
fn session_settings_do_not_affect_locks() {
    if !has_postgres() {
        return;
    }
    let options = "-c default_transaction_isolation=serializable -c default_transaction_read_only=on \
                   -c default_transaction_deferrable=on -c standard_conforming_strings=off -c DateStyle=German";
    let near = Store::on_postgres();
    let url = format!("{}&options={}", near.url(), options.replace(' ', "%20").replace('=', "%3D"));
    let store = Store::new().at_url(&url);
    near.run(&["setup"]).store_id();
    std::fs::write(store.path("n"), "0\n").expect("a file");
    let script = "read n <n; echo $((n + 1)) >n";
    thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| {
                for _ in 0..6 {
                    let mut run = store.dlock(&["run", "k", "--", "sh", "-c", script]);
                    crate::support::finish(run.current_dir(store.dir.path())).is(0, "", "");
                }
            });
        }
    });
    assert_eq!(std::fs::read_to_string(store.path("n")).expect("a file"), "36\n");
    assert_eq!(shared_server().ask("SHOW default_transaction_isolation"), "read committed");
}
