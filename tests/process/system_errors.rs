//! The kernel refuses a call that dlock needs to guard a command. The command never goes on unguarded, and dlock says why.

use std::{fs, thread};

use nix::sys::signal::Signal::{SIGKILL, SIGWINCH};
use nix::sys::signal::kill;
use nix::unistd::Pid;

use crate::support::schema::assert_schema;
use crate::support::strace::Injection;
use crate::support::{DLOCK, Done, KILL_WARNING, Running, Store, await_number, child_of, command, is_alive, wait_for};

/// The names of poll(2). Some architectures only have the second one.
const POLL: &str = "?poll,ppoll";

/// The names of open(2). musl uses the first one where it exists.
const OPEN: &str = "?open,openat";

/// A command that prints its process id, and survives SIGTERM.
const STUBBORN: &str = "exec 2>&-; trap 'echo asked' TERM; echo ready; echo $$; while :; do sleep 0.02; done";

/// Starts [`STUBBORN`] under the key, after `first`. Returns dlock and the process ids of the guardian and the command.
fn stubborn(store: &Store, key: &str, options: &[&str], first: &str) -> (Running, i32, i32) {
    let mut holder = store.holding(key, &[options, &["-k", "1s"]].concat(), &format!("{first} {STUBBORN}"));
    let job = holder.read_line().and_then(|line| line.parse().ok()).expect("it prints its process id");
    let guardian = child_of(holder.pid().as_raw());
    (holder, guardian, job)
}

#[test(quick(file, redis), ci(file, redis))]
fn no_command_starts_if_the_guardian_cannot_guard_it(store: &Store) {
    let job = ["run", "k", "--", "echo", "ran"];
    let is_not_started = |done: Done, step: &str| {
        let message =
            format!("dlock: 'k': the guardian cannot {step}: invalid argument; the command was not started\n");
        done.is(71, "", &message);
        store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    };
    for (call, step) in [("timerfd_settime", "set its timer"), ("recvmsg", "read a message")] {
        let holder = store.hold("k");
        let run = Running::start(&mut store.dlock(&job));
        store.await_waiting("k", 1);
        let Some(_injection) = Injection::start(child_of(run.pid().as_raw()), call, "EINVAL") else { return };
        holder.finish().is(0, "", "");
        is_not_started(run.finish(), step);
    }
    // The guardian makes this call before a test could attach to it.
    let Some(done) = store.under_strace(&["-f", "-e", "inject=signalfd4:error=EINVAL"], &job) else { return };
    is_not_started(done, "start");
}

#[test(quick(file, redis), ci(file, redis), calm)]
fn a_command_is_stopped_if_a_call_of_the_guardian_or_of_dlock_fails(store: &Store) {
    let cases = [
        ("timerfd_settime", "the guardian cannot set its timer"),
        (POLL, "the guardian cannot wait for events"),
        ("recvmsg", "the guardian cannot read a message"),
        ("timerfd_settime", "cannot set a timer"),
        (POLL, "cannot wait for events"),
        ("sendmsg", "cannot send a message to the guardian"),
    ];
    let check = |number: usize, (call, words): (&str, &str)| {
        let (key, report) = (format!("k{number}"), store.path(&format!("report{number}")));
        let options = ["--max-run", "1h", "--on-lost", "continue", "--report", report.to_str().expect("UTF-8")];
        let (holder, guardian, job) = stubborn(store, &key, &options, "");
        let victim = if words.starts_with("the guardian") { guardian } else { holder.pid().as_raw() };
        let Some(_injection) = Injection::start(victim, call, "ENOMEM") else { return };
        // dlock forwards this signal, so both processes make their calls again.
        holder.signal(SIGWINCH);
        let mut done = holder.finish();
        let warning = done.stderr.find(&format!("dlock: {KILL_WARNING}")).unwrap_or_else(|| panic!("{done:#?}"));
        done.stderr.truncate(warning);
        // Without messages, the guardian is not asked to stop the command. dlock kills both when the time is over.
        let asked = if call == "sendmsg" { "" } else { "asked\n" };
        done.is(71, asked, &format!("dlock: '{key}': {words}: out of memory; stopping the command\n"));
        assert_rule!(!is_alive(job), "{words}");
        let report = assert_schema("report", &fs::read_to_string(report).expect("the report"));
        assert_eq!((&report["outcome"], &report["exit"]), (&"error".into(), &71.into()));
        // The key is free, and the run does not count as a success.
        store.run(&["run", "-n", "--once-per", "1h", &key, "--", "echo", "due"]).is(0, "due\n", "");
    };
    thread::scope(|scope| {
        for (number, case) in cases.into_iter().enumerate() {
            scope.spawn(move || check(number, case));
        }
    });
}

#[test(quick(file, redis), ci(file, redis), calm)]
fn a_guardian_without_dlock_reports_its_own_failure(store: &Store) {
    let (holder, guardian, job) = stubborn(store, "k", &[], "");
    let Some(_injection) = Injection::start(guardian, "timerfd_settime", "EINVAL") else { return };
    holder.signal(SIGKILL);
    let done = holder.finish();
    let message = "dlock: the guardian cannot set its timer: invalid argument; stopping the command\n";
    assert!(done.stderr.starts_with(message) && done.stdout == "asked\n", "{done:#?}");
    assert_rule!(!is_alive(job));
}

#[test(quick(file, redis), ci(file, redis))]
fn a_waiter_without_a_timer_warns_and_still_gives_up_in_time(store: &Store) {
    let _holder = store.hold("k");
    let fault = ["-e", "inject=timerfd_settime:error=EINVAL"];
    let Some(done) = store.under_strace(&fault, &["run", "-w", "0.3", "k", "--", "true"]) else { return };
    let lines: Vec<&str> = done.stderr.lines().collect();
    assert!(lines.len() == 2 && lines[0].contains("cannot set a timer: invalid argument"), "{done:#?}");
    assert_eq!(done.status.code(), Some(75), "{done:#?}");
}

#[test(quick, ci, calm)]
fn a_guardian_that_cannot_list_processes_kills_the_command_and_says_so() {
    let store = Store::new();
    let (holder, guardian, job) = stubborn(&store, "k", &[], "sleep 1000 >/dev/null 2>&1 &");
    let Some(injection) = Injection::start(guardian, OPEN, "ENFILE") else { return };
    holder.signal(SIGKILL);
    wait_for("the end of the command", || !is_alive(job));
    let before = injection.count();
    wait_for("further attempts to find the background process", || injection.count() > before + 10);
    drop(injection);
    let done = holder.finish();
    assert!(done.stderr.contains("cannot list the processes of the command: file table overflow"), "{done:#?}");
    assert_eq!(done.stdout, "asked\n");
}

#[test(quick, ci)]
fn a_guardian_that_is_killed_before_its_first_report_is_reported() {
    let fault = ["-f", "-e", "inject=dup2,dup3:signal=KILL"];
    let Some(done) = Store::new().under_strace(&fault, &["run", "k", "--", "sleep", "60"]) else { return };
    assert_eq!(done.stderr, "dlock: 'k': the guardian was killed, and the command with it\n");
}

#[test(quick, ci, calm)]
fn a_guardian_that_cannot_read_its_signals_stops_the_command() {
    let store = Store::new();
    let (holder, guardian, job) = stubborn(&store, "k", &[], "");
    let Some(injection) = Injection::start(guardian, "read", "ENOMEM") else { return };
    kill(Pid::from_raw(guardian), SIGWINCH).expect("it runs");
    wait_for("a failed call", || injection.count() > 0);
    drop(injection);
    holder
        .finish()
        .without_kill_warning()
        .says(71, &["the guardian cannot read its signals: out of memory; stopping the command"]);
    assert_rule!(!is_alive(job));
}

#[test(quick, ci)]
fn a_guardian_that_cannot_report_stops_the_processes_of_a_killed_command() {
    let store = Store::new();
    let (holder, guardian, job) = stubborn(&store, "k", &[], "sleep 1000 &");
    let Some(_injection) = Injection::start(guardian, "sendmsg", "ENOMEM") else { return };
    kill(Pid::from_raw(job), SIGKILL).expect("it runs");
    // The output ends only with the background process.
    let done = holder.finish();
    assert!(done.stderr.starts_with("dlock: the guardian cannot send a message: out of memory;"), "{done:#?}");
}

#[test(quick, ci, calm)]
fn a_process_that_a_security_module_protects_is_named() {
    let store = Store::new();
    // dlock names only one process, so the command has no others.
    let mut holder = store.holding("k", &["-k", "0.1"], "trap '' TERM; echo ready; exec sleep 1000");
    let guardian = child_of(holder.pid().as_raw());
    let job = child_of(guardian);
    let Some(_injection) = Injection::start(guardian, "kill", "EACCES") else { return };
    holder.signal(SIGKILL);
    holder.await_message(&format!("(process {job}), which belongs to another user or is protected"));
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held"]);
    kill(Pid::from_raw(job), SIGKILL).expect("it runs");
    holder.finish().died_of(SIGKILL);
}

/// dlock has a child from before its start, which it must not kill. So it needs `/proc` to know that the others have ended.
#[test(quick, ci)]
fn the_key_stays_taken_while_dlock_cannot_list_the_processes_of_a_killed_guardian() {
    let store = Store::new();
    let script = r#"cat <&3 >/dev/null 2>&1 & exec "$0" run k -- sh -c 'sleep 1000 & echo $! >left; echo ready; echo $PPID; wait'"#;
    let mut shell = command("sh");
    shell.args(["-c", &format!("exec 3<&0; {script}"), DLOCK.path()]).env("DLOCK_STORE", store.url());
    let mut holder = Running::start(shell.current_dir(store.dir.path()));
    holder.await_line("ready");
    let guardian = holder.read_line().and_then(|line| line.parse().ok()).expect("it prints a process id");
    let left = await_number(&store.path("left"));
    let Some(injection) = Injection::start(holder.pid().as_raw(), OPEN, "ENFILE") else { return };
    kill(Pid::from_raw(guardian), SIGKILL).expect("it runs");
    wait_for("many attempts", || injection.count() > 50 || !is_alive(holder.pid().as_raw()));
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held"]);
    drop(injection);
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    assert_rule!(!is_alive(left));
}

#[test(quick, ci)]
fn a_run_that_cannot_hear_its_guardian_counts_as_started() {
    let store = Store::new();
    let run = ["run", "--min-hold", "1h", "k", "--", "sleep", "60"];
    let Some(done) = store.under_strace(&["-e", "inject=recvmsg:error=ENOMEM"], &run) else { return };
    done.says(71, &["cannot read a message of the guardian: out of memory; stopping the command"]);
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["stays taken"]);
}

#[cfg(feature = "redis")]
#[test(quick(redis), ci(redis), calm)]
fn a_lease_that_is_over_before_the_start_is_no_fault_of_the_guardian() {
    crate::support::redis::on_the_usual_servers(|store| {
        let delay = ["-e", "inject=sendmsg:delay_enter=1500000:when=1"];
        let Some(done) = store.under_strace(&delay, &["run", "--ttl", "1s", "k", "--", "echo", "ran"]) else { return };
        done.says(76, &["lost 'k'"]);
        assert_eq!(done.stdout, "");
    });
}
