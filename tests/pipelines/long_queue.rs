//! The same options behind more waiters than a record has room for.

use super::{all_succeed, join, lease_of, start};
use crate::support::journal::{Journal, assert_order};
use crate::support::{Running, Store};

/// The number of waiters that come at the same time.
const CROWD: usize = 110;

#[test(ci(file, redis), all(each_kind), alone)]
fn all_options_work_behind_a_hundred_waiters(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let crowd: Vec<Running> = (0..CROWD).map(|_| start(store, &journal, "crowd", &[])).collect();
    store.await_waiting("k", CROWD);
    let superseded = join(store, &journal, "1", &["--sequence", "1"]);
    let [before, removed] = ["before", "removed"].map(|name| join(store, &journal, name, &[]));
    let newer = join(store, &journal, "2", &["--sequence", "2"]);
    superseded.finish().says(75, &["superseded by build 2"]);
    let after = join(store, &journal, "after", &[]);
    store.run(&["unlock", "k", "--yes", "--lease", &lease_of(store, &removed)]).is(0, "", "");
    removed.finish().says(75, &["removed from the queue"]);

    let urgent = join(store, &journal, "urgent", &["--first"]);
    let fix = join(store, &journal, "fix", &["--ignore-pause"]);
    let step = join(store, &journal, "step", &["--owner", "pr"]);
    store.run(&["pause", "-q", "k", "--for", "1h"]).is(0, "", "");
    all_succeed([holder, fix]);
    assert_eq!(store.run(&["acquire", "k", "--owner", "pr", "--ignore-pause"]).status.code(), Some(0));
    all_succeed([step]);
    store.run(&["release", "k", "--owner", "pr"]).is(0, "", "");
    store.run(&["resume", "k"]).is(0, "", "");
    all_succeed(crowd.into_iter().chain([before, newer, after, urgent]));
    let mut order = journal.entered();
    order.dedup();
    assert_order(&order, &["fix", "step", "urgent", "crowd", "before", "2", "after"]);
}

#[test(ci(mysql), all(postgres, nats, etcd), alone)]
fn waiters_beyond_the_record_keep_their_turn_ahead_of_a_later_build(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let crowd: Vec<Running> = (0..CROWD).map(|number| start(store, &journal, &number.to_string(), &[])).collect();
    store.await_waiting("k", CROWD);
    let number_of = |pid: &i32| crowd.iter().position(|run| run.pid().as_raw() == *pid).expect("it is in the crowd");
    let mut order: Vec<String> = store.queue("k").iter().map(|pid| number_of(pid).to_string()).collect();
    order.push("build".into());
    // An exclusive build would await the waiters that await it, and MySQL would often end that circle of waits in time.
    let build = join(store, &journal, "build", &["--sequence", "1", "--slots", "2"]);
    // On MySQL, a waiter beyond the record chooses anew whom it awaits each time that it renews its entry.
    #[cfg(feature = "mysql")]
    if store.url().starts_with("mysql") {
        let entries = "FROM $T_life WHERE name < ' '";
        let latest: u64 = store.mysql_sql(&format!("SELECT MAX(until) {entries}")).trim().parse().expect("an entry");
        let unrenewed = format!("SELECT COUNT(*) {entries} AND until <= {latest}");
        crate::support::wait_for("a renewal of each entry", || store.mysql_sql(&unrenewed).trim() == "0");
    }
    all_succeed([holder].into_iter().chain(crowd).chain([build]));
    journal.assert_order(&order);
}

#[cfg(feature = "mysql")]
#[test(ci(mysql), alone)]
fn waiters_beyond_the_record_keep_their_turn_behind_a_frozen_one(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let crowd: Vec<Running> = (0..80).map(|_| start(store, &journal, "crowd", &[])).collect();
    store.await_waiting("k", crowd.len());
    let frozen = join(store, &journal, "frozen", &[]);
    frozen.freeze();
    // Some of these await the end of the frozen waiter.
    let names: Vec<String> = (0..12).map(|number| number.to_string()).collect();
    let later: Vec<Running> = names.iter().map(|name| join(store, &journal, name, &[])).collect();
    let its_entry = format!("name < ' ' AND lease LIKE '%{}%'", lease_of(store, &frozen));
    let expired = store.mysql_sql(&format!("UPDATE $T_life SET until = 0 WHERE {its_entry}; SELECT ROW_COUNT()"));
    assert_eq!(expired.trim(), "1");
    all_succeed([holder].into_iter().chain(crowd).chain(later));
    let order: Vec<String> = journal.entered().into_iter().filter(|name| name != "crowd").collect();
    assert_order(&order, &names);
    frozen.signal(nix::sys::signal::Signal::SIGCONT);
    all_succeed([frozen]);
}
