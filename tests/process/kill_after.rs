//! The warning that dlock has killed processes after `--kill-after`.

use nix::sys::signal::Signal::{SIGINT, SIGKILL, SIGSTOP, SIGTERM};
use nix::sys::signal::kill;
use nix::unistd::Pid;

use crate::support::{Done, KILL_WARNING, Running, Store, child_of};

/// A script that dies of SIGTERM, and whose step ignores that signal.
const STUBBORN: &str = "(trap '' TERM; echo ready; exec sleep 1000); :";

/// A script that dies of SIGTERM, like its step.
const OBEDIENT: &str = "(echo ready; exec sleep 1000); :";

/// Makes dlock or its guardian stop the command.
type Cause = fn(&Store, &Running);

const CAUSES: [(&str, Cause); 4] = [
    ("a signal", |_, dlock| dlock.signal(SIGTERM)),
    ("a killed dlock", |_, dlock| dlock.signal(SIGKILL)),
    ("an unlock", |store, _| store.run(&["unlock", "k", "--yes"]).is(0, "", "")),
    ("a loss", |store, _| store.run(&["unlock", "k", "--yes", "--force"]).is(0, "", "")),
];

fn warnings(done: &Done) -> usize {
    done.stderr.matches(KILL_WARNING).count()
}

#[test(quick(file, redis))]
fn each_stop_that_kills_processes_says_so_once(store: &Store) {
    for (name, cause) in CAUSES {
        let dlock = store.holding("k", &["-q", "-k", "0.1"], STUBBORN);
        cause(store, &dlock);
        let done = dlock.finish();
        assert_eq!(warnings(&done), 1, "{name}: {done:#?}");
        assert!(done.stderr.contains("'--kill-after' (100ms)"), "{name}: {done:#?}");
        store.run(&["unlock", "k", "--yes", "--force"]);
    }
}

#[test(quick(file, redis))]
fn a_stop_that_kills_nothing_does_not_warn(store: &Store) {
    for (name, cause) in CAUSES {
        let dlock = store.holding("k", &["-k", "20s"], OBEDIENT);
        cause(store, &dlock);
        let done = dlock.finish();
        assert_eq!(warnings(&done), 0, "{name}: {done:#?}");
        store.run(&["unlock", "k", "--yes", "--force"]);
    }
}

#[test]
fn a_kill_that_the_user_demands_does_not_warn() {
    let store = Store::new();
    let script = "(trap 'echo asked' TERM; echo ready; while :; do sleep 1000 & wait; done); :";
    let mut dlock = store.holding("k", &["--ttl", "5m", "-k", "3m"], script);
    dlock.signal(SIGTERM);
    dlock.await_line("asked");
    // Another SIGTERM so soon would count as a copy of the first.
    dlock.signal(SIGINT);
    assert_eq!(dlock.finish().stderr, "");
}

#[test]
fn dlock_warns_if_it_kills_in_place_of_a_frozen_guardian() {
    let store = Store::new();
    let dlock = store.holding("k", &["-k", "0.1"], STUBBORN);
    kill(Pid::from_raw(child_of(dlock.pid().as_raw())), SIGSTOP).expect("the guardian runs");
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    let done = dlock.finish();
    assert_eq!(warnings(&done), 1, "{done:#?}");
}

#[test(calm)]
fn the_warning_has_its_own_code() {
    let store = Store::new();
    let done = store.holding("k", &["-q", "--log-format", "json", "--max-run", "1s", "-k", "0.1"], STUBBORN).finish();
    let last: serde_json::Value = serde_json::from_str(done.stderr.lines().last().expect("a line")).expect("JSON");
    assert_eq!((&last["level"], &last["code"]), (&"warn".into(), &"kill-after".into()), "{done:#?}");
    assert_eq!(done.status.code(), Some(124));
}
