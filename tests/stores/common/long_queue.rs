//! Very long queues in databases and in NATS. The waiters for which a record has no room are in an overflow queue.

use std::os::unix::process::ExitStatusExt as _;

use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGSTOP, SIGTERM};

use crate::support::journal::{Journal, assert_order};
use crate::support::mysql::{Server as Mysql, has_mysql};
use crate::support::nats::{Server as Nats, usual_nats};
use crate::support::postgres::{Server as Postgres, has_postgres};
use crate::support::{DLOCK, Running, Store, has, wait_for};

/// The number of waiters in the record. Each further one is in the overflow queue.
const RECORD: usize = 64;

/// Starts a server that accepts enough connections.
fn store(kind: &str) -> Option<Store> {
    if kind == "nats" {
        return has(usual_nats()).then(|| Store::on_own_nats(Nats::start(usual_nats(), "")));
    }
    let store = match kind {
        "postgres" if has_postgres() => Store::on_own_postgres(Postgres::start(&["max_connections=400"])),
        "mysql" if has_mysql() => Store::on_own_mysql(Mysql::start(&["max-connections=400"])),
        _ => return None,
    };
    store.run(&["setup"]).store_id();
    Some(store)
}

/// Starts `count` waiters that come at the same time. They write their names to the journal.
fn crowd(store: &Store, journal: &Journal, binary: &'static str, (name, count): (&str, usize)) -> Vec<Running> {
    let waiting = store.queue("k").len();
    let start = |number| {
        let script = journal.visit(&format!("{name}{number}"), ":");
        Running::start(&mut store.dlock_of(binary, &["run", "k", "--", "sh", "-c", &script]))
    };
    let crowd = (0..count).map(start).collect();
    store.await_waiting("k", waiting + count);
    crowd
}

/// Returns the number of entries in the overflow queue of `k`.
fn overflow(store: &Store) -> usize {
    if store.url().starts_with("nats") {
        return store.queue("k").len() - store.bucket().waiters_in_record("k");
    }
    let count = if store.url().starts_with("mysql") {
        store.mysql_sql("SELECT COUNT(*) FROM $T_life WHERE name = X'016b'")
    } else {
        store.sql(r"SELECT count(*) FROM dlock_life WHERE key = E'\x01k'")
    };
    count.trim().parse().expect("a number")
}

#[test(ci(postgres, mysql, nats), crowd)]
fn waiters_of_a_very_long_queue_get_the_key_in_order(kind: &str) {
    let Some(store) = &store(kind) else { return };
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let mut waiters = crowd(store, &journal, DLOCK.path(), ("crowd", RECORD));
    if store.url().starts_with("nats") {
        // On NATS, the status shows a waiter shortly before its request ends. Until then, others may pass it.
        for waiter in &waiters {
            store.await_listening(waiter);
        }
    }
    let names: Vec<String> = (0..30).map(|number| format!("w{number}")).collect();
    let note = ["--note", &"ü".repeat(450)];
    waiters.extend(names.iter().map(|name| store.waiting("k", &note, &journal.visit(name, ":"))));
    assert_eq!(store.queue("k").len(), RECORD + 30);
    // On NATS, some of the crowd go there, too, because they come at the same time.
    assert!(overflow(store) == 30 || store.url().starts_with("nats") && overflow(store) > 30);
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
    assert_order(&journal.entered()[RECORD..], &names);
    assert_eq!(journal.most_at_once(), 1);
    assert_eq!(overflow(store), 0);
}

#[test(all(postgres, mysql, nats), crowd)]
fn waiters_that_die_or_leave_do_not_delay_a_very_long_queue(kind: &str) {
    let Some(store) = &store(kind) else { return };
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let mut waiters = crowd(store, &journal, DLOCK.path(), ("crowd", RECORD));
    let [left, killed, frozen] = [(); 3].map(|()| store.waiting("k", &[], &journal.visit("late", ":")));
    waiters.extend(crowd(store, &journal, DLOCK.path(), ("others", 20)));
    let all = overflow(store);
    left.signal(SIGTERM);
    assert_eq!(left.finish().status.signal(), Some(SIGTERM as i32));
    wait_for("the entry to go", || overflow(store) == all - 1);
    killed.signal(SIGKILL);
    frozen.signal(SIGSTOP);
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
    assert_eq!((journal.entered().len(), journal.most_at_once()), (RECORD + 20, 1));
    frozen.signal(SIGCONT);
    frozen.finish().is(0, "", "");
    assert_eq!(killed.finish().status.signal(), Some(SIGKILL as i32));
    assert_eq!(overflow(store), 0);
}

#[test(all(postgres, mysql, nats), crowd)]
fn readers_of_a_very_long_queue_share_the_key(kind: &str) {
    let Some(store) = &store(kind) else { return };
    let count = RECORD + 30;
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let start = |number| {
        let script = journal.stay(&format!("r{number}"));
        Running::start(&mut store.dlock(&["run", "k", "--shared", "--", "sh", "-c", &script]))
    };
    let readers: Vec<Running> = (0..count).map(start).collect();
    store.await_waiting("k", count);
    holder.finish().is(0, "", "");
    wait_for("all readers to hold the key", || journal.entered().len() == count);
    for reader in readers {
        reader.finish().is(0, "", "");
    }
}

/// Early builds have created such tables in `MySQL`.
#[test(all(mysql), crowd)]
fn a_table_without_room_for_the_overflow_queue_is_enough() {
    let Some(store) = &store("mysql") else { return };
    store.mysql_sql("ALTER TABLE $T_life MODIFY lease CHAR(32) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL");
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let waiters = crowd(store, &journal, DLOCK.path(), ("crowd", RECORD + 10));
    assert_eq!(overflow(store), 0);
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
    assert_eq!(journal.most_at_once(), 1);
}

/// Everyone else dies at once, like the processes of one host.
#[test(all(postgres, mysql, nats), crowd)]
fn the_last_living_waiters_of_a_very_long_queue_get_the_key(kind: &str) {
    let Some(store) = &store(kind) else { return };
    let journal = Journal::new(store);
    let holder = store.holding("k", &["--ttl", "10"], "echo ready; cat >/dev/null");
    let mut dead = crowd(store, &journal, DLOCK.path(), ("dead", RECORD));
    dead.extend((0..2).map(|_| store.waiting("k", &[], "true")));
    let last: Vec<Running> =
        (0..4).map(|number| store.waiting("k", &[], &journal.visit(&number.to_string(), ":"))).collect();
    holder.signal(SIGKILL);
    for waiter in &dead {
        waiter.signal(SIGKILL);
    }
    for waiter in last {
        waiter.finish().is(0, "", "");
    }
    assert_eq!((journal.entered().len(), journal.most_at_once()), (4, 1));
}

/// For a moment, no client listens to the new server.
#[test(all(nats), alone)]
fn a_restart_of_nats_costs_no_waiter_of_a_very_long_queue_its_place() {
    let Some(store) = &mut store("nats") else { return };
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let names: Vec<String> = (0..45).map(|number| format!("w{number}")).collect();
    let waiters: Vec<Running> = names.iter().map(|name| store.waiting("k", &[], &journal.visit(name, ":"))).collect();
    assert!(overflow(store) > 20);
    // After this time, a client that does not listen may be dead.
    wait_for("the last one to have waited for a while", || {
        store.status("k")["queue"][44]["waiting_ms"].as_u64() > Some(5_000)
    });
    store.nats_mut()[0].kill();
    store.nats_mut()[0].start_again();
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
    journal.assert_order(&names);
    assert_eq!(journal.most_at_once(), 1);
}
