//! Servers whose sessions begin with unusual settings, and tables of other engines.

use super::{BOUNDED, findings};
use crate::support::journal::Journal;
use crate::support::mysql::{Server, has_mysql, is_mariadb};
use crate::support::{Running, Store};

#[test(ci(mysql))]
fn no_default_of_a_session_changes_a_result() {
    if !has_mysql() {
        return;
    }
    let server = Store::on_own_mysql(Server::start(&[]));
    let modes = if is_mariadb() { "ORACLE,EMPTY_STRING_IS_NULL" } else { "ANSI" };
    let settings = [
        "autocommit = 0",
        "init_connect = 'SET autocommit = 0; START TRANSACTION'",
        "init_connect = 'SET NAMES latin1'",
        "init_connect = 'SET character_set_results = utf16'",
        "init_connect = 'SET completion_type = 1'",
        "init_connect = 'SET completion_type = 2'",
        "init_connect = 'SET sql_select_limit = 1, sql_safe_updates = 1, max_join_size = 1'",
        "init_connect = 'SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY'",
        &format!("init_connect = 'SET sql_mode = \"{modes},NO_BACKSLASH_ESCAPES\", time_zone = \"+09:00\"'"),
    ];
    for (number, setting) in settings.into_iter().enumerate() {
        server.mysql_sql(&format!("SET GLOBAL autocommit = 1; SET GLOBAL {setting}"));
        let store = Store::new().at_url(&format!("{}?prefix=t{number}", server.url()));
        for key in ["büro", "büro", "€"] {
            let done = store.run(&["run", "-n", key, "--", "echo", "in"]);
            assert_eq!((&*done.stdout, &*done.stderr), ("in\n", ""), "{setting}");
        }
        let holders = ["büro", "€"].map(|key| store.hold(key));
        let waiter = store.waiting("büro", &BOUNDED, "echo in");
        let status = store.run(&["status"]).stdout;
        assert!(status.contains("büro") && status.contains('€'), "{setting}: {status}");
        assert_eq!(findings(&store), [""; 0], "{setting}");
        for holder in holders {
            holder.finish().is(0, "", "");
        }
        waiter.finish().is(0, "in\n", "");
        assert_eq!(store.status("büro")["held"], false, "{setting}");
    }
}

#[test(ci(mysql), crowd)]
fn a_table_without_transactions_is_reported_and_still_has_one_holder() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(&[]));
    store.run(&["setup"]).store_id();
    assert_eq!(findings(&store), [""; 0]);
    store.mysql_sql("ALTER TABLE dlock ENGINE = MyISAM");
    assert_eq!(findings(&store), ["table-engine"]);
    let report = store.run(&["doctor"]).stdout;
    assert!(report.contains("table 'dlock' uses MyISAM") && report.contains("ALTER TABLE dlock ENGINE"), "{report}");
    let journal = Journal::new(&store);
    let run = |number: usize| {
        let script = journal.visit(&number.to_string(), ":");
        Running::start(&mut store.dlock(&["run", "--ttl", "1h", "-w", "120", "k", "--", "sh", "-c", &script]))
    };
    (0..20).map(run).collect::<Vec<_>>().into_iter().for_each(|run| run.finish().is(0, "", ""));
    assert_eq!(journal.most_at_once(), 1, "{:?}", journal.lines());
}
