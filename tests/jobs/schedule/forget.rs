//! `dlock forget`.

use super::{run_at, run_job};
use crate::support::Store;
use crate::support::terminal::Terminal;
use crate::support::wall_clock::WallClock;

#[test(quick(file, redis), all(every_store))]
fn the_past_goes_and_the_fence_and_the_pauses_stay(store: &Store) {
    let forget = |key| store.run(&["forget", key, "--yes"]);
    forget("k").says(1, &["'k' has no success, schedule or history"]);
    run_job(store, "k", "", "true").is(0, "", "");
    run_job(store, "k", "-q", "true").is(75, "", "");
    run_job(store, "retired", "", "false").is(1, "", "");
    let holder = store.hold("k");
    forget("k").says(75, &["'k' is held by", "only a free key"]);
    holder.finish().is(0, "", "");
    store.run(&["pause", "*", "--for", "1h"]).is(0, "", "");
    store.run(&["resume", "k"]).is(0, "", "");
    let fence = store.run(&["fence", "k"]).stdout;
    store.run(&["forget", "k"]).says(64, &["--yes"]);
    forget("k").is(0, "", "");
    forget("retired").is(0, "", "");
    store.run(&["fence", "k"]).is(0, &fence, "");
    let history = store.run(&["history", "k"]).stdout;
    assert!(history.lines().skip(1).all(|line| line.contains("paused")), "{history}");
    assert!(!store.run(&["metrics"]).stdout.contains("success_timestamp_seconds{"));
    store.run(&["overdue"]).is(0, "", "");
    store.run(&["run", "-n", "retired", "--", "true"]).says(75, &["paused"]);
    store.run(&["run", "-n", "k", "--once-per", "1h", "--", "false"]).is(1, "", "");
    run_job(store, "k", "-n", "echo again").is(0, "again\n", "");
    run_job(store, "k", "-q", "true").is(75, "", "");
}

#[test(quick(file, redis))]
fn several_keys_are_forgotten_although_one_is_held_or_unknown(store: &Store) {
    let is_done = |key| store.run(&["run", "-q", key, "--once-per", "1h", "--", "true"]).status.code() == Some(75);
    let keys = ["a", "b", "c", "d"];
    assert_eq!(keys.map(is_done), [false; 4]);
    store.run(&["forget", "a", "", "--yes"]).says(64, &["at least one character"]);
    store.run(&["forget", "*", "--yes"]).says(1, &["'*' has no success", "takes no patterns"]);
    assert_eq!(keys.map(is_done), [true; 4]);
    store.run(&["forget", "b", "a", "b", "--yes"]).is(0, "", "");
    assert_eq!(keys.map(is_done), [false, false, true, true]);
    store.run(&["forget", "a-typo", "c", "--yes"]).says(1, &["'a-typo' has no success"]);
    let holder = store.hold("b");
    assert_eq!(store.run(&["forget", "b", "c-typo", "d", "--yes"]).status.code(), Some(75));
    holder.finish().is(0, "", "");
    assert_eq!(keys.map(is_done), [true, true, false, false]);
}

#[test]
fn one_question_covers_all_keys_that_can_be_forgotten() {
    let store = Store::new();
    for key in ["a", "b"] {
        store.run(&["run", key, "--", "true"]).is(0, "", "");
    }
    for (answer, code) in [("n\n", 75), ("y\n", 1)] {
        let mut terminal = Terminal::start(&store, &mut store.dlock(&["forget", "a", "typo", "b"]));
        terminal.shows("'typo' has no success");
        terminal.shows("the history of 'a', 'b'? [y/N]");
        terminal.types(answer);
        assert_eq!(terminal.ends().code(), Some(code));
    }
    for key in ["a", "b"] {
        store.run(&["forget", key, "--yes"]).says(1, &["has no success"]);
    }
}

#[test]
fn a_guard_still_refuses_an_old_token() {
    let store = Store::new();
    store.run(&["run", "db", "--", "true"]).is(0, "", "");
    store.run(&["guard", "db", "--fence", "9", "--", "true"]).is(0, "", "");
    store.run(&["forget", "db", "--yes"]).is(0, "", "");
    assert_eq!(store.run(&["guard", "db", "--fence", "8", "--", "true"]).status.code(), Some(76));
}

#[test]
fn the_user_learns_that_a_closed_window_allows_no_further_run() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |time: &str, line: &str| run_at(&store, &clock, &format!("2025-03-{time}Z"), line);
    let nightly = |command| format!("run k --schedule 0_3_*_*_* --attempts 1 --start-within 1h -- {command}");
    at("01T03:00", &nightly("false")).is(1, "", "");
    at("01T03:10", "forget k --yes").is(0, "", "");
    at("01T03:20", &nightly("true")).is(0, "", "");
    at("01T09:00", "forget k --yes").is(0, "", "");
    at("01T09:10", &nightly("true")).says(75, &["had to start"]);
    at("02T09:00", "forget -q k --yes")
        .says(0, &["due at 2025-03-02 03:00:00+00, and its window has closed", "not run before 2025-03-03 03:00"]);
}
