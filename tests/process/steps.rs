//! A cancel stops the steps of a command, however the command ends. `trees` has the other shapes of a job.

use std::fs;
use std::os::unix::process::CommandExt as _;

use nix::sys::signal::Signal::{SIGHUP, SIGKILL, SIGSTOP, SIGTERM};
use nix::sys::signal::{kill, killpg};
use nix::unistd::{Pid, getpgid};

use super::signals::{LISTENER, listener_of, witness_of};
use crate::support::terminal::Terminal;
use crate::support::{DLOCK, KILL_WARNING, Running, Store, child_of, command, finish, has, is_alive, state, wait_for};

/// A step that has none of the output of the run, so that only the cancel ends it.
const QUIET_STEP: &str = "sleep 1000 >/dev/null 2>&1 & echo $!";

/// Starts a script in a process group of its own. Returns it with the process id that it prints first.
fn start(store: &Store, options: &[&str], script: &str) -> (Running, i32) {
    let mut dlock = store.dlock(&["run", "k"]);
    let mut dlock = Running::start(dlock.args(options).args(["-c", script]).process_group(0));
    let step = listener_of(&mut dlock).as_raw();
    (dlock, step)
}

#[test(quick(file, redis), ci(file, redis))]
fn the_steps_of_a_command_with_a_trap_are_stopped_with_any_option(store: &Store) {
    for options in [&[][..], &["-o"], &["--wait-for-background"]] {
        let (dlock, step) = start(store, options, &format!("trap 'exit 143' TERM; {QUIET_STEP}; wait"));
        dlock.signal(SIGTERM);
        dlock.finish().is(143, "", "");
        assert_rule!(!is_alive(step), "{step} lives");
    }
}

#[test(quick, ci, calm)]
fn the_server_of_a_trap_outlives_a_command_that_dies_of_the_signal() {
    for is_for_group in [false, true] {
        let store = Store::new();
        let trap = "sleep 0.1; sleep 5 >/dev/null 2>&1 & echo $!; sleep 1000 & echo $!; trap - TERM; kill $$";
        let (mut dlock, step) = start(&store, &[], &format!("trap '{trap}' TERM; {QUIET_STEP}; wait"));
        // Until then, the step would handle the signal with the trap of its shell.
        wait_for("the start of the step", || {
            fs::read(format!("/proc/{step}/comm")).is_ok_and(|name| name == b"sleep\n")
        });
        if is_for_group {
            killpg(dlock.pid(), SIGTERM).expect("dlock runs");
        } else {
            dlock.signal(SIGTERM);
        }
        let [server, work] = [(); 2].map(|()| listener_of(&mut dlock).as_raw());
        dlock.finish().died_of(SIGTERM);
        assert_eq!([step, server, work].map(is_alive), [false, true, false], "{is_for_group}");
    }
}

#[test(quick, ci, calm)]
fn a_step_gets_one_sigterm_and_is_killed_after_its_time() {
    if !has("perl") {
        return;
    }
    for is_for_group in [false, true] {
        let store = Store::new();
        let script = format!("trap 'exit 1' TERM; perl -e '{}' & wait", LISTENER.replace(" CONT", ""));
        let (dlock, _) = start(&store, &["-k", "0.5"], &script);
        if is_for_group {
            killpg(dlock.pid(), SIGTERM).expect("dlock runs");
        } else {
            dlock.signal(SIGTERM);
        }
        let done = dlock.finish();
        done.says(1, &[KILL_WARNING]);
        assert_eq!(done.stdout, "SIGTERM\n");
    }
}

#[test(quick, ci, calm)]
fn the_work_that_a_trap_starts_may_finish() {
    let store = Store::new();
    let (dlock, _) =
        start(&store, &["-q"], "trap 'sleep 0.1; (sleep 0.5; echo undone) & exit 1' TERM; echo $$; read line");
    witness_of(&dlock);
    killpg(dlock.pid(), SIGTERM).expect("dlock runs");
    dlock.finish().is(1, "undone\n", "");
}

#[test(quick, ci, calm)]
fn the_later_child_of_a_step_is_stopped_and_its_daemon_is_not() {
    let store = Store::new();
    let step = "setsid sh -c 'echo $$; exec sleep 5 >&-' & read line <&3; sleep 1000 >&- & echo $!; sleep 0.5";
    let script = format!("exec 3<&0; trap 'echo asked; wait; exit 1' TERM; ({step}) 2>&- & wait");
    let (mut dlock, daemon) = start(&store, &[], &script);
    dlock.signal(SIGTERM);
    dlock.await_line("asked");
    dlock.write_line("");
    let child = listener_of(&mut dlock).as_raw();
    dlock.finish().is(1, "", "");
    assert_eq!([child, daemon].map(is_alive), [false, true]);
}

#[test]
fn a_second_request_kills_the_steps_at_once() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let script = format!("trap 'exit 1' TERM; perl -e '{LISTENER}' & wait");
    let (mut dlock, step) = start(&store, &["--ttl", "1h", "-k", "10m"], &script);
    dlock.signal(SIGTERM);
    dlock.await_line("SIGTERM");
    wait_for("the end of the step", || {
        dlock.signal(SIGTERM);
        !is_alive(step)
    });
    assert_eq!(dlock.finish().stderr, "");
}

#[test(quick, ci, calm)]
fn a_hangup_that_the_command_has_outlived_is_no_cancel() {
    let store = Store::new();
    let script = format!("trap 'sleep 0.6; exit 0' HUP; {}; wait", QUIET_STEP.replace("1000", "5"));
    let (dlock, daemon) = start(&store, &["-k", "0.2"], &script);
    dlock.signal(SIGHUP);
    dlock.finish().is(0, "", "");
    assert!(is_alive(daemon));
}

/// Starts a step under `timeout`, and waits until the guardian has left the group of dlock. It can do that only after the start.
fn start_step_in_own_group(store: &Store) -> (Running, i32) {
    let (dlock, step) = start(store, &["--ttl", "3"], "timeout 1000 sh -c 'echo $$; exec sleep 1000'; true");
    let guardian = Pid::from_raw(child_of(dlock.pid().as_raw()));
    wait_for("the guardian to leave the group", || getpgid(Some(guardian)) == Ok(guardian));
    (dlock, step)
}

#[test(quick(file, redis), ci(file, redis), calm)]
fn a_step_in_a_group_of_its_own_ends_with_a_killed_group(store: &Store) {
    let (dlock, step) = start_step_in_own_group(store);
    killpg(dlock.pid(), SIGKILL).expect("dlock runs");
    store.run(&["run", "k", "-c", &format!("kill -0 {step} 2>&- || echo alone")]).is(0, "alone\n", "");
    assert!(dlock.finish().stderr.contains("dlock was killed"));
}

#[test(quick(redis), ci(redis), calm)]
fn a_step_in_a_group_of_its_own_ends_with_the_lease_of_a_frozen_group(store: &Store) {
    let (dlock, step) = start_step_in_own_group(store);
    killpg(dlock.pid(), SIGSTOP).expect("dlock runs");
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    assert_rule!(!is_alive(step), "{step} lives");
}

/// `ssh -t` starts dlock in this way. No shell could continue the command.
#[test]
fn ctrl_z_stops_nothing_if_dlock_leads_the_session() {
    let store = Store::new();
    let script = "echo rea''dy; read x; echo got-$x; read x; echo got-$x";
    let mut terminal = Terminal::start(&store, command(DLOCK.path()).args(["run", "k", "-c", script]));
    terminal.shows("ready");
    // By now the guardian has left the session.
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
    for word in ["one", "two"] {
        terminal.types(&format!("\u{1a}{word}\n"));
        terminal.shows(&format!("got-{word}"));
        assert_ne!(state(terminal.pid().as_raw()), Some('T'));
    }
    assert!(terminal.ends().success());
}

#[test]
fn ctrl_z_suspends_a_command_in_a_group_of_its_own_and_a_nested_run() {
    for inner in ["timeout 1000".into(), format!("'{DLOCK}' run other --")] {
        let store = Store::new();
        let mut shell = command("bash");
        shell.args(["--norc", "--noprofile", "--noediting", "-i"]).env("PS1", "> ").env("HISTFILE", "/dev/null");
        let mut terminal = Terminal::start(&store, shell.current_dir(store.dir.path()));
        terminal.shows("> ");
        terminal.types(&format!("mkfifo fifo; '{DLOCK}' run k -- {inner} sh -c 'echo rea''dy; exec cat fifo'\n"));
        terminal.shows("ready");
        terminal.types("\u{1a}");
        terminal.shows("Stopped");
        terminal.types("bg; : >fifo; wait %1; echo code-$?\n");
        terminal.shows("code-0");
    }
}

#[test(quick, ci, crowd)]
fn a_short_run_leaves_the_stopped_processes_of_its_caller_alone() {
    let store = Store::new();
    let runs = format!("for i in $(seq 40); do '{DLOCK}' run k -- true; done");
    let script = format!("sleep 1000 >&- 2>&- & kill -STOP $!; {runs}; cut -d' ' -f3 /proc/$!/stat; kill -KILL $!");
    finish(command("setsid").args(["sh", "-c", &script]).env("DLOCK_STORE", store.url())).is(0, "T\n", "");
}

#[test]
fn a_signal_to_dlock_and_its_child_reaches_the_command() {
    let store = Store::new();
    let (dlock, _) = start(&store, &[], "echo $$; exec sleep 1000");
    let guardian = child_of(dlock.pid().as_raw());
    witness_of(&dlock);
    kill(Pid::from_raw(guardian), SIGTERM).expect("it runs");
    dlock.signal(SIGTERM);
    dlock.finish().died_of(SIGTERM);
}
