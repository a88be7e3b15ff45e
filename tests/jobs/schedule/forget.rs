//! `dlock forget`.

use super::run_job;
use crate::support::Store;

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

#[test]
fn a_guard_still_refuses_an_old_token() {
    let store = Store::new();
    store.run(&["run", "db", "--", "true"]).is(0, "", "");
    store.run(&["guard", "db", "--fence", "9", "--", "true"]).is(0, "", "");
    store.run(&["forget", "db", "--yes"]).is(0, "", "");
    assert_eq!(store.run(&["guard", "db", "--fence", "8", "--", "true"]).status.code(), Some(76));
}
