//! Steps of the wall clock in the file store: fixed times go on, and later periods of `--once-per` are not disturbed.

use crate::support::wall_clock::WallClock;
use crate::support::{Done, Store, finish, wait_for};

/// How far the clock is off before it is set right, in seconds.
const STEPS: [i64; 2] = [-2 * 86_400, 2 * 86_400];

/// Runs the job of a day. It waits for the minimum hold time of the last one, so the record always has a fixed time.
const JOB: [&str; 9] = ["run", "k", "-q", "--once-per", "20h", "--min-hold", "200ms", "--", "true"];

/// Runs dlock with a clock that is ahead by `shift` seconds.
fn run_shifted(store: &Store, shift: i64, args: &[&str]) -> Done {
    finish(WallClock::new(store).shift(&mut store.dlock(args), shift))
}

/// Checks that the job runs once.
fn check_period(store: &Store) {
    store.run(&JOB).is(0, "", "");
    store.run(&JOB).is(75, "", "");
    wait_for("the end of the minimum hold time", || store.status("k")["holders"] == serde_json::json!([]));
    store.run(&JOB).is(75, "", "");
}

#[test(calm)]
fn a_period_holds_after_a_step_during_a_minimum_hold() {
    for shift in STEPS {
        let store = Store::new();
        run_shifted(&store, shift, &JOB).is(0, "", "");
        check_period(&store);
    }
}

#[test(calm)]
fn a_period_holds_after_a_step_during_a_pause_or_the_lease_of_a_script() {
    for shift in STEPS {
        for before in [["pause", "k", "--for", "1s"], ["acquire", "k", "--ttl", "1s"]] {
            let store = Store::new();
            assert!(run_shifted(&store, shift, &before).status.success());
            check_period(&store);
        }
    }
}

#[test]
fn a_run_that_ends_in_a_pause_after_a_step_counts_and_the_pause_keeps_its_length() {
    for shift in STEPS {
        let store = Store::new();
        let holder = store.hold("k");
        assert!(run_shifted(&store, shift, &["pause", "k", "--for", "1h"]).status.success());
        holder.finish().is(0, "", "");
        store.run(&["run", "-n", "k", "--once-per", "20h", "--", "true"]).says(75, &["has succeeded"]);
        for shift in [shift, -shift, 0] {
            run_shifted(&store, shift, &["run", "-n", "k", "--", "true"]).says(75, &["paused"]);
        }
    }
}
