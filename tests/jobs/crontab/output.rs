//! The output of jobs, and the log of the loop.

use std::fs;
use std::process::Stdio;

use super::{HOLD, Loop, cron, due_job, write};
use crate::support::schema::assert_schema;
use crate::support::{Running, Store, unread_pipe, wait_for};

/// Runs one job, and returns the output and the log.
fn output_of(command: &str, options: &[&str]) -> (String, String) {
    let store = Store::new();
    write(&store, &due_job(&store, "k", command));
    let running = Loop::start(&store, options);
    running.await_log(" after ");
    (running.read("out"), running.stop())
}

#[test]
fn each_line_has_the_name_of_its_job_and_stands_between_start_and_end() {
    let command = r"echo one; echo; echo two >&2; printf 'no end \377'; exit 3";
    let (output, log) = output_of(command, &[]);
    assert_eq!(output, "k: one\nk: \nk: no end \u{fffd}\n");
    let lines: Vec<&str> = log.lines().collect();
    assert!(lines[1].starts_with("dlock: 'k' has started for 20") && lines[1].ends_with(", as attempt 2"), "{log}");
    assert!(
        lines[2] == "k: two" && lines[3].starts_with("dlock: 'k' has failed after ") && lines[3].ends_with(": exit 3"),
        "{log}"
    );

    let (output, log) = output_of(command, &["--no-prefix", "-q"]);
    assert_eq!((&*output, log.lines().next(), log.lines().count()), ("one\n\nno end \u{fffd}", Some("two"), 2));
}

#[test]
fn a_long_line_is_passed_on_in_pieces_that_split_no_character() {
    let (output, _) = output_of(r"yes € | head -n 100000 | tr -d '\n'", &[]);
    assert!(output.lines().all(|line| line.starts_with("k: €") && line.len() < 4096));
    assert_eq!(output.replace("k: ", "").replace('\n', ""), "€".repeat(100_000));
}

#[test]
fn all_lines_are_json_with_that_format() {
    let (output, log) = output_of(r"echo 'a\b'; head -c 3000 /dev/zero >&2", &["--log-format", "json"]);
    let line = assert_schema("log", &output);
    assert_eq!([&line["code"], &line["key"], &line["message"]], ["job-output", "k", "a\u{8}"]);
    let lines: Vec<_> = log.lines().map(|line| assert_schema("log", line)).collect();
    let mut codes: Vec<&str> = lines.iter().filter_map(|line| line["code"].as_str()).collect();
    codes.dedup();
    assert_eq!(codes, ["loaded", "job-started", "job-output", "job-succeeded", "stopping"]);
    assert!(log.lines().all(|line| line.len() < 4096));
    assert_eq!(log.matches(r"\u0000").count(), 3000);
}

#[test]
fn a_job_ends_with_its_process_and_its_daemon_keeps_its_output() {
    let store = Store::new();
    write(&store, &due_job(&store, "k", &format!("setsid sh -c '{HOLD}; echo late' & printf early >&2")));
    let running = Loop::start(&store, &[]);
    running.await_log("'k' has succeeded");
    running.await_output("k: ready\n");
    store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    assert!(running.stop().contains("k: early\ndlock: 'k' has succeeded"));
    fs::remove_file(store.path("hold")).expect("it is there");
    wait_for("the daemon", || fs::read_to_string(store.path("loop.out")).is_ok_and(|it| it == "k: ready\nk: late\n"));
}

#[test(quick(redis), calm)]
fn a_blocked_output_delays_no_heartbeat(store: &Store) {
    write(store, &due_job(store, "k --ttl 3s", "head -c 50000000 /dev/zero"));
    let mut running = Running::start(&mut cron(store, &[]));
    running.await_message("'k' has started");
    let lease = store.status("k")["holders"][0]["lease"].clone();
    store.run(&["wait", "k", "-w", "7s"]).says(75, &["'k'"]);
    let holder = &store.status("k")["holders"][0];
    assert_eq!(holder["lease"], lease);
    let status = fs::read_to_string(format!("/proc/{}/status", holder["pid"])).expect("it runs");
    let anonymous =
        status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok());
    assert!(anonymous < Some(20_000_u32), "{status}");
    running.signal(nix::sys::signal::Signal::SIGTERM);
    let done = running.finish();
    assert!(done.status.success() && done.stderr.contains("'k' has succeeded"), "{}", done.stderr);
    assert_eq!(done.stdout.matches('\0').count(), 50_000_000);
}

#[test]
fn a_closed_output_ends_no_job() {
    let store = Store::new();
    write(&store, &due_job(&store, "k", "seq 100000; seq 100000 >&2"));
    let mut child =
        cron(&store, &[]).stdin(Stdio::null()).stdout(unread_pipe()).stderr(unread_pipe()).spawn().expect("it starts");
    wait_for("the success", || store.status("k")["schedule"]["last_success"].is_object());
    child.kill().and_then(|()| child.wait()).expect("it is a child");
}

#[test]
fn an_error_before_the_start_names_its_job() {
    let store = Store::new();
    write(&store, &due_job(&store, "k --report missing/report", "echo never"));
    let running = Loop::start(&store, &[]);
    running.await_log("'k' has not started: cannot write");
    assert_eq!(running.read("out"), "");
}
