//! The history of several keys, of patterns, and of all keys.

use std::fs;

use serde_json::Value;

use super::json;
use crate::support::schema::assert_schema;
use crate::support::wall_clock::WallClock;
use crate::support::{Store, finish};

/// Returns the key and the outcome of each row.
#[track_caller]
fn rows(store: &Store, arguments: &[&str]) -> Vec<String> {
    let done = store.run(&[&["history"], arguments].concat());
    assert!(done.status.success() && done.stdout.starts_with("KEY  "), "{done:#?}");
    let row = |line: &str| {
        let cells: Vec<&str> = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
        format!("{} {}", cells[0], cells[3])
    };
    done.stdout.lines().skip(1).map(row).collect()
}

fn keys_in_json(store: &Store, arguments: &[&str]) -> Vec<Value> {
    let done = store.run(&[&["history", "--json"], arguments].concat());
    let report = crate::support::schema::assert_schema("history-keys", &done.stdout);
    report["keys"].as_array().expect("a list").clone()
}

#[test(quick(file, redis), all(every_store))]
fn the_runs_of_several_keys_are_listed_in_the_order_of_time(store: &Store) {
    for (key, code) in [("job/b", 1), ("other", 2), ("job/a", 3), ("job/b", 4)] {
        store.run(&["run", key, "-c", &format!("exit {code}")]).is(code, "", "");
    }
    let mut all = rows(store, &[]);
    let mut expected = ["job/b exit 1", "other exit 2", "job/a exit 3", "job/b exit 4"];
    // A store with a clock of whole seconds does not know the order of these runs.
    if !store.grain().is_zero() {
        all.sort();
        expected.sort_unstable();
    }
    assert_eq!(all, expected);
    assert_eq!(rows(store, &["job/*"]).len(), 3);
    assert_eq!(rows(store, &["oth*"]), ["other exit 2"]);
    assert_eq!(rows(store, &["other", "never", "other", "none/*"]), ["other exit 2"]);
    assert_eq!(keys_in_json(store, &[]).len(), 3);
    let keys = keys_in_json(store, &["job/a", "never", "none/*"]);
    assert_eq!(keys.iter().map(|key| &key["key"]).collect::<Vec<_>>(), ["job/a", "never"]);
    assert_eq!(keys[1], json(store, "never"));
}

#[test]
fn a_pattern_stays_a_pattern_if_it_is_paused_or_was_used_as_a_key() {
    let store = Store::new();
    let _holder = store.hold("job/a");
    assert!(store.run(&["pause", "job/*", "--for", "1h"]).status.success());
    assert_eq!(rows(&store, &["job/*"]), ["job/a held", "job/a paused"]);
    assert_eq!(rows(&store, &[]), ["job/a held", "job/a paused"]);
    let status = store.run(&["status", "job/*"]);
    assert!(status.status.success() && status.stdout.contains("job/a  exclusive"), "{status:#?}");
    store.run(&["run", "j*", "--", "true"]).is(0, "", "");
    assert_eq!(rows(&store, &["j*"]), ["job/a held", "job/a paused", "j* exit 0"]);
    store.run(&["run", "x*", "--", "true"]).is(0, "", "");
    let report = assert_schema("history-keys", &store.run(&["history", "--json", "x*"]).stdout);
    assert_eq!(report["keys"][0]["key"], "x*");
}

#[test]
fn since_leaves_out_the_runs_that_had_ended_before() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    for key in ["old", "k"] {
        finish(clock.shift(&mut store.dlock(&["run", key, "-c", "exit 1"]), -7200)).is(1, "", "");
    }
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    assert_eq!(rows(&store, &["--since", "1h"]), ["k exit 0"]);
    assert_eq!(rows(&store, &["--since", "3h"]), ["old exit 1", "k exit 1", "k exit 0"]);
    let keys = keys_in_json(&store, &["--since", "1h"]);
    assert_eq!((keys.len(), super::events(&keys[0])), (1, vec!["granted", "released"]));
    store.run(&["history", "old", "--since", "1h", "-v"]).says(0, &["no key named 'old' was held", "in the last 1h"]);
    store.run(&["history", "--since", "yesterday"]).says(64, &["--since 'yesterday' is not a span of time"]);
    store.run(&["history", "--timeline", "--json"]).says(64, &["--timeline", "--json"]);
}

#[test]
fn a_record_that_cannot_be_read_is_reported_beside_the_others() {
    let store = Store::new();
    for key in ["damaged", "k"] {
        store.run(&["run", key, "--", "true"]).is(0, "", "");
    }
    fs::write(store.key_file("damaged"), "no record").expect("a file");
    for option in ["--timeline", "--json", "--since=1h"] {
        let done = store.run(&["history", option]);
        assert!(!done.status.success() && done.stdout.contains('k') && done.stderr.contains("damaged"), "{done:#?}");
    }
}
