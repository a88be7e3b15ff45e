//! etcd leases that are revoked by an administrator, and holders that notice too late.
//!
//! One test shows what `etcdctl lock` does in such a case.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal::{SIGCONT, SIGKILL};

use super::BOUNDED;
use crate::support::etcd::{Server, on_both, usual_etcd};
use crate::support::{Running, Store, command, has};

/// Options for a command that ends soon after it has lost its lease.
const SHORT: [&str; 4] = ["--ttl", "9", "-k", "0.5"];

#[test(ci(etcd), calm)]
fn a_revoked_lease_ends_the_command_before_the_next_one_starts() {
    on_both(|program| {
        let store = Store::on_etcd(program);
        let tree = store.holding_tree(&SHORT);
        let mut next = store.tree(&BOUNDED);
        store.await_waiting("k", 1);
        store.await_listening(&tree.dlock);
        let revoked = SystemTime::now();
        store.etcd().revoke_lease("k");
        // If a process of the first tree were alive, the second tree would print `overlap` instead of its process ids.
        next.await_start();
        tree.is_gone();
        next.await_all();
        assert_shorter!(revoked.elapsed().expect("it has passed"), Duration::from_secs(11));
        tree.dlock.finish().without_kill_warning().says(76, &["lost 'k'"]);
        next.dlock.signal(SIGKILL);
    });
}

#[test(ci(etcd), calm)]
fn waiters_let_a_command_end_if_its_lease_is_revoked_after_a_renewal_or_a_hand_over() {
    on_both(|program| {
        let store = Store::on_etcd(program);
        let revoke = || {
            store.etcd().revoke_lease("k");
        };
        // These commands ignore SIGTERM, so that they live for three more seconds.
        let stubborn = ["--ttl", "9", "-k", "3", "-w", "60"];
        let script = |name: &str| format!("trap '' TERM; {}; echo {name}; sleep 60", store.alone());
        let mut first = store.holding("k", &stubborn, &format!("echo ready; {}", script("first")));
        let mut second = store.waiting("k", &stubborn, &script("second"));
        let third = store.waiting("k", &stubborn, &format!("{}; echo third", store.alone()));
        store.await_listening(&first);
        // Wait until the time limit that was known at first has nearly passed.
        for _ in 0..4 {
            store.etcd().await_beat("k");
        }
        revoke();
        assert_eq!(second.read_line().as_deref(), Some("second"));
        revoke();
        third.finish().is(0, "third\n", "");
        first.await_line("first");
        first.finish().without_kill_warning().says(76, &["lost 'k'"]);
        second.finish().without_kill_warning().says(76, &["lost 'k'"]);
    });
}

#[test(ci(etcd), calm)]
fn a_new_client_waits_for_the_end_of_a_revoked_lease() {
    on_both(|program| {
        let store = Store::on_etcd(program);
        let script = format!("trap '' TERM; {}; echo ready; sleep 60", store.alone());
        for is_renewed in [false, true] {
            let first = store.holding("k", &["--ttl", "9", "-k", "3"], &script);
            if is_renewed {
                store.etcd().await_beat("k");
            }
            store.etcd().revoke_lease("k");
            store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
            assert_eq!(store.status("k")["holders"][0]["revoked"], true);
            store
                .run(&["run", "-w", "60", "k", "--", "sh", "-c", &format!("{}; echo next", store.alone())])
                .is(0, "next\n", "");
            first.finish().without_kill_warning().says(76, &["lost 'k'"]);
        }
    });
}

#[test(ci(etcd), calm)]
fn a_script_learns_that_its_lease_was_revoked_before_others_get_the_key() {
    on_both(|program| {
        let store = Store::on_etcd(program);
        let done = store.run(&["acquire", "k", "--ttl", "30"]);
        let id = done.stdout.trim();
        store.run(&["check", "k", id]).is(0, "29\n", "");
        store.etcd().revoke_lease("k");
        assert_eq!(store.run(&["check", "k", id]).status.code(), Some(76));
        assert_eq!(store.run(&["renew", "k", id]).status.code(), Some(76));
        store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
        store.run(&["release", "k", id]).is(0, "", "");
        store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    });
}

#[test(ci(etcd), calm)]
fn leases_that_are_revoked_at_once_each_end_their_command_before_the_next_one_starts() {
    on_both(|program| {
        const KEYS: usize = 4;
        let store = Store::on_own_etcd(Server::start(program, &[]));
        let stores: Vec<Store> =
            (0..KEYS).map(|number| Store::new().at_url(&format!("{}?prefix=p{number}", store.url()))).collect();
        let trees: Vec<_> = stores.iter().map(|store| store.holding_tree(&SHORT)).collect();
        let waiters: Vec<_> =
            stores.iter().map(|store| store.waiting("k", &BOUNDED, &format!("{}; echo in", store.alone()))).collect();
        // A renewal would move the holder's key to a lease that is not in the list.
        for tree in &trees {
            tree.dlock.freeze();
        }
        let list = store.etcd().etcdctl(&["lease", "list"]).stdout;
        let leases: Vec<&str> = list.lines().filter(|line| line.len() == 16).collect();
        assert!(leases.len() >= 2 * KEYS, "{list}");
        for lease in leases {
            // Some of these leases may have been in use only for a moment.
            store.etcd().etcdctl(&["lease", "revoke", lease]);
        }
        for tree in &trees {
            tree.dlock.signal(SIGCONT);
        }
        for (tree, waiter) in trees.into_iter().zip(waiters) {
            waiter.finish().is(0, "in\n", "");
            tree.is_gone();
            tree.dlock.finish().without_kill_warning().says(76, &["lost 'k'"]);
        }
    });
}

/// Shows the behaviour that dlock is compared with: a second command runs while the first `etcdctl lock` is frozen.
#[test(all(etcd), calm)]
fn etcdctl_lock_runs_two_commands_at_once_if_the_first_client_is_frozen() {
    if !has(usual_etcd()) || !has("etcdctl-3.5") {
        return;
    }
    let store = Store::on_etcd(usual_etcd());
    let script = store.path("script");
    // The commands of `etcdctl lock` have no stdin.
    let body = format!("#!/bin/sh\n{}; echo ready; until [ -e over ]; do sleep 0.01; done\n", store.alone());
    fs::write(&script, body).expect("a file");
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("the file belongs to the test");
    let lock = || {
        let mut lock = command("etcdctl-3.5");
        let endpoint = format!("http://{}:6390", store.etcd().host());
        lock.args(["--endpoints", &endpoint, "lock", "--ttl", "2", store.etcd().prefix()]).arg(&script);
        Running::start(lock.process_group(0))
    };
    let mut frozen = lock();
    frozen.await_line("ready");
    frozen.freeze();
    let mut next = lock();
    assert_eq!(next.read_line().as_deref(), Some("overlap"));
    next.await_line("ready");
    frozen.signal(SIGCONT);
    fs::write(store.path("over"), "").expect("a file");
    // `etcdctl lock` reports no error: it exits as if the lock had been held throughout.
    for lock in [frozen, next] {
        assert!(lock.finish().status.success());
    }
}

#[test(all(etcd), crowd)]
fn unlock_revokes_more_leases_than_fit_in_one_transaction() {
    on_both(|program| {
        let store = Store::on_etcd(program);
        for _ in 0..110 {
            assert!(store.run(&["acquire", "-s", "k", "--ttl", "1h"]).status.success());
        }
        // Each lease has a liveness key and a key with its end.
        assert_eq!(store.etcd().leftovers().len(), 220);
        assert!(store.run(&["unlock", "k", "--yes", "--force"]).status.success());
        assert_eq!(store.etcd().leftovers(), Vec::<String>::new());
    });
}
