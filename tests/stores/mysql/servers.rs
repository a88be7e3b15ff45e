//! A server that is down or ends its sessions, a client that is frozen, and many readers.

use std::time::{Duration, Instant, SystemTime};

use super::{BOUNDED, lease_end};
use crate::support::journal::Journal;
use crate::support::mysql::{Server, has_mysql};
use crate::support::{Running, Store, wait_for};

#[test(all(mysql), calm)]
fn a_success_counts_if_its_lease_ends_while_the_server_is_down() {
    if !has_mysql() {
        return;
    }
    let mut store = Store::on_own_mysql(Server::start(&["innodb-flush-log-at-trx-commit=1"]));
    let options = ["--ttl", "12", "--kill-after", "1", "--once-per", "1h"];
    let mut run = store.holding("k", &options, "echo ready; cat >/dev/null");
    let left = |end: SystemTime| end.duration_since(SystemTime::now()).unwrap_or_default();
    let end = lease_end(&store);
    store.mysql_mut().kill();
    run.close_stdin();
    wait_for("the end of the lease", || left(end).is_zero());
    store.mysql_mut().launch_again();
    assert!(run.finish().status.success());
    store.run(&["run", "k", "--once-per", "1h", "--", "echo", "again"]).says(75, &["has succeeded"]);
}

#[test(all(mysql), calm)]
fn holders_and_waiters_replace_sessions_that_were_killed() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(&[]));
    let holder = store.holding("k", &["--ttl", "6"], "echo ready; cat >/dev/null; exit 7");
    let waiter = store.waiting("k", &BOUNDED, "echo in");
    store.await_listening(&holder);
    let sessions = "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = 'dlock'";
    for _ in 0..3 {
        let before = lease_end(&store);
        for session in store.mysql_sql(sessions).lines() {
            // It may have ended by itself.
            let _ = store.mysql().try_ask(&format!("KILL CONNECTION {session}"));
        }
        wait_for("a renewal", || lease_end(&store) > before);
    }
    holder.finish().is(7, "", "");
    waiter.finish().is(0, "in\n", "");
}

#[test(all(mysql), calm)]
fn a_client_that_is_frozen_in_a_transaction_blocks_others_for_about_a_second() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_mysql();
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    // What a client sends before it writes, and then nothing more.
    let lock = "SET SESSION wait_timeout = 1; START TRANSACTION; SELECT record FROM $T WHERE name = 'k' FOR UPDATE";
    let script = format!("{}; \\! sleep 20", lock.replace("$T", store.mysql_table()));
    let mut frozen = Running::start(store.mysql_client().args(["-e", &script]));
    frozen.read_line().expect("the row is locked");
    let start = Instant::now();
    store.run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    assert_within!(start, Duration::from_millis(2500));
}

#[test(all(mysql), calm)]
fn shared_waiters_start_together_however_many_they_are() {
    const READERS: usize = 30;
    if !has_mysql() {
        return;
    }
    let store = Store::on_mysql();
    let journal = Journal::new(&store);
    let holder = store.hold("k");
    let names: Vec<String> = (0..READERS).map(|number| format!("{number}")).collect();
    let readers: Vec<Running> =
        names.iter().map(|name| store.waiting("k", &["-s", "-w", "120"], &journal.stay(name))).collect();
    let start = Instant::now();
    holder.finish().is(0, "", "");
    for name in &names {
        journal.await_entry(name);
    }
    assert_within!(start, Duration::from_secs(5));
    for reader in readers {
        reader.finish().is(0, "", "");
    }
}
