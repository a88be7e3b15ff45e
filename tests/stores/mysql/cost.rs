//! The cost of locks in MySQL: statements, and the size of the tables.

use std::thread;
use std::time::Duration;

use super::{BOUNDED, counter};
use crate::support::mysql::{Server, has_mysql};
use crate::support::{Running, Store, wait_for};

/// Returns how many statements the server has executed, and how many of them have added or changed the liveness of a waiter.
/// The questions are some of them.
fn statements(store: &Store) -> [u64; 2] {
    ["Questions", "Com_insert"].map(|name| counter(store, name))
}

#[test(all(mysql), calm)]
fn a_holder_and_its_waiters_only_send_signs_of_life_while_nothing_changes() {
    /// The most that a sign of life costs: after it, a waiter reads the record and asks the server to wake it.
    const STATEMENTS: u64 = 7;
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(&[]));
    let holder = store.holding("k", &["--ttl", "60"], "echo ready; cat >/dev/null");
    let waiters: Vec<Running> = (0..20).map(|_| store.waiting("k", &BOUNDED, "true")).collect();
    store.await_listening(&holder);
    let [before, _] = statements(&store);
    let own_cost = statements(&store)[0] - before;
    // The waiters look at the record from time to time at first.
    wait_for("five seconds with nothing but signs of life", || {
        let [before, renewals_before] = statements(&store);
        thread::sleep(Duration::from_secs(5));
        let [after, renewals] = statements(&store);
        after - before - own_cost <= STATEMENTS * (renewals - renewals_before + 1)
    });
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
}

#[test(all(mysql), crowd)]
fn the_table_does_not_grow_with_the_number_of_runs() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(&[]));
    let run = |times| (0..times).for_each(|_| store.run(&["run", "k", "--", "true"]).is(0, "", ""));
    let size = || {
        store.mysql_sql("SELECT COUNT(*), (SELECT COUNT(*) FROM $T_life) FROM $T");
        std::fs::metadata(store.mysql().path("data/locks/dlock.ibd")).expect("a table has a file").len()
    };
    run(60);
    let early = size();
    run(200);
    assert_eq!(size(), early);
    assert_eq!(store.leftovers(), Vec::<String>::new());
}
