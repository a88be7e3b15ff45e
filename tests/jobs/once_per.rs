//! `--once-per`: one success in a period, on whichever host.

use std::fs;
use std::path::Path;

use nix::sys::signal::Signal;

use crate::support::{DLOCK, Running, Store, wait_for};

#[test(quick(file, redis), all(each_kind, quorum))]
fn the_outermost_run_decides_whichever_run_ends_last(store: &Store) {
    for (key, outer, inner, next) in [("a", 1, "exit 0", 0), ("b", 0, "exit 1", 75), ("c", 0, "kill -9 $PPID", 75)] {
        let [began, ends] = ["began", "ends"].map(|name| store.path(&format!("{key}-{name}")));
        let wait = |file: &Path| format!("until [ -e {} ]; do sleep 0.02; done", file.display());
        let nested = format!("'{DLOCK}' run {key} -- sh -c 'touch {}; {}; {inner}'", began.display(), wait(&ends));
        let script = format!("{nested} >/dev/null 2>&1 & {}; exit {outer}", wait(&began));
        store.run(&["run", key, "--once-per", "1h", "--", "sh", "-c", &script]).is(outer, "", "");
        fs::write(ends, "").expect("a file");
        let done = store.run(&["run", "-q", key, "--once-per", "1h", "--", "true"]);
        assert_rule_eq!(done.status.code(), Some(next), "{key}: {done:#?}");
    }
}

#[test(quick(file, redis), all(each_kind))]
fn a_run_that_shares_the_key_is_not_its_job_but_counts_for_the_metric(store: &Store) {
    let last_success = || {
        let metrics = store.run(&["metrics"]).stdout;
        metrics.lines().find(|line| line.starts_with("dlock_last_success")).map(str::to_owned)
    };
    store.run(&["run", "--slots", "2", "k", "--", "true"]).is(0, "", "");
    store.run(&["run", "--shared", "k", "--", "true"]).is(0, "", "");
    let metric = last_success().expect("a reader has succeeded");
    // These runs push the others out of the events.
    for _ in 0..17 {
        store.run(&["run", "k", "--once-per", "1h", "--", "false"]).is(1, "", "");
    }
    assert_eq!(last_success(), Some(metric));
    store.run(&["run", "k", "--once-per", "1h", "--", "true"]).is(0, "", "");
    store.run(&["run", "--shared", "k", "--", "true"]).is(0, "", "");
    store.run(&["run", "k", "--once-per", "1h", "--", "true"]).says(75, &["has succeeded"]);
}

#[test(quick(file, redis), ci(each_kind, quorum))]
fn a_success_keeps_later_runs_out_and_a_failure_does_not(store: &Store) {
    let once = |script: &str| store.run(&["run", "-n", "k", "--once-per", "1h", "--", "sh", "-c", script]);
    once("exit 3").is(3, "", "");
    once("kill -9 $$").died_of(Signal::SIGKILL);
    let stopped = store.run(&[
        "run",
        "k",
        "--max-run",
        "0.2",
        "--",
        "sh",
        "-c",
        "trap 'exit 0' TERM; while :; do sleep 0.1; done",
    ]);
    assert_eq!(stopped.status.code(), Some(124), "{stopped:#?}");
    let script = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.1; done";
    let asked_to_end = store.holding("k", &["--once-per", "1h"], script);
    asked_to_end.signal(Signal::SIGTERM);
    asked_to_end.finish().is(0, "", "");
    once("echo done").is(0, "done\n", "");
    let skipped =
        |done: &str| once(done).says(75, &["'k' has succeeded ", " ago on ", "; the job is due again in 59m "]);
    skipped("echo again");
    // Other runs of the key do not make dlock forget the success.
    for _ in 0..17 {
        store.run(&["run", "k", "--", "false"]).is(1, "", "");
    }
    skipped("echo again");
    store.run(&["run", "-q", "-E", "0", "k", "--once-per", "1h", "--", "echo", "again"]).is(0, "", "");
    // etcd tells the time in whole seconds.
    wait_for("the next period", || {
        store.run(&["run", "k", "--once-per", "1ms", "--", "echo", "due"]).stdout == "due\n"
    });
}

#[test(quick(redis), all(postgres, mysql, nats, etcd, kubernetes))]
#[cfg(feature = "remote")]
fn the_clocks_of_hosts_do_not_matter(store: &Store) {
    use crate::support::finish;
    let clock = crate::support::wall_clock::WallClock::new(store);
    let args = |key: &str| ["run", "-n", key, "--once-per", "1h", "--", "echo", "done"].map(str::to_owned);
    let with_clock = |shift, key: &str| finish(clock.shift(store.dlock(&[]).args(args(key)), shift));
    for shift in [-7200, 7200] {
        let (first, second) = (format!("first{shift}"), format!("second{shift}"));
        with_clock(shift, &first).is(0, "done\n", "");
        finish(store.dlock(&[]).args(args(&first))).says(75, &["has succeeded "]);
        finish(store.dlock(&[]).args(args(&second))).is(0, "done\n", "");
        with_clock(shift, &second).says(75, &["has succeeded "]);
    }
}

#[test]
fn the_first_success_of_a_key_is_on_the_disk_with_the_name_of_its_file() {
    let store = Store::new();
    store.run(&["run", "other", "--", "true"]).is(0, "", "");
    let Some(calls) = store.trace("fsync,fdatasync", &["run", "k", "--once-per", "1h", "--", "true"]) else { return };
    assert!(calls.contains("/locks/k.lock>") && calls.contains("/locks>"), "{calls}");
}

#[test]
fn a_time_that_dlock_cannot_remember_and_an_inner_run_are_refused() {
    let store = Store::new();
    store.run(&["run", "k", "--once-per", "31d", "--", "true"]).says(64, &["at most 30d"]);
    assert_eq!(store.run(&["run", "k", "-s", "--once-per", "1d", "--", "true"]).status.code(), Some(64));
    let inner = format!("'{DLOCK}' run k --once-per 1d -- true");
    store.run(&["run", "k", "--", "sh", "-c", &inner]).says(64, &["use it for the outer run"]);
}

#[test(quick(file, redis), ci(each_kind, quorum))]
fn a_run_that_waited_for_a_success_is_skipped(store: &Store) {
    let first = store.hold("k");
    let waiter = Running::start(&mut store.dlock(&["run", "k", "--once-per", "1h", "--", "echo", "again"]));
    store.await_waiting("k", 1);
    first.finish().is(0, "", "");
    waiter.finish().says(75, &["'k' has succeeded "]);
    store.run(&["run", "-n", "k", "--", "echo", "free"]).is(0, "free\n", "");
}

#[test(quick(file, redis), ci(each_kind, quorum))]
fn of_many_hosts_that_try_at_once_one_runs_the_command(store: &Store) {
    let ran = store.path("ran");
    let script = format!("echo >>'{}'", ran.display());
    let run = || Running::start(&mut store.dlock(&["run", "k", "--once-per", "1h", "--", "sh", "-c", &script]));
    let runs: Vec<Running> = std::iter::repeat_with(run).take(12).collect();
    let runs: Vec<_> = runs.into_iter().map(Running::finish).collect();
    assert_rule_eq!(runs.iter().filter(|run| run.status.success()).count(), 1, "{runs:#?}");
    assert!(runs.iter().all(|run| matches!(run.status.code(), Some(0 | 75))), "{runs:#?}");
    assert_rule_eq!(fs::read_to_string(ran).expect("one run wrote it"), "\n");
}
