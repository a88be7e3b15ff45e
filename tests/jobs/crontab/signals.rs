//! How a loop ends.

use std::fs;

use nix::sys::signal::Signal::{SIGINT, SIGKILL, SIGTERM};
use nix::sys::signal::{kill, killpg};
use nix::unistd::Pid;

use super::{HOLD, Hosts, Loop, NOTE, cron, due_job, starts, write};
use crate::stores::file::users::may_unshare;
use crate::support::{DLOCK, Store, await_number, child_of, is_alive, wait_for};

fn has_succeeded(store: &Store) -> bool {
    store.status("k")["schedule"]["last_success"].is_object()
}

fn let_job_end(store: &Store) {
    fs::remove_file(store.path("hold")).expect("the job runs");
}

#[test]
fn a_signal_lets_the_running_jobs_finish_and_starts_no_other() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("# dlock: k\n0 3 * * * {HOLD}\n# dlock: later\n1 3 * * * {NOTE}\n"));
    let mut running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    running.await_output("ready");
    running.signal(SIGTERM);
    running.await_log("waiting for 'k'");
    let other = hosts.start("web2");
    hosts.pass("03:01", &[&other]);
    other.await_log("'later' has succeeded");
    assert!(!running.has_ended());
    let_job_end(&store);
    let log = running.ends();
    assert!(log.contains("'k' has succeeded") && !log.contains("03:01"), "{log}");
    assert_eq!(starts(&store), ["later 03:01 1"]);
}

#[test]
fn ctrl_c_reaches_only_the_loop() {
    let store = Store::new();
    write(&store, &due_job(&store, "k", HOLD));
    let running =
        Loop::of(&store, "loop", std::os::unix::process::CommandExt::process_group(&mut cron(&store, &[]), 0));
    running.await_output("ready");
    killpg(Pid::from_raw(running.pid()), SIGINT).expect("it runs");
    running.await_log("waiting for 'k'");
    let_job_end(&store);
    running.ends();
    assert!(has_succeeded(&store));
}

#[test]
fn a_run_that_still_waits_does_not_start_after_a_signal() {
    let store = Store::new();
    write(&store, &due_job(&store, "k --replace", NOTE));
    store.run(&["pause", "k", "--for", "1h"]).is(0, "", "");
    let running = Loop::start(&store, &[]);
    store.await_waiting("k", 1);
    assert!(running.stop().ends_with("ending; no job runs\n"));
    store.await_waiting("k", 0);
    assert_eq!(starts(&store), [""; 0]);
}

#[test]
fn a_second_signal_or_the_time_limit_stops_all_processes_of_a_job() {
    for options in [&[][..], &["--stop-after", "100ms"]] {
        let store = Store::new();
        let command =
            "trap 'echo got TERM; exit 0' TERM; (trap '' TERM; exec sh -c 'echo $$ >pid; exec sleep 100') & wait";
        write(&store, &due_job(&store, "k -k 2s", command));
        let mut running = Loop::start(&store, options);
        let stubborn = await_number(&store.path("pid"));
        running.signal(SIGTERM);
        running.await_log("ending, but waiting");
        if options.is_empty() {
            running.signal(SIGINT);
        }
        wait_for("the end", || running.has_ended());
        assert_eq!(running.read("out"), "k: got TERM\n");
        assert!(running.ends().ends_with(": it was stopped\n"));
        assert!(!is_alive(stubborn) && !has_succeeded(&store));
        assert!(store.run(&["overdue", "k"]).stdout.contains("2 of 2"));
    }
}

#[test(quick(file, redis))]
fn a_job_survives_the_death_of_its_loop_and_the_next_loop_leaves_it_alone(store: &Store) {
    write(store, &due_job(store, "k", &format!("{NOTE}; {HOLD}; echo done")));
    let first = Loop::start(store, &[]);
    first.await_output("ready");
    first.signal(SIGKILL);
    let second = Loop::of(store, "second", &mut cron(store, &[]));
    second.await_log("loaded");
    let_job_end(store);
    first.await_log("'k' has succeeded");
    assert_eq!((&*first.read("out"), starts(store).len()), ("k: ready\nk: done\n", 1));
}

#[test]
fn process_1_reaps_orphans_and_ends_after_its_jobs() {
    if !may_unshare() {
        return;
    }
    let store = Store::new();
    let orphans = due_job(&store, "orphans", "(sleep 0.1 &) ; true");
    write(&store, &(orphans + &due_job(&store, "k", &format!("{HOLD}; exit 3"))));
    let line = ["--pid", "--fork", "--mount-proc", "--kill-child", DLOCK.path(), "cron", "crontab", "--no-prefix"];
    let running = Loop::of(&store, "loop", store.dlock_of("unshare", &line).current_dir(store.dir.path()));
    running.await_output("ready");
    running.await_log("'orphans' has succeeded");
    let first = child_of(running.pid());
    let children = || fs::read_to_string(format!("/proc/{first}/task/{first}/children")).expect("it runs");
    wait_for("the orphan to be reaped", || children().split_whitespace().count() == 1);
    kill(Pid::from_raw(first), SIGTERM).expect("it runs");
    running.await_log("waiting for 'k'");
    let_job_end(&store);
    assert!(running.ends().ends_with(": exit 3\n"));
}

#[test]
fn a_job_whose_process_is_frozen_is_stopped_too() {
    let store = Store::new();
    write(&store, &due_job(&store, "k", HOLD));
    let running = Loop::start(&store, &["--stop-after", "0"]);
    running.await_output("ready");
    let process = store.status("k")["holders"][0]["pid"].as_i64().and_then(|pid| pid.try_into().ok()).expect("it runs");
    kill(Pid::from_raw(process), nix::sys::signal::Signal::SIGSTOP).expect("it runs");
    assert!(running.stop().ends_with(": it was stopped\n"));
}
