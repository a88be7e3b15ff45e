//! `--first`, `--ignore-pause`, the removal of a waiter, and the numbers of slots.

use nix::sys::signal::Signal;

use super::{all_succeed, join, lease_of, start};
use crate::support::journal::Journal;
use crate::support::schema::assert_schema;
use crate::support::{DLOCK, Running, Store};

#[test(quick(file, redis), all(ordered_stores), calm)]
fn urgent_runs_go_first_in_their_own_order(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let runs = [("a", false), ("b", false), ("c", false), ("fix1", true), ("d", false), ("fix2", true)]
        .map(|(name, is_urgent)| join(store, &journal, name, if is_urgent { &["--first"] } else { &[] }));
    all_succeed([holder].into_iter().chain(runs));
    journal.assert_order(&["fix1", "fix2", "a", "b", "c", "d"]);
    assert_eq!(store.run(&["history", "k"]).stdout.matches("[first]").count(), 2);
    let history = assert_schema("history", &store.run(&["history", "k", "--json"]).stdout);
    assert_eq!(history["events"][2]["first"], true);
}

#[test(quick(redis))]
#[cfg(feature = "redis")]
fn a_quorum_refuses_to_let_a_run_go_first() {
    crate::support::redis::on_a_share(Store::on_quorum, |store| {
        store.run(&["run", "k", "--first", "--", "true"]).says(78, &["does not support '--first'"]);
        store.run(&["acquire", "--ttl=30s", "k", "--first"]).says(78, &["does not support '--first'"]);
    });
}

#[test(quick(file, redis), all(every_store))]
fn only_the_run_that_ignores_a_pause_passes_it(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    store.run(&["pause", "-q", "k", "--for", "1h"]).is(0, "", "");
    let others = ["a", "b", "c"].map(|name| join(store, &journal, name, &[]));
    store.run(&["run", "k", "-n", "--ignore-pause", "--", "true"]).says(75, &["'k' is held by"]);
    let fix = join(store, &journal, "fix1", &["--ignore-pause"]);
    all_succeed([holder, fix]);
    all_succeed([start(store, &journal, "fix2", &["--ignore-pause", "-n"])]);
    store.run(&["run", "k", "-n", "--", "true"]).says(75, &["'k' is paused"]);
    journal.assert_order(&["fix1", "fix2"]);
    let history = store.run(&["history", "k"]).stdout;
    assert_eq!(history.lines().filter(|row| row.contains("exit 0") && row.contains("[ignores pauses]")).count(), 2);
    store.run(&["resume", "k"]).is(0, "", "");
    all_succeed(others);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_waiter_passes_a_pause_that_begins_during_its_wait(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let others = ["a", "b", "c"].map(|name| join(store, &journal, name, &[]));
    let fix = join(store, &journal, "fix", &["--ignore-pause", "--also", "j"]);
    store.run(&["pause", "-q", "*", "--for", "1h"]).is(0, "", "");
    all_succeed([holder, fix]);
    assert_eq!(journal.entered(), ["fix"]);
    store.run(&["resume", "*"]).is(0, "", "");
    all_succeed(others);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_run_passes_the_pause_of_a_key_that_was_never_held(store: &Store) {
    store.run(&["pause", "-q", "*", "--for", "1h"]).is(0, "", "");
    store.run(&["run", "k", "-n", "--ignore-pause", "--", "true"]).is(0, "", "");
    store.run(&["run", "k", "-n", "--", "true"]).says(75, &["'k' is paused"]);
}

#[test(quick(file, redis), all(each_kind), calm)]
fn a_pause_keeps_out_an_urgent_run(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    store.run(&["pause", "-q", "k", "--for", "1h"]).is(0, "", "");
    let fix = join(store, &journal, "fix", &["--ignore-pause"]);
    let urgent = join(store, &journal, "urgent", &["--first"]);
    let both = join(store, &journal, "both", &["--first", "--ignore-pause"]);
    all_succeed([holder, both, fix]);
    journal.assert_order(&["both", "fix"]);
    store.run(&["resume", "k"]).is(0, "", "");
    all_succeed([urgent]);
}

#[test(quick(file, redis), all(every_store))]
fn a_removed_waiter_says_who_removed_it(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let [head, b, c, d, last] = ["head", "b", "c", "d", "last"].map(|name| join(store, &journal, name, &[]));
    for waiter in [last, head] {
        store.run(&["unlock", "k", "--yes", "--lease", &lease_of(store, &waiter), "--note", "broken"]).is(0, "", "");
        waiter.finish().says(75, &["'k': removed from the queue by", "'broken'"]);
    }
    all_succeed([holder, b, c, d]);
    assert_eq!(journal.entered().len(), 3);
    assert!(store.run(&["history", "k"]).stdout.contains("skipped: removed from the queue by"));
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_waiter_that_was_removed_while_it_was_frozen_does_not_run(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let waiter = join(store, &journal, "frozen", &[]);
    waiter.freeze();
    store.run(&["unlock", "k", "--yes", "--lease", &lease_of(store, &waiter)]).is(0, "", "");
    assert_eq!(store.queue("k"), [0; 0]);
    all_succeed([holder]);
    waiter.signal(Signal::SIGCONT);
    waiter.finish().says(75, &["removed from the queue"]);
}

#[test(quick(file, redis), all(ordered_stores))]
fn each_holder_of_a_slot_has_its_own_number(store: &Store) {
    let take = |expected: &str| {
        let args = ["run", "k", "--slots", "3", "--", "sh", "-c", "echo $DLOCK_SLOT; cat >/dev/null"];
        let mut run = Running::start(&mut store.dlock(&args));
        assert_eq!(run.read_line().as_deref(), Some(expected));
        run
    };
    let [one, two, three] = ["1", "2", "3"].map(take);
    all_succeed([two]);
    let two = take("2");
    all_succeed([one, two, three]);
}

#[test(quick(file, redis))]
fn a_nested_run_has_the_slot_of_its_lease(store: &Store) {
    let inner = [DLOCK.path(), "run", "k", "--slots", "2", "--", "sh", "-c", "echo $DLOCK_SLOT"];
    store.run(&[&["run", "k", "--"], &inner[..]].concat()).is(0, "1\n", "");
    let _other = store.holding("k", &["--slots", "2"], "echo ready; cat >/dev/null");
    store.run(&[&["run", "k", "--slots", "2", "--"], &inner[..]].concat()).is(0, "2\n", "");
}
