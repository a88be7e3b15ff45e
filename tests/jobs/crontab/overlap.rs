//! A job with `--overlap`, whose command goes on without its key.

use std::fs;

use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGKILL, SIGTERM};
use nix::sys::signal::kill;
use nix::unistd::Pid;

use super::alarm::{ALARM, alarms, await_alarm};
#[cfg(feature = "redis")]
use super::hosts_alarm::on_server;
use super::{HOLD, Hosts, Loop, NOTE, check, cron, starts, write};
use crate::support::schema::assert_schema;
use crate::support::{Store, await_number, is_alive, wait_for};

/// Starts a loop whose job runs each minute from 03:00 on, and waits for the first start.
fn start<'a>(store: &'a Store, options: &str, command: &str) -> (Hosts<'a>, Loop<'a>) {
    let hosts = Hosts::at(store, "02:59");
    hosts.write(&format!("{ALARM}# dlock: k --overlap {options}\n* 3 * * * {NOTE}; {command}\n"));
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    running.await_output("ready");
    (hosts, running)
}

#[test]
fn each_time_starts_while_earlier_commands_run_on_and_their_failures_give_no_alarm() {
    let store = Store::new();
    let (hosts, mut running) = start(&store, "--report report", &format!("{HOLD}; echo done; exit 3"));
    hosts.set("03:00:31");
    running.await_log("'k' runs on without its key");
    assert!(hosts.run(&["history", "k"]).stdout.contains("ran on"));
    assert_schema("status", &hosts.run(&["status", "k", "--json"]).stdout);
    assert_schema("history", &hosts.run(&["history", "k", "--json"]).stdout);
    let jobs = assert_schema("jobs", &hosts.run(&["jobs", "k", "--json"]).stdout);
    assert_eq!((&jobs["jobs"][0]["state"], &jobs["jobs"][0]["ran_on"]), (&"ok".into(), &true.into()));

    running.signal(SIGHUP);
    running.await_count("loaded", 2);
    hosts.pass("03:01", &[&running]);
    wait_for("the second command", || running.read("out") == "k: ready\nk: ready\n");
    // The key is still taken when this time comes.
    hosts.pass("03:02", &[&running]);
    wait_for("the third command", || running.read("out").lines().count() == 3);
    hosts.set("03:02:31");
    running.await_count("runs on", 3);
    fs::remove_file(store.path("hold")).expect("the commands run");
    running.await_count("has failed", 3);
    running.await_log(": exit 3; it had started for 2025-03-01T03:01:00+00:00, and has run on");
    let report = fs::read_to_string(store.path("report")).expect("a report");
    assert_eq!(assert_schema("report", &report)["ran_on"], true);

    hosts.set("03:03");
    wait_for("the fourth command", || running.read("out").matches("ready").count() == 4);
    hosts.set("03:03:31");
    running.await_count("runs on", 4);
    running.signal(SIGTERM);
    running.await_log("waiting for 'k';");
    assert!(!running.has_ended());
    fs::remove_file(store.path("hold")).expect("the command runs");
    wait_for("the output", || running.read("out").matches("k: done").count() == 4);
    running.ends();
    assert_eq!(starts(&store), ["k 03:00 1", "k 03:01 1", "k 03:02 1", "k 03:03 1"]);
    assert_eq!(alarms(&store), [""; 0]);
}

#[test]
fn a_failure_before_half_way_gives_an_alarm() {
    let store = Store::new();
    let (_hosts, running) = start(&store, "", "echo ready; exit 3");
    await_alarm(&store, 1);
    assert_eq!(running.count("runs on"), 0);
}

#[test]
fn a_command_that_has_run_on_is_still_stopped() {
    for cause in ["--max-run", "a second signal", "the death of its process"] {
        let store = Store::new();
        let options = if cause == "--max-run" { "--max-run 8s" } else { "" };
        let (hosts, running) = start(&store, options, "echo $$ >pid; echo ready; exec sleep 100");
        let process = store.status("k")["holders"][0]["pid"].as_i64().and_then(|pid| pid.try_into().ok());
        hosts.set("03:00:31");
        running.await_log("runs on");
        match cause {
            "--max-run" => {}
            "a second signal" => [SIGTERM, SIGINT].into_iter().for_each(|signal| running.signal(signal)),
            _ => kill(Pid::from_raw(process.expect("it runs")), SIGKILL).expect("it runs"),
        }
        running.await_log("'k' has failed");
        wait_for("the end of the command", || !is_alive(await_number(&store.path("pid"))));
        hosts.run(&["overdue", "k", "--grace", "0"]).is(0, "", "");
    }
}

#[test]
#[cfg(feature = "redis")]
fn a_command_runs_on_only_if_the_store_has_recorded_that() {
    on_server(|store, server| {
        let (hosts, running) = start(store, "--ttl 6s", "echo $$ >pid; echo ready; exec sleep 100");
        server.signal(nix::sys::signal::Signal::SIGSTOP);
        hosts.set("03:00:31");
        running.await_log("'k' has failed");
        assert!(!is_alive(await_number(&store.path("pid"))));
        assert_eq!((running.count("runs on without"), running.count("stopping the command")), (0, 1));
        assert_eq!(running.count("suspended"), 0);
    });
}

/// This waits for up to half a minute, because the store has the real clock.
#[test(ci(redis), all(every_store))]
fn a_run_by_hand_outlives_the_lease_that_it_has_released(store: &Store) {
    write(store, &format!("# dlock: k --overlap --ttl 10s\n* * * * * {HOLD}\n"));
    let by_hand = Loop::of(store, "hand", &mut cron(store, &["--run", "k"]));
    by_hand.await_log("'k' runs on without its key");
    assert!(store.run(&["history", "k"]).stdout.contains("ran on"));
    // This run ends after the first lease would have expired.
    store.run(&["run", "k", "-n", "--", "sleep", "10"]).is(0, "", "");
    fs::remove_file(store.path("hold")).expect("the command runs");
    assert!(by_hand.ends().ends_with("runs on without its key\n"));
}

#[test]
fn overlap_excludes_further_keys_and_a_replacement() {
    let store = Store::new();
    for (options, other) in [("--also db", "'--also'"), ("--replace", "'--replace'")] {
        let text = format!("DLOCK_OPTIONS={options}\n# dlock: k --overlap\n@daily true\n");
        check(&store, &text, &[]).says(78, &["crontab:2: ", "'--overlap'", other]);
    }
}
