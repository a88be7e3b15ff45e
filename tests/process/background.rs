//! `--wait-for-background`: the work that a command leaves behind is treated like the command.

use std::fs;
use std::os::unix::process::CommandExt;

use nix::sys::signal::Signal::{self, SIGINT, SIGKILL, SIGSTOP, SIGTERM, SIGUSR1};
use nix::sys::signal::{kill, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::signals::witness_of;
use crate::support::activity::between_looks;
use crate::support::terminal::Terminal;
use crate::support::{DLOCK, Running, Store, await_number, child_of, command, has, is_alive, state, wait_for};

/// A Perl program that prints its process id, and ends with its input. SIGINT ends it, although a shell ignores that.
const WORK: &str = r#"perl -e '$SIG{INT} = "DEFAULT"; syswrite STDOUT, "$$\n"; 1 while <STDIN>'"#;

/// A run of the key `k` whose command has exited with 0.
struct Job {
    dlock: Running,
    guardian: i32,
    work: i32,
}

impl Job {
    /// Starts a command that leaves `work` behind, which has to print its process id.
    fn start(store: &Store, work: &str) -> Self {
        Self::start_with(store, &[], work)
    }

    /// Starts such a command with further options for dlock.
    fn start_with(store: &Store, options: &[&str], work: &str) -> Self {
        let script = format!("echo $$; exec 3<&0; {work} <&3 &");
        let mut dlock = store.dlock(&["run", "k", "--wait-for-background", "--once-per", "1h"]);
        dlock.args(options);
        dlock.arg("--report").arg(store.path("report")).args(["--", "sh", "-c", &script]).process_group(0);
        let mut dlock = Running::start(&mut dlock);
        let [command, work] = [(); 2].map(|()| dlock.read_line().and_then(|line| line.parse().ok()).expect("an id"));
        let guardian = child_of(dlock.pid().as_raw());
        wait_for("the end of the command", || state(command).is_none());
        between_looks(guardian);
        Self { dlock, guardian, work }
    }

    fn await_end_of_work(&self) {
        wait_for("the end of the work", || !is_alive(self.work));
    }
}

fn send(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).expect("the process exists");
}

/// Returns whether `--once-per` would run the job again. This records no success.
fn is_due(store: &Store) -> bool {
    let done = store.run(&["run", "k", "--once-per", "1h", "--", "false"]);
    assert!(done.status.code() == Some(1) || done.stderr.contains("has succeeded"), "{done:#?}");
    done.status.code() == Some(1)
}

/// Returns how dlock and the command have ended according to the report.
fn reported(store: &Store) -> Value {
    let report: Value = serde_json::from_slice(&fs::read(store.path("report")).expect("a report")).expect("JSON");
    json!(["outcome", "exit", "signal", "command_exit"].map(|field| &report[field]))
}

#[test(quick(file, redis), ci(each_kind, quorum))]
fn work_that_is_killed_with_the_guardian_is_no_success(store: &Store) {
    if !has("perl") {
        return;
    }
    let job = Job::start(store, WORK);
    send(job.guardian, SIGKILL);
    job.await_end_of_work();
    let done = job.dlock.finish();
    done.died_of(SIGKILL);
    assert_eq!(done.stderr, "dlock: 'k': the guardian was killed, and all processes of the command with it\n");
    assert_eq!(reported(store), json!(["error", null, 9, 0]));
    assert!(store.run(&["history", "k"]).stdout.contains("signal 9"));
    assert!(is_due(store));
}

#[test(quick(file, redis), ci(file, redis), calm)]
fn work_that_dies_of_a_signal_is_no_success(store: &Store) {
    if !has("perl") {
        return;
    }
    for (signal, is_forwarded) in [(SIGKILL, false), (SIGTERM, false), (SIGTERM, true), (SIGUSR1, true)] {
        let job = Job::start(store, WORK);
        send(if is_forwarded { job.dlock.pid().as_raw() } else { job.work }, signal);
        job.await_end_of_work();
        job.dlock.finish().died_of(signal);
        assert_eq!(reported(store), json!(["ran", null, signal as i32, 0]));
        assert!(is_due(store), "{signal}");
    }
}

#[test(quick, ci)]
fn work_that_is_killed_right_after_the_end_of_the_command_is_no_success() {
    let store = Store::new();
    let script = "sleep 1000 & echo $$; echo $!; read -r _";
    let mut dlock = Running::start(&mut store.dlock(&["run", "k", "--wait-for-background", "--", "sh", "-c", script]));
    let [command, work] = [(); 2].map(|()| dlock.read_line().and_then(|line| line.parse().ok()).expect("an id"));
    let (guardian, witness) = (child_of(dlock.pid().as_raw()), witness_of(&dlock).as_raw());
    // After the end of the command, the guardian waits for an answer of the witness. That is slow on an overloaded machine.
    send(witness, SIGSTOP);
    wait_for("the witness to stop", || state(witness) == Some('T'));
    dlock.write_line("");
    wait_for("the guardian to see the end", || state(command).is_none() && state(guardian) == Some('S'));
    send(work, SIGKILL);
    dlock.finish().died_of(SIGKILL);
    assert!(is_due(&store));
}

#[test(quick, ci)]
fn work_that_is_killed_after_the_end_of_its_parent_is_no_success() {
    let store = Store::new();
    let work = "sh -c 'echo $$; read -r _; (sleep 1000 & echo $!); echo orphaned; read -r _'";
    let mut job = Job::start_with(&store, &["--ttl", "1h"], work);
    job.dlock.write_line("");
    let orphan = job.dlock.read_line().and_then(|line| line.parse().ok()).expect("an id");
    assert_eq!(job.dlock.read_line().as_deref(), Some("orphaned"));
    // The kernel does not tell the guardian of its new child.
    let before = between_looks(job.guardian);
    wait_for("a look of the guardian", || between_looks(job.guardian) != before);
    send(orphan, SIGKILL);
    job.dlock.write_line("");
    job.dlock.finish().died_of(SIGKILL);
    assert!(is_due(&store));
}

#[test(quick(file, redis), ci(file, redis), calm)]
fn work_that_dlock_stops_is_no_success(store: &Store) {
    if !has("perl") {
        return;
    }
    for is_frozen in [false, true] {
        let job = Job::start_with(store, &["-k", "0.2"], WORK);
        if is_frozen {
            send(job.guardian, SIGSTOP);
        }
        store.run(&["unlock", "k", "--yes"]).is(0, "", "");
        assert!(!is_alive(job.work));
        assert_eq!(job.dlock.finish().status.code(), Some(76));
        assert_eq!(reported(store), json!(["revoked", 76, null, 0]));
        assert!(is_due(store));
    }
    let limited = ["run", "k", "--wait-for-background", "--max-run", "0.3s", "--", "sh", "-c", "sleep 1000 &"];
    store.run(&limited).says(124, &["ran for 300ms"]);
    assert!(is_due(store));
}

#[test(quick, ci)]
fn work_that_exits_when_it_is_asked_to_is_no_success() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let job = Job::start(&store, &WORK.replace("syswrite", "$SIG{TERM} = sub { exit }; syswrite"));
    job.dlock.signal(SIGTERM);
    job.await_end_of_work();
    job.dlock.finish().is(0, "", "");
    assert!(is_due(&store));
}

#[test(quick, ci, calm)]
fn a_job_may_kill_its_own_helpers() {
    let helper = "sleep 1000 & kill $!";
    for script in [helper.into(), format!("(sleep 0.1; {helper}) &")] {
        let store = Store::new();
        store.run(&["run", "k", "--wait-for-background", "--", "sh", "-c", &script]).is(0, "", "");
        assert!(!is_due(&store), "{script}");
    }
}

#[test(quick, ci)]
fn a_user_signal_reaches_the_work_but_not_its_children() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let work = r#"perl -e '$SIG{USR1} = sub { syswrite STDOUT, "heard\n" }; my $cat = fork or exec "cat";
        syswrite STDOUT, "$$\n"; select undef, undef, undef, 0.01 until waitpid $cat, 1;
        syswrite STDOUT, "cat: $?\n"'"#;
    let mut job = Job::start(&store, work);
    job.dlock.signal(SIGUSR1);
    job.dlock.await_line("heard");
    job.dlock.finish().is(0, "cat: 0\n", "");
    assert!(!is_due(&store));
}

#[test(quick, ci)]
fn ctrl_c_reaches_work_in_any_process_group() {
    if !has("perl") {
        return;
    }
    for prefix in ["", "setsid "] {
        let store = Store::new();
        let job = Job::start(&store, &format!("{prefix}{WORK}"));
        killpg(job.dlock.pid(), SIGINT).expect("the group exists");
        job.await_end_of_work();
        job.dlock.finish().died_of(SIGINT);
        assert!(is_due(&store));
    }
}

#[test(quick, ci)]
fn ctrl_z_stops_the_work_and_fg_and_bg_continue_it() {
    let store = Store::new();
    let mut shell = command("bash");
    shell.args(["--norc", "--noprofile", "--noediting", "-i"]).env("PS1", "> ").env("HISTFILE", "/dev/null");
    let mut terminal = Terminal::start(&store, shell.current_dir(store.dir.path()));
    terminal.shows("> ");
    let script = "echo $$ >command; cat fifo & echo $! >work; tail -f /dev/null --pid $! &";
    terminal.types(&format!("mkfifo fifo; '{DLOCK}' run k --wait-for-background -- sh -c '{script}'\n"));
    let [command, work] = ["command", "work"].map(|name| await_number(&store.path(name)));
    wait_for("the end of the command", || state(command).is_none());
    let dlock = store.status("k")["holders"][0]["pid"].as_i64().and_then(|pid| pid.try_into().ok()).expect("a holder");
    let await_stopped = |is_stopped: bool| {
        wait_for("the job's state", || [dlock, work].iter().all(|pid| (state(*pid) == Some('T')) == is_stopped));
        between_looks(child_of(dlock));
    };
    for word in ["fg\n", "fg\n", "bg\n"] {
        terminal.types("\u{1a}");
        terminal.shows("Stopped");
        await_stopped(true);
        store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
        terminal.types(word);
        await_stopped(false);
    }
    terminal.types(": >fifo; wait %1; echo code-$?\n");
    terminal.shows("code-0");
    assert!(!is_due(&store));
}

#[test(quick(file, redis), ci(file, redis))]
fn an_inner_run_without_the_variables_does_not_wait_for_a_run_that_waits_for_it(store: &Store) {
    let inner = format!("(env -u DLOCK_HELD '{DLOCK}' run k -w 20 -- true; echo $?) &");
    let waits = ["--wait-for-background", "--", "sh", "-c", &inner];
    // In the second case, the holder of the key waits for a run that waits for the inner one.
    for outer in [&["run", "k"][..], &["run", "k", "--", DLOCK.path(), "run", "other"]] {
        let done = store.run(&[outer, &waits].concat());
        done.says(0, &["'k' is held by", "that run waits for this command"]);
        assert_eq!(done.stdout, "75\n");
    }
}
