//! A server that is restarted or frozen, or ends its sessions, and clients that die while they wait.

use std::os::unix::process::ExitStatusExt as _;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGSTOP};

use super::{BOUNDED, lease_end};
use crate::support::journal::Journal;
use crate::support::mysql::{Server, has_mysql};
use crate::support::{Running, Store, wait_for};

#[test(ci(mysql), calm)]
fn a_server_restart_costs_no_client_its_key_or_its_place_and_fences_rise() {
    if !has_mysql() {
        return;
    }
    let mut store = Store::on_own_mysql(Server::start(&["innodb-flush-log-at-trx-commit=1"]));
    let journal = Journal::new(&store);
    // The lease has to outlast the restart, for which MySQL takes more than ten seconds on a busy machine.
    let holder = store.holding("k", &["--ttl", "45"], "echo ready; cat >/dev/null; exit 7");
    let patient = ["-w", "120", "--store-timeout", "60"];
    let waiters = ["a", "b", "c"].map(|name| store.waiting("k", &patient, &journal.visit(name, ":")));
    let before = lease_end(&store);
    store.mysql_mut().kill();
    store.mysql_mut().launch_again();
    // A new client may find the server starting up, or not listening yet.
    let newcomer = store.waiting("k", &patient, &journal.visit("d", ":"));
    store.mysql().await_ready();
    wait_for("a renewal", || lease_end(&store) > before);
    holder.finish().is(7, "", "");
    for waiter in waiters.into_iter().chain([newcomer]) {
        waiter.finish().is(0, "", "");
    }
    journal.assert_order(&["a", "b", "c", "d"]);
    assert_eq!(journal.most_at_once(), 1, "{:?}", journal.lines());
    assert!(journal.fences().is_sorted_by(|one, next| one < next), "{:?}", journal.fences());
}

#[test(all(mysql), calm)]
fn a_lease_that_ends_in_an_outage_after_the_command_was_not_lost() {
    if !has_mysql() {
        return;
    }
    let mut store = Store::on_own_mysql(Server::start(&["innodb-flush-log-at-trx-commit=1"]));
    let options = ["--ttl", "12", "--kill-after", "1", "--once-per", "1h"];
    let mut run = store.holding("k", &options, "echo ready; cat >/dev/null");
    let left = |end: SystemTime| end.duration_since(SystemTime::now()).unwrap_or_default();
    // dlock tries for 12 seconds to record a success. So the server has to be back a few seconds after the end of the lease.
    wait_for("the last moments before a renewal", || left(lease_end(&store)) < Duration::from_secs(9));
    let end = lease_end(&store);
    store.mysql_mut().kill();
    run.close_stdin();
    wait_for("the end of the lease", || left(end).is_zero());
    store.mysql_mut().launch_again();
    run.finish().says(0, &["cannot record the success of 'k', so the next run repeats it"]);
}

#[test(ci(mysql), calm)]
fn a_server_frozen_for_longer_than_a_lease_ends_the_command_before_the_lease() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(&[]));
    let tree = store.holding_tree(&["--ttl", "3", "-k", "0.5"]);
    let waiter = store.waiting("k", &["-w", "60", "--store-timeout", "30"], "echo in");
    store.mysql().freeze();
    let end = SystemTime::now() + Duration::from_secs(3);
    assert!(tree.await_set_end(&store) < end, "the tree ends before the lease");
    tree.dlock.finish().says(76, &["lost 'k'", "did not answer in time"]);
    store.run(&["run", "--store-timeout", "1", "k", "--", "true"]).says(69, &["did not answer in time"]);
    store.mysql().thaw();
    waiter.finish().is(0, "in\n", "");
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
fn dead_and_frozen_waiters_are_skipped_and_the_key_of_a_dead_holder_is_free_after_its_lease() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_mysql();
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
    // The server tells the next waiter that the first one is dead. So this waiter watches for the end of the lease.
    let late = started.duration_since(end).expect("the key is not free before the lease ends");
    assert_shorter!(late, Duration::from_secs(12));
    frozen.signal(SIGCONT);
    assert_eq!(frozen.finish().stdout, "never\n");
    assert_eq!(dead.finish().status.signal(), Some(SIGKILL as i32));
    let _ = tree.dlock.finish();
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

#[test(all(mysql), crowd)]
fn holders_leave_half_of_the_connections_to_others() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(&["max-connections=40"]));
    store.run(&["setup"]).store_id();
    let mut holders: Vec<_> = (0..60)
        .map(|number| store.holding(&number.to_string(), &["--ttl", "12"], "echo ready; cat >/dev/null"))
        .collect();
    let used = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER = 'dlock'";
    // While many holders send a heartbeat, the server may refuse the query.
    wait_for("most holders to disconnect", || {
        store.mysql().try_ask(used).is_ok_and(|used| used.parse::<u32>().expect("a number") <= 22)
    });
    store.run(&["unlock", "7", "--yes"]).is(0, "", "");
    wait_for("the next heartbeat of the unlocked run", || holders[7].has_ended());
    for (number, holder) in holders.into_iter().enumerate() {
        assert_eq!(holder.finish().status.code(), Some(if number == 7 { 76 } else { 0 }), "{number}");
    }
}

#[test(all(mysql), calm)]
fn holders_keep_their_connections_while_an_application_takes_all_others() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(&["max-connections=30"]));
    store.run(&["setup"]).store_id();
    // The application has the login of dlock.
    let connect = || {
        let mut client =
            Running::start(store.mysql_client().args(["-udlock", "-ppass word", "-e", "SELECT 1; \\! cat"]));
        client.read_line().map(|_| client)
    };
    let mut monitor = Running::start(&mut store.mysql_client());
    let mut version = || {
        monitor.write_line("SELECT SUM(version) FROM dlock;");
        monitor.read_line().and_then(|line| line.parse::<u64>().ok()).expect("a number")
    };
    let other = store.hold("z");
    let mut application: Vec<Running> = std::iter::from_fn(connect).take(20).collect();
    let holder = store.holding("k", &["--ttl", "6"], "echo ready; cat >/dev/null; exit 7");
    // This run holds one key, and finds no room to wait for the other.
    let both = Running::start(&mut store.dlock(&["run", "--ttl", "6", "a", "--also", "z", "--", "echo", "in"]));
    wait_for("the first key", || store.status("a")["held"] == true);
    let fence = store.status("a")["fence"].clone();
    for renewals in [4, 10] {
        let before = version();
        wait_for("renewals", || {
            application.extend(connect().filter(|_| renewals > 4));
            version() >= before + renewals
        });
    }
    holder.finish().is(7, "", "");
    for client in application {
        client.finish();
    }
    assert_eq!(store.status("a")["fence"], fence);
    other.finish().is(0, "", "");
    both.finish().is(0, "in\n", "");
}

#[test(all(mysql), alone)]
fn more_waiters_than_connections_all_get_the_key() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(&["max-connections=20"]));
    store.run(&["setup"]).store_id();
    // The waiters take more time than dlock gives to an unreachable server.
    let run = || Running::start(&mut store.dlock(&["--store-timeout", "2", "run", "k", "--", "sleep", "0.1"]));
    let runs: Vec<Running> = std::iter::repeat_with(run).take(60).collect();
    for run in runs {
        run.finish().is(0, "", "");
    }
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
