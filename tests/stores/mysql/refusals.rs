//! Servers, users and data that dlock cannot use.

use std::thread;

use crate::support::Store;
use crate::support::mysql::{Server, has_mysql};

#[test(all(mysql), calm)]
fn an_unusable_server_is_reported_with_the_right_exit_code() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_mysql();
    let at = |from: &str, to: &str| Store::new().at_url(&store.url().replace(from, to));
    let run = |store: Store| store.run(&["run", "k", "--", "true"]);
    run(at("pass%20word", "wrong")).says(77, &["Access denied for user 'dlock'"]);
    run(at("/locks", "/none")).says(77, &["Access denied for user 'dlock'"]);
    at(":6390", ":1").run(&["run", "--store-timeout", "100ms", "k", "--", "true"]).says(69, &["refused"]);
    let done = run(at("?", "?ssl-mode=VERIFY_IDENTITY&"));
    assert!([Some(77), Some(78)].contains(&done.status.code()), "{done:#?}");
}

#[test(all(mysql))]
fn a_user_needs_only_the_printed_permissions_and_missing_ones_are_reported() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_mysql();
    let user = format!("u_{}", store.mysql_table());
    store.mysql_sql(&format!("CREATE USER {user}@'%' IDENTIFIED BY 'x'"));
    let limited = Store::new().at_url(&store.url().replace("dlock:pass%20word", &format!("{user}:x")));
    limited.run(&["run", "k", "--", "true"]).says(77, &["'dlock setup --print' prints what user"]);
    let table = store.mysql_table();
    store.mysql_sql(&format!("GRANT SELECT, INSERT, UPDATE, DELETE ON locks.* TO {user}"));
    limited.run(&["run", "k", "--", "true"]).says(78, &["has no table", "may not create it"]);
    let doctor = limited.run(&["doctor"]);
    assert!(doctor.stdout.contains(&format!("there is no table '{table}', and user '{user}' may not")), "{doctor:#?}");
    store.mysql_sql(&format!("REVOKE ALL ON locks.* FROM {user}"));
    let script = limited.run(&["setup", "--print"]).stdout;
    store.mysql_sql(&script);
    limited.run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    let holder = limited.hold("k");
    limited.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
    holder.finish().is(0, "", "");
}

#[test(ci(mysql), calm)]
fn a_read_only_server_grants_no_locks() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(&[]));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    store.mysql_sql("SET GLOBAL read_only = 1");
    store.run(&["run", "--store-timeout", "2s", "k", "--", "true"]).says(69, &["read-only"]);
    for args in [&["status"][..], &["status", "k"], &["wait", "k"], &["overdue"]] {
        store.run(&[args, &["--store-timeout", "2s"]].concat()).says(69, &["read-only"]);
    }
    assert!(store.run(&["doctor"]).stdout.contains("the server is read-only"));
    store.mysql_sql("SET GLOBAL read_only = 0");
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
}

#[test(ci(mysql))]
fn a_table_grants_keys_only_while_their_names_are_unique() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_mysql();
    store.run(&["setup"]).store_id();
    let holder = store.hold("held");
    for change in ["DROP PRIMARY KEY", "ADD id INT AUTO_INCREMENT PRIMARY KEY", "ADD UNIQUE (name, version)"] {
        store.mysql_sql(&format!("ALTER TABLE $T {change}"));
        store.run(&["run", "k", "--", "true"]).says(78, &["has no primary key on 'name'"]);
    }
    holder.finish().is(0, "", "");
    store.mysql_sql("ALTER TABLE $T DROP id, ADD UNIQUE one_row (name)");
    store.run(&["run", "-n", "held", "--", "true"]).is(0, "", "");
}

#[test(ci(mysql))]
fn concurrent_first_runs_create_the_tables_once() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_mysql();
    thread::scope(|scope| {
        for number in 0..8 {
            let store = &store;
            scope.spawn(move || store.run(&["run", &number.to_string(), "--", "true"]).is(0, "", ""));
        }
    });
    assert_eq!(store.mysql_sql("SELECT COUNT(*) FROM $T"), "8");
}
