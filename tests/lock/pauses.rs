//! `dlock pause` and `dlock resume`: holders go on, newcomers wait, whichever keys they ask for.

use std::time::Duration;

use serde_json::Value;

use crate::support::{DLOCK, Done, Running, Store, wait_for};

fn json(done: &Done) -> Value {
    serde_json::from_str(&done.stdout).unwrap_or_else(|error| panic!("{error}: {done:#?}"))
}

#[test(quick(file, redis), all(every_store))]
fn a_pause_lets_holders_finish_and_keeps_newcomers_out_until_it_is_ended(store: &Store) {
    // The holder can still enter the lock again.
    let script = format!("echo ready; cat >/dev/null; '{DLOCK}' run job/a -- echo inner");
    let holder = store.holding("job/a", &[], &script);
    let early = Running::start(&mut store.dlock(&["run", "job/a", "--", "echo", "early"]));
    store.await_waiting("job/a", 1);
    store.run(&["pause", "job/*", "--for", "1h", "--note", "INC-42"]).says(0, &["'job/a' is still held"]);
    store
        .run(&["run", "-n", "job/a", "--", "true"])
        .says(75, &["'job/a' is paused for 59m ", " more, by ", " 'INC-42'"]);
    holder.finish().is(0, "inner\n", "");
    store.run(&["run", "-w", "0.3", "job/a", "--", "true"]).says(75, &["is paused", "gave up after 300ms"]);
    store.run(&["resume", "job/*"]).is(0, "", "");
    early.finish().is(0, "early\n", "");
    store.run(&["run", "-n", "job/a", "--", "echo", "free"]).is(0, "free\n", "");
    store.run(&["resume", "job/*"]).says(1, &["'job/*' is not paused"]);
}

#[test(quick(file, redis), all(every_store), calm)]
fn a_pause_includes_keys_that_are_used_for_the_first_time(store: &Store) {
    store.run(&["pause", "new/*", "exact", "--for", "1h"]).is(0, "", "");
    assert!(store.run(&["status", "new/never"]).stdout.contains("paused"));
    for key in ["new/a", "exact"] {
        store.run(&["run", "-n", key, "--", "true"]).says(75, &["is paused for 59m "]);
        store.run(&["acquire", "--ttl=30s", "-n", key]).says(75, &["is paused for 59m "]);
    }
    // A run that was kept out does not look like one that held the key.
    let history = store.run(&["history", "new/a"]).stdout;
    assert!(history.contains("skipped: paused by ") && !history.contains("released"), "{history}");
    store.run(&["run", "-n", "newer", "--", "echo", "other"]).is(0, "other\n", "");
    let waiter = Running::start(&mut store.dlock(&["run", "new/b", "--", "echo", "waited"]));
    store.await_waiting("new/b", 1);
    store.run(&["resume", "new/*", "exact"]).is(0, "", "");
    waiter.finish().is(0, "waited\n", "");
    for key in ["new/a", "new/c", "exact"] {
        store.run(&["run", "-n", key, "--", "echo", "free"]).is(0, "free\n", "");
    }
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_pause_ends_by_itself(store: &Store) {
    let left = store.least_ttl().max(Duration::from_secs(1));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    store.run(&["pause", "k", "--for", &format!("{}s", left.as_secs())]).is(0, "", "");
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["is paused"]);
    store.run(&["run", "-w", "20", "k", "--", "echo", "due"]).is(0, "due\n", "");
    // The end of a pause is no expired lease.
    let metrics = store.run(&["metrics"]).stdout;
    assert!(metrics.contains("dlock_expiries_total{key=\"k\"} 0\n"), "{metrics}");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_single_key_can_be_taken_out_of_a_pause(store: &Store) {
    for key in ["a", "b"] {
        store.run(&["run", key, "--", "true"]).is(0, "", "");
    }
    store.run(&["pause", "*", "--for", "1h"]).is(0, "", "");
    store.run(&["resume", "a"]).is(0, "", "");
    store.run(&["run", "-n", "a", "--", "echo", "free"]).is(0, "free\n", "");
    store.run(&["run", "-n", "b", "--", "true"]).says(75, &["is paused"]);
    // No run has used this key yet.
    store.run(&["resume", "c"]).is(0, "", "");
    store.run(&["run", "-n", "c", "--", "echo", "free"]).is(0, "free\n", "");
    store.run(&["resume", "c"]).says(1, &["'c' is not paused; these are paused: '*'"]);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_new_pause_replaces_the_one_with_the_same_pattern(store: &Store) {
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    store.run(&["pause", "k*", "--for", "30d"]).is(0, "", "");
    store.run(&["pause", "k*", "--for", "10m"]).is(0, "", "");
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["is paused for 9m "]);
    assert_eq!(store.run(&["status"]).stdout.lines().count(), 2, "there is one pause");
    store.run(&["resume", "k*"]).is(0, "", "");
    store.run(&["run", "-n", "k", "--", "echo", "free"]).is(0, "free\n", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn status_metrics_and_history_tell_of_a_pause(store: &Store) {
    store.run(&["run", "job/a", "--", "true"]).is(0, "", "");
    store.run(&["pause", "job/*", "--for", "1h", "--note", "INC-42"]).is(0, "", "");
    let status = store.run(&["status"]);
    let rows: Vec<&str> = status.stdout.lines().skip(1).collect();
    assert!(matches!(rows[..], [row] if row.starts_with("job/*") && row.contains("paused") && row.contains("INC-42")));
    let status = json(&store.run(&["status", "--json"]));
    assert_eq!((&status["keys"], &status["pauses"][0]["keys"]), (&Value::Array(Vec::new()), &"job/*".into()));
    assert_eq!(status["pauses"][0]["note"], "INC-42");
    assert!(store.run(&["status", "--prefix", "job/a"]).stdout.contains("job/*"));
    assert_eq!(store.run(&["status"]).status.code(), Some(1), "no run holds a key");
    store.run(&["status", "--prefix", "other"]).is(1, "", "");
    let metrics = store.run(&["metrics"]).stdout;
    assert!(metrics.contains("dlock_paused{key=\"job/a\"} 1\n") && !metrics.contains("dlock:pauses"), "{metrics}");
    assert!(metrics.contains("dlock_held{key=\"job/a\"} 0\n"), "{metrics}");
    store.run(&["resume", "job/*", "--note", "done"]).is(0, "", "");
    store.run(&["status"]).is(1, "", "");
    // Later runs push events out of the history, but no pauses.
    for _ in 0..17 {
        store.run(&["run", "job/a", "--", "true"]).is(0, "", "");
    }
    let history = store.run(&["history", "job/a"]).stdout;
    assert!(history.contains("paused, resumed by ") && history.contains(" 'done'"), "{history}");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn unlock_leaves_a_pause_alone(store: &Store) {
    let holder = store.hold("k");
    store.run(&["pause", "k", "--for", "1h"]).says(0, &["still held"]);
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    holder.finish().says(76, &["was unlocked by"]);
    store.run(&["unlock", "k", "--yes"]).says(1, &["is paused", "'dlock resume' ends a pause"]);
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["is paused"]);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn status_shows_a_pause_once_although_a_run_waits(store: &Store) {
    store.run(&["pause", "k", "--for", "1h"]).is(0, "", "");
    let waiter = store.waiting("k", &["-w", "60"], "true");
    let status = store.run(&["status"]).stdout;
    assert_eq!(status.matches("paused").count(), 1, "{status}");
    store.run(&["resume", "k"]).is(0, "", "");
    waiter.finish().is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn many_keys_are_paused_at_once(store: &Store) {
    let mut keys: Vec<String> = (0..60).map(|number| format!("k{number}")).collect();
    for key in &keys {
        store.run(&["run", key, "--", "true"]).is(0, "", "");
    }
    store.run(&["pause", "k*", "--for", "1h"]).is(0, "", "");
    let status = json(&store.run(&["status", "--all", "--json"]));
    let is_paused = |key: &str| {
        status["keys"]
            .as_array()
            .expect("a list")
            .iter()
            .any(|other| other["key"] == key && other["holders"][0]["pause"] == "k*")
    };
    keys.retain(|key| !is_paused(key));
    assert!(keys.is_empty(), "not paused: {keys:?}");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_pause_does_not_change_the_fencing_token(store: &Store) {
    store.run(&["run", "old", "--", "true"]).is(0, "", "");
    let fence = store.run(&["fence", "old"]).stdout;
    store.run(&["pause", "*", "--for", "1h"]).is(0, "", "");
    let run = |key: &str, fence: &str| store.run(&["run", "--if-fence", fence.trim(), key, "--", "echo", "same"]);
    run("old", &fence).says(75, &["'old' is paused"]);
    run("new", "0").says(75, &["'new' is paused"]);
    store.run(&["resume", "*"]).is(0, "", "");
    run("old", &fence).is(0, "same\n", "");
    run("new", "0").is(0, "same\n", "");
}

#[test(quick(file))]
fn a_record_that_cannot_be_read_does_not_keep_others_paused(store: &Store) {
    for key in ["a", "z"] {
        store.run(&["run", key, "--", "true"]).is(0, "", "");
    }
    std::fs::write(store.key_file("m"), "damaged").expect("it is ours");
    let pause = store.run(&["pause", "*", "--for", "1h"]);
    assert!(pause.status.code() == Some(73) && pause.stderr.contains("some keys are not paused"), "{pause:#?}");
    for key in ["a", "z", "new"] {
        store.run(&["run", "-n", key, "--", "true"]).says(75, &["is paused"]);
    }
    assert_eq!(store.run(&["resume", "*"]).status.code(), Some(73));
    for key in ["a", "z", "new", "newer"] {
        store.run(&["run", "-n", key, "--", "echo", "free"]).is(0, "free\n", "");
    }
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_pattern_pauses_a_key_whatever_its_past(store: &Store) {
    store.run(&["pause", "resumed", "--for", "1h"]).is(0, "", "");
    store.run(&["resume", "resumed"]).is(0, "", "");
    store.run(&["pause", "*", "--for", "1h"]).is(0, "", "");
    store.run(&["pause", "short", "--for", "2s"]).is(0, "", "");
    wait_for("the end of the short pause", || json(&store.run(&["status", "--json"]))["pauses"][1].is_null());
    for key in ["resumed", "short"] {
        store.run(&["run", "-n", key, "--", "true"]).says(75, &["is paused for 59m "]);
    }
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_key_that_was_taken_out_stays_free(store: &Store) {
    store.run(&["pause", "*", "k*", "--for", "1h"]).is(0, "", "");
    store.run(&["resume", "k1", "k2"]).is(0, "", "");
    if let Some(folder) = store.url().strip_prefix("file:") {
        // The first pass may only rewrite a file.
        let directory = dlock::store::FileBackend::open(folder.as_ref(), false).expect("it is ours");
        for _ in 0..2 {
            for key in ["k1", "k2"] {
                let file = std::fs::File::options().write(true).open(store.key_file(key)).expect("it has a file");
                file.set_modified(std::time::SystemTime::now() - Duration::from_secs(7200)).expect("it is ours");
            }
            directory.clean_up(Duration::ZERO, Duration::from_secs(3600));
        }
    }
    store.run(&["run", "-n", "k1", "--", "echo", "free"]).is(0, "free\n", "");
    store.run(&["run", "--if-fence", "0", "k2", "--", "echo", "free"]).is(0, "free\n", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn resume_does_not_claim_to_end_a_part_of_a_pause(store: &Store) {
    store.run(&["run", "night/a", "--", "true"]).is(0, "", "");
    store.run(&["pause", "*", "--for", "1h"]).is(0, "", "");
    store.run(&["resume", "night/*"]).says(1, &["'night/*' is not paused; these are paused: '*'"]);
    store.run(&["pause", "night/*", "--for", "1h"]).is(0, "", "");
    store.run(&["resume", "night/*"]).says(0, &["the pause of 'night/*' has ended, but these pauses remain: '*'"]);
    store.run(&["run", "-n", "night/a", "--", "true"]).says(75, &["is paused"]);
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_run_that_waits_for_a_further_key_gives_a_paused_one_back(store: &Store) {
    for (pattern, releases_at_once) in [("a", true), ("*", false)] {
        let mut holder = Some(store.hold("b"));
        let both = Running::start(&mut store.dlock(&["run", "a", "--also", "b", "--", "echo", "in"]));
        store.await_waiting("b", 1);
        store.run(&["pause", pattern, "--for", "1h"]).says(0, &["still held"]);
        if let Some(holder) = holder.take_if(|_| releases_at_once) {
            holder.finish().is(0, "", "");
        }
        store.await_waiting("a", 1);
        assert_eq!(store.status("a")["held"], false);
        holder.inspect(|_| assert_eq!(store.status("b")["queue"], serde_json::json!([]))).map(Running::finish);
        store.run(&["resume", pattern]).is(0, "", "");
        both.finish().is(0, "in\n", "");
    }
}

#[test]
fn a_pause_needs_a_time_and_keys() {
    let store = Store::new();
    store.run(&["pause", "k"]).says(64, &["--for <DUR>"]);
    store.run(&["pause", "--for", "1h"]).says(64, &["<KEY>"]);
    store.run(&["pause", "k", "--for", "31d"]).says(64, &["--for must be at most 30d"]);
    store.run(&["pause", "k", "--for", "soon"]).says(64, &["--for"]);
    store.run(&["pause", "", "--for", "1h"]).says(64, &["a key needs at least one character"]);
    assert!(store.is_untouched());
}

#[test(quick(file, redis), all(every_store))]
fn a_pause_can_wait_for_the_holders_of_its_keys(store: &Store) {
    let [first, second, _other] = ["app/a", "app/b", "other"].map(|key| store.hold(key));
    store.run(&["pause", "app/*", "--for", "1h", "--wait", "0"]).says(75, &["still held: 'app/a', 'app/b'"]);
    store.run(&["run", "-n", "app/new", "--", "true"]).says(75, &["is paused"]);
    let mut pause = Running::start(&mut store.dlock(&["pause", "-v", "app/*", "--for", "1h", "--wait", "10m"]));
    pause.await_message("are still held; waiting");
    first.finish().is(0, "", "");
    store.run(&["pause", "app/*", "--for", "1h", "-w", "300ms"]).says(75, &["still held: 'app/b'"]);
    assert!(!pause.has_ended());
    second.finish().is(0, "", "");
    assert!(pause.finish().status.success());
    store.run(&["run", "-n", "app/a", "--", "true"]).says(75, &["is paused"]);
}

#[test]
fn the_wait_of_a_pause_ignores_its_own_run_and_fails_if_the_pause_ends() {
    let store = Store::new();
    store.run(&["run", "deploy", "--", DLOCK.path(), "pause", "*", "--for", "1h", "-w", "10m"]).is(0, "", "");
    store.run(&["resume", "*"]).is(0, "", "");
    let holder = store.hold("k");
    let mut pause = Running::start(&mut store.dlock(&["pause", "-v", "k", "--for", "1h", "--wait", "10m"]));
    pause.await_message("waiting");
    store.run(&["resume", "k"]).is(0, "", "");
    holder.finish().is(0, "", "");
    let done = pause.finish();
    assert!(done.status.code() == Some(1) && done.stderr.contains("has ended during the wait"), "{done:#?}");
    store.run(&["pause", "k", "--for", "1m", "--wait", "1h"]).says(0, &["make '--for' longer than '--wait'"]);
    store.run(&["pause", "K*", "--for", "1m", "--wait", "1m"]).says(0, &["no key 'K*' has had a run"]);
    store.run(&["pause", "typo", "--for", "1m", "--wait", "soon"]).says(64, &["--wait"]);
    store.run(&["run", "-n", "typo", "--", "true"]).is(0, "", "");
}
