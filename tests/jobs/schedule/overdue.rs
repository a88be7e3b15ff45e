//! `dlock overdue`, and what `status` and `metrics` show of a schedule.

use std::time::Duration;

use dlock::store::FileBackend;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{has_zones, run_at, run_job, yearly};
use crate::support::schema::assert_schema;
use crate::support::wall_clock::WallClock;
use crate::support::{Store, wait_for};

/// Returns the key, the result and the exit code of the last attempt of each overdue job.
fn overdue(store: &Store, patterns: &[&str]) -> Value {
    let done = store.run(&[&["overdue", "--json"], patterns].concat());
    let report = assert_schema("overdue", &done.stdout);
    let jobs = report["jobs"].as_array().expect("a list");
    assert_eq!((done.status.code(), &*done.stderr), (Some((!jobs.is_empty()).into()), ""));
    let attempt = |job: &Value, field: &str| job["schedule"]["last_attempt"][field].clone();
    jobs.iter().map(|job| json!([job["key"], attempt(job, "result"), attempt(job, "exit")])).collect()
}

#[test(quick(file, redis), all(every_store), calm)]
fn a_job_is_overdue_with_its_last_attempt_until_it_succeeds(store: &Store) {
    store.run(&["overdue"]).is(0, "", "");
    store.run(&["pause", "b/*", "--for", "1h"]).is(0, "", "");
    run_job(store, "b/paused", "-n -q", "true").is(75, "", "");
    run_job(store, "a/failed", "--also other", "exit 3").is(3, "", "");
    // These runs push the attempt out of the history.
    for _ in 0..17 {
        store.run(&["run", "a/failed", "--", "true"]).is(0, "", "");
    }
    store.run(&["run", "a/missing", &yearly(), "--min-hold", "1h", "--", "./missing"]).says(127, &["cannot find"]);
    let running = store.holding("c", &[&yearly(), "--ttl", "3s"], "echo ready; cat");
    assert_eq!(overdue(store, &["a/*", "b/paused"]).as_array().map(Vec::len), Some(3));
    let all = json!([
        ["a/failed", "failed", 3],
        ["a/missing", "failed", 127],
        ["b/paused", "refused", null],
        ["c", "running", null]
    ]);
    assert_eq!(overdue(store, &[]), all);
    let text = store.run(&["overdue"]).stdout;
    assert!(["exit 3", "skipped: paused by", "still running"].iter().all(|words| text.contains(words)), "{text}");
    running.signal(Signal::SIGKILL);
    wait_for("the end of the lease", || overdue(store, &["c"]) == json!([["c", "expired", null]]));
    store.run(&["overdue", "--grace", "366d"]).is(0, "", "");
    run_job(store, "d", "--min-hold 1h", "exit 4").is(4, "", "");
    store.run(&["unlock", "d", "--yes"]).is(0, "", "");
    run_job(store, "e", "-n -q --also b/paused", "true").is(75, "", "");
    assert_eq!(overdue(store, &["d", "e"]), json!([["d", "failed", 4], ["e", "refused", null]]));
    store.run(&["resume", "b/*"]).is(0, "", "");
    for key in ["a/failed", "a/missing", "b/paused", "c", "d", "e"] {
        run_job(store, key, "", "true").is(0, "", "");
    }
    store.run(&["overdue"]).is(0, "", "");
}

#[test]
fn the_grace_counts_from_the_oldest_time_without_a_success() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |time: &str, line: &str| run_at(&store, &clock, &format!("2025-03-{time}Z"), line);
    at("01T03:00", "run k --schedule 0_3_*_*_* -- true").is(0, "", "");
    at("02T03:59", "overdue").is(0, "", "");
    assert!(at("02T04:01", "metrics").stdout.contains("dlock_overdue{key=\"k\"} 1\n"));
    at("02T04:01", "overdue --grace 2h").is(0, "", "");
    at("04T03:00", "run k --schedule 0_3_*_*_* -- false")
        .says(1, &["has missed 2 scheduled times", "2025-03-02T03:00"]);
    let late = at("04T03:01", "overdue");
    assert!(
        late.status.code() == Some(1) && late.stdout.contains("\nk    2025-03-02 03:00:00+00  exit 1"),
        "{late:#?}"
    );
    // The new schedule has had no time since the success.
    at("04T03:02", "run -q -E 0 k --schedule @monthly -- true").says(0, &["but had '0 3 * * *'"]);
    at("31T23:00", "overdue").is(0, "", "");
}

#[test]
fn status_and_metrics_show_the_last_success_and_the_next_time() {
    if !has_zones() {
        return;
    }
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |line: &str| run_at(&store, &clock, "2025-03-01T03:20:00Z", line);
    at("run k --schedule 0_4_*_*_* --time-zone Europe/Berlin -- true").is(0, "", "");
    let text = at("status k").stdout;
    assert!(text.contains("\nk    2025-03-01 03:20:0") && text.contains("2025-03-02 03:00:00+00  0 4 * * *"), "{text}");
    let schedule = &assert_schema("status", &at("status --all --json").stdout)["keys"][0]["schedule"];
    assert_eq!(schedule["next"], "2025-03-02T03:00:00.000Z");
    assert_eq!(schedule["last_success"]["scheduled"], "2025-03-01T03:00:00.000Z");
    let metrics = at("metrics").stdout;
    for line in [
        "dlock_overdue{key=\"k\"} 0\n",
        "dlock_scheduled_success_timestamp_seconds{key=\"k\"} 174079920",
        "dlock_next_scheduled_timestamp_seconds{key=\"k\"} 1740884400.000000\n",
    ] {
        assert!(metrics.contains(line), "{line} is not in {metrics}");
    }
}

#[test]
fn a_directory_keeps_a_schedule_until_it_is_forgotten() {
    let store = Store::new();
    let clean_up = || {
        let directory = FileBackend::open(&store.path("locks"), true).expect("it is ours");
        // The first day may only rewrite the file.
        (0..2).for_each(|_| directory.clean_up(Duration::ZERO, Duration::ZERO));
    };
    run_job(&store, "k", "", "false").is(1, "", "");
    clean_up();
    assert_eq!(overdue(&store, &[]), json!([["k", "failed", 1]]));
    store.run(&["forget", "k", "--yes"]).is(0, "", "");
    clean_up();
    assert!(!store.keeps("k"));
}

#[test]
fn a_name_that_matches_no_job_is_an_alarm() {
    let store = Store::new();
    store.run(&["overdue", "nightly"]).says(1, &["no key 'nightly' has a schedule in"]);
    run_job(&store, "nightly", "", "true").is(0, "", "");
    store.run(&["run", "plain", "--", "true"]).is(0, "", "");
    store.run(&["overdue", "nightly", "n*"]).is(0, "", "");
    store.run(&["overdue", "-q", "nightly", "plain"]).says(1, &["no key 'plain' has a schedule"]);
    assert_eq!(assert_schema("overdue", &store.run(&["overdue", "--json", "x*"]).stdout)["unknown"], json!(["x*"]));
}

#[test]
fn only_a_first_attempt_within_its_max_run_is_not_overdue() {
    let store = Store::new();
    let hold =
        |key, options: &[&str]| store.holding(key, &[&[&*yearly()], options].concat(), "echo ready; cat; exit 37");
    let first = hold("k", &["--max-run", "1h"]);
    store.run(&["overdue"]).is(0, "", "");
    assert!(store.run(&["metrics"]).stdout.contains("dlock_overdue{key=\"k\"} 0\n"));
    first.finish().is(37, "", "");
    let _running = [hold("k", &["--max-run", "1h", "--attempts", "3"]), hold("unlimited", &[])];
    assert_eq!(overdue(&store, &[]), json!([["k", "running", null], ["unlimited", "running", null]]));
    let text = store.run(&["overdue", "k"]).stdout;
    assert!(text.contains("exit 37, then still running  2 of 3"), "{text}");
    let schedule = &store.status("k")["schedule"];
    assert_eq!([&schedule["attempts"], &schedule["max_attempts"], &schedule["last_failure"]["exit"]], [2, 3, 37]);
}

#[test]
fn a_job_that_no_host_has_tried_since_it_was_due_is_not_called_done() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |time: &str, line: &str| run_at(&store, &clock, &format!("2025-03-{time}Z"), line);
    for time in ["01T03:00", "01T23:00"] {
        at(time, "run -q -E 0 k --schedule 0_3_*_*_* -- true").is(0, "", "");
    }
    let text = at("02T08:00", "overdue").stdout;
    assert!(text.contains("no host has tried") && !text.contains("done"), "{text}");
}
