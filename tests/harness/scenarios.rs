//! Tests of the harness. Each runs a test that fails or hangs in another process, which may stop itself for a while.

use std::process::{self, Command};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use crate::observe;

/// The variable with the steps that [`scenario`] takes.
const STEPS: &str = "DLOCK_TEST_STEPS";

/// Takes the steps in [`STEPS`], and prints a line for each attempt. Without that variable it does nothing.
#[crate::test]
#[ignore = "the other tests of this file run it"]
#[expect(clippy::print_stdout, reason = "the other tests count these lines")]
fn scenario() {
    static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);
    let is_repeat = ATTEMPTS.fetch_add(1, Ordering::Relaxed) > 0;
    println!("an attempt");
    let start = Instant::now();
    let shell = |script: &str| {
        let mut shell = Command::new("sh");
        crate::mark(&mut shell);
        shell.args(["-c", script]).status().expect("a shell starts")
    };
    for step in env::var(STEPS).unwrap_or_default().split_whitespace() {
        match step {
            "once" if is_repeat => return,
            "once" => {}
            "stall" => assert!(shell("kill -STOP $PPID; sleep 0.6; kill -CONT $PPID").success()),
            "short-lease" => observe::command("redis://host", &["run", "--ttl", "0.3", "k"]),
            "short-lease-on-files" => observe::command("file:locks", &["run", "--ttl", "0.3", "k"]),
            "long-lease" => observe::command("redis://host", &["run", "--ttl=1h", "k"]),
            "overlap" => thread::spawn(|| observe::output("started\noverlap\n")).join().expect("it only notes"),
            "holders" => observe::holders(2),
            "fence" => observe::fences(&[1, 3, 2]),
            "grant" => observe::expectation((75, ""), (shell("true"), "")),
            "rule" => observe::lock_rule(|| panic!("on purpose")),
            "hang" => observe::hang(),
            "late" => crate::assert_within!(start, Duration::from_millis(100)),
            "very-late" => crate::assert_shorter!(Duration::from_secs(35), Duration::from_secs(1)),
            "log" => observe::server_log("host", env!("CARGO_MANIFEST_PATH").as_ref()),
            "orphan" => drop(shell("sleep 4321 &")),
            "wait" => drop(shell("sleep 1234; :")),
            "park" => loop {
                thread::park();
            },
            _ => panic!("on purpose"),
        }
    }
}

/// The result of [`scenario`].
#[derive(Debug)]
struct Played {
    passed: bool,
    attempts: usize,
    summary: String,
    output: String,
}

fn play(steps: &str, limit: &str) -> Played {
    play_after("", steps, limit)
}

/// Plays the steps in a run that has had these repeats before, one in each line.
fn play_after(repeats: &str, steps: &str, limit: &str) -> Played {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    let summary = env::temp_dir().join(format!("dlock-repeats-{}-{number}", process::id()));
    let mut test = Command::new(env::current_exe().expect("this program has a path"));
    test.args(["--exact", "scenarios::scenario", "--ignored", "--nocapture"]);
    test.env(STEPS, steps).env("DLOCK_TEST_LIMIT", limit).env("DLOCK_TEST_REPEATS", &summary);
    fs::write(&summary, repeats).expect("a temporary file");
    let done = test.output().expect("the test starts");
    let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    let lines = fs::read_to_string(&summary).expect("the file is there");
    fs::remove_file(summary).expect("the file is there");
    Played { passed: done.status.success(), attempts: output.matches("an attempt").count(), summary: lines, output }
}

#[crate::test]
fn a_failure_without_a_stall_is_not_repeated() {
    let played = play("once fail", "1m");
    assert!(!played.passed && played.attempts == 1 && played.summary.is_empty(), "{played:#?}");
}

#[crate::test]
fn a_failure_after_a_stall_is_repeated_and_named_in_the_summary() {
    let played = play("once stall fail", "1m");
    assert!(played.passed && played.attempts == 2, "{played:#?}");
    assert!(played.summary.starts_with("scenarios::scenario failed after a stall of "), "{played:#?}");
    assert!(played.summary.ends_with(": on purpose\n") && played.summary.lines().count() == 1, "{played:#?}");
}

#[crate::test]
fn a_test_is_repeated_twice_at_most() {
    let played = play("stall fail", "1m");
    assert!(!played.passed && played.attempts == 3, "{played:#?}");
}

#[crate::test]
fn a_run_has_three_repeats_for_all_its_tests() {
    let third = play_after("one\ntwo\n", "once stall fail", "1m");
    assert!(third.passed && third.summary.lines().count() == 3, "{third:#?}");
    let fourth = play_after(&third.summary, "once stall fail", "1m");
    assert!(!fourth.passed && fourth.attempts == 1, "{fourth:#?}");
    assert!(fourth.output.contains("this run has had its 3 repeats"), "{fourth:#?}");
}

#[crate::test]
fn a_wait_that_times_out_is_not_repeated() {
    let played = play("once short-lease stall hang fail", "1m");
    assert!(!played.passed && played.attempts == 1, "{played:#?}");
}

#[crate::test]
fn a_late_step_is_repeated_only_if_the_stall_was_long_enough() {
    let played = play("once stall late", "1m");
    assert!(played.passed && played.attempts == 2, "{played:#?}");
    let played = play("once stall very-late", "1m");
    assert!(!played.passed && played.attempts == 1, "{played:#?}");
}

#[crate::test]
fn a_violation_of_the_lock_rules_is_repeated_only_after_a_stall_beyond_the_deadline() {
    for violation in ["overlap", "holders", "fence", "grant", "rule"] {
        let played = play(&format!("once long-lease short-lease-on-files stall {violation} fail"), "1m");
        assert!(!played.passed && played.attempts == 1, "{violation}: {played:#?}");
        assert!(played.output.contains(", which no stall explains"), "{violation}: {played:#?}");
        let played = play(&format!("once short-lease stall {violation} fail"), "1m");
        assert!(played.passed && played.attempts == 2, "{violation}: {played:#?}");
    }
}

#[crate::test]
fn a_test_that_hangs_fails_with_its_name_its_processes_and_its_logs() {
    // The output ends only when all processes have ended.
    let played = play("stall log orphan wait park", "2s");
    assert!(!played.passed && played.attempts == 1, "{played:#?}");
    for words in
        ["scenarios::scenario has not ended after 2s", "   sleep 1234\n", " sleep 4321\n", "  workspace = true\n"]
    {
        assert!(played.output.contains(words), "{words:?} is missing: {played:#?}");
    }
}
