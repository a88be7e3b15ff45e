//! `--replace`: a newer run stops the holders, and starts when their commands have ended.

use std::process::Stdio;

use nix::sys::signal::Signal;
use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::{all_succeed, join, start};
use crate::support::journal::Journal;
use crate::support::schema::assert_schema;
use crate::support::{DLOCK, Running, Store, command, finish};

const STAY: &str = "echo ready; cat >/dev/null";

/// A command that prints `stopping` when it is asked to, and then stays until its stdin is closed.
const SLOW_TO_STOP: &str = "trap 'echo stopping; read -r _; exit' TERM; echo ready; sleep 600 & wait";

/// Starts a holder of `k` with [`SLOW_TO_STOP`].
fn slow_holder(store: &Store, options: &[&str]) -> Running {
    let holder = store.holding("k", &[&["--ttl", "2m", "-k", "1m"], options].concat(), SLOW_TO_STOP);
    store.await_listening(&holder);
    holder
}

#[track_caller]
fn assert_not_stopped(store: &Store) {
    let history = store.run(&["history", "k"]).stdout;
    assert_rule!(!history.contains("replaced"), "{history}");
}

#[test(quick(file, redis), ci(ordered_stores), calm)]
fn a_run_starts_when_the_command_that_it_replaces_has_ended(store: &Store) {
    let (journal, mut holder) = (Journal::new(store), slow_holder(store, &[]));
    let earlier = [join(store, &journal, "plain", &[]), join(store, &journal, "urgent", &["--first"])];
    let newer = join(store, &journal, "newer", &["--replace", "--note", "push 2"]);
    holder.await_line("stopping");
    assert_eq!(
        assert_schema("status", &store.run(&["status", "k", "--json"]).stdout)["keys"][0]["queue"][0]["replace"],
        true
    );
    assert_rule!(journal.entered().is_empty());
    holder.finish().says(76, &[&format!("pid {}", newer.pid()), "push 2", "replaced"]);
    let pid = newer.pid();
    all_succeed([newer].into_iter().chain(earlier));
    journal.assert_order(&["newer", "urgent", "plain"]);
    let history = store.run(&["history", "k"]).stdout;
    assert!(
        history.lines().any(|line| line.contains("replaced by") && line.contains(&format!("pid {pid}"))),
        "{history}"
    );
    assert_schema("history", &store.run(&["history", "k", "--json"]).stdout);
}

#[test(quick(file, redis), ci(ordered_stores))]
fn a_build_stops_only_older_builds(store: &Store) {
    let (journal, mut holder) = (Journal::new(store), slow_holder(store, &["--sequence", "5"]));
    start(store, &journal, "4", &["--replace", "--sequence", "4"]).finish().says(75, &["superseded by build 5"]);
    let same = join(store, &journal, "5", &["--replace", "--sequence", "5"]);
    assert_not_stopped(store);
    let newer = join(store, &journal, "6", &["--replace", "--sequence", "6"]);
    holder.await_line("stopping");
    same.finish().says(75, &["superseded"]);
    holder.finish().says(76, &["replaced"]);
    all_succeed([newer]);
    let by_hand = store.hold("k");
    let patient = join(store, &journal, "7", &["--replace", "--sequence", "7"]);
    all_succeed([by_hand, patient]);
    journal.assert_order(&["6", "7"]);
}

#[test(quick(file, redis), ci(ordered_stores))]
fn of_several_waiters_only_the_last_one_runs(store: &Store) {
    let (journal, holder) = (Journal::new(store), slow_holder(store, &[]));
    let [first, second, last] = ["1", "2", "3"].map(|name| join(store, &journal, name, &["--replace", "-E", "9"]));
    for superseded in [first, second] {
        superseded.finish().says(9, &["superseded by a later run with '--replace'"]);
    }
    holder.finish().says(76, &["replaced"]);
    all_succeed([last]);
    journal.assert_order(&["3"]);
}

#[test(quick(file, redis), all(each_kind))]
fn a_replaced_waiter_for_a_further_key_does_not_come_back(store: &Store) {
    let (journal, holder) = (Journal::new(store), slow_holder(store, &[]));
    let [first, last] = ["1", "2"].map(|name| join(store, &journal, name, &["--replace", "--also", "a"]));
    first.finish().says(75, &["superseded by a later run with '--replace'", &format!("pid {}", last.pid())]);
    holder.finish().says(76, &["replaced"]);
    all_succeed([last]);
    journal.assert_order(&["2"]);
}

#[test(quick(file, redis), all(each_kind))]
fn the_number_of_a_step_counts_for_its_lease(store: &Store) {
    for (lease, own, higher) in [(&["--sequence", "1"][..], "5", "6"), (&[], "7", "8")] {
        assert!(store.run(&[&["acquire", "k", "--owner", "pr"], lease].concat()).status.success());
        let mut step = slow_holder(store, &["--owner", "pr", "--sequence", own]);
        let same = store.waiting("k", &["--replace", "--sequence", own], "true");
        assert_rule!(!store.run(&["history", "k"]).stdout.contains("being replaced"));
        let newer = store.waiting("k", &["--replace", "--sequence", higher], "true");
        step.await_line("stopping");
        same.finish().says(75, &["superseded"]);
        step.finish().says(76, &["replaced"]);
        all_succeed([newer]);
    }
}

#[test(quick(file, redis))]
fn a_run_says_that_it_does_not_replace_its_own_owner(store: &Store) {
    assert!(store.run(&["acquire", "k", "--owner", "pr"]).status.success());
    let step = store.holding("k", &["--owner", "pr"], STAY);
    let mut next = Running::start(&mut store.dlock(&["run", "k", "--owner", "pr", "--replace", "--", "true"]));
    next.await_message("'--replace' does not end the lease of its own owner 'pr'");
    all_succeed([step]);
    assert!(next.finish().status.success());
}

#[test(quick(file, redis), all(each_kind))]
fn a_paused_run_stops_the_holder_only_after_the_pause(store: &Store) {
    for (paused, also) in [("*", &[][..]), ("*", &["--also", "z"]), ("k", &["--also", "a"])] {
        let mut holder = slow_holder(store, &[]);
        assert!(store.run(&["pause", paused, "--for", "1h"]).status.success());
        let newer = store.waiting("k", &[&["--replace"], also].concat(), "true");
        assert_rule!(!store.run(&["history", "k"]).stdout.contains("being replaced"));
        store.run(&["resume", paused]).is(0, "", "");
        holder.await_line("stopping");
        holder.finish().says(76, &["replaced"]);
        all_succeed([newer]);
    }
}

#[test(quick(file, redis), ci(each_kind))]
fn all_holders_of_slots_are_replaced(store: &Store) {
    let journal = Journal::new(store);
    let holders = [(); 2].map(|()| slow_holder(store, &["--slots", "3"]));
    let newer = join(store, &journal, "newer", &["--replace", "--slots", "3"]);
    for mut holder in holders {
        holder.await_line("stopping");
        assert_rule!(journal.entered().is_empty());
        holder.finish().says(76, &["replaced"]);
    }
    all_succeed([newer]);
}

#[test(quick(file, redis), calm)]
fn a_run_whose_job_is_done_stops_no_holder(store: &Store) {
    let yearly = crate::jobs::schedule::yearly();
    let again = |option: &str| store.run(&["run", "k", "--replace", "-w", "1s", option, "-c", STAY]);
    // cron starts the same line again while the job runs.
    let job = store.holding("k", &[&yearly], STAY);
    again(&yearly).says(75, &["'k' is held by"]);
    job.finish().is(0, "", "");
    let holder = store.hold("k");
    again(&yearly).says(75, &["has succeeded"]);
    again("--once-per=1h").says(75, &["has succeeded"]);
    holder.finish().is(0, "", "");
}

#[test(quick(file, redis))]
fn a_nested_run_stops_no_holder(store: &Store) {
    let inner = [DLOCK.path(), "run", "k", "--replace", "--", "echo", "inside"];
    store.run(&[&["run", "k", "--replace", "--"], &inner[..]].concat()).is(0, "inside\n", "");
    let unaware = store.run(&[&["run", "k", "--", "env", "-u", "DLOCK_HELD"], &inner[..]].concat());
    assert_eq!((unaware.status.code(), &*unaware.stdout), (Some(75), ""), "{unaware:#?}");
    assert_not_stopped(store);
}

#[test(quick(file, redis))]
fn a_nested_run_supersedes_no_waiter(store: &Store) {
    let script = format!("trap '' TERM; {STAY}; env -u DLOCK_HELD '{DLOCK}' run -q k --replace -- true");
    let holder = store.holding("k", &["--ttl", "2m", "-k", "1m"], &script);
    let newer = store.waiting("k", &["--replace"], "echo newer");
    holder.finish();
    newer.finish().is(0, "newer\n", "");
}

#[test(quick(file, redis))]
fn a_run_that_a_further_key_keeps_out_stops_no_holder(store: &Store) {
    let holder = store.hold("k");
    store.run(&["run", "z", "--sequence", "5", "--", "true"]).is(0, "", "");
    let both =
        |number| store.run(&["run", "z", "--also", "k", "--replace", "-w", "1", "--sequence", number, "--", "true"]);
    assert_eq!(both("4").status.code(), Some(75));
    store.run(&["pause", "z", "--for", "1h"]).is(0, "", "");
    assert_eq!(store.run(&["run", "k", "--also", "z", "--replace", "-w", "1", "--", "true"]).status.code(), Some(75));
    holder.finish().is(0, "", "");
}

#[test(quick(file, redis))]
fn a_build_spares_an_owner_that_would_keep_a_further_key(store: &Store) {
    for key in ["k", "z"] {
        assert!(store.run(&["acquire", key, "--owner", "pr"]).status.success());
    }
    let step = store.holding("k", &["--also", "z", "--owner", "pr", "--sequence", "1"], STAY);
    let _newer = store.waiting("k", &["--also", "z", "--replace", "--sequence", "2"], "true");
    assert_not_stopped(store);
    all_succeed([step]);
}

#[test(quick(file, redis))]
fn acquire_replaces_the_process_of_a_keeper(store: &Store) {
    let [old, new] = [(); 2].map(|()| Running::start(&mut command("cat")));
    for process in [&old, &new] {
        let done = store.run(&["acquire", "k", "--replace", "--while", &process.pid().to_string()]);
        assert!(done.status.success(), "{done:#?}");
    }
    old.finish().died_of(Signal::SIGTERM);
    assert_eq!(store.status("k")["holders"][0]["pid"], new.pid().as_raw());
}

#[test]
fn a_run_that_cannot_wait_or_shares_its_key_cannot_replace() {
    let store = Store::new();
    for options in ["-n", "--or j", "--shared", "-w 0", "--if-fence 1"] {
        finish(store.dlock(&["run", "k", "--replace"]).args(options.split(' ')).args(["--", "true"]))
            .says(64, &["--replace"]);
    }
    store.run(&["acquire", "k", "--replace", "-n"]).says(64, &["--replace"]);
    assert!(store.is_untouched());
}

#[cfg(feature = "redis")]
#[test(quick(redis))]
fn a_quorum_refuses_it() {
    if crate::support::has(crate::support::redis::REDIS) {
        Store::on_quorum().run(&["run", "k", "--replace", "--", "true"]).says(78, &["'--replace'"]);
    }
}

#[test(ci(each_kind), crowd)]
fn the_highest_of_shuffled_builds_finishes_and_none_overlap(store: &Store) {
    const BUILDS: usize = 100;
    let journal = Journal::new(store);
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &harness::seed().to_le_bytes().repeat(4));
    let mut numbers: Vec<usize> = (1..=BUILDS).collect();
    // Each build comes up to ten places early or late, so that many of them get the key.
    numbers.sort_by_cached_key(|number| number + random.next_u32() as usize % 20);
    let builds: Vec<_> = numbers
        .iter()
        .map(|number| {
            let number = number.to_string();
            // The command outlasts the request to stop, so that a run which starts too early shows in the journal.
            let script = format!("trap '' TERM; {}", journal.visit(&number, "sleep 0.1"));
            let mut run =
                store.dlock(&["run", "-q", "k", "--replace", "-k", "10s", "--sequence", &number, "-c", &script]);
            let run = run.stdin(Stdio::null()).stderr(Stdio::null()).spawn().expect("dlock starts");
            // This spreads the builds over the time of several commands.
            store.status("k");
            (number, run)
        })
        .collect();
    for (number, mut build) in builds {
        let code = build.wait().expect("it is a child").code();
        assert_rule!(
            code == Some(0) || number != BUILDS.to_string() && matches!(code, Some(75 | 76)),
            "{number}: {code:?}"
        );
    }
    let entered: Vec<usize> = journal.entered().iter().map(|name| name.parse().expect("a number")).collect();
    assert_rule!(entered.is_sorted() && journal.most_at_once() == 1, "{:?}", journal.lines());
    assert_rule_eq!(journal.lines().last().map(|line| line.join(" ")), Some(format!("leave {BUILDS}")));
}
