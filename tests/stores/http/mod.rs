//! What S3 and Kubernetes have in common: one object for each key, a clock of whole seconds, and servers that limit clients.

mod cost;
mod deletion;
mod endurance;
mod faults;

use std::io::Write as _;

use crate::support::journal::Journal;
use crate::support::{Running, Store};

/// Starts `count` runs at once on the key `k` of the store at `url`. Each makes a visit with this `body`.
fn start_runs(store: &Store, url: &str, journal: &Journal, count: usize, options: &[&str], body: &str) -> Vec<Running> {
    let start = |number: usize| {
        let script = journal.visit(&number.to_string(), body);
        Running::start(&mut store.dlock(&[&["run", "-S", url, "k"], options, &["--", "sh", "-c", &script]].concat()))
    };
    (0..count).map(start).collect()
}

/// Checks that `count` commands have run, each alone, and that no lease is left or has expired.
#[track_caller]
fn assert_turns(store: &Store, journal: &Journal, count: usize) {
    assert_eq!((journal.entered().len(), journal.most_at_once()), (count, 1));
    assert!(journal.fences().is_sorted_by(|earlier, later| earlier < later));
    let record = store.http_record("k");
    let found = (&record["counters"]["grants"], &record["counters"]["expiries"], &record["holders"]);
    assert_eq!(found, (&count.into(), &0.into(), &serde_json::json!([])));
}

/// Runs `count` commands at once, and checks that they take turns.
#[track_caller]
fn take_turns(store: &Store, url: &str, count: usize, options: &[&str], body: &str) {
    let journal = Journal::new(store);
    for run in start_runs(store, url, &journal, count, options, body) {
        run.finish().is(0, "", "");
    }
    assert_turns(store, &journal, count);
}

/// Prints a measurement of a test.
fn note(store: &Store, line: &str) {
    let _ = writeln!(std::io::stderr(), "{}: {line}", store.url().split(':').next().unwrap_or_default());
}
