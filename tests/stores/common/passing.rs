//! Errors of a server that dlock does not know, and tables that another session has locked. Both may pass.

use crate::support::address::PORT;
use crate::support::http_proxy::{Fate, Kind, Proxy};
use crate::support::{Running, Store, mysql, postgres};

/// Checks that runs retry an error with these `words` until `end_error`, and exit with 78 if it lasts.
#[track_caller]
fn retries(store: &Store, words: &str, end_error: impl FnOnce()) {
    let mut patient =
        Running::start(&mut store.dlock(&["run", "-v", "--store-timeout", "50", "k", "--", "echo", "in"]));
    store.run(&["run", "--store-timeout", "2", "other", "--", "true"]).says(78, &[words, "gave up after 2s"]);
    assert!(!patient.has_ended());
    end_error();
    let done = patient.finish();
    assert_eq!((done.status.code(), &*done.stdout), (Some(0), "in\n"), "{done:#?}");
}

#[test(ci(postgres), calm)]
fn a_run_waits_for_a_database_that_accepts_no_connections() {
    if postgres::has_postgres() {
        let server = postgres::Server::start(&[]);
        server.ask("CREATE DATABASE closed ALLOW_CONNECTIONS false");
        let url = server.url();
        let store = Store::new().at_url(&format!("{}/closed", url.rsplit_once('/').expect("a database").0));
        retries(&store, "55000", || drop(server.ask("ALTER DATABASE closed ALLOW_CONNECTIONS true")));
    }
}

#[test(all(postgres), calm)]
fn a_database_that_accepts_no_connections_is_not_left_for_another_primary() {
    if postgres::has_postgres() {
        let [first, other] = [(); 2].map(|()| postgres::Server::start(&[]));
        first.ask("CREATE DATABASE locks ALLOW_CONNECTIONS false");
        other.ask("CREATE DATABASE locks");
        let url = format!("postgres://postgres@{}:{PORT},{}:{PORT}/locks", first.host, other.host);
        Store::new().at_url(&url).run(&["run", "--store-timeout", "2", "k", "--", "true"]).says(78, &["55000"]);
    }
}

#[test(ci(mysql), calm)]
fn a_run_repeats_a_write_that_mysql_refuses_with_an_unknown_error() {
    if mysql::has_mysql() {
        let store = Store::on_mysql();
        store.run(&["setup"]).store_id();
        store.mysql_sql("CREATE TRIGGER $T_gate BEFORE INSERT ON $T FOR EACH ROW SIGNAL SQLSTATE '45000'");
        retries(&store, "1644", || drop(store.mysql_sql("DROP TRIGGER $T_gate")));
    }
}

#[test(ci(s3), all(kubernetes, s3), calm)]
fn a_run_repeats_a_write_that_gets_an_unknown_status(store: &Store) {
    let (end, ended) = std::sync::mpsc::channel::<()>();
    let is_over = move || ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Disconnected);
    let proxy = Proxy::before(
        store,
        move |kind| if kind == Kind::Write && !is_over() { Fate::Refuse(423) } else { Fate::Forward },
    );
    retries(&Store::new().at_url(&proxy.url), "423", || drop(end));
}

/// Checks that runs wait for tables that `lock` locks, and that a holder names them when it has to stop.
#[track_caller]
fn waits_for_tables(store: &Store, lock: impl FnOnce() -> Running) {
    const LOCKED: &str = "another session keeps the table";
    let mut holder = store.holding("held", &["--ttl", "6"], "echo ready; cat");
    let session = lock();
    let start = |options: &[&str], key| {
        Running::start(
            &mut store.dlock(&[&["run", "--store-timeout", "2"], options, &[key, "--", "echo", "in"]].concat()),
        )
    };
    let patient = [start(&["-w", "50"], "k"), start(&["-w", "50", "--once-per", "1h"], "job")];
    // These runs would get in with `-n`.
    let brief = [&["other"][..], &["other-job", "--once-per", "1h"]].map(|words| {
        let options = ["run", "-w", "1", "--store-timeout", "50"];
        Running::start(&mut store.dlock(&[&options, words, &["--", "echo", "in"]].concat()))
    });
    let hasty = start(&["-n"], "k");
    start(&["-w", "4"], "k").finish().says(69, &[LOCKED, "gave up after 4s"]);
    hasty.finish().says(69, &[LOCKED]);
    assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
    holder.finish().says(76, &["lost 'held'", LOCKED]);
    session.finish();
    for run in patient.into_iter().chain(brief) {
        run.finish().is(0, "in\n", "");
    }
}

#[test(all(postgres), calm)]
fn a_locked_table_of_postgres_is_crowded() {
    for mode in ["ACCESS EXCLUSIVE", "SHARE"].iter().filter(|_| postgres::has_postgres()) {
        let store = Store::on_own_postgres(postgres::Server::start(&[]));
        waits_for_tables(&store, || {
            let mut session = store.postgres().session();
            session.write_line(&format!("BEGIN; LOCK dlock IN {mode} MODE; SELECT 2;"));
            session.await_line("2");
            session
        });
    }
}

#[test(all(mysql), calm)]
fn a_locked_table_of_mysql_is_crowded() {
    let locks = [
        "LOCK TABLES dlock READ LOCAL, dlock_life READ LOCAL",
        "LOCK TABLES dlock WRITE",
        "FLUSH TABLES WITH READ LOCK",
    ];
    for lock in locks.iter().filter(|_| mysql::has_mysql()) {
        let store = Store::on_own_mysql(mysql::Server::start(&[]));
        waits_for_tables(&store, || {
            let mut session = Running::start(store.mysql_client().args(["-e", &format!("{lock}; SELECT 1; \\! cat")]));
            session.read_line().expect("the tables are locked");
            session
        });
    }
}

#[test(all(mysql), calm)]
fn a_key_stays_busy_if_a_dump_locks_the_table_at_the_end_of_a_wait() {
    if mysql::has_mysql() {
        let store = Store::on_own_mysql(mysql::Server::start(&[]));
        assert!(store.run(&["acquire", "k", "--ttl", "5m"]).status.success());
        let mut waiter = Running::start(&mut store.dlock(&["run", "-v", "-w", "7s", "k", "--", "true"]));
        waiter.await_message("held by");
        let mut dump = Running::start(store.mysql_client().args(["-e", "LOCK TABLES dlock READ; SELECT 1; \\! cat"]));
        dump.read_line().expect("the table is locked");
        let done = waiter.finish();
        assert_eq!(done.status.code(), Some(75), "{done:#?}");
        dump.finish();
    }
}

#[test(all(mysql), calm)]
fn a_holder_on_mysql_does_not_need_the_table_of_the_waiters() {
    if mysql::has_mysql() {
        let store = Store::on_own_mysql(mysql::Server::start(&[]));
        store.run(&["setup"]).store_id();
        let mut dump =
            Running::start(store.mysql_client().args(["-e", "LOCK TABLES dlock_life READ; SELECT 1; \\! cat"]));
        dump.read_line().expect("the table is locked");
        store.run(&["run", "-n", "--ttl", "3", "k", "--", "sleep", "3"]).is(0, "", "");
        dump.finish();
    }
}

/// Checks that `doctor` notes a table that `create` creates beside those of two stores.
#[track_caller]
fn notes_other_tables(store: &Store, create: impl FnOnce(&str) -> String) {
    for url in [store.url(), &format!("{}?prefix=second", store.url())] {
        store.run(&["-S", url, "setup"]).store_id();
    }
    assert!(!store.run(&["doctor"]).stdout.contains("held-up"));
    create("CREATE TABLE orders (id int)");
    let report = store.run(&["doctor"]).stdout;
    assert!(report.contains("note: the locks share their") && report.contains("the table 'orders'"), "{report}");
}

#[test(all(postgres))]
fn doctor_notes_the_tables_of_an_application_in_postgres() {
    if postgres::has_postgres() {
        let store = Store::on_own_postgres(postgres::Server::start(&[]));
        notes_other_tables(&store, |sql| store.postgres().ask(sql));
    }
}

#[test(all(mysql))]
fn doctor_notes_the_tables_of_an_application_in_mysql() {
    if mysql::has_mysql() {
        let store = Store::on_own_mysql(mysql::Server::start(&[]));
        notes_other_tables(&store, |sql| store.mysql_sql(sql));
    }
}
