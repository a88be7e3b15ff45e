//! Nested runs of one lease take turns, unless they are a chain of calls or all shared.

use std::process::Command;

use nix::sys::signal::Signal;

use crate::released::released;
use crate::support::journal::Journal;
use crate::support::{DLOCK, Running, Store, finish};

const STAY: &str = "echo ready; cat >/dev/null";

const IN_USE: &str = "'k' is in use by another run inside the same lease";

/// A run of `k` that stays until its stdin is closed, and the variable that it passes to nested runs.
struct Level {
    run: Running,
    held: String,
}

impl Level {
    /// Starts a run inside `around`, or the outermost one. Its nested runs cannot see its process, as on another host.
    fn start(store: &Store, around: Option<&Self>, options: &[&str]) -> Self {
        let mut dlock = store.dlock(&[&["run", "k"], options, &["-c", "printenv DLOCK_HELD; cat"]].concat());
        let mut run = Running::start(dlock.envs(around.map(|around| ("DLOCK_HELD", &around.held))));
        Self { held: run.read_line().expect("the command starts"), run }
    }

    /// Returns a `dlock run` with these arguments inside this run.
    fn nested(&self, store: &Store, args: &[&str]) -> Command {
        let mut dlock = store.dlock(&[&["run"], args].concat());
        dlock.env("DLOCK_HELD", &self.held);
        dlock
    }

    fn end(self) {
        self.run.finish().is(0, "", "");
    }
}

#[test(quick(file, redis), ci(every_store), crowd)]
fn parallel_nested_runs_enter_one_at_a_time(store: &Store) {
    let journal = Journal::new(store);
    let script = r#"for n in 1 2 3 4 5 6; do "$0" run -q --max-reentry 1 k -c "$1" & done; wait"#;
    store
        .run(&["run", "k", "--", "sh", "-c", script, DLOCK.path(), &journal.visit("inner", "sleep 0.02")])
        .is(0, "", "");
    assert_rule_eq!((journal.entered().len(), journal.most_at_once()), (6, 1));
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_nested_run_waits_for_all_runs_that_are_not_around_it(store: &Store) {
    let outer = Level::start(store, None, &[]);
    let first = Level::start(store, Some(&outer), &[]);
    let inner = Level::start(store, Some(&first), &[]);
    let pid = format!("pid {} ", first.run.pid());
    finish(&mut outer.nested(store, &["k", "-n", "-E", "9", "-c", "echo in"])).says(9, &[IN_USE, &pid]);
    finish(&mut first.nested(store, &["k", "-w", "0.1", "-c", "echo in"])).says(75, &[IN_USE, "gave up after 100ms"]);
    finish(&mut outer.nested(store, &["a", "--also", "k", "-n", "-c", "echo in"])).says(75, &[IN_USE]);
    finish(&mut outer.nested(store, &["k", "--or", "j", "-n", "-c", "echo $DLOCK_KEY"])).is(0, "j\n", "");
    assert!(finish(&mut outer.nested(store, &["k", "--dry-run", "-c", ":"])).stdout.contains(IN_USE));
    // The innermost run outlives the run that has started it.
    first.end();
    finish(&mut outer.nested(store, &["k", "-n", "-c", "echo in"])).says(75, &[IN_USE]);
    finish(&mut inner.nested(store, &["k", "-n", "-c", "echo in"])).is(0, "in\n", "");
    inner.end();
    finish(&mut outer.nested(store, &["k", "-n", "-c", "echo in"])).is(0, "in\n", "");
    let lease = outer.held.rsplit(',').next().expect("an id").to_owned();
    outer.end();
    for verb in ["status", "history"] {
        assert!(!store.run(&[verb, "k", "--json"]).stdout.contains(&lease));
    }
}

#[test(quick(file, redis), all(each_kind))]
fn only_shared_nested_runs_are_inside_together(store: &Store) {
    let outer = Level::start(store, None, &[]);
    let first = Level::start(store, Some(&outer), &["-s"]);
    finish(&mut first.nested(store, &["k", "-c", "echo alone"])).is(0, "alone\n", "");
    let second = Level::start(store, Some(&outer), &["-s", "--max-reentry", "1"]);
    finish(&mut outer.nested(store, &["k", "-n", "-c", "echo in"])).says(75, &[IN_USE]);
    // If both waited like this, neither would ever end.
    finish(&mut first.nested(store, &["k", "-c", "echo in"])).says(75, &["as shared", "reentered as exclusive"]);
    first.end();
    second.end();
    let slot = Level::start(store, Some(&outer), &["--slots", "2"]);
    for mode in ["--shared", "--slots=2"] {
        finish(&mut outer.nested(store, &["k", mode, "-n", "-c", "echo in"])).says(75, &[IN_USE]);
    }
    slot.end();
    outer.end();
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_waiter_names_the_other_run_and_goes_on_when_that_is_killed(store: &Store) {
    let outer = Level::start(store, None, &[]);
    let first = Level::start(store, Some(&outer), &["--ttl", "2s"]);
    let mut waiter = Running::start(&mut outer.nested(store, &["k", "-c", "echo in"]));
    waiter.await_message(if store.url().contains("+quorum:") { "into one run" } else { "'--shared'" });
    first.run.signal(Signal::SIGKILL);
    let done = waiter.finish();
    assert_eq!((done.status.code(), &*done.stdout), (Some(0), "in\n"), "{done:#?}");
    outer.end();
}

#[test(quick(file), all(each_kind, quorum))]
fn a_waiter_that_outlasts_the_lease_takes_a_new_one(store: &Store) {
    let outer = Level::start(store, None, &[]);
    let first = Level::start(store, Some(&outer), &[]);
    let mut waiter = Running::start(&mut outer.nested(store, &["k", "-c", "echo in"]));
    waiter.await_message(&format!("pid {} ", first.run.pid()));
    outer.end();
    first.end();
    let done = waiter.finish();
    assert_eq!((done.status.code(), &*done.stdout), (Some(0), "in\n"), "{done:#?}");
}

#[test(quick(file, redis))]
fn the_nested_runs_of_a_step_take_turns(store: &Store) {
    assert!(store.run(&["acquire", "k", "--owner", "pr", "--ttl", "1h"]).status.success());
    let step = Level::start(store, None, &["--owner", "pr"]);
    let mut first = Running::start(&mut step.nested(store, &["k", "-c", STAY]));
    first.await_line("ready");
    finish(&mut step.nested(store, &["k", "-n", "-c", "echo in"])).says(75, &[IN_USE]);
    first.finish().is(0, "", "");
    step.end();
}

#[test]
fn a_nested_run_with_the_variable_of_a_run_further_out_does_not_wait_for_itself() {
    let script = r#""$0" run k -- env DLOCK_HELD="$DLOCK_HELD" "$0" run k -- echo in"#;
    Store::new().run(&["run", "k", "--", "sh", "-c", script, DLOCK.path()]).says(75, &[IN_USE, "DLOCK_HELD"]);
}

#[test(quick(file, redis))]
fn a_refusal_names_another_number_of_slots(store: &Store) {
    let holder = store.holding("k", &["--slots", "1"], STAY);
    store.run(&["run", "k", "-n", "--slots", "3", "--", "true"]).says(75, &["a holder has '--slots 1', not 3"]);
    assert!(!store.run(&["run", "k", "-n", "--slots", "1", "--", "true"]).stderr.contains("--slots"));
    holder.finish().is(0, "", "");
}

#[test(ci(file, redis))]
fn a_run_inside_a_run_of_the_last_release_does_not_wait_for_another_run_of_that_release(store: &Store) {
    let Some(old) = released() else { return };
    let outer = Level::start(store, None, &[]);
    let middles = [(); 2].map(|()| {
        let mut dlock = crate::support::command(old);
        dlock.args(["-S", store.url(), "run", "k", "-c", "printenv DLOCK_HELD; cat"]);
        let mut run = Running::start(dlock.env("DLOCK_HELD", &outer.held));
        Level { held: run.read_line().expect("the command starts"), run }
    });
    finish(&mut outer.nested(store, &["k", "-n", "-c", "echo in"])).says(75, &[IN_USE]);
    let inner = Level::start(store, Some(&middles[0]), &["-n"]);
    finish(&mut middles[1].nested(store, &["k", "-n", "-c", "echo in"])).says(75, &[IN_USE]);
    inner.end();
    middles.into_iter().for_each(Level::end);
    outer.end();
}
