//! Holders, waiters and servers that are killed or frozen.
//!
//! A command must never outlive its lease. Waiters must wait for a dead holder only until its lease ends.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::thread::{self, sleep};
use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGSTOP, SIGTERM};
use nix::sys::signal::kill;
use nix::unistd::Pid;

use super::{BOUNDED, lease_end};
use crate::support::redis::{REDIS, Server, VALKEY, on_a_server, on_both};
use crate::support::tree::Tree;
use crate::support::{Running, Store, child_of, has, wait_for};

/// Options that make a server write its changes to a file before it replies.
const APPEND_ONLY: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "no"];

/// The number of holders on the frozen server, and how many of them run at once.
const HOLDERS: usize = 50;
const GROUP_SIZE: usize = 10;

/// The minimum time between the kill of a tree and the end of its lease.
const KILL_TIME: Duration = Duration::from_millis(50);

/// Parses a time in microseconds since 1970, as commands print it.
fn parse_time(line: &str) -> SystemTime {
    let micros = line.trim_end().parse().unwrap_or_else(|_| panic!("{line:?} is no time"));
    SystemTime::UNIX_EPOCH + Duration::from_micros(micros)
}

/// Returns `count` stores with different prefixes on one server.
fn separate_stores(server: &Server, count: usize) -> Vec<Store> {
    (0..count).map(|number| Store::new().at(&format!("{}?prefix=p{number}", server.url()))).collect()
}

/// Lets the leases of several keys expire, each with a waiter.
///
/// Returns how long after the end of each lease the waiter's command started, in sorted order.
fn expire_leases(server: &Server) -> Vec<Duration> {
    let expire = |store: Store| {
        assert!(store.run(&["acquire", "k", "--ttl", "3"]).status.success());
        let end = lease_end(&store);
        let done = store.waiting("k", &BOUNDED, "date +%s%6N").finish();
        assert_eq!(done.stderr, "");
        let late = parse_time(&done.stdout).duration_since(end);
        late.expect("the key is not free before the lease ends")
    };
    let threads: Vec<_> =
        separate_stores(server, 7).into_iter().map(|store| thread::spawn(move || expire(store))).collect();
    let mut late: Vec<Duration> =
        threads.into_iter().map(|thread| thread.join().expect("the thread does not panic")).collect();
    late.sort_unstable();
    late
}

/// Checks that one of three measurements is below `limit`. The machine may be busy during the other two.
#[track_caller]
fn assert_once_shorter(limit: Duration, what: &str, measure: impl Fn() -> Duration) {
    let took = (0..2).map(|_| measure()).find(|took| *took < limit).unwrap_or_else(&measure);
    assert_shorter!(took, limit, "{what}");
}

/// Checks that the next command starts soon after the end of a lease.
///
/// The server checks its clock only once a second, and clients must not wait for that.
#[expect(clippy::print_stderr, reason = "the user wants to see the times")]
fn check_hand_over(program: &'static str) {
    const LIMIT: Duration = Duration::from_millis(50);
    if !has(program) {
        return;
    }
    let server = Server::start(program, &["--hz", "1"]);
    assert_once_shorter(LIMIT, "the next command starts soon after the end of a lease", || {
        let late = expire_leases(&server);
        eprintln!("from the end of a lease to the start of the next command, {program}: {late:?}");
        late[2]
    });
}

#[test(all(redis), alone)]
fn a_key_is_free_when_its_lease_ends_on_redis() {
    check_hand_over(REDIS);
}

#[test(all(redis), alone)]
fn a_key_is_free_when_its_lease_ends_on_valkey() {
    check_hand_over(VALKEY);
}

/// Kills a waiter that was just offered the key.
///
/// Returns the time from the offer to the start of the next waiter's command, or `Duration::MAX` if the test missed the
/// offer.
fn kill_first_waiter(store: &Store) -> Duration {
    let mut holder = store.hold("k");
    let head = store.waiting("k", &BOUNDED, "echo never");
    let mut next = store.waiting("k", &BOUNDED, "date +%s%6N");
    head.signal(SIGSTOP);
    holder.close_stdin();
    let mut offered = None;
    wait_for("an offer", || {
        let record = store.server().record("k");
        offered = record.into_iter().find_map(|(field, since)| field.starts_with("o:").then_some(since));
        offered.is_some() || next.has_ended()
    });
    head.signal(SIGKILL);
    let done = next.finish();
    assert_eq!((done.status.code(), &*done.stderr), (Some(0), ""));
    holder.finish().is(0, "", "");
    let head = head.finish();
    assert_eq!((head.status.signal(), &*head.stdout), (Some(SIGKILL as i32), ""));
    let Some(offered) = offered else { return Duration::MAX };
    parse_time(&done.stdout).duration_since(parse_time(&offered)).expect("the offer came first")
}

#[test(all(redis), alone)]
fn a_waiter_that_is_killed_after_an_offer_is_skipped_within_a_second() {
    on_both(|store| {
        let limit = Duration::from_millis(1100);
        assert_once_shorter(limit, "the next waiter starts soon after the offer", || kill_first_waiter(store));
    });
}

/// Returns the end of the lease of `k` according to the server's append-only file.
fn logged_lease_end(folder: &Path, store: &Store) -> SystemTime {
    let prefix = store.prefix();
    let files = fs::read_dir(folder).expect("the server writes").map(|entry| entry.expect("a file").path());
    let file = files.into_iter().find(|path| path.to_string_lossy().ends_with(".incr.aof")).expect("it has begun");
    let bytes = fs::read(file).expect("it can be read");
    let text = String::from_utf8_lossy(&bytes);
    let ours = |command: &&str| command.contains(&format!("\r\n{prefix}:{{k}}:record\r\n"));
    let last = text.split("HSET\r\n").filter(ours).filter_map(|command| command.split_once("\"until\":\"")).last();
    let (_, until) = last.expect("it was granted");
    parse_time(until.split('"').next().unwrap_or_default())
}

/// Freezes a server that has many holders, and some of these holders.
fn freeze_server(program: &'static str) {
    if !has(program) {
        return;
    }
    let server = Server::start(program, &APPEND_ONLY);
    for some in separate_stores(&server, HOLDERS).chunks(GROUP_SIZE) {
        let trees: Vec<Tree> = some.iter().map(|store| store.holding_tree(&["--ttl", "1"])).collect();
        server.freeze();
        // The guardian must kill the tree of a frozen dlock.
        let frozen = &trees[..GROUP_SIZE / 5];
        for tree in frozen {
            tree.dlock.signal(SIGSTOP);
        }
        let ends: Vec<SystemTime> = thread::scope(|scope| {
            let watchers: Vec<_> =
                trees.iter().zip(some).map(|(tree, store)| scope.spawn(|| tree.await_set_end(store))).collect();
            watchers.into_iter().map(|watcher| watcher.join().expect("it ends")).collect()
        });
        for ((set, tree), store) in ends.into_iter().zip(&trees).zip(some) {
            let left = logged_lease_end(&server.path("appendonlydir"), store).duration_since(set);
            assert!(left.as_ref().is_ok_and(|left| *left > KILL_TIME), "the lease lasts for {left:?} after the kill");
            tree.is_gone();
        }
        server.thaw();
        for tree in frozen {
            tree.dlock.signal(SIGCONT);
        }
        for tree in trees {
            tree.dlock.finish().without_kill_warning().says(76, &["lost 'k'"]);
        }
    }
}

#[test(ci(redis), calm)]
fn a_server_frozen_for_longer_than_the_ttl_ends_each_command_before_its_lease_on_redis() {
    freeze_server(REDIS);
}

#[test(all(redis), calm)]
fn a_server_frozen_for_longer_than_the_ttl_ends_each_command_before_its_lease_on_valkey() {
    freeze_server(VALKEY);
}

#[test(all(redis), calm)]
fn the_command_of_a_frozen_dlock_can_clean_up_before_its_lease_ends() {
    on_a_server(REDIS, |store| {
        let script = "exec 2>/dev/null; trap 'echo clean; exit' TERM; echo ready; while :; do sleep 0.05; done";
        let mut holder = store.holding("k", &["--ttl", "4", "-k", "2"], script);
        holder.signal(SIGSTOP);
        holder.await_line("clean");
        let end = lease_end(store);
        assert!(SystemTime::now() < end, "its lease was to end at {end:?}");
        holder.signal(SIGCONT);
        holder.finish().says(76, &["lost 'k'", "suspended"]);
    });
}

#[test(all(redis), calm)]
fn a_server_frozen_for_less_than_the_lease_ends_no_command() {
    on_both(|store| {
        let holder = store.holding("k", &["--ttl", "3"], "echo ready; cat >/dev/null; exit 7");
        let before = lease_end(store);
        store.server().freeze();
        // At most 1.7 s have passed since the last renewal. After 2 s the command would get SIGTERM.
        sleep(Duration::from_secs(1));
        store.server().thaw();
        wait_for("a renewal", || lease_end(store) > before);
        holder.finish().is(7, "", "");
    });
}

#[test(all(redis), calm)]
fn a_client_that_gave_up_on_a_frozen_server_blocks_no_others_when_it_resumes() {
    on_both(|store| {
        store.run(&["run", "other", "--", "true"]).is(0, "", "");
        store.server().freeze();
        let run = ["run", "k", "-n", "--min-hold", "10m", "--store-timeout", "1", "--", "echo", "started"];
        store.run(&run).says(69, &["did not answer"]);
        let waiter = Running::start(&mut store.dlock(&["run", "k", "--min-hold", "10m", "--", "echo", "started"]));
        sleep(Duration::from_millis(1200));
        waiter.signal(SIGTERM);
        waiter.finish().died_of(SIGTERM);
        store.server().thaw();
        store.run(&["run", "k", "-n", "--", "echo", "in"]).is(0, "in\n", "");
    });
}

#[test(all(redis), calm)]
fn a_waiter_that_times_out_on_a_frozen_server_is_told_that_the_key_is_held() {
    on_both(|store| {
        let _holder = store.hold("k");
        let waiter = Running::start(&mut store.dlock(&["run", "k", "-w", "1.5", "--", "true"]));
        store.await_waiting("k", 1);
        store.server().freeze();
        let done = waiter.finish();
        store.server().thaw();
        done.says(75, &["'k' is", "gave up after 1s"]);
    });
}

#[test(all(redis), calm)]
fn a_lost_lease_is_blamed_on_the_silent_server_even_with_a_short_kill_timeout() {
    on_both(|store| {
        let holder = store.holding("k", &["--ttl", "2s", "-k", "10ms"], "echo ready; sleep 60");
        store.server().freeze();
        holder.finish().says(76, &["lost 'k'", "did not answer in time"]);
        store.server().thaw();
    });
}

#[test(ci(redis), calm)]
fn dlock_ends_the_command_in_time_if_the_guardian_and_the_server_are_frozen() {
    on_both(|store| {
        let tree = store.holding_tree(&["--ttl", "4"]);
        let guardian = child_of(tree.dlock.pid().as_raw());
        // The server is frozen after the guardian. Renewals go on until then, so the lease ends no sooner than `end`.
        kill(Pid::from_raw(guardian), SIGSTOP).expect("it lives");
        store.server().freeze();
        let end = SystemTime::now() + Duration::from_secs(4);
        assert!(store.await_end_of_tree() < end, "the tree outlived its lease");
        tree.dlock.finish().without_kill_warning().says(76, &["lost 'k'"]);
        store.server().thaw();
    });
}

#[test(all(redis), calm)]
fn a_command_that_may_outlive_its_lease_continues_while_its_dlock_is_frozen() {
    on_both(|store| {
        let mut holder = store.holding("k", &["--ttl", "1", "--on-lost", "continue"], "echo ready; read x; echo $x");
        holder.freeze();
        // Another client gets the key once the lease is over.
        store.run(&["run", "k", "-w", "20", "--", "echo", "next"]).is(0, "next\n", "");
        holder.signal(SIGCONT);
        holder.write_line("on");
        holder.await_line("on");
        holder.finish().says(76, &["lost 'k'"]);
    });
}
