//! `--sequence`: only the newest build gets the key.

use std::fs::{self, File};
use std::process::{Child, Stdio};

use nix::sys::signal::Signal;

use super::{all_succeed, join, start};
use crate::support::journal::Journal;
use crate::support::schema::assert_schema;
use crate::support::{DLOCK, Done, Running, Store, wait_for};

fn build(store: &Store, number: &str) -> Done {
    store.run(&["run", "k", "-n", "--sequence", number, "--", "true"])
}

#[test(quick(file, redis), all(every_store))]
fn of_the_builds_that_wait_only_the_newest_runs(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.holding("k", &["--sequence", "1"], "echo ready; cat >/dev/null");
    // The builds are far from the head of the queue.
    let plain = ["a", "b", "c"].map(|name| join(store, &journal, name, &[]));
    let second = join(store, &journal, "2", &["--sequence", "2"]);
    let third = join(store, &journal, "3", &["--sequence", "3", "-E", "0"]);
    second.finish().says(75, &["'k': build 2 is superseded by build 3, which waits for it"]);
    let newest = ["4", "4"].map(|number| join(store, &journal, number, &["--sequence", number]));
    third.finish().says(0, &["build 3 is superseded by build 4"]);
    start(store, &journal, "3", &["--sequence", "3"]).finish().says(75, &["superseded by build 4, which waits"]);
    all_succeed([holder].into_iter().chain(plain).chain(newest));
    assert_eq!(journal.entered().len(), 5);
    assert_eq!(journal.entered().iter().filter(|name| *name == "4").count(), 2);
}

#[test(quick(file, redis), all(every_store))]
fn a_number_counts_until_the_key_is_forgotten(store: &Store) {
    // These numbers are the same as floating-point numbers.
    let [low, high] = ["18446744073709551614", "18446744073709551615"];
    build(store, "9").is(0, "", "");
    build(store, "10").is(0, "", "");
    let holder = store.holding("k", &["--sequence", high], "echo ready; cat >/dev/null");
    build(store, low).says(75, &[&format!("superseded by build {high}, which holds it")]);
    holder.finish().is(0, "", "");
    build(store, high).is(0, "", "");
    store.run(&["run", "k", "-n", "--", "true"]).is(0, "", "");
    store.run(&["acquire", "k", "--ttl=30s", "--sequence", low]).says(75, &["which has held it"]);
    assert_eq!(store.status("k")["sequence"], u64::MAX);
    store.run(&["forget", "k", "--yes"]).is(0, "", "");
    build(store, "0").is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_build_that_never_got_the_key_does_not_count_after_it_has_left(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let cancelled = join(store, &journal, "9", &["--sequence", "9"]);
    cancelled.signal(Signal::SIGTERM);
    cancelled.finish().died_of(Signal::SIGTERM);
    let waiter = join(store, &journal, "5", &["--sequence", "5"]);
    build(store, "8").says(75, &["'k' is held by"]);
    all_succeed([holder, waiter]);
    assert_eq!(journal.entered(), ["5"]);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_build_that_a_pause_keeps_from_a_new_key_does_not_count(store: &Store) {
    store.run(&["pause", "-q", "*", "--for", "1h"]).is(0, "", "");
    build(store, "8").says(75, &["paused"]);
    store.run(&["resume", "*"]).is(0, "", "");
    build(store, "7").is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_build_inside_its_lease_finishes_although_a_newer_one_waits(store: &Store) {
    let journal = Journal::new(store);
    let step = |verb: &[&str], number| {
        store.run(&[&[verb[0], "k", "--owner", "pr", "--sequence", number], &verb[1..]].concat())
    };
    let lease = step(&["acquire"], "5").stdout;
    let newer = join(store, &journal, "7", &["--sequence", "7"]);
    step(&["run", "--", "true"], "5").is(0, "", "");
    step(&["acquire"], "6").is(0, &lease, "");
    step(&["acquire"], "5").says(75, &["build 5 is superseded by build 6"]);
    step(&["run", "--", "true"], "5").says(75, &["build 5 is superseded by build 6"]);
    store.run(&["release", "k", "--owner", "pr"]).is(0, "", "");
    all_succeed([newer]);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_paused_build_does_not_supersede_one_that_passes_the_pause(store: &Store) {
    let journal = Journal::new(store);
    store.run(&["pause", "k", "--for", "1h"]).is(0, "", "");
    let paused = join(store, &journal, "11", &["--sequence", "11"]);
    start(store, &journal, "10", &["--ignore-pause", "--sequence", "10"]).finish().is(0, "", "");
    store.run(&["resume", "k"]).is(0, "", "");
    all_succeed([paused]);
    journal.assert_order(&["10", "11"]);
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_build_that_gives_up_on_a_further_key_does_not_count(store: &Store) {
    build(store, "4").is(0, "", "");
    let holder = store.hold("z");
    store.run(&["run", "k", "--also", "z", "-w", "1s", "--sequence", "6", "--", "true"]).says(75, &["'z' is held by"]);
    holder.finish().is(0, "", "");
    build(store, "3").says(75, &["superseded by build 4"]);
    build(store, "5").is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_build_counts_only_once_it_has_all_its_keys(store: &Store) {
    let holder = store.hold("z");
    let newest = |script| ["run", "-q", "k", "--also", "z", "--ttl", "4s", "--sequence", "9", "-c", script];
    store.run(&[&["run", "k", "--", DLOCK.path()], &newest("true")[..], &["-n"]].concat()).is(75, "", "");
    build(store, "5").is(0, "", "");
    let killed = Running::start(&mut store.dlock(&newest("true")));
    store.await_waiting("z", 1);
    build(store, "6").says(75, &["superseded by build 9, which holds it"]);
    killed.signal(Signal::SIGKILL);
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    build(store, "6").is(0, "", "");
    let mut running = Running::start(&mut store.dlock(&newest("echo ready; cat")));
    wait_for("the build in the queue", || store.queue("z").contains(&running.pid().as_raw()));
    all_succeed([holder]);
    running.await_line("ready");
    running.signal(Signal::SIGKILL);
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    build(store, "8").says(75, &["superseded by build 9"]);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_paused_build_does_not_supersede_a_hotfix_at_a_further_key(store: &Store) {
    let journal = Journal::new(store);
    store.run(&["pause", "a", "k", "--for", "1h"]).is(0, "", "");
    let paused = start(store, &journal, "11", &["--also", "a", "--sequence", "11"]);
    store.await_waiting("a", 1);
    start(store, &journal, "10", &["--also", "a", "--ignore-pause", "--sequence", "10"]).finish().is(0, "", "");
    store.run(&["resume", "a", "k"]).is(0, "", "");
    all_succeed([paused]);
    journal.assert_order(&["10", "11"]);
}

#[test(quick(file, redis))]
fn a_superseded_build_is_in_the_report_and_the_history(store: &Store) {
    build(store, "2").is(0, "", "");
    let file = store.path("report");
    let path = file.to_str().expect("UTF-8");
    let done = store.run(&["--log-format", "json", "run", "k", "--sequence", "1", "--report", path, "--", "true"]);
    assert_eq!(assert_schema("log", &done.stderr)["reason"], "superseded");
    let report = assert_schema("report", &std::fs::read_to_string(&file).expect("a report"));
    assert_eq!((&report["reason"], &report["sequence"]), (&"superseded".into(), &1.into()));
    let history = assert_schema("history", &store.run(&["history", "k", "--json"]).stdout);
    assert_eq!(
        (&history["events"][0]["sequence"], &history["refused"][0]["reason"]),
        (&2.into(), &"superseded".into())
    );
}

#[test(quick(file, redis))]
fn a_build_with_a_further_key_does_not_count_if_its_job_is_done(store: &Store) {
    let holder = store.hold("k");
    let done = store.waiting("k", &["--also", "z", "--once-per", "1h", "--sequence", "9"], "echo again");
    all_succeed([holder]);
    done.finish().says(75, &["has succeeded"]);
    build(store, "6").is(0, "", "");
}

#[test(quick(file, redis))]
fn a_build_with_a_slot_does_not_start_after_a_newer_one(store: &Store) {
    let (journal, holder) = (Journal::new(store), store.hold("z"));
    let older = start(store, &journal, "8", &["--also", "z", "--slots", "2", "--sequence", "8"]);
    store.await_waiting("z", 1);
    all_succeed([start(store, &journal, "9", &["--slots", "2", "--sequence", "9"]), holder]);
    older.finish().says(75, &["superseded by build 9"]);
}

#[test(quick(file, redis))]
fn a_build_number_concerns_the_first_key(store: &Store) {
    store.run(&["run", "a", "--also", "k", "--sequence", "5", "--min-hold", "1ms", "--", "true"]).is(0, "", "");
    store.run(&["run", "k", "--sequence", "1", "--", "true"]).is(0, "", "");
    store.run(&["run", "a", "--sequence", "1", "--", "true"]).says(75, &["superseded by build 5"]);
}

#[test(quick(file, redis), calm)]
fn only_the_newest_build_runs_that_waits_for_a_further_key(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("a");
    let builds = [("k", "2"), ("k", "3"), ("other", "9")].map(|(key, number)| {
        let build = Running::start(&mut store.dlock(&[
            "run",
            key,
            "--also",
            "a",
            "--sequence",
            number,
            "--",
            "sh",
            "-c",
            &journal.visit(number, ":"),
        ]));
        wait_for("the build in the queue", || store.queue("a").contains(&build.pid().as_raw()));
        build
    });
    let [superseded, newest, unrelated] = builds;
    all_succeed([holder, newest, unrelated]);
    superseded.finish().says(75, &["'k': build 2 is superseded by build 3"]);
    assert_rule_eq!(journal.entered(), ["3", "9"]);
}

#[test]
fn a_build_number_is_a_whole_number() {
    let store = Store::new();
    for number in ["", "-1", "+1", "1.2", "v7", "18446744073709551616"] {
        build(&store, number).says(64, &["is not a build number"]);
    }
    assert!(store.is_untouched());
}

#[test(ci(file, redis, postgres, mysql, nats, etcd, quorum), all(kubernetes, s3), alone)]
fn the_numbers_of_shuffled_builds_never_fall(store: &Store) {
    const BUILDS: u32 = 300;
    let journal = Journal::new(store);
    let messages = |index: u32| store.path(&format!("messages-{index}"));
    let mut builds: Vec<(bool, Child)> = Vec::new();
    for index in 0..BUILDS {
        // Each group of twenty comes in another order.
        let number = (index / 20 * 20 + (index * 7 + index / 20) % 20).to_string();
        let script = journal.visit(&number, "sleep 0.02");
        let mut run = store.dlock(&["run", "k", "--sequence", &number, "--ttl", "3s", "--", "sh", "-c", &script]);
        let stderr = File::create(messages(index)).expect("the directory exists");
        let run = run.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr).spawn();
        builds.push((index % 10 == 3, run.expect("dlock starts")));
        if let Some((true, victim)) = builds.iter_mut().rev().nth(6) {
            victim.kill().expect("it is a child");
        }
    }
    for (index, (is_killed, mut build)) in (0..).zip(builds) {
        let code = build.wait().expect("it is a child").code();
        assert!(is_killed || matches!(code, Some(0 | 75)), "{code:?}: {:?}", fs::read_to_string(messages(index)));
    }
    let numbers: Vec<u32> = journal.entered().iter().map(|name| name.parse().expect("a number")).collect();
    assert_rule!(numbers.is_sorted(), "{numbers:?}");
    assert_eq!(numbers.last(), Some(&(BUILDS - 1)));
    // A killed build does not write that it leaves. Each other one leaves before the next one enters.
    let lines = journal.lines();
    assert_rule!(lines.windows(2).all(|pair| pair[1][0] == "enter" || pair[0][1] == pair[1][1]), "{lines:?}");
}
