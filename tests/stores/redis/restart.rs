//! A Redis server that restarts with its data, without it, or with older data, or that is flushed.

use std::process::Stdio;
use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal;

use super::{BOUNDED, lease_end};
use crate::support::journal::Journal;
use crate::support::redis::{on_both, on_both_with};
use crate::support::{Running, Store, finish, wait_for};

/// Options that make a server keep its data in a restart.
const DURABLE: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

/// Kills the server and starts it again.
fn restart(store: &mut Store) {
    store.server_mut().kill();
    store.server_mut().start_again();
}

/// Acquires and releases `k`, and returns the fencing token.
#[track_caller]
fn next_fence(store: &Store) -> u64 {
    let args = ["run", "-n", "k", "--", "sh", "-c", "echo $DLOCK_FENCE"];
    let done = finish(store.dlock(&args).stdin(Stdio::null()));
    done.stdout.trim_end().parse().unwrap_or_else(|_| panic!("{done:#?}"))
}

/// Starts a dlock that holds `k`, and returns it with its fencing token.
fn hold(store: &Store, options: &[&str]) -> (Running, u64) {
    let mut holder = store.holding(
        "k",
        &[options, &["--max-run", "40s"]].concat(),
        "echo ready; echo $DLOCK_FENCE; cat >/dev/null; exit 7",
    );
    let fence = holder.read_line().and_then(|line| line.parse().ok()).expect("a fence");
    (holder, fence)
}

#[test(all(redis), calm)]
fn a_run_survives_a_restart_of_a_server_with_its_data() {
    on_both_with(&DURABLE, |store| {
        let (holder, fence) = hold(store, &["--ttl", "6"]);
        let before = lease_end(store);
        store.server_mut().kill();
        let left = || before.duration_since(SystemTime::now()).unwrap_or_default();
        // Wait for slightly longer than the renewal interval, which is a third of the lease without the kill timeout.
        wait_for("a missed renewal", || left() < Duration::from_millis(4500));
        store.server_mut().start_again();
        wait_for("a renewal", || lease_end(store) > before);
        holder.finish().is(7, "", "");
        assert_rule!(next_fence(store) > fence);
    });
}

#[test(quick(redis), ci(redis), calm)]
fn a_run_survives_a_restart_without_its_lease_and_fences_still_rise() {
    for has_older_data in [false, true] {
        on_both_with(&[], |store| {
            if has_older_data {
                next_fence(store);
                store.server().ask(&["SAVE"]);
            }
            let (holder, fence) = hold(store, &["--ttl", "6"]);
            restart(store);
            wait_for("the lease to come back", || store.status("k")["holders"][0]["fence"] == fence);
            holder.finish().is(7, "", "");
            assert_rule!(next_fence(store) > fence);
        });
    }
}

#[test(ci(redis), calm)]
fn a_run_loses_its_lease_if_another_one_has_had_the_key_after_the_grace() {
    on_both_with(&[], |store| {
        let (mut holder, fence) = hold(store, &[]);
        holder.freeze();
        restart(store);
        assert_rule!(next_fence(store) > fence);
        holder.signal(Signal::SIGCONT);
        assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
        holder.finish().says(76, &["lost 'k'", "no longer has this lease; stopping the command"]);
    });
}

#[test(ci(redis), calm)]
fn a_run_without_the_right_to_ask_for_the_life_of_its_server_loses_its_lease_in_a_restart() {
    on_both_with(&["--rename-command", "INFO", ""], |store| {
        let (mut holder, fence) = hold(store, &["--ttl", "3"]);
        restart(store);
        assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
        holder.finish().says(76, &["lost 'k'", "no longer has this lease; stopping the command"]);
        assert_rule!(next_fence(store) > fence);
    });
}

#[test(all(redis), calm)]
fn a_run_that_ends_just_after_a_restart_has_not_lost_its_lease() {
    on_both_with(&[], |store| {
        let (holder, fence) = hold(store, &[]);
        restart(store);
        holder.finish().is(7, "", "");
        assert_rule!(next_fence(store) > fence);
    });
}

#[test(ci(redis))]
fn fences_still_rise_after_a_flushall() {
    on_both(|store| {
        let before = next_fence(store);
        store.server().ask(&["FLUSHALL"]);
        assert!(store.server().record("k").is_empty());
        assert_rule!(next_fence(store) > before);
    });
}

#[test(ci(redis), calm)]
fn a_flushall_ends_the_run() {
    on_both(|store| {
        let (mut holder, _) = hold(store, &["--ttl", "2"]);
        store.server().ask(&["FLUSHALL"]);
        assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
        holder.finish().says(76, &["lost 'k'", "no longer has this lease; stopping the command"]);
    });
}

#[test(all(redis), calm)]
fn waiters_keep_their_order_in_a_restart_of_a_server_with_its_data() {
    on_both_with(&DURABLE, |store| {
        let journal = Journal::new(store);
        let (holder, _) = hold(store, &[]);
        let names = ["first", "second", "third"];
        let waiters = names.map(|name| store.waiting("k", &BOUNDED, &journal.visit(name, ":")));
        restart(store);
        holder.finish().is(7, "", "");
        for waiter in waiters {
            waiter.finish().is(0, "", "");
        }
        journal.assert_order(&names);
        assert_eq!(journal.most_at_once(), 1, "{:?}", journal.lines());
    });
}

#[test(all(redis), calm)]
fn all_waiters_get_the_key_after_a_restart_of_a_server_without_its_data() {
    on_both_with(&[], |store| {
        let journal = Journal::new(store);
        let (holder, _) = hold(store, &["--ttl", "3"]);
        let names = ["first", "second", "third"];
        let waiters = names.map(|name| store.waiting("k", &BOUNDED, &journal.visit(name, "sleep 0.2")));
        restart(store);
        for waiter in waiters {
            waiter.finish().is(0, "", "");
        }
        holder.finish().says(76, &["lost 'k'"]);
        let mut entered = journal.entered();
        entered.sort();
        assert_eq!(entered, names);
        assert_eq!(journal.most_at_once(), 1, "{:?}", journal.lines());
    });
}
