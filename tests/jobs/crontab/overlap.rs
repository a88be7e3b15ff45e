//! A job with `--overlap`, whose command goes on without its key.

use std::fs;

use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGKILL, SIGTERM};
use nix::sys::signal::kill;
use nix::unistd::Pid;

use super::alarm::{ALARM, alarms, assert_has, await_alarm, pass};
use super::alarm_state::RECOVERY;
#[cfg(feature = "redis")]
use super::hosts_alarm::on_server;
use super::{HOLD, Hosts, Loop, NOTE, check, cron, starts, write, write_as};
use crate::support::schema::assert_schema;
use crate::support::{Store, await_number, is_alive, wait_for};

/// Starts a loop whose job runs each minute from 03:00 on, and waits for the first start.
fn start<'a>(store: &'a Store, options: &str, command: &str) -> (Hosts<'a>, Loop<'a>) {
    let hosts = Hosts::at(store, "02:59");
    hosts.write(&format!(
        "{ALARM}{RECOVERY}# dlock: k --overlap {options}\n* 3 * * * {NOTE}; {command}\nDLOCK_ALARM=\n"
    ));
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    running.await_output("ready");
    (hosts, running)
}

#[test]
fn each_time_starts_while_earlier_commands_run_on_and_their_failures_give_one_alarm() {
    let store = Store::new();
    let (hosts, mut running) = start(&store, "--report report", &format!("{HOLD}; echo done; exit 3"));
    hosts.set("03:00:31");
    running.await_log("'k' runs on without its key");
    assert!(hosts.run(&["history", "k"]).stdout.contains("ran on"));
    assert_schema("status", &hosts.run(&["status", "k", "--json"]).stdout);
    assert_schema("history", &hosts.run(&["history", "k", "--json"]).stdout);
    let jobs = assert_schema("jobs", &hosts.run(&["jobs", "k", "--json"]).stdout);
    assert_eq!(jobs["jobs"][0]["state"], "running");
    assert_eq!(store.status("k")["schedule"]["last_success"], serde_json::Value::Null);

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
    let facts = [
        "overdue k 2025-03-01T03:0",
        "its command had run on without its key",
        ": exit 3.",
        "--run k --again\n",
        "done",
    ];
    assert_has(&await_alarm(&store, 1), &facts);
    assert_eq!(hosts.run(&["history", "k"]).stdout.matches("exit 3").count(), 3);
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
    assert_eq!(alarms(&store).len(), 1);
}

#[test]
fn a_failure_counts_after_a_later_success() {
    let store = Store::new();
    let command = "echo ready; case $DLOCK_SCHEDULED in *T03:01*) exit;; esac; until [ -e $DLOCK_FENCE ]; do sleep 0.05; done; . ./$DLOCK_FENCE";
    let (hosts, running) = start(&store, "", command);
    let fence = || store.status("k")["holders"][0]["fence"].to_string();
    let first = fence();
    hosts.set("03:00:31");
    running.await_log("runs on");
    hosts.pass("03:01", &[&running]);
    running.await_log("'k' has succeeded");
    write_as(&store, &first, "exit 4");
    running.await_log("the alarm for 'k' is sent");
    assert_has(&alarms(&store)[0], &["overdue k 2025-03-01T03:00", ": exit 4.\nThe job has succeeded since."]);
    assert!(hosts.run(&["history", "k"]).stdout.contains("exit 4"));
}

/// Lets the command for this minute run on, and fail then. The commands for all earlier minutes have done the same.
fn fail_late(hosts: &Hosts, running: &Loop, minute: usize) {
    wait_for("the command", || hosts.store.path("hold").exists());
    hosts.set(&format!("03:{minute:02}:31"));
    running.await_count("runs on", minute + 1);
    fs::remove_file(hosts.store.path("hold")).expect("the command runs");
    running.await_count("has failed", minute + 1);
}

#[test]
fn all_views_show_a_late_failure_until_it_is_dismissed_or_repeated() {
    let store = Store::new();
    let (hosts, running) = start(&store, "", &format!("{HOLD}; exit 3"));
    fail_late(&hosts, &running, 0);
    assert_has(&hosts.run(&["overdue", "k"]).stdout, &["03:00", "exit 3"]);
    let overdue = assert_schema("overdue", &hosts.run(&["overdue", "k", "--json"]).stdout);
    assert_eq!(overdue["jobs"][0]["schedule"]["last_failure"]["exit"], 3);
    let metrics = hosts.run(&["metrics"]).stdout;
    assert_has(&metrics, &["dlock_overdue{key=\"k\"} 1", "dlock_failures_total{key=\"k\"} 1"]);
    assert!(!metrics.contains("success_timestamp_seconds{key=\"k"), "{metrics}");
    assert!(hosts.run(&["dismiss", "k", "--yes"]).status.success());
    hosts.run(&["overdue", "k"]).is(0, "", "");
    assert!(hosts.run(&["forget", "k", "--yes"]).status.success());
    hosts.pass("03:01", &[&running]);
    fail_late(&hosts, &running, 1);
    assert_has(&hosts.run(&["metrics"]).stdout, &["dlock_failures_total{key=\"k\"} 1"]);

    assert_eq!(hosts.run(&["overdue", "k"]).status.code(), Some(1));
    write_as(&store, "mended", "# dlock: k --overlap\n* 3 * * * true\n");
    assert!(hosts.run(&["cron", "mended", "--run", "k", "--again"]).status.success());
    hosts.run(&["overdue", "k"]).is(0, "", "");
}

#[test]
fn more_late_failures_than_a_record_keeps_count_and_outlast_alarm_after() {
    let store = Store::new();
    let (hosts, running) = start(&store, "--alarm-after 20m", &format!("{HOLD}; exit 3"));
    for minute in 0..=20 {
        assert_eq!(alarms(&store).len(), 0, "{minute}");
        if minute > 0 {
            hosts.set(&format!("03:{minute:02}"));
        }
        fail_late(&hosts, &running, minute);
    }
    assert_has(&await_alarm(&store, 1), &["It has had no success since it was due at 2025-03-01T03:00"]);
    assert_has(&hosts.run(&["metrics"]).stdout, &["dlock_failures_total{key=\"k\"} 21"]);
}

#[test]
fn a_command_that_runs_on_gives_no_recovery_before_its_end() {
    let store = Store::new();
    let (hosts, running) =
        start(&store, "", &format!("echo ready; [ -e failed ] || {{ touch failed; exit 3; }}; {HOLD}"));
    await_alarm(&store, 1);
    hosts.pass("03:59", &[&running]);
    wait_for("the second command", || store.path("hold").exists());
    hosts.set("15:40");
    running.await_log("runs on");
    pass(&hosts, &["15:45"], &[&running]);
    assert_eq!(alarms(&store).len(), 1);
    fs::remove_file(store.path("hold")).expect("the command runs");
    running.await_log("'k' has succeeded");
    pass(&hosts, &["15:50"], &[&running]);
    assert_has(&await_alarm(&store, 2), &["over: overdue k"]);
}

#[test]
fn a_command_that_has_failed_is_no_success_although_its_background_work_runs_on() {
    let store = Store::new();
    let (hosts, running) = start(&store, "--wait-for-background", &format!("echo $$ >pid; ({HOLD}) & exit 5"));
    wait_for("the end of the command", || {
        !std::path::Path::new(&format!("/proc/{}", await_number(&store.path("pid")))).exists()
    });
    hosts.set("03:00:31");
    assert_has(&await_alarm(&store, 1), &["no attempt is left", ": exit 5."]);
    hosts.pass("03:01", &[&running]);
    wait_for("the next start", || starts(&store).len() == 2);
    fs::remove_file(store.path("hold")).expect("the command runs");
}

/// This waits for up to half a minute, because the store has the real clock.
#[test(ci(every_store))]
fn status_pause_and_unlock_see_the_commands_that_run_on(store: &Store) {
    write(store, "# dlock: k --overlap\n* * * * * sleep 200\n");
    let by_hand = Loop::of(store, "hand", &mut cron(store, &["--run", "k"]));
    by_hand.await_log("'k' runs on without its key");
    for args in [&["status"][..], &["status", "k"], &["status", "k*"]] {
        let status = store.run(args);
        assert!(status.status.success() && status.stdout.lines().count() == 2, "{status:?}");
        assert_has(&status.stdout, &["\nk ", " runs on "]);
    }
    store.run(&["run", "k", "-n", "--", "true"]).is(0, "", "");
    for pattern in ["k", "*"] {
        let paused = store.run(&["pause", pattern, "--for", "1h", "--wait", "1s"]);
        assert!(paused.status.code() == Some(75) && paused.stderr.ends_with("still held: 'k'\n"), "{paused:?}");
    }
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    by_hand.await_log("'k' has failed: exit 76");
    assert!(store.run(&["pause", "k", "--for", "1h", "--wait", "1s"]).status.success());
    assert!(store.run(&["history", "k"]).stdout.contains("unlocked by"));
}

#[test]
#[cfg(feature = "redis")]
fn the_loss_of_a_side_lease_stops_nothing_and_the_result_still_counts() {
    on_server(|store, _| {
        let (hosts, running) = start(store, "--start-within 20s", &format!("{HOLD}; exit 3"));
        hosts.set("03:00:31");
        running.await_log("runs on");
        let lease = || store.status("k")["holders"][0]["lease"].as_str().map(String::from);
        let first = lease().expect("it has a side lease");
        // The loop would take the expiry for the end of the command.
        running.signal(nix::sys::signal::Signal::SIGSTOP);
        hosts.set("03:10:30");
        wait_for("a new side lease", || lease().is_some_and(|lease| lease != first));
        running.signal(nix::sys::signal::Signal::SIGCONT);
        fs::remove_file(store.path("hold")).expect("the command runs");
        running.await_log(": exit 3; it had started");
        wait_for("its alarm", || alarms(store).concat().contains(": exit 3."));
    });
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
        assert_has(&await_alarm(&store, 1), &["its command had run on"]);
        wait_for("the end of the command", || !is_alive(await_number(&store.path("pid"))));
        assert_eq!(hosts.run(&["overdue", "k"]).status.code(), Some(1));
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

#[test]
#[cfg(feature = "redis")]
fn a_success_during_an_outage_counts_afterwards() {
    on_server(|store, server| {
        let (hosts, running) = start(store, "--ttl 6s --start-within 20s", HOLD);
        hosts.set("03:00:31");
        running.await_log("runs on");
        server.signal(nix::sys::signal::Signal::SIGSTOP);
        hosts.set("03:00:50");
        fs::remove_file(store.path("hold")).expect("the command runs");
        running.await_log("'k' has succeeded");
        server.signal(nix::sys::signal::Signal::SIGCONT);
        wait_for("the success", || !store.status("k")["schedule"]["last_success"].is_null());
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
