//! Signals: they reach the command as if it ran without dlock.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::{
    self, SIGALRM, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2, SIGWINCH,
};
use nix::sys::signal::{kill, killpg};
use nix::unistd::Pid;

use crate::support::{
    DLOCK, Done, Running, Store, child_of, children_of, command, finish, has, skipped, state, wait_for,
};

/// The signals that dlock forwards and that kill a command by default.
const TERMINATING: [Signal; 6] = [SIGTERM, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGINT];

/// The number of times that each signal is sent to a process group.
///
/// It is a matter of chance whether dlock and the command get it in an unfavourable order.
const ROUNDS: usize = 20;

/// The number of signals spread over the start of a run. They hit each step of dlock.
const MOMENTS: u32 = 150;

/// An upper bound for the time that a debug build takes to start its command.
const STARTUP: Duration = Duration::from_millis(15);

/// A Perl program that prints its process id, and then the name of each signal that it gets, until SIGALRM.
///
/// A shell would merge signals that arrive while it waits for a command.
pub(super) const LISTENER: &str = r#"
    use POSIX;
    $SIG{$_} = sub { syswrite STDOUT, "SIG$_[0]\n" } for qw(TERM HUP QUIT USR1 USR2 INT WINCH CONT), @ARGV;
    $SIG{ALRM} = sub { exit };
    my ($none, $all) = (POSIX::SigSet->new, POSIX::SigSet->new);
    $all->fillset;
    sigprocmask(SIG_SETMASK, $all);
    syswrite STDOUT, "$$\n";
    sigsuspend($none) while 1"#;

/// Returns a `dlock run` command in a process group of its own, like a job of a shell.
fn job(store: &Store, args: &[&str]) -> Command {
    let mut dlock = store.dlock(&[&["run", "k", "--"], args].concat());
    dlock.process_group(0);
    dlock
}

/// Starts a dlock that runs a listener, and returns it with the process id of the listener.
fn listening(command: &mut Command) -> (Running, Pid) {
    let mut running = Running::start(command);
    let listener = listener_of(&mut running);
    (running, listener)
}

/// Reads the process id that a listener prints first.
#[track_caller]
pub(super) fn listener_of(dlock: &mut Running) -> Pid {
    let line = dlock.read_line().expect("the listener writes its process id");
    Pid::from_raw(line.parse().unwrap_or_else(|_| panic!("{line}")))
}

/// Waits for the second child of the guardian, which tells it of the signals to the process group.
pub(super) fn witness_of(dlock: &Running) -> Pid {
    let guardian = child_of(dlock.pid().as_raw());
    wait_for("the witness", || children_of(guardian).len() > 1);
    Pid::from_raw(children_of(guardian)[1])
}

/// Ends a listener, and checks that dlock exits with 0.
#[track_caller]
fn end(dlock: Running, listener: Pid) {
    kill(listener, SIGALRM).expect("the listener lives");
    dlock.finish().is(0, "", "");
}

#[track_caller]
fn expect_signal(dlock: &mut Running, signal: Signal) {
    assert_eq!(dlock.read_line().as_deref(), Some(signal.as_str()));
}

#[test(quick(file, redis), ci(file, redis))]
fn a_signal_to_dlock_reaches_the_command_once(store: &Store) {
    if !has("perl") {
        return;
    }
    let (mut dlock, listener) = listening(&mut job(store, &["perl", "-e", LISTENER]));
    for _ in 0..ROUNDS {
        for signal in TERMINATING.into_iter().chain([SIGWINCH]) {
            dlock.signal(signal);
            expect_signal(&mut dlock, signal);
        }
    }
    end(dlock, listener);
}

#[test(quick(file, redis), ci(file, redis))]
fn only_a_signal_that_asks_for_the_end_spoils_a_success(store: &Store) {
    if !has("perl") {
        return;
    }
    let requests = [SIGTERM, SIGHUP, SIGINT, SIGQUIT].map(|signal| ([signal, SIGUSR1], false));
    for (signals, is_success) in requests.into_iter().chain([([SIGUSR1, SIGUSR2], true)]) {
        let (mut dlock, listener) = listening(&mut job(store, &["perl", "-e", LISTENER]));
        for signal in signals {
            dlock.signal(signal);
            expect_signal(&mut dlock, signal);
        }
        end(dlock, listener);
        let next = store.run(&["run", "k", "--once-per", "1h", "--", "false"]);
        assert_eq!(next.status.code(), Some(if is_success { 75 } else { 1 }), "{signals:?}: {next:#?}");
    }
}

#[test(quick, ci, calm)]
fn a_signal_to_the_whole_process_group_reaches_the_command_once() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    for _ in 0..ROUNDS {
        let (mut dlock, listener) = listening(&mut job(&store, &["perl", "-e", LISTENER]));
        for signal in TERMINATING {
            killpg(dlock.pid(), signal).expect("dlock runs");
            expect_signal(&mut dlock, signal);
        }
        // dlock handles this signal last, so any duplicate of the others would arrive before it.
        for _ in 0..2 {
            dlock.signal(SIGWINCH);
            expect_signal(&mut dlock, SIGWINCH);
        }
        end(dlock, listener);
    }
}

/// systemd and Jenkins signal the processes of a job one by one. All copies come within 20 ms.
#[test(ci, alone)]
fn a_sender_that_signals_every_process_reaches_the_command_once() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let (mut dlock, listener) = listening(&mut job(&store, &["perl", "-e", LISTENER]));
    let [a, b, c] = [dlock.pid(), witness_of(&dlock), listener];
    for order in [[a, b, c], [a, c, b], [b, a, c], [b, c, a], [c, a, b], [c, b, a]] {
        for pause in [0, 1, 8] {
            for process in order {
                kill(process, SIGTERM).expect("it lives");
                sleep(Duration::from_millis(pause));
            }
            expect_signal(&mut dlock, SIGTERM);
            // A second SIGTERM would arrive before this signal.
            dlock.signal(SIGWINCH);
            expect_signal(&mut dlock, SIGWINCH);
        }
    }
    end(dlock, listener);
}

/// A limit on processor time stops the sender and the guardian together.
#[test(ci, alone)]
fn a_guardian_that_was_stopped_still_waits_for_its_copy_of_a_signal() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let (mut dlock, listener) = listening(&mut job(&store, &["perl", "-e", LISTENER]));
    let guardian = Pid::from_raw(child_of(dlock.pid().as_raw()));
    let witness = witness_of(&dlock);
    let steps = [(guardian, Signal::SIGSTOP, 10), (dlock.pid(), SIGTERM, 100), (guardian, SIGCONT, 8)];
    for (process, signal, pause) in steps.into_iter().chain([(witness, SIGTERM, 0), (listener, SIGTERM, 0)]) {
        kill(process, signal).expect("it lives");
        sleep(Duration::from_millis(pause));
    }
    expect_signal(&mut dlock, SIGTERM);
    // A second SIGTERM would arrive before this signal.
    dlock.signal(SIGWINCH);
    expect_signal(&mut dlock, SIGWINCH);
    end(dlock, listener);
}

#[test(quick, ci)]
fn a_signal_by_the_command_line_of_dlock_reaches_the_command_once() {
    if !has("perl") || !has("pkill") {
        return;
    }
    let store = Store::new();
    let key = store.path("k").display().to_string();
    let (mut dlock, listener) = listening(&mut store.dlock(&["run", &key, "--", "perl", "-e", LISTENER]));
    for _ in 0..3 {
        finish(command("pkill").args(["-TERM", "-f", &format!("run {key}")])).is(0, "", "");
        expect_signal(&mut dlock, SIGTERM);
    }
    dlock.signal(SIGWINCH);
    expect_signal(&mut dlock, SIGWINCH);
    end(dlock, listener);
}

#[test(quick, ci)]
fn a_signal_to_the_whole_process_group_reaches_a_command_that_left_it() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let (mut dlock, listener) = listening(&mut job(&store, &["setsid", "perl", "-e", LISTENER]));
    for signal in TERMINATING {
        killpg(dlock.pid(), signal).expect("dlock runs");
        expect_signal(&mut dlock, signal);
    }
    end(dlock, listener);
}

#[test(quick(file, redis), ci(file, redis))]
fn the_command_decides_what_a_signal_does(store: &Store) {
    if !has("perl") {
        return;
    }
    for signal in TERMINATING {
        let (dlock, _) = listening(&mut job(store, &["sh", "-c", "echo $$; exec sleep 60"]));
        dlock.signal(signal);
        dlock.finish().died_of(signal);
    }
    let exit = r#"$SIG{TERM} = sub { exit 5 }; syswrite STDOUT, "$$\n"; sleep 60"#;
    let (dlock, _) = listening(&mut job(store, &["perl", "-e", exit]));
    dlock.signal(SIGTERM);
    dlock.finish().is(5, "", "");

    let stubborn = format!("$SIG{{TERM}} = 'IGNORE'; {}", LISTENER.replace("qw(TERM ", "qw("));
    let (mut dlock, listener) = listening(&mut job(store, &["perl", "-e", &stubborn]));
    for _ in 0..3 {
        dlock.signal(SIGTERM);
        dlock.signal(SIGUSR1);
        expect_signal(&mut dlock, SIGUSR1);
    }
    store.run(&["run", "-n", "-q", "k", "--", "true"]).is(75, "", "");
    end(dlock, listener);
}

#[test(quick(file, redis), ci(file, redis), calm)]
fn a_signal_at_any_moment_ends_the_run(store: &Store) {
    for moment in 0..MOMENTS {
        let dlock = Running::start(&mut job(store, &["sleep", "60"]));
        sleep(STARTUP * moment / MOMENTS);
        let signal = TERMINATING[moment as usize / 2 % TERMINATING.len()];
        let start = Instant::now();
        if moment % 2 == 0 {
            dlock.signal(signal);
        } else {
            killpg(dlock.pid(), signal).expect("dlock runs");
        }
        dlock.finish().died_of(signal);
        assert_within!(start, Duration::from_secs(30), "{signal} after {:?} was lost", STARTUP * moment / MOMENTS);
        store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    }
}

#[test(quick, ci)]
fn a_group_signal_before_the_command_starts_does_not_suppress_later_ones() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let holder = store.hold("k");
    let mut waiter = Running::start(&mut job(&store, &["perl", "-e", LISTENER]));
    store.await_waiting("k", 1);
    for _ in 0..3 {
        killpg(waiter.pid(), SIGWINCH).expect("dlock runs");
    }
    holder.finish().is(0, "", "");
    let listener = listener_of(&mut waiter);
    for _ in 0..3 {
        waiter.signal(SIGWINCH);
        waiter.signal(SIGUSR1);
        let heard = [waiter.read_line(), waiter.read_line()].map(Option::unwrap_or_default);
        assert!(heard.contains(&"SIGWINCH".to_owned()) && heard.contains(&"SIGUSR1".to_owned()), "{heard:?}");
    }
    end(waiter, listener);
}

#[test(quick, ci)]
fn dlock_and_its_command_survive_a_hangup_under_nohup() {
    let store = Store::new();
    let dlock = store.dlock(&["run", "k", "--", "sh", "-c", "echo $$; read line; echo $line"]);
    let mut nohup = command("nohup");
    nohup.args(dlock.get_args().skip(2)).envs(dlock.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let (mut dlock, _) = listening(nohup.process_group(0));
    dlock.signal(SIGHUP);
    killpg(dlock.pid(), SIGHUP).expect("dlock runs");
    dlock.write_line("alive");
    dlock.await_line("alive");
    let done = dlock.finish();
    assert_eq!(done.status.code(), Some(0), "{done:#?}");
}

/// Runs `script` twice: first with an empty `$dlock`, then with `$dlock` as a `dlock run` of the rest of the line.
fn without_and_with_dlock(script: &str) -> [Done; 2] {
    let store = Store::new();
    let url = format!("file:{}", store.path("locks").display());
    ["", "run"].map(|run| {
        let dlock = if run.is_empty() { String::new() } else { format!("'{DLOCK}' run k --") };
        finish(
            command("bash")
                .args(["-c", &script.replace("$dlock", &dlock)])
                .env("DLOCK_STORE", &url)
                .stdin(Stdio::null()),
        )
    })
}

#[test(quick, ci)]
fn the_command_inherits_ignored_and_blocked_signals() {
    if !has("perl") {
        return;
    }
    let show = "exec $dlock grep -E '^Sig(Ign|Blk)' /proc/self/status";
    let block = "exec perl -MPOSIX -e 'sigprocmask(SIG_BLOCK, POSIX::SigSet->new(SIGUSR1, SIGALRM)); exec @ARGV' \
                 $dlock grep -E '^Sig(Ign|Blk)' /proc/self/status";
    for how in [
        show,
        &format!("trap '' INT HUP; {show}"),
        &format!("trap '' PIPE XFSZ; {show}"),
        &format!("trap '' CHLD; {show}"),
        &format!("trap '' TERM QUIT USR1 USR2 WINCH CONT TSTP TTIN TTOU ALRM; {show}"),
        block,
    ] {
        let [without, with] = without_and_with_dlock(how);
        assert!(without.stdout.starts_with("SigBlk:"), "{without:#?}");
        with.is(0, &without.stdout, "");
    }
}

#[test(quick, ci)]
fn dlock_reports_the_exit_status_if_its_caller_ignores_sigchld() {
    let [_, exited] = without_and_with_dlock("trap '' CHLD; exec $dlock sh -c 'exit 7'");
    exited.is(7, "", "");
    let [_, killed] = without_and_with_dlock("trap '' CHLD; exec $dlock sh -c 'kill -TERM $$'");
    killed.died_of(SIGTERM);
    let [_, failed] = without_and_with_dlock("trap '' CHLD; exec $dlock /nonexistent");
    failed.says(127, &["'/nonexistent'"]);
}

#[test(quick, ci)]
fn the_command_inherits_exactly_the_file_descriptors_of_the_caller() {
    for how in ["exec $dlock ls /proc/self/fd", "exec 7</dev/null 12>/dev/null; exec $dlock ls /proc/self/fd"] {
        let [without, with] = without_and_with_dlock(how);
        with.is(0, &without.stdout, "");
    }
    let store = Store::new();
    let alone = finish(command("ls").arg("/proc/self/fd").stdin(Stdio::piped()));
    let holder = store.hold("k");
    let waiter = Running::start(&mut store.dlock(&["run", "k", "--", "ls", "/proc/self/fd"]));
    store.await_waiting("k", 1);
    drop(holder.finish());
    waiter.finish().is(0, &alone.stdout, "");
}

/// Waits until both processes are stopped, or until neither is.
#[track_caller]
fn await_both(what: &str, processes: [Pid; 2], stopped: bool) {
    let is_so = |pid: Pid| (state(pid.as_raw()) == Some('T')) == stopped;
    wait_for(what, || processes.into_iter().all(is_so));
}

#[test(quick, ci)]
fn dlock_stops_and_continues_with_its_command() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let (mut dlock, listener) = listening(&mut job(&store, &["perl", "-e", LISTENER]));
    let both = [dlock.pid(), listener];
    for stopped in both {
        for continued in both {
            kill(stopped, SIGTSTP).expect("it runs");
            await_both("both to stop", both, true);
            kill(continued, SIGCONT).expect("it is stopped");
            await_both("both to go on", both, false);
            dlock.signal(SIGUSR1);
            dlock.await_line("SIGUSR1");
        }
    }
    killpg(dlock.pid(), SIGTSTP).expect("it runs");
    await_both("both to stop", both, true);
    killpg(dlock.pid(), SIGCONT).expect("it is stopped");
    await_both("both to go on", both, false);
    kill(listener, SIGALRM).expect("the listener lives");
    let done = dlock.finish();
    assert_eq!(done.status.code(), Some(0), "{done:#?}");
}

#[test(quick, ci)]
fn a_command_that_ignores_the_stop_does_not_stop_dlock() {
    if !has("perl") {
        return;
    }
    let store = Store::new();
    let (mut dlock, listener) = listening(&mut job(&store, &["perl", "-e", LISTENER, "TSTP"]));
    for _ in 0..3 {
        dlock.signal(SIGTSTP);
        expect_signal(&mut dlock, SIGTSTP);
    }
    assert!([dlock.pid(), listener].into_iter().all(|pid| state(pid.as_raw()) != Some('T')));
    end(dlock, listener);
}

#[test(quick, ci, calm)]
fn timeout_ends_a_run_and_its_command() {
    let store = Store::new();
    let script = format!("exec timeout 0.3 '{DLOCK}' run k -- sh -c \"$0; sleep 60; :\"");
    let url = format!("file:{}", store.path("locks").display());
    let done = finish(command("sh").args(["-c", &script, &store.alone()]).env("DLOCK_STORE", url).stdin(Stdio::null()));
    assert_eq!((done.status.code(), &*done.stdout), (Some(124), ""), "{done:#?}");
    store.run(&["run", "-n", "k", "--", "sh", "-c", &store.alone()]).is(0, "", "");
}

#[test(quick, ci, calm)]
fn dlock_works_as_the_first_process_of_a_pid_namespace() {
    for proc in [&[][..], &["--mount-proc"]] {
        let store = Store::new();
        let run = |words: &[&str]| {
            let mut unshare = command("unshare");
            unshare.args(["--pid", "--fork"]).args(proc).args([DLOCK.path(), "run"]).args(words).stdin(Stdio::null());
            finish(unshare.env("DLOCK_STORE", format!("file:{}", store.path("locks").display())))
        };
        if run(&["k", "--", "true"]).status.code() != Some(0) {
            skipped("this user may not make a pid namespace");
            return;
        }
        run(&["k", "--", "sh", "-c", "exit 3"]).is(3, "", "");
        run(&["k", "--", "sh", "-c", "kill -TERM $$"]).is(143, "", "");
        let stubborn = "trap '' TERM; setsid sleep 60 & sleep 60; sleep 60";
        run(&["--max-run", "0.2s", "-k", "0.2", "k", "--", "sh", "-c", stubborn])
            .without_kill_warning()
            .says(124, &["stopping it"]);
        // The kernel cuts this name within a character.
        let renamed = "exec 2>&-; printf резервирование >/proc/self/comm; sleep 10 && echo survived";
        let stopping = "dlock: 'k': the command ran for 200ms; stopping it\n";
        run(&["--max-run", "0.2s", "k", "--", "sh", "-c", renamed]).is(124, "", stopping);
        run(&["-n", "k", "--", "true"]).is(0, "", "");
    }
}
