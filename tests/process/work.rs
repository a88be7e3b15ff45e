//! The key is held until the background work of the command has ended. Daemons do not count.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use nix::sys::signal::Signal::{SIGINT, SIGKILL, SIGTERM, SIGUSR1};
use nix::sys::signal::{kill, killpg};
use nix::unistd::Pid;

use crate::support::terminal::Terminal;
use crate::support::{DLOCK, Running, Store, await_number, command, has, is_alive, state, wait_for};

/// A process that writes its id to the file `left`, and lives as long as the directory of the test.
const LEFT: &str = "sh -c 'echo $$ >left; while [ -e left ]; do sleep 0.05; done'";

/// Returns a run of `k` in the directory of the test, whose command writes its id to the file `command`.
fn run(store: &Store, options: &[&str], script: &str) -> Command {
    let mut dlock = store.dlock(&["run", "k"]);
    dlock.args(options).args(["-c", &format!("echo $$ >command; {script}")]).current_dir(store.dir.path());
    dlock
}

/// Waits until the command has ended. Returns the process that it has left.
fn await_left(store: &Store) -> i32 {
    let [command, left] = ["command", "left"].map(|name| await_number(&store.path(name)));
    wait_for("the end of the command", || state(command).is_none());
    left
}

fn end_left(store: &Store) {
    fs::remove_file(store.path("left")).expect("the process has written it");
}

/// Checks that the key stays taken until the process that the command has left ends.
#[track_caller]
fn is_awaited(store: &Store) {
    let left = await_left(store);
    store.run(&["run", "-w", "0.3", "k", "--", "true"]).says(75, &["'k' is held by"]);
    end_left(store);
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    assert_rule!(!is_alive(left), "{left} lives");
}

/// Checks that the key becomes free, and that the process that the command has left lives on.
#[track_caller]
fn is_daemon(store: &Store) {
    let left = await_left(store);
    store.run(&["run", "-w", "30", "k", "--", "true"]).is(0, "", "");
    assert!(is_alive(left));
}

/// Starts `dlock` with a file as its stdout and stderr, and ends it after the `check`.
fn with_output(store: &Store, dlock: &mut Command, path: &str, check: fn(&Store)) {
    let file = File::options().create(true).append(true).open(store.path(path)).expect("a file");
    dlock.stdin(Stdio::null()).stdout(file.try_clone().expect("a copy")).stderr(file);
    let mut dlock = dlock.spawn().expect("dlock starts");
    check(store);
    assert!(dlock.wait().expect("it is a child").success());
}

#[test(quick(file, redis), ci(file, redis), all(each_kind, quorum))]
fn the_next_holder_waits_for_background_work(store: &Store) {
    let dlock = Running::start(&mut run(store, &["-q"], &format!("{LEFT} & exit 7")));
    is_awaited(store);
    dlock.finish().is(7, "", "");
}

#[test]
fn a_process_counts_if_it_has_one_of_the_streams_of_any_kind() {
    let scripts = ["LEFT >/dev/null &", "LEFT 2>/dev/null &", "LEFT 5>&1 >/dev/null 2>&1 &", "(LEFT &); :"];
    for (script, path) in scripts.into_iter().zip(["log", "/dev/null"].into_iter().cycle()) {
        let store = Store::new();
        with_output(&store, &mut run(&store, &[], &script.replace("LEFT", LEFT)), path, is_awaited);
    }
    let store = Store::new();
    let mut terminal = Terminal::start(&store, &mut run(&store, &[], &format!("{LEFT} &")));
    is_awaited(&store);
    assert!(terminal.ends().success());
    // The pipe is opened again, and its reader waits for that writer, too.
    let store = Store::new();
    let dlock = Running::start(&mut run(&store, &["-q"], &format!("{LEFT} >/dev/stdout 2>&1 &")));
    is_awaited(&store);
    dlock.finish().is(0, "", "");
}

#[test]
fn a_daemon_does_not_count_even_with_the_same_path() {
    for (script, path) in [
        ("nohup LEFT >/dev/null 2>&1 &", "/dev/null"),
        ("nohup LEFT >>log 2>&1 &", "log"),
        ("setsid LEFT &", "log"),
        ("(sleep 0.3; exec setsid LEFT) &", "log"),
        ("(sleep 0.3; exec LEFT >/dev/null 2>&1) &", "/dev/null"),
    ] {
        let store = Store::new();
        with_output(&store, &mut run(&store, &[], &script.replace("LEFT", LEFT)), path, is_daemon);
    }
}

#[test]
fn the_terminal_as_stdin_does_not_count() {
    let store = Store::new();
    let script = format!("exec 3<&0; nohup sh -c 'exec \"$@\" <&3 3<&-' - {LEFT} >/dev/null 2>&1 &");
    let mut terminal = Terminal::start(&store, &mut run(&store, &[], &script));
    is_daemon(&store);
    assert!(terminal.ends().success());
}

#[test(quick, ci)]
fn work_is_known_where_the_kernel_compares_no_files() {
    if !has("strace") {
        return;
    }
    let cases: [(_, _, fn(&Store)); 3] = [
        ("echo begun; LEFT &", "log", is_awaited),
        ("echo begun; LEFT >>log 2>&1 &", "log", is_daemon),
        ("LEFT >/dev/null 2>&1 &", "/dev/null", is_daemon),
    ];
    for (script, path, check) in cases {
        let store = Store::new();
        let mut strace = command("strace");
        strace.args(["-D", "-f", "-o", "/dev/null", "-e", "inject=kcmp:error=EPERM", DLOCK.path(), "run", "k", "-c"]);
        strace.arg(format!("echo $$ >command; {}", script.replace("LEFT", LEFT)));
        with_output(&store, strace.env("DLOCK_STORE", store.url()).current_dir(store.dir.path()), path, check);
    }
}

#[test(quick, ci, crowd)]
fn work_that_never_rests_is_not_missed() {
    if !has("perl") {
        return;
    }
    // The first moves its streams for each redirection. In the second, each process ends after it has started the next.
    for work in ["while [ -e left ]; do : >/dev/null 2>&1; done", r#"perl -e 'fork and exit while -e "left"'"#] {
        let store = Store::new();
        let dlock = Running::start(&mut run(&store, &["-q"], &format!("echo 0 >left; ({work}) &")));
        await_left(&store);
        store.run(&["run", "-w", "0.5", "k", "--", "true"]).says(75, &["'k' is held by"]);
        end_left(&store);
        assert_eq!(dlock.finish().status.code(), Some(0));
    }
}

#[test]
fn dlock_names_the_process_once_and_its_death_changes_no_result() {
    let store = Store::new();
    let mut dlock = Running::start(&mut run(&store, &[], "sleep 1000 & echo $! >left"));
    let left = await_left(&store);
    dlock.await_message(&format!("'k' stays taken until 'sleep' (process {left}) has ended"));
    dlock.signal(SIGUSR1);
    store.run(&["run", "-w", "0.5", "k", "--", "true"]).says(75, &["'k' is held by"]);
    kill(Pid::from_raw(left), SIGKILL).expect("it lives");
    dlock.finish().is(0, "", "");
    store.run(&["run", "k", "--once-per", "1h", "--", "false"]).says(75, &["has succeeded"]);
}

#[test]
fn the_option_of_flock_frees_the_key_when_the_command_ends() {
    let store = Store::new();
    with_output(&store, &mut run(&store, &["-o"], &format!("{LEFT} &")), "log", is_daemon);
    let store = Store::new();
    let script = format!("echo $$ >command; {LEFT} &");
    let mut guard = store.dlock(&["guard", "-o", "--fence", "1", "k", "--", "sh", "-c", &script]);
    with_output(&store, guard.current_dir(store.dir.path()), "log", is_daemon);
}

#[test(quick(file, redis), ci(file, redis))]
fn a_cancel_stops_the_awaited_work_and_is_no_success(store: &Store) {
    // The shell lets its background jobs ignore SIGINT.
    for (signal, is_for_group) in [(SIGTERM, false), (SIGTERM, true), (SIGINT, true)] {
        let script =
            "trap '' INT TERM; sleep 10 >/dev/null 2>&1 & echo $! >daemon; trap - INT TERM; sleep 1000 & echo $! >left";
        let mut dlock = Running::start(run(store, &[], script).process_group(0));
        dlock.await_message("stays taken");
        let left = await_left(store);
        if is_for_group { killpg(dlock.pid(), signal) } else { kill(dlock.pid(), signal) }.expect("dlock runs");
        dlock.finish().died_of(signal);
        assert_rule!(!is_alive(left), "{left} lives");
        assert!(is_alive(await_number(&store.path("daemon"))));
    }
    assert_eq!(store.run(&["run", "k", "--once-per", "1h", "--", "false"]).status.code(), Some(1));
}

#[test(quick, ci, calm)]
fn the_time_limit_includes_the_work() {
    let store = Store::new();
    store.run(&["run", "k", "--max-run", "0.3s", "-c", "sleep 1000 &"]).says(124, &["ran for 300ms"]);
}

#[test]
fn an_inner_run_without_the_variables_waits_only_for_a_run_that_does_not_wait_for_it() {
    let inner = format!("env -u DLOCK_HELD '{DLOCK}' run k -w 20 -- true");
    for (options, job, code) in [
        (&[][..], "(INNER; echo $? >code) 2>/dev/null &", 75),
        (&[], "(INNER >/dev/null 2>&1; echo $? >code) &", 75),
        (&[], "(exec >/dev/null 2>&1; INNER; echo $? >code) &", 0),
        (&["-no"], "(INNER; echo $? >code) &", 0),
    ] {
        let store = Store::new();
        let dlock = Running::start(&mut run(&store, options, &format!("{} cat", job.replace("INNER", &inner))));
        wait_for("a result or a waiter", || store.path("code").exists() || store.queue("k").len() == 1);
        assert_eq!(dlock.finish().status.code(), Some(0));
        assert_eq!(await_number(&store.path("code")), code, "{job}");
    }
}
