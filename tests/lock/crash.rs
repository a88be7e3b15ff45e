//! Killed and frozen processes: the command never outlives its lease, and waiters do not wait for dead holders.

use std::fs;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::{
    self, SIGCONT, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGSTOP, SIGTERM, SIGTSTP, SIGUSR1, SIGWINCH,
};
use nix::sys::signal::{kill, killpg};
use nix::unistd::Pid;

use crate::support::strace::Injection;
use crate::support::tree::Tree;
use crate::support::{Running, Store, await_number, child_of, command, finish, is_alive, skipped, state, wait_for};

/// The number of holders that a test kills: on the file store, and on stores where each kill costs a TTL.
///
/// Overlaps are a matter of chance, so the tests need many kills.
const KILLS: (u32, u32) = (100, 4);

/// The number of kills spread over the life of a short run, for the same two groups of stores.
///
/// On the file store they hit each step of dlock several times.
const MOMENTS: (u32, u32) = (150, 12);

/// An upper bound for the life of a short run in a debug build.
const LIFE: Duration = Duration::from_millis(20);

/// The TTL of `SHORT`, for stores whose leases end by time.
const TTL: Duration = Duration::from_secs(1);
const SHORT: [&str; 2] = ["--ttl", "1s"];

/// The longest wait for a free key. Shorter than the interval at which waiters poll if no notification comes.
const AT_ONCE: Duration = Duration::from_secs(4);

/// The limit for the median time from a kill to the start of the next command.
///
/// dlock promises 50 ms. The rest allows for tests that run at the same time.
const HANDOVER: Duration = Duration::from_millis(300);

/// What the guardian prints after dlock was killed.
const KILLED_MESSAGE: &str = "dlock: 'k': dlock was killed; the command and its child processes were stopped\n";

/// Returns the number for this kind of store.
fn times(store: &Store, (file, beats): (u32, u32)) -> u32 {
    if store.beats() { beats } else { file }
}

/// Kills one holder after another, and checks that the next command starts within `handover` in the median.
///
/// Each holder runs a process tree. `victim` selects the process to kill, `name` describes it, and `after` checks the
/// killed holder.
#[expect(clippy::print_stderr, reason = "the measured times are worth reading")]
fn kill_holders(
    store: &Store,
    options: &[&str],
    name: &str,
    victim: fn(&Tree) -> Pid,
    handover: Duration,
    after: fn(Tree),
) {
    let mut delays = Vec::new();
    let mut holder = store.holding_tree(options);
    for _ in 0..times(store, KILLS) {
        let mut waiter = store.tree(options);
        store.await_waiting("k", 1);
        let killed = Instant::now();
        kill(victim(&holder), SIGKILL).expect("the victim lives");
        waiter.await_start();
        delays.push(killed.elapsed());
        holder.is_gone();
        waiter.await_all();
        after(holder);
        holder = waiter;
    }
    delays.sort_unstable();
    let [median, worst] = [delays.len() / 2, delays.len() - 1].map(|at| delays[at]);
    eprintln!("from the kill of {name} to the start of the next command: median {median:?}, at most {worst:?}");
    assert_shorter!(median, handover, "{delays:?}");
}

#[test(quick(file, redis), ci(every_store, pooler), calm)]
fn the_process_tree_of_a_killed_dlock_dies_before_the_next_command_starts(store: &Store) {
    // One process ignores SIGTERM. Its time to end is a third of the lease.
    let end = if store.beats() { TTL.max(store.least_ttl()) + store.grain() } else { TTL / 3 };
    let handover = end + HANDOVER;
    let dlock = |holder: &Tree| holder.dlock.pid();
    kill_holders(store, &SHORT, "dlock", dlock, handover, |holder| holder.dlock.finish().died_of(SIGKILL));
}

#[test(quick(file, redis), ci(each_kind), calm)]
fn a_command_can_clean_up_if_dlock_is_killed(store: &Store) {
    let (cleaned, locked) = (store.path("cleaned"), store.path("locked"));
    let script =
        format!("trap 'sleep 0.2; echo >{}; exit' TERM; echo ready; while :; do sleep 1; done", cleaned.display());
    let holder = store.holding("k", &["--ttl", "5", "-k", "3"], &script);
    kill(holder.pid(), SIGKILL).expect("it lives");
    wait_for("the command to clean up", || cleaned.exists());
    let next = format!("test -e '{}' && echo in >'{}'", cleaned.display(), locked.display());
    store.run(&["run", "-w", "40", "k", "--", "sh", "-c", &next]).is(0, "", "");
    assert!(locked.exists());
}

#[test(quick(file, redis), ci(every_store, pooler), calm)]
fn the_process_tree_of_a_killed_guardian_dies_before_the_next_command_starts(store: &Store) {
    let guardian = |holder: &Tree| Pid::from_raw(child_of(holder.dlock.pid().as_raw()));
    // dlock survives and releases the key.
    kill_holders(store, &[], "the guardian", guardian, HANDOVER, |holder| {
        let done = holder.dlock.finish();
        assert_eq!(done.stderr, "dlock: 'k': the guardian was killed, and the command with it\n");
        done.died_of(SIGKILL);
    });
}

#[test(quick(file, redis), ci(every_store), calm)]
fn the_command_dies_before_the_next_one_starts_if_dlock_and_its_guardian_are_killed(store: &Store) {
    let started = store.path("started");
    // The background process starts before `alone` takes its lock, so only the main process counts as an overlap.
    let begin = format!("sleep 1000 </dev/null >/dev/null 2>&1 & echo $! >'{}'; {}", started.display(), store.alone());
    let holder = store.holding("k", &SHORT, &format!("{begin}; echo ready; exec sleep 1000"));
    let started = await_number(&started);
    let guardian = child_of(holder.pid().as_raw());
    // Both are stopped first, so that neither notices the death of the other one.
    holder.freeze();
    kill(Pid::from_raw(guardian), SIGSTOP).expect("it lives");
    wait_for("the guardian to stop", || state(guardian) == Some('T'));
    let killed = Instant::now();
    for pid in [holder.pid(), Pid::from_raw(guardian)] {
        kill(pid, SIGKILL).expect("it is there");
    }
    let next = store.run(&["run", "-w", "40", "k", "--", "sh", "-c", &store.alone()]);
    let elapsed = killed.elapsed();
    let survived = is_alive(started);
    let _ = kill(Pid::from_raw(started), SIGKILL);
    next.is(0, "", "");
    assert_shorter!(elapsed, AT_ONCE + store.grain());
    assert!(survived, "no process was left that could have killed the background process");
    holder.finish().died_of(SIGKILL);
}

#[test(quick(file, redis), ci(every_store), calm)]
fn a_frozen_dlock_loses_its_key_when_its_lease_ends_and_its_tree_is_dead_by_then(store: &Store) {
    let tree = store.holding_tree(&SHORT);
    tree.dlock.freeze();
    if !store.beats() {
        // Leases in a directory do not end by time.
        store.run(&["run", "-w", "2", "k", "--", "true"]).says(75, &["'k' is held"]);
        tree.dlock.signal(SIGKILL);
        return store.run(&["run", "k", "--", "true"]).is(0, "", "");
    }
    let mut next = store.tree(&["-w", "40"]);
    next.await_start();
    tree.is_gone();
    next.await_all();
    tree.dlock.signal(SIGCONT);
    // The message does not blame the store.
    tree.dlock
        .finish()
        .without_kill_warning()
        .says(76, &["lost 'k': the lease was not renewed in time: dlock was suspended"]);
    assert_eq!(store.status("k")["holders"][0]["pid"], next.dlock.pid().as_raw());
    next.dlock.signal(SIGKILL);
}

#[test(quick(redis), calm)]
fn a_stream_of_signals_does_not_let_a_command_outlive_its_lease(store: &Store) {
    let holder = store.holding("k", &SHORT, "trap '' USR1; echo ready; echo $$; read line");
    check_freeze_after_signals(store, holder, 200, Duration::from_millis(1));
}

#[test(quick(redis), calm)]
fn signals_that_are_slow_to_forward_do_not_let_a_command_outlive_its_lease(store: &Store) {
    let holder = store.holding("k", &["--ttl", "4s", "-k", "1s"], "trap '' USR1 TERM; echo ready; echo $$; read line");
    let guardian = child_of(holder.pid().as_raw());
    // The guardian asks its witness about each signal, which is slow on an overloaded machine.
    let Some(_slow) = Injection::delay(guardian, "sendmsg", Duration::from_millis(100)) else { return };
    check_freeze_after_signals(store, holder, 80, Duration::from_millis(5));
}

/// Sends `count` signals to dlock and freezes it. Its command must be dead when the next holder has the key.
///
/// The command prints its process id. The kernel would merge signals without a `pause` between them.
fn check_freeze_after_signals(store: &Store, mut holder: Running, count: u32, pause: Duration) {
    let job = holder.read_line().and_then(|line| line.parse().ok()).expect("it prints its process id");
    for _ in 0..count {
        holder.signal(SIGUSR1);
        sleep(pause);
    }
    holder.freeze();
    store.run(&["run", "-w", "40", "k", "--", "true"]).is(0, "", "");
    assert!(!is_alive(job), "the command runs beside the next holder");
}

#[test(quick(redis), calm)]
fn signals_that_wait_for_the_guardian_leave_room_for_renewals_and_other_signals(store: &Store) {
    let script = "trap '' USR1; trap 'exit 3' HUP; echo ready; read line";
    let holder = store.holding("k", &["--ttl", "4s", "-k", "1s"], script);
    let guardian = Pid::from_raw(child_of(holder.pid().as_raw()));
    kill(guardian, SIGSTOP).expect("it runs");
    flood(&holder);
    store.run(&["run", "-w", "4", "k", "--", "true"]).says(75, &["'k' is held"]);
    holder.signal(SIGHUP);
    kill(guardian, SIGCONT).expect("it runs");
    wait_for("the guardian to end", || !is_alive(guardian.as_raw()));
    holder.finish().is(3, "", "");
}

#[test(quick(file))]
fn a_job_that_is_continued_behind_waiting_signals_does_not_stay_stopped(store: &Store) {
    let script = "trap '' USR1; trap 'exit 3' HUP; echo ready; read line";
    // The kernel discards TSTP in an orphaned process group, which the group of the tests may be.
    let mut holder = Running::start(store.dlock(&["run", "k", "--", "sh", "-c", script]).process_group(0));
    holder.await_line("ready");
    let (dlock, guardian) = (holder.pid().as_raw(), child_of(holder.pid().as_raw()));
    let Some(stalled) = Injection::delay(guardian, "wait4", Duration::from_secs(50)) else { return };
    holder.signal(SIGTSTP);
    wait_for("the command to stop", || state(child_of(guardian)) == Some('T'));
    flood(&holder);
    deliver(&holder, SIGCONT);
    // The guardian does this when it sees the stopped command, which may be before it has read the other messages.
    holder.freeze();
    drop(stalled);
    wait_for("dlock to continue", || state(dlock) != Some('T'));
    holder.signal(SIGHUP);
    wait_for("the guardian to end", || !is_alive(guardian));
    holder.finish().is(3, "", "");
}

#[test(quick(file))]
fn a_stop_behind_waiting_signals_does_not_repeat_a_term_to_the_whole_job(store: &Store) {
    let script = "trap '' USR1; trap 'echo TERM' TERM; trap exit WINCH; echo ready; while :; do read line; done";
    let args = ["run", "-k", "1m", "--ttl", "5m", "k", "--", "sh", "-c", script];
    let mut holder = Running::start(store.dlock(&args).process_group(0));
    holder.await_line("ready");
    let guardian = child_of(holder.pid().as_raw());
    let Some(stalled) = Injection::delay(guardian, "wait4", Duration::from_secs(50)) else { return };
    flood(&holder);
    killpg(holder.pid(), SIGTERM).expect("it runs");
    holder.await_line("TERM");
    let unlock = Running::start(&mut store.dlock(&["unlock", "k", "--yes"]));
    holder.await_message("unlocked");
    deliver(&holder, SIGWINCH);
    drop(stalled);
    assert_eq!(holder.read_line(), None, "the command got TERM twice");
    assert_eq!(holder.finish().status.code(), Some(76));
    assert_eq!(unlock.finish().status.code(), Some(0));
}

/// Sends more signals to dlock than the socket of the guardian has room for, which is about 280.
fn flood(holder: &Running) {
    for _ in 0..500 {
        deliver(holder, SIGUSR1);
    }
}

/// Sends a signal to dlock, and waits until dlock has handled it.
fn deliver(holder: &Running, signal: Signal) {
    holder.signal(signal);
    wait_for("dlock to handle a signal", || {
        let status = fs::read_to_string(format!("/proc/{}/status", holder.pid())).expect("it runs");
        status.contains("ShdPnd:\t0000000000000000") && state(holder.pid().as_raw()) == Some('S')
    });
}

#[test(quick(redis), calm)]
fn a_guardian_that_froze_after_a_signal_reads_the_renewals_before_it_stops_the_command(store: &Store) {
    let holder = store.holding("k", &["--ttl", "4s", "-k", "1s"], "trap 'exit 3' HUP; echo ready; read line");
    let guardian = child_of(holder.pid().as_raw());
    // The guardian looks for ended children between its look for messages and its look at the clock.
    let Some(frozen) = Injection::delay(guardian, "wait4", Duration::from_secs(50)) else { return };
    kill(Pid::from_raw(guardian), SIGUSR1).expect("it runs");
    store.run(&["run", "-w", "4", "k", "--", "true"]).says(75, &["'k' is held"]);
    drop(frozen);
    holder.signal(SIGHUP);
    wait_for("the guardian to end", || !is_alive(guardian));
    holder.finish().is(3, "", "");
}

#[test(quick(file, redis), ci(each_kind), calm)]
fn the_next_waiter_gets_the_key_whenever_dlock_is_killed(store: &Store) {
    let (moments, limit) = (times(store, MOMENTS), (AT_ONCE + store.grain()).as_secs().to_string());
    let script = format!("{}; echo $DLOCK_FENCE", store.alone());
    let start = || Running::start(&mut store.dlock(&["run", "--ttl", "1s", "k", "--", "sh", "-c", &script]));
    let mut last = 0;
    for moment in 0..moments {
        let (victim, other) = (start(), start());
        sleep(LIFE * moment / moments);
        victim.signal(SIGKILL);
        let killed = Instant::now();
        let done = other.finish();
        assert_within!(killed, AT_ONCE + store.grain());
        let fence: u64 = done.stdout.trim_end().parse().unwrap_or_else(|_| panic!("{done:#?}"));
        done.is(0, &format!("{fence}\n"), "");
        assert_rule!(fence != last, "{fence} was given twice");
        last = last.max(fence);
        let victim = victim.finish().without_kill_warning();
        assert!(!victim.stdout.contains("overlap"), "{victim:#?}");
        // If the command had started, the guardian reports the kill.
        assert!(["", KILLED_MESSAGE].contains(&&*victim.stderr), "{victim:#?}");
        // Where the store does not notice the death, the victim may still wait. Two in a row would take longer.
        if store.beats() {
            store.run(&["run", "-w", &limit, "k", "--", "true"]).is(0, "", "");
        }
    }
    let status = store.status("k");
    assert!(status["queue"].as_array().is_none_or(Vec::is_empty), "{status}");
    let done = store.run(&["run", "-n", "k", "--", "sh", "-c", "echo $DLOCK_FENCE"]);
    assert_rule!(done.stdout.trim_end().parse::<u64>().is_ok_and(|fence| fence > last), "{done:#?}");
}

#[test(quick(file, redis), ci(each_kind), calm)]
fn the_command_never_survives_a_dlock_killed_at_any_moment(store: &Store) {
    let (moments, limit) = (times(store, MOMENTS), (AT_ONCE + store.grain()).as_secs().to_string());
    let script = format!("{}; sleep 60; :", store.alone());
    for moment in 0..moments {
        let victim = Running::start(&mut store.dlock(&["run", "--ttl", "1s", "k", "--", "sh", "-c", &script]));
        sleep(LIFE * moment / moments);
        victim.signal(SIGKILL);
        let next = store.run(&["run", "-w", &limit, "k", "--", "sh", "-c", &store.alone()]);
        next.is(0, "", "");
        victim.finish().died_of(SIGKILL);
    }
}

#[test(quick(file, redis), ci(each_kind, quorum))]
fn background_processes_survive_a_normal_exit_of_the_command(store: &Store) {
    let done = store.run(&["run", "k", "--", "sh", "-c", "sleep 100 >/dev/null 2>&1 & echo $!"]);
    let daemon = done.stdout.trim_end().parse().expect("the script writes a process id");
    let survived = is_alive(daemon);
    let next = store.run(&["run", "-n", "k", "--", "true"]);
    let still_alive = is_alive(daemon);
    let _ = kill(Pid::from_raw(daemon), SIGKILL);
    done.is(0, &format!("{daemon}\n"), "");
    next.is(0, "", "");
    assert!(survived && still_alive);
}

#[test(quick(file, redis), ci(each_kind, quorum), calm)]
fn max_run_kills_the_process_tree_before_the_key_is_free(store: &Store) {
    let holder = store.holding_tree(&["--max-run", "2s", "-k", "0.3"]);
    let mut waiter = store.tree(&[]);
    waiter.await_start();
    holder.is_gone();
    waiter.await_all();
    holder.dlock.finish().without_kill_warning().says(124, &["'k'", "ran for 2s"]);
}

#[test(quick(file, redis), ci(each_kind), calm)]
fn a_command_gets_kill_after_to_exit_and_is_then_killed(store: &Store) {
    let start = Instant::now();
    let stubborn = ["run", "--max-run", "1s", "-k", "0.7", "k", "--", "sh", "-c", "trap '' TERM; sleep 60; :"];
    store.run(&stubborn).without_kill_warning().says(124, &["ran for 1s"]);
    let elapsed = start.elapsed();
    assert!(elapsed >= Duration::from_millis(1700), "{elapsed:?}");
    assert_shorter!(elapsed, Duration::from_secs(10));

    let start = Instant::now();
    let tidy = "exec 2>&-; trap 'echo tidied up; exit 3' TERM; while :; do sleep 0.02; done";
    let done = store.run(&["run", "--max-run", "1s", "-k", "25", "--ttl", "90", "k", "--", "sh", "-c", tidy]);
    assert_eq!(done.stdout, "tidied up\n");
    done.says(124, &["ran for 1s"]);
    assert_within!(start, Duration::from_secs(20), "dlock waited although the command had ended");
}

#[test(quick(file, redis), ci(each_kind, quorum), calm)]
fn a_second_signal_skips_the_kill_after_delay(store: &Store) {
    let start = Instant::now();
    let script = "exec 2>&-; trap 'echo asked' TERM; echo ready; while :; do sleep 0.02; done";
    let mut holder = store.holding("k", &["--max-run", "1s", "-k", "29", "--ttl", "90"], script);
    holder.await_line("asked");
    for signal in [SIGINT, SIGTERM] {
        holder.signal(signal);
    }
    holder.finish().says(124, &["ran for 1s"]);
    assert_within!(start, Duration::from_secs(20));
}

/// If dlock were killed during the release, a frozen guardian would otherwise keep the mutex of the file.
#[test(quick, ci)]
fn the_guardian_closes_the_file_of_a_key_before_the_release_takes_its_mutex() {
    let args = ["run", "k", "--", "/bin/true"];
    let Some(calls) = Store::new().trace("?open,openat,pwrite64,fcntl,close,sendmsg", &args) else { return };
    let thread_of = |words| calls.lines().find(|line| line.contains(words))?.split(' ').next();
    let (dlock, guardian) = (thread_of("pwrite64("), thread_of("Finished"));
    let step = |line: &str| match line.split(' ').next() {
        _ if line.contains("Finished") => Some("report"),
        _ if !line.contains("k.lock") => None,
        id if id == guardian && line.contains("close(") => Some("close"),
        id if id == dlock && (line.contains("openat(") || line.contains(" open(")) => Some("open"),
        id if id == dlock && line.contains("pwrite64(") => Some("write"),
        id if id == dlock && line.contains("F_UNLCK") && line.contains("F_OFD_SETLK") => Some("unlock"),
        _ => None,
    };
    let steps: Vec<_> = calls.lines().filter_map(step).skip_while(|step| *step == "open").collect();
    // The release needs no further description, and unlocks the mutex and the key in one step.
    assert_eq!(steps, ["write", "unlock", "close", "report", "write", "unlock"], "{calls}");
}

#[test(quick(file, redis), ci(each_kind), calm)]
fn dlock_stops_the_command_if_its_guardian_is_frozen(store: &Store) {
    let holder = store.holding_tree(&["--max-run", "2s", "-k", "0.3"]);
    let start = Instant::now();
    kill(Pid::from_raw(child_of(holder.dlock.pid().as_raw())), SIGSTOP).expect("the guardian lives");
    let mut waiter = store.tree(&[]);
    waiter.await_start();
    let elapsed = start.elapsed();
    holder.is_gone();
    waiter.await_all();
    assert_shorter!(elapsed, Duration::from_secs(7), "this should take two seconds, kill-after and another second");
    let done = holder.dlock.finish();
    assert_eq!(done.status.code(), Some(124), "{done:#?}");
    assert!(done.stderr.contains("ran for 2s"), "{done:#?}");
}

#[test(quick, ci)]
fn dlock_dies_of_the_real_time_signal_that_killed_its_command() {
    let store = Store::new();
    for number in [37, 64] {
        let done = store.run(&["run", "k", "--", "sh", "-c", &format!("kill -{number} $$")]);
        assert_eq!(done.status.signal(), Some(number), "{done:#?}");
    }
}

/// musl keeps number 34 for itself, but it is `SIGRTMIN` for programs with glibc.
#[test(quick, ci)]
fn no_real_time_signal_ends_the_guardian() {
    let script = "trap '' 34 64; kill -34 $PPID; kill -64 $PPID; echo sent";
    Store::new().run(&["run", "k", "--", "sh", "-c", script]).is(0, "sent\n", "");
}

#[test(quick, ci)]
fn dlock_dies_of_sigquit_without_a_core_dump() {
    let store = Store::new();
    let abort = |program: &str| {
        let mut shell = command("sh");
        shell.args(["-c", &format!("ulimit -c unlimited && exec {program}")]).current_dir(store.dir.path());
        finish(shell.stdin(Stdio::null()).env("DLOCK_STORE", format!("file:{}", store.path("locks").display())))
    };
    let alone = abort("sh -c 'kill -QUIT $$'");
    if !alone.status.core_dumped() {
        skipped("this machine writes no cores");
        return;
    }
    let done = abort(&format!("'{}' run k -- sh -c 'ulimit -c 0; kill -QUIT $$'", crate::support::DLOCK.path()));
    done.died_of(SIGQUIT);
    assert!(!done.status.core_dumped(), "{done:#?}");
}

#[test(quick, ci, calm)]
fn a_tree_of_400_processes_is_killed_quickly() {
    let store = Store::new();
    // Child processes inherit ignored signals.
    let script = "trap '' TERM; i=0; while [ $i -lt 400 ]; do sleep 60 & i=$((i + 1)); done; echo ready; wait";
    let holder = store.holding("k", &["--kill-after", "0.2s"], script);
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    let done = holder.finish();
    // Scanning /proc again after each process would take many seconds, and dlock would consider its guardian frozen.
    done.without_kill_warning().says(76, &["was unlocked by"]);
}

#[test(quick(file, redis), ci(each_kind))]
fn a_killed_dlock_is_reported_on_stderr(store: &Store) {
    let holder = store.holding("k", &[], "echo ready; exec sleep 1000");
    holder.signal(SIGKILL);
    let done = holder.finish();
    assert_eq!(done.stderr, KILLED_MESSAGE);
    // A normal end prints nothing. The lease of the first key may not have ended yet, so this uses another key.
    let mut holder = store.hold("other");
    holder.close_stdin();
    holder.finish().is(0, "", "");
}
