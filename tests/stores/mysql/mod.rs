//! MySQL and MariaDB: servers that fail, sessions that end, few connections, and the cost of waiting.
//!
//! The tests use MariaDB. `DLOCK_TEST_MYSQL=mysqld-9` runs them on MySQL.

mod cost;
mod galera;
mod logins;
mod network;
mod options;
mod refusals;
mod replicas;
mod servers;
mod settings;

use std::time::{Duration, SystemTime};

use dlock::store::{MysqlAddress, MysqlBackend};

use crate::model::lock_rules::differential::{WITHIN, agree};
use crate::support::Store;
use crate::support::mysql::{has_mysql, is_mariadb};

/// Options of a waiter that must not wait for ever if a test fails.
const BOUNDED: [&str; 2] = ["-w", "120"];

/// Returns whether the tests run on this server: `MariaDB` or `MySQL`. If they do not, the test is reported as skipped.
///
/// `DLOCK_DEMAND_ALL` allows that, because `tests/run --all` uses both servers in turn.
fn runs_on(server: &str) -> bool {
    if is_mariadb() != (server == "MariaDB") {
        harness::observe::skipped(&format!("it runs only in the turn of {server}"));
        return false;
    }
    has_mysql()
}

/// Returns until when the first level of the key `k` is held.
fn lease_end(store: &Store) -> SystemTime {
    let until = "SELECT JSON_EXTRACT(record, '$.holders[0].levels[0].until') FROM $T WHERE name = 'k'";
    let micros = store.mysql_sql(until).parse().unwrap_or_default();
    SystemTime::UNIX_EPOCH + Duration::from_micros(micros)
}

/// Returns the ids of the findings of `dlock doctor`, besides that for the fast commits of the tests' servers.
fn findings(store: &Store) -> Vec<String> {
    let report: serde_json::Value = serde_json::from_str(&store.run(&["doctor", "--json"]).stdout).expect("JSON");
    let ids = report["findings"].as_array().expect("a list").iter().filter_map(|finding| finding["id"].as_str());
    ids.filter(|id| *id != "late-commit").map(str::to_owned).collect()
}

/// Returns a counter of the server.
fn counter(store: &Store, name: &str) -> u64 {
    let status = store.mysql_sql(&format!("SHOW GLOBAL STATUS LIKE '{name}'"));
    status.split('\t').next_back().and_then(|count| count.parse().ok()).expect("a number")
}

/// Checks that random operations have the same results in the table as in the model of the lock.
fn agrees_with_the_model(store: &Store, url: &str, cases: u32) {
    let address = MysqlAddress::parse(url, "/".as_ref()).expect("a URL");
    let table = MysqlBackend::new(&address, true, WITHIN);
    store.run(&["setup"]).store_id();
    let forget = || drop(store.mysql_sql("DELETE FROM $T; DELETE FROM $T_life"));
    agree(&table, &|now| table.set_clock(Some(now)), &forget, cases);
}

#[test(ci(mysql), crowd)]
fn a_table_agrees_with_the_model() {
    if has_mysql() {
        let store = Store::on_mysql();
        agrees_with_the_model(&store, store.url(), 40);
    }
}
