//! The stop of a script: each of its processes gets SIGTERM once.

use std::fs;
use std::os::unix::process::CommandExt;

use nix::sys::signal::Signal::{SIGALRM, SIGCONT, SIGHUP, SIGINT, SIGTERM};
use nix::sys::signal::{kill, killpg};
use nix::unistd::Pid;

use super::signals::{LISTENER, listener_of, witness_of};
use crate::support::{DLOCK, Running, Store, child_of, has, state, wait_for};

/// A script that waits for a listener, and dies of SIGTERM.
const SCRIPT: &str = r#"perl -e "$0"; :"#;

/// A run of a script whose step is a listener.
struct Job {
    dlock: Running,
    witness: Pid,
    shell: Pid,
    step: Pid,
}

impl Job {
    /// Starts a run in a process group of its own. `inner` stands between its `--` and the shell.
    fn start(store: &Store, inner: &[&str], script: &str) -> Self {
        let args = [&["run", "--ttl", "5m", "-k", "3m", "k", "--"], inner, &["sh", "-c", script, LISTENER]].concat();
        let mut dlock = Running::start(store.dlock(&args).process_group(0));
        let step = listener_of(&mut dlock);
        let guardian = Pid::from_raw(child_of(dlock.pid().as_raw()));
        let shell = Pid::from_raw(child_of(guardian.as_raw()));
        // A process may be younger than a signal of the same clock tick.
        let tick = || fs::read_to_string("/proc/uptime").expect("/proc is there").split(' ').next().map(String::from);
        let started = tick();
        wait_for("the next clock tick", || tick() != started);
        Self { witness: witness_of(&dlock), dlock, shell, step }
    }

    /// Returns the signals that the step gets until the SIGCONT that ends a stop, and ends the step.
    #[track_caller]
    fn signals_of_stop(mut self) -> Vec<String> {
        let heard = std::iter::from_fn(|| self.dlock.read_line()).take_while(|line| line != "SIGCONT").collect();
        kill(self.step, SIGALRM).expect("the step lives");
        assert!(!self.dlock.finish().stdout.contains("SIGTERM"));
        heard
    }
}

#[test(quick, ci, calm)]
fn sigterm_to_the_process_group_reaches_the_step_of_a_script_once() {
    if !has("perl") {
        return;
    }
    for inner in [&[][..], &[DLOCK.path(), "run", "-k", "20s", "k", "--"]] {
        let store = Store::new();
        let job = Job::start(&store, inner, SCRIPT);
        killpg(job.dlock.pid(), SIGTERM).expect("dlock runs");
        assert_eq!(job.signals_of_stop(), ["SIGTERM"], "{inner:?}");
    }
}

#[test(ci, alone)]
fn sigterm_to_every_process_reaches_the_step_of_a_script_once() {
    if !has("perl") {
        return;
    }
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let store = Store::new();
        let mut job = Job::start(&store, &[], SCRIPT);
        // The step comes first, because the kernel merges pending signals.
        kill(job.step, SIGTERM).expect("the step lives");
        job.dlock.await_line("SIGTERM");
        for index in order {
            kill([job.dlock.pid(), job.witness, job.shell][index], SIGTERM).expect("it lives");
        }
        assert_eq!(job.signals_of_stop(), [""; 0], "{order:?}");
    }
}

#[test(quick, ci, calm)]
fn an_unlock_does_not_repeat_a_recent_sigterm_to_the_process_group() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let mut job = Job::start(&store, &[], r#"exec perl -e "$0""#);
    killpg(job.dlock.pid(), SIGTERM).expect("dlock runs");
    job.dlock.await_line("SIGTERM");
    store.run(&["unlock", "k", "--yes", "--force"]).is(0, "", "");
    assert_eq!(job.signals_of_stop(), [""; 0]);
}

#[test(quick, ci)]
fn a_step_that_has_missed_sigterm_gets_it_from_the_stop() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let job = Job::start(&store, &[], SCRIPT);
    job.dlock.signal(SIGTERM);
    assert_eq!(job.signals_of_stop(), ["SIGTERM"], "to dlock");

    let job = Job::start(&store, &[], SCRIPT);
    kill(job.shell, SIGTERM).expect("the shell lives");
    assert_eq!(job.signals_of_stop(), ["SIGTERM"], "to the shell");

    let job = Job::start(&store, &[], SCRIPT);
    kill(Pid::from_raw(child_of(job.dlock.pid().as_raw())), SIGTERM).expect("the guardian lives");
    store.run(&["unlock", "k", "--yes", "--force"]).is(0, "", "");
    assert_eq!(job.signals_of_stop(), ["SIGTERM"], "to the guardian");

    let job = Job::start(&store, &[], r#"setsid perl -e "$0"; :"#);
    killpg(job.dlock.pid(), SIGTERM).expect("dlock runs");
    assert_eq!(job.signals_of_stop(), ["SIGTERM"], "to another group");

    for signal in [SIGHUP, SIGINT] {
        let job = Job::start(&store, &[], r#"exec perl -e 'exec "perl", "-e", $ARGV[0] if !fork; wait' "$0""#);
        killpg(job.dlock.pid(), signal).expect("dlock runs");
        assert_eq!(job.signals_of_stop(), [signal.as_str(), "SIGTERM"]);
    }
}

/// `pkill -f` finds the name of a script in the command lines of its shell and of dlock.
#[test(quick, ci)]
fn sigterm_to_dlock_during_the_stop_of_a_killed_script_is_not_passed_on() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let mut job = Job::start(&store, &[], SCRIPT);
    kill(job.shell, SIGTERM).expect("the shell lives");
    job.dlock.await_line("SIGCONT");
    job.dlock.signal(SIGTERM);
    // dlock handles this signal last, so a second SIGTERM would arrive before it.
    job.dlock.signal(SIGCONT);
    assert_eq!(job.signals_of_stop(), [""; 0]);
}

#[test(quick, ci)]
fn a_process_that_a_trap_starts_gets_sigterm_from_the_stop() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let script = r#"trap 'read -r _; perl -e "$0" & read -r _; trap - TERM; kill $$' TERM; sh -c 'echo $$; exec sleep 1000' & wait"#;
    let mut job = Job::start(&store, &[], script);
    killpg(job.dlock.pid(), SIGTERM).expect("dlock runs");
    wait_for("the witness to read its signal", || {
        let status = fs::read_to_string(format!("/proc/{}/status", job.witness)).expect("the witness lives");
        status.contains("ShdPnd:\t0000000000000000") && state(job.witness.as_raw()) == Some('S')
    });
    job.dlock.write_line("");
    job.step = listener_of(&mut job.dlock);
    job.dlock.write_line("");
    assert_eq!(job.signals_of_stop(), ["SIGTERM"]);
}
