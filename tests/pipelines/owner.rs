//! `--owner`: one lease for all steps of a pipeline.

use std::time::Duration;

use nix::sys::signal::Signal;

use super::{all_succeed, join, start};
use crate::support::journal::Journal;
use crate::support::schema::assert_schema;
use crate::support::{DLOCK, Done, Running, Store, command, finish, wait_for};

const STAY: &str = "echo ready; cat >/dev/null";

/// Runs a verb for `k` as the owner `pr`.
fn as_owner(store: &Store, verb: &str, rest: &[&str]) -> Done {
    store.run(&[&[verb, "k", "--owner", "pr"], rest].concat())
}

/// Acquires `k` as the owner `pr`, and returns the line with the lease id.
#[track_caller]
fn acquire(store: &Store, ttl: &str) -> String {
    let done = as_owner(store, "acquire", &["--ttl", ttl]);
    assert_eq!(done.status.code(), Some(0), "{}", done.stderr);
    let id = done.stdout.trim_end();
    assert!(id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{done:#?}");
    done.stdout
}

fn seconds_left(done: &Done) -> u64 {
    done.stdout.trim().parse().expect("check prints a number")
}

#[test(quick(file, redis), all(every_store))]
fn all_steps_of_an_owner_use_one_lease(store: &Store) {
    let journal = Journal::new(store);
    let lease = acquire(store, "1h");
    let other = join(store, &journal, "other", &["--owner", "another"]);
    as_owner(store, "acquire", &["-n"]).is(0, &lease, "");
    let status = assert_schema("status", &store.run(&["status", "k", "--json"]).stdout);
    let holder = &status["keys"][0]["holders"][0];
    assert_eq!(holder["owner"], "pr");
    assert!(store.run(&["status"]).stdout.contains("[owner pr]"));
    let inside = as_owner(store, "run", &["-n", "--", "sh", "-c", "echo $DLOCK_LEASE"]);
    inside.is(0, &lease, "");
    for verb in ["renew", "check", "release"] {
        store.run(&[verb, "k", "--owner", "another"]).says(76, &["'k' is not held by the owner 'another'"]);
        store.run(&[verb, "k", lease.trim(), "--owner", "third"]).says(76, &["'third'"]);
    }
    as_owner(store, "renew", &[]).is(0, "", "");
    assert!(seconds_left(&as_owner(store, "check", &[])) > 3000);
    assert_eq!(journal.entered(), [""; 0]);
    as_owner(store, "release", &[]).is(0, "", "");
    all_succeed([other]);
    as_owner(store, "release", &[]).says(76, &["'k' is not held by the owner 'pr'"]);
    assert_ne!(acquire(store, "1h"), lease);
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_run_keeps_the_lease_of_its_owner_alive(store: &Store) {
    let ttl = store.least_ttl().max(Duration::from_secs(3));
    let lease = acquire(store, &format!("{}s", ttl.as_secs()));
    // The command outlasts the ttl. Then it prints its lease, and the exit code of a run of another owner.
    let other = format!("env -u DLOCK_HELD -u DLOCK_HELD_BY '{DLOCK}' run -q -n k --owner another -- true");
    let script = format!("sleep {}; echo $DLOCK_LEASE; {other}; echo $?", ttl.as_secs() + 2);
    as_owner(store, "run", &["-c", &script]).is(0, &format!("{lease}75\n"), "");
    assert_eq!(acquire(store, "1h"), lease);
}

#[test(quick(file, redis), ci(each_kind, quorum), calm)]
fn runs_of_one_owner_enter_one_at_a_time(store: &Store) {
    let journal = Journal::new(store);
    acquire(store, "1h");
    let first = store.holding("k", &["--owner", "pr"], STAY);
    as_owner(store, "run", &["-n", "--", "true"]).says(75, &["two runs of the same owner cannot hold it at once"]);
    as_owner(store, "run", &["-w", "0.3", "--", "true"]).says(75, &["gave up after 300ms"]);
    let run = |number: usize| {
        let script = journal.visit(&number.to_string(), "sleep 0.05");
        Running::start(&mut store.dlock(&["run", "k", "--owner", "pr", "--", "sh", "-c", &script]))
    };
    let others: Vec<Running> = (0..6).map(run).collect();
    all_succeed([first].into_iter().chain(others));
    assert_eq!((journal.entered().len(), journal.most_at_once()), (6, 1));
    assert_eq!(store.status("k")["holders"][0]["attended"], false);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_release_lets_the_run_inside_finish(store: &Store) {
    acquire(store, "1h");
    let inside = store.holding("k", &["--owner", "pr"], STAY);
    as_owner(store, "renew", &[]).is(0, "", "");
    as_owner(store, "release", &[]).is(0, "", "");
    as_owner(store, "check", &[]).says(76, &["not held by the owner"]);
    store.run(&["run", "k", "-n", "--", "true"]).says(75, &["'k' is held by"]);
    as_owner(store, "acquire", &["-n"]).says(75, &["'k' is held by"]);
    all_succeed([inside]);
    store.run(&["run", "k", "-n", "--", "true"]).is(0, "", "");
}

#[test(quick(file, redis), ci(each_kind, quorum))]
fn an_unlock_stops_the_run_inside_and_then_ends_the_lease(store: &Store) {
    let journal = Journal::new(store);
    acquire(store, "1h");
    let on_term = journal.visit("stopping", "sleep 0.5");
    let script = format!("stop() {{ {on_term}; exit; }}; trap stop TERM; echo ready; sleep 600 & wait");
    let inside = store.holding("k", &["--owner", "pr", "-k", "10s"], &script);
    let next = join(store, &journal, "next", &[]);
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    inside.finish().says(76, &["'k' was unlocked by"]);
    all_succeed([next]);
    assert_eq!((journal.entered(), journal.most_at_once()), (vec!["stopping".into(), "next".into()], 1));
}

#[test(quick(file, redis), ci(each_kind, quorum), calm)]
fn a_killed_run_leaves_the_lease_to_its_owner(store: &Store) {
    let lease = acquire(store, "1h");
    let inside = store.holding("k", &["--owner", "pr", "--ttl", "2s"], STAY);
    inside.signal(Signal::SIGKILL);
    // Without `-q`, this step would name the killed one if its level takes over two seconds to expire.
    as_owner(store, "run", &["-q", "--", "sh", "-c", "echo $DLOCK_LEASE"]).is(0, &lease, "");
    store.run(&["unlock", "k", "--yes"]).says(0, &["was held by a script"]);
    assert_eq!(store.status("k")["held"], false);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn waiters_of_an_owner_join_its_lease_when_it_begins(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let wait = |waiting| {
        let waiter = Running::start(&mut store.dlock(&["acquire", "k", "--owner", "pr", "--ttl", "1h"]));
        store.await_waiting("k", waiting);
        waiter
    };
    let (first, second) = (wait(1), wait(2));
    let step = join(store, &journal, "step", &["--owner", "pr"]);
    all_succeed([holder, step]);
    let lease = first.finish().stdout;
    second.finish().is(0, &lease, "");
    assert_eq!(lease.len(), 33);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn acquire_never_joins_the_lease_of_a_run(store: &Store) {
    let run = store.holding("k", &["--owner", "pr"], STAY);
    as_owner(store, "acquire", &["-n"]).says(75, &["'k' is held by"]);
    as_owner(store, "run", &["-n", "--", "true"]).says(75, &["'k' is held by"]);
    for verb in ["check", "renew", "release"] {
        as_owner(store, verb, &[]).says(76, &["not held by the owner 'pr'"]);
    }
    all_succeed([run]);
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_keeper_holds_the_lease_of_an_owner_until_its_process_ends(store: &Store) {
    let start = |script: &str| {
        let mut shell = command("sh");
        Running::start(
            shell.args(["-c", script, DLOCK.path()]).env("DLOCK_STORE", store.url()).env("DLOCK_OWNER", "pr"),
        )
    };
    let keep = r#""$0" acquire k --while $$"#;
    let mut first = start(&format!(r#"{keep} && {keep} && "$0" run k -n -- sh -c 'echo $DLOCK_LEASE' && cat"#));
    let lease = first.read_line().expect("acquire prints the id");
    assert_eq!([first.read_line(), first.read_line()], [Some(lease.clone()), Some(lease.clone())]);
    store.run(&["release", "k", &lease, "--owner", "another"]).says(76, &["not held by the owner 'another'"]);
    start(&format!("{keep} -w 0.3; exit $?")).finish().says(75, &["[owner pr]"]);
    let mut second = start(&format!("{keep} && cat"));
    all_succeed([first]);
    assert_ne!(second.read_line().expect("acquire prints the id"), lease);
    all_succeed([second]);
    wait_for("the end of the lease", || store.status("k")["held"] == false);
    acquire(store, "1h");
    start(&format!("{keep}; exit $?")).finish().says(64, &["has a lease without '--while' already"]);
}

#[test(quick(file, redis))]
fn a_run_takes_the_key_of_a_pool_that_its_owner_has(store: &Store) {
    let take = |options: &[&str]| {
        store.run(&[&["run", "j", "--or", "k", "-n"], options, &["--", "sh", "-c", "echo $DLOCK_KEY"]].concat())
    };
    acquire(store, "1h");
    take(&["--owner", "pr"]).is(0, "k\n", "");
    take(&["--owner", "another"]).is(0, "j\n", "");
    store.run(&["pause", "j", "--for", "1h"]).is(0, "", "");
    take(&["--ignore-pause"]).is(0, "j\n", "");
    store.run(&["pause", "-q", "k", "--for", "1h"]).is(0, "", "");
    take(&["--owner", "pr"]).says(75, &["'k' is paused"]);
    for option in ["--first", "--sequence=1"] {
        take(&[option]).says(64, &["cannot be used with"]);
    }
}

#[test(quick(file, redis), ci(each_kind))]
fn shared_runs_of_one_owner_exclude_each_other(store: &Store) {
    let journal = Journal::new(store);
    let other = store.holding("k", &["-s", "--owner", "another"], STAY);
    let first = store.holding("k", &["-s", "--owner", "pr"], STAY);
    let second = join(store, &journal, "second", &["-s", "--owner", "pr"]);
    all_succeed([first, second, other]);
}

#[test(quick(file, redis))]
fn only_a_lease_with_an_owner_is_renewed_by_its_own_ttl(store: &Store) {
    let plain = store.run(&["acquire", "plain", "--ttl", "20s"]).stdout;
    store.run(&["renew", "plain", plain.trim()]).is(0, "", "");
    assert!(seconds_left(&store.run(&["check", "plain", plain.trim()])) > 20);
    let lease = acquire(store, "20s");
    store.run(&["renew", "k", lease.trim()]).is(0, "", "");
    as_owner(store, "acquire", &[]).is(0, &lease, "");
    assert!(seconds_left(&as_owner(store, "check", &[])) <= 20);
    acquire(store, "1h");
    assert!(seconds_left(&as_owner(store, "check", &[])) > 3000);
}

#[test(quick(file, redis))]
fn a_run_enters_in_the_mode_of_the_lease(store: &Store) {
    let _other = store.holding("k", &["--slots", "2"], STAY);
    assert_eq!(as_owner(store, "acquire", &["--slots", "2"]).status.code(), Some(0));
    as_owner(store, "run", &["--slots", "2", "--", "sh", "-c", "echo $DLOCK_SLOT"]).is(0, "2\n", "");
    as_owner(store, "run", &["--", "true"]).says(75, &["holds it as slot of 2, not as exclusive"]);
    as_owner(store, "acquire", &[]).says(75, &["holds it as slot of 2, not as exclusive"]);
}

#[test(quick(file, redis))]
fn the_variable_names_the_owner_also_for_nested_runs(store: &Store) {
    let run = |args: &[&str]| finish(store.dlock(args).env("DLOCK_OWNER", "pr"));
    let lease = run(&["acquire", "k"]).stdout;
    run(&["run", "k", "--", DLOCK.path(), "run", "k", "-n", "--", "sh", "-c", "echo $DLOCK_LEASE"]).is(0, &lease, "");
    run(&["run", "k", "--also", "z", "--min-hold", "1ms", "--", "true"]).is(0, "", "");
    run(&["run", "k", "--once-per", "1h", "--min-hold", "1h", "--", "true"]).says(64, &["'--once-per' has no effect"]);
    assert!(finish(store.dlock(&["check", "k"]).env("DLOCK_OWNER", "pr").env("DLOCK_LEASE", "")).status.success());
    // The id in the environment is that of the other key.
    run(&["run", "other", "--", DLOCK.path(), "release", "k"]).is(0, "", "");
    wait_for("the end of the lease", || store.status("k")["held"] == false);
}

#[test]
fn an_owner_needs_a_name() {
    let (store, long) = (Store::new(), "n".repeat(201));
    for name in ["", &long] {
        for verb in ["acquire", "renew", "check", "release"] {
            store.run(&[verb, "k", "--owner", name]).says(64, &["--owner needs a name of 1 to 200 bytes"]);
        }
    }
    let journal = Journal::new(&store);
    start(&store, &journal, "run", &["--owner", ""]).finish().says(64, &["--owner needs a name"]);
    finish(store.dlock(&["run", "k", "--", "true"]).env("DLOCK_OWNER", "")).is(0, "", "");
}
