//! Holders and waiters that are frozen or killed.

use std::os::unix::process::ExitStatusExt as _;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGSTOP};

use super::{BOUNDED, await_renewal, lease_end, shared_store};
use crate::support::journal::Journal;
use crate::support::{Running, Store, etcd, redis, wait_for};

#[test(ci(redis, etcd), calm)]
fn a_holder_that_resumes_after_its_lease_has_lost_its_command_and_does_not_disturb_the_next_holder(kind: &str) {
    if kind == "etcd" {
        etcd::on_both(|program| check_resumed_holder(&Store::on_etcd(program), "2"));
    } else {
        redis::on_both(|store| check_resumed_holder(store, "1"));
    }
}

fn check_resumed_holder(store: &Store, ttl: &str) {
    let tree = store.holding_tree(&["--ttl", ttl]);
    tree.dlock.freeze();
    let mut next = store.tree(&["-w", "40", "--ttl", ttl]);
    next.await_start();
    tree.is_gone();
    next.await_all();
    let waiting = store.waiting("k", &BOUNDED, "echo third");
    tree.dlock.signal(SIGCONT);
    tree.dlock.finish().without_kill_warning().says(76, &["lost 'k'"]);
    await_renewal(store);
    assert_eq!(store.status("k")["holders"][0]["pid"], next.dlock.pid().as_raw());
    assert_eq!(store.queue("k"), [waiting.pid().as_raw()]);
    next.dlock.signal(SIGKILL);
    waiting.finish().is(0, "third\n", "");
}

#[test(all(redis, etcd), calm)]
fn a_waiter_that_was_frozen_at_its_turn_queues_again(kind: &str) {
    if kind == "etcd" {
        etcd::on_both(|program| check_resumed_waiter(&Store::on_etcd(program), &["-w", "40"]));
    } else {
        redis::on_a_server(redis::REDIS, |store| check_resumed_waiter(store, &["-w", "40", "--ttl", "1"]));
    }
}

/// Checks a waiter with these options that is frozen for at least two seconds.
fn check_resumed_waiter(store: &Store, options: &[&str]) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let mut frozen = store.waiting("k", options, &journal.stay("frozen"));
    frozen.freeze();
    let start = Instant::now();
    let other = Running::start(&mut store.dlock(&["run", "-w", "40", "k", "--", "sh", "-c", &journal.stay("other")]));
    store.await_waiting("k", 2);
    holder.finish().is(0, "", "");
    journal.await_entry("other");
    wait_for("twice the short ttl", || start.elapsed() > Duration::from_secs(2));
    frozen.signal(SIGCONT);
    let pid = frozen.pid().as_raw();
    wait_for("the frozen waiter to queue again", || store.queue("k") == [pid]);
    other.finish().is(0, "", "");
    journal.await_entry("frozen");
    frozen.close_stdin();
    frozen.finish().is(0, "", "");
    journal.assert_order(&["other", "frozen"]);
    assert_eq!(journal.most_at_once(), 1, "{:?}", journal.lines());
}

#[test(all(postgres, mysql), calm)]
fn dead_and_frozen_waiters_are_skipped_and_the_key_of_a_dead_holder_is_free_after_its_lease(kind: &str) {
    let Some(store) = shared_store(kind) else { return };
    let tree = store.holding_tree(&["--ttl", "2"]);
    let [dead, frozen] = [(); 2].map(|()| store.waiting("k", &BOUNDED, "echo never"));
    let next = store.waiting("k", &BOUNDED, "date +%s%6N");
    dead.signal(SIGKILL);
    frozen.signal(SIGSTOP);
    tree.dlock.signal(SIGKILL);
    let end = lease_end(&store);
    let done = next.finish();
    let micros: u64 = done.stdout.trim().parse().unwrap_or_else(|_| panic!("{done:#?}"));
    let started = SystemTime::UNIX_EPOCH + Duration::from_micros(micros);
    let late = started.duration_since(end).expect("the key is not free before the lease ends");
    // MySQL tells the next waiter that the first one is dead. So this waiter watches for the end of the lease.
    // On PostgreSQL, each of the two is offered the key until the offer expires. The next waiter notices that both are
    // unresponsive only with its own next sign of life.
    let limit = if kind == "mysql" { 12 } else { 22 };
    assert_shorter!(late, Duration::from_secs(limit));
    frozen.signal(SIGCONT);
    assert_eq!(frozen.finish().stdout, "never\n");
    assert_eq!(dead.finish().status.signal(), Some(SIGKILL as i32));
    let _ = tree.dlock.finish();
}
