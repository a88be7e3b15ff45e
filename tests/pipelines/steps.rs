//! The runs inside the lease of an owner exclude each other as holders do.

use super::start;
use crate::support::journal::Journal;
use crate::support::{DLOCK, Done, Running, Store, finish};

const STAY: &str = "echo ready; cat >/dev/null";

const ENDED: &str = "the lease of the owner 'pr' on 'k' has ended";

fn acquire(store: &Store) {
    let done = store.run(&["acquire", "k", "--owner", "pr", "--ttl", "1h"]);
    assert!(done.status.success(), "{done:#?}");
}

fn step(store: &Store, rest: &[&str]) -> Done {
    store.run(&[&["run", "k", "--owner", "pr"], rest].concat())
}

#[test(quick(file, redis), ci(every_store))]
fn the_fence_rises_with_each_run_of_an_owner(store: &Store) {
    let journal = Journal::new(store);
    acquire(store);
    let before = store.run(&["fence", "k"]).stdout;
    for name in ["a", "b"] {
        start(store, &journal, name, &["--owner", "pr"]).finish().is(0, "", "");
    }
    let fences = [vec![before.trim().parse().expect("a number")], journal.fences()].concat();
    assert_rule!(fences.is_sorted_by(|one, next| one < next), "{fences:?}");
    assert_eq!(step(store, &["--if-fence", before.trim(), "--", "true"]).status.code(), Some(75));
    let nested = format!("echo $DLOCK_FENCE; '{DLOCK}' run k -- printenv DLOCK_FENCE");
    let both = step(store, &["--if-fence", store.run(&["fence", "k"]).stdout.trim(), "-c", &nested]);
    let [outer, inner] = both.stdout.lines().collect::<Vec<_>>()[..] else { panic!("{both:#?}") };
    assert_eq!(outer, inner);
    store.run(&["release", "k", "--owner", "pr"]).is(0, "", "");
    let next = store.run(&["run", "k", "--", "printenv", "DLOCK_FENCE"]).stdout;
    assert_rule!(next.trim().parse::<u64>().ok() > outer.parse().ok(), "{next} after {outer}");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_run_that_waits_to_enter_fails_if_the_lease_ends(store: &Store) {
    acquire(store);
    let inside = store.holding("k", &["--owner", "pr"], STAY);
    let mut waiter = Running::start(&mut store.dlock(&["run", "-v", "k", "--owner", "pr", "--", "echo", "never"]));
    waiter.await_message("waiting for another run inside");
    store.run(&["release", "k", "--owner", "pr"]).is(0, "", "");
    inside.finish().is(0, "", "");
    let done = waiter.finish();
    assert_rule_eq!((done.status.code(), &*done.stdout), (Some(76), ""));
    assert!(done.stderr.contains(ENDED), "{done:#?}");
}

#[test(quick(file, redis), ci(each_kind, quorum))]
fn a_step_fails_from_the_end_of_its_lease_until_the_next_acquire(store: &Store) {
    step(store, &["--", "true"]).is(0, "", "");
    for end in ["release k --owner pr", "unlock k --yes", "unlock k --yes --force", "run k --replace -- true"] {
        if end.contains("--replace") && store.url().contains("+quorum:") {
            continue;
        }
        acquire(store);
        step(store, &["--", "true"]).is(0, "", "");
        assert!(store.run(&end.split(' ').collect::<Vec<_>>()).status.success());
        step(store, &["-E", "0", "--", "echo", "never"]).says(76, &[ENDED, "'dlock acquire'"]);
    }
    for keys in [["a", "--also", "k"], ["j", "--or", "k"]] {
        store.run(&[&["run", "--owner", "pr"], &keys[..], &["--", "echo", "never"]].concat()).says(76, &[ENDED]);
    }
    assert!(step(store, &["--dry-run", "--", "true"]).stdout.contains(ENDED));
    // A pool still has the key that the owner has acquired since.
    assert!(store.run(&["acquire", "j", "--owner", "pr"]).status.success());
    step(store, &["--or", "j", "--", "printenv", "DLOCK_KEY"]).is(0, "j\n", "");
    assert!(store.run(&["forget", "k", "--yes"]).status.success());
    step(store, &["--", "true"]).is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_step_fails_after_its_lease_has_expired(store: &Store) {
    assert!(store.run(&["acquire", "k", "--owner", "pr", "--ttl", "500ms"]).status.success());
    store.run(&["run", "k", "--owner", "another", "--", "true"]).is(0, "", "");
    step(store, &["--", "echo", "never"]).says(76, &[ENDED]);
}

#[test(quick(file, redis))]
fn a_record_keeps_its_last_owners_and_all_that_hold_the_key(store: &Store) {
    // Long names reach the limit on bytes first.
    for (key, width, kept) in [("short", 1, 64), ("long", 200, 20)] {
        let call = |verb: &[&str], owner: usize| {
            let owner = format!("{owner:0width$}");
            store.run(&[&[verb[0], key, "--owner", &owner], &verb[1..]].concat()).status.code()
        };
        let acquire = ["acquire", "-s", "--ttl", "1h"];
        let (slow, last) = (100, 101);
        assert_eq!(call(&acquire, slow), Some(0));
        for owner in 0..kept + 2 {
            assert_eq!([call(&acquire, owner), call(&["release"], owner)], [Some(0); 2]);
        }
        assert_eq!([call(&["release"], slow), call(&acquire, last)], [Some(0); 2]);
        let codes = [slow, kept + 1, 3, 2].map(|owner| call(&["run", "-s", "--", "true"], owner));
        assert_eq!(codes, [76, 76, 76, 0].map(Some), "{key}");
    }
}

#[test(quick(file, redis))]
fn a_step_that_waits_for_its_turn_names_the_other_step(store: &Store) {
    acquire(store);
    let inside = store.holding("k", &["--owner", "pr"], STAY);
    let other = store.holding("j", &[], STAY);
    let waiters = [&["k"][..], &["k", "--or", "j"]]
        .map(|keys| Running::start(&mut store.dlock(&[&["run", "--owner", "pr"], keys, &["--", "true"]].concat())));
    let waiters = waiters.map(|mut waiter| {
        waiter.await_message("as in a pipe, put both commands into one run");
        waiter
    });
    inside.finish().is(0, "", "");
    for waiter in waiters {
        assert!(waiter.finish().status.success());
    }
    other.finish().is(0, "", "");
}

#[test(quick(file, redis))]
fn an_acquire_that_a_pause_has_kept_out_does_not_count(store: &Store) {
    assert!(store.run(&["pause", "*", "--for", "1h"]).status.success());
    store.run(&["acquire", "k", "-n", "--owner", "pr"]).says(75, &["is paused"]);
    step(store, &["--ignore-pause", "--", "true"]).is(0, "", "");
}

#[test(quick(file, redis), ci(each_kind, quorum))]
fn what_an_earlier_run_has_left_behind_does_not_enter_beside_the_next_one(store: &Store) {
    acquire(store);
    let held = step(store, &["--", "printenv", "DLOCK_HELD"]).stdout;
    let next = store.holding("k", &["--owner", "pr"], STAY);
    // In a container, dlock cannot see that the process of the earlier run has ended.
    let left_behind = finish(store.dlock(&["run", "-n", "k", "--", "echo", "beside"]).env("DLOCK_HELD", held.trim()));
    assert_rule_eq!((left_behind.status.code(), &*left_behind.stdout), (Some(76), ""));
    next.finish().is(0, "", "");
}

#[test(quick(file, redis))]
fn a_nested_run_without_its_variable_does_not_wait_for_itself(store: &Store) {
    acquire(store);
    for owner in ["DLOCK_OWNER=pr", "DLOCK_OWNER="] {
        let done = step(store, &["--", "env", "-u", "DLOCK_HELD", owner, DLOCK.path(), "run", "k", "--", "true"]);
        done.says(75, &["DLOCK_HELD"]);
    }
}

#[cfg(feature = "redis")]
#[test(quick(redis), ci(redis), calm)]
fn nodes_of_a_quorum_that_have_just_restarted_let_no_second_run_in() {
    use crate::support::redis::{REDIS, ServerList};
    use crate::support::{has, wait_for};

    if !has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &[]);
    let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
    acquire(&store);
    // These nodes come back with the lease, but without the run inside it.
    for node in [0, 2] {
        wait_for("the lease on the node", || {
            store.run(&["renew", "k", "--owner", "pr"]).is(0, "", "");
            nodes.0[node].record("k").keys().any(|field| field.starts_with("h:"))
        });
        nodes.0[node].ask(&["SAVE"]);
    }
    nodes.0[2].kill();
    let _inside = store.holding("k", &["--owner", "pr", "--ttl", "5m"], STAY);
    nodes.0[0].kill();
    for node in [0, 2] {
        nodes.0[node].start_again();
    }
    assert_rule_eq!(step(&store, &["-n", "--store-timeout", "2s", "--", "echo", "beside"]).stdout, "");
}
