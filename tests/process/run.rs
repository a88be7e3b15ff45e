//! `dlock run`: exit codes, signals and messages in the usual cases.

use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::activity::at_rest;
use crate::support::{Running, Store, child_of, is_alive, wait_for};

#[test(quick(file, redis), ci(file, redis))]
fn dlock_exits_as_its_command_does(store: &Store) {
    store.run(&["run", "k", "--", "sh", "-c", "exit 7"]).is(7, "", "");
    store.run(&["run", "k", "--", "sh", "-c", "echo out; echo err >&2"]).is(0, "out\n", "err\n");
    store.run(&["run", "k", "--", "sh", "-c", "kill -TERM $$"]).died_of(Signal::SIGTERM);
    store.run(&["run", "k", "--", "sh", "-c", "kill -KILL $$"]).died_of(Signal::SIGKILL);
}

#[test(quick(file, redis), ci(file, redis), all(each_kind, quorum))]
fn a_command_that_cannot_be_started_releases_the_lease(store: &Store) {
    store.run(&["run", "k", "--", "/nonexistent"]).says(127, &["cannot find", "'/nonexistent'"]);
    store.run(&["run", "-n", "k", "--", "/etc/passwd"]).says(126, &["cannot execute", "'/etc/passwd'"]);
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
}

#[test(quick(file, redis), ci(file, redis), all(each_kind, quorum))]
fn background_work_holds_the_key_if_asked(store: &Store) {
    let background = "(trap 'echo asked; exit' TERM; echo $$; while :; do sleep 0.05; done) 2>/dev/null & exit 7";
    let mut run =
        Running::start(&mut store.dlock(&["run", "--wait-for-background", "k", "--", "sh", "-c", background]));
    let command = run.read_line().expect("a process id").parse().expect("a number");
    wait_for("the end of the command", || !is_alive(command));
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
    run.signal(Signal::SIGTERM);
    run.finish().is(7, "asked\n", "");
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    let limited = ["run", "--wait-for-background", "--max-run", "0.3s", "k", "--", "sh", "-c", "sleep 1000 & exit 7"];
    store.run(&limited).says(124, &["'k': the command ran for 300ms"]);
}

#[test(quick(file, redis), ci(file, redis))]
fn a_busy_key_is_reported_with_its_holder(store: &Store) {
    let holder = store.hold("k");
    let pid = format!("pid {}", holder.pid());
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by", &pid]);
    store.run(&["run", "-w", "0.1", "k", "--", "true"]).says(75, &["gave up after 100ms"]);
    store.run(&["run", "-n", "-E", "9", "k", "--", "true"]).says(9, &[&pid]);
    store.run(&["run", "-n", "-E", "0", "-q", "k", "--", "true"]).is(0, "", "");
    holder.finish().is(0, "", "");
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
}

#[test(quick(file, redis), ci(file, redis), all(each_kind, quorum))]
fn a_signal_after_the_end_of_the_command_does_not_change_the_exit_status(store: &Store) {
    let run = store.holding("k", &[], "echo ready; cat");
    let guardian = child_of(run.pid().as_raw());
    let command = child_of(guardian);
    // The stopped guardian will find both at once: the end of the command, and a signal to forward.
    kill(Pid::from_raw(guardian), Signal::SIGSTOP).expect("it is there");
    kill(Pid::from_raw(command), Signal::SIGUSR2).expect("it is there");
    wait_for("the end of the command", || !is_alive(command));
    run.signal(Signal::SIGUSR1);
    at_rest(&[run.pid().as_raw()]);
    kill(Pid::from_raw(guardian), Signal::SIGCONT).expect("it is there");
    let done = run.finish();
    done.died_of(Signal::SIGUSR2);
    assert_eq!(done.stderr, "");
}

#[test(quick(file, redis), ci(file, redis), calm)]
fn a_blocked_stderr_does_not_keep_dlock_from_stopping_the_command(store: &Store) {
    let mut dlock =
        store.dlock(&["run", "--max-run", "0.3s", "-k", "0.2", "k", "--", "sh", "-c", "trap '' TERM; yes >&2"]);
    let mut child = dlock.stderr(Stdio::piped()).spawn().expect("it starts");
    assert_eq!(child.wait().expect("it ends").code(), Some(124));
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
}
