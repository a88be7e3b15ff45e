//! A wait ends when its job is cancelled, however the signal comes. Meanwhile `-v` names the holder.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::stores::file::users::may_unshare;
use crate::support::{DLOCK, Running, Store, child_of, command, finish, state, wait_for};

#[test(quick(file, redis), ci(file, redis), calm)]
fn a_signal_to_the_idle_guardian_ends_the_wait(store: &Store) {
    let holder = store.hold("k");
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
        let waiter = store.waiting("k", &[], "echo deployed");
        kill(Pid::from_raw(child_of(waiter.pid().as_raw())), signal).expect("the guardian runs");
        let done = waiter.finish();
        done.died_of(signal);
        assert_eq!((&*done.stdout, store.queue("k").len()), ("", 0));
    }
    holder.finish().is(0, "", "");
}

#[test(quick, ci)]
fn the_idle_guardian_ignores_a_signal_that_dlock_ignores() {
    let store = Store::new();
    let holder = store.hold("k");
    let waiter =
        Running::start(command("nohup").args([DLOCK.path(), "run", "-S", store.url(), "k", "--", "echo", "in"]));
    store.await_waiting("k", 1);
    kill(Pid::from_raw(child_of(waiter.pid().as_raw())), Signal::SIGHUP).expect("the guardian runs");
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "in\n", "");
}

#[test(quick(file, redis), ci(file, redis))]
fn a_second_keeper_names_the_holder(store: &Store) {
    let scripts = [(); 2].map(|()| Running::start(&mut command("cat")));
    let [first, second] = scripts.each_ref().map(|script| script.pid().to_string());
    assert!(store.run(&["acquire", "k", "--owner", "o", "--while", &first]).status.success());
    let mut waiter = Running::start(&mut store.dlock(&["acquire", "-v", "k", "--owner", "o", "--while", &second]));
    waiter.await_message(&format!("pid {first} "));
    waiter.signal(Signal::SIGTERM);
    waiter.finish().died_of(Signal::SIGTERM);
}

/// Starts dlock as process 1 of a namespace.
fn as_process_1(store: &Store, args: &[&str]) -> Running {
    let mut unshared = command("unshare");
    unshared.args(["-pf", "--mount-proc", "--kill-child", DLOCK.path()]).args(args).env("DLOCK_STORE", store.url());
    Running::start(&mut unshared)
}

#[test(quick, ci)]
fn a_signal_ends_each_verb_that_waits_as_process_1() {
    if !may_unshare() {
        return;
    }
    let store = Store::new();
    let holder = store.holding("k", &["--ttl", "5m", "-k", "3m"], "trap '' TERM; echo ready; cat");
    let verbs: [&[&str]; 5] = [
        &["wait", "k"],
        &["acquire", "k", "--ttl=30s"],
        &["run", "k", "--", "true"],
        &["status", "--watch"],
        &["unlock", "--yes", "k"],
    ];
    for args in verbs {
        let mut waiter = as_process_1(&store, &[&["-v"], args].concat());
        match args[0] {
            "status" => drop(waiter.read_line()),
            "unlock" => wait_for("a revoked lease", || store.status("k")["holders"][0]["revoked"] == true),
            _ => waiter.await_message("held by"),
        }
        kill(Pid::from_raw(child_of(waiter.pid().as_raw())), Signal::SIGTERM).expect("dlock runs");
        assert_eq!(waiter.finish().status.code(), Some(143), "{args:?}");
    }
    holder.finish();
}

#[test(quick, ci)]
fn a_run_as_process_1_reaps_the_orphans_of_others() {
    if !may_unshare() {
        return;
    }
    let store = Store::new();
    let mut run = as_process_1(&store, &["run", "k", "--", "sh", "-c", "echo ready; cat; exit 7"]);
    run.await_line("ready");
    let dlock = child_of(run.pid().as_raw());
    let children = || fs::read_to_string(format!("/proc/{dlock}/task/{dlock}/children")).expect("dlock runs");
    let guardian = children();
    let script = "sleep 60 >/dev/null 2>&1 &";
    finish(command("nsenter").args(["-t", &dlock.to_string(), "-p", "sh", "-c", script])).is(0, "", "");
    let orphan: i32 = children().replace(&guardian, "").trim().parse().expect("dlock has adopted it");
    kill(Pid::from_raw(orphan), Signal::SIGKILL).expect("it runs");
    wait_for("no zombie", || state(orphan).is_none());
    run.finish().is(7, "", "");
}
