//! For which times a loop starts a job.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{HOLD, Hosts, NOTE, starts};
use crate::support::{Store, await_number, wait_for};

#[test]
fn a_new_job_is_first_due_at_its_next_time_for_all_loops() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "03:05");
    hosts.write(&format!("# dlock: k --attempts 3\n0 3,9 * * * {NOTE}\n"));
    let first = hosts.start("web1");
    hosts.await_due("k", "2025-03-01T09:00");
    let second = hosts.start("web2");
    hosts.pass("03:06", &[&first, &second]);
    hosts.pass("08:59", &[&first, &second]);
    hosts.run(&["overdue", "k"]).is(0, "", "");
    hosts.set("09:00");
    hosts.await_due("k", "2025-03-02T03:00");
    hosts.pass("09:01", &[&first, &second]);
    assert_eq!(starts(&store), ["k 09:00 1"]);
}

#[test]
fn a_restart_makes_up_only_for_a_time_whose_window_is_open() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:00");
    hosts.write(&format!("# dlock: late\n50 2 * * * {NOTE}\n# dlock: k\n0 3 * * * {NOTE}\n"));
    let first = hosts.start("web1");
    hosts.await_due("late", "2025-03-01T02:50");
    hosts.await_due("k", "2025-03-01T03:00");
    first.stop();
    hosts.set("03:09");
    assert!(hosts.run(&["cron", "crontab", "--dry-run"]).stdout.contains(" now\n"));
    let running = hosts.start("web1");
    running.await_log("'late' has not started for 2025-03-01T02:50:00+00:00, and its window has closed");
    running.await_log("'k' has succeeded");
    assert_eq!(starts(&store), ["k 03:00 1"]);
}

#[test]
fn an_added_or_moved_time_in_the_past_starts_nothing_and_raises_no_alarm() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    let jobs =
        |added, moved| format!("# dlock: added\n0 {added} * * * {NOTE}\n# dlock: moved\n0 {moved} * * * {NOTE}\n");
    hosts.write(&jobs("3", "10"));
    let running = hosts.start("web1");
    hosts.set("03:00");
    running.await_log("'added' has succeeded");
    hosts.pass("09:05", &[&running]);
    hosts.write(&jobs("3,9", "9"));
    running.signal(Signal::SIGHUP);
    running.await_log("'moved' has the schedule '0 9 * * *' in UTC0 now, in place of '0 10 * * *'");
    let second = hosts.start("web2");
    hosts.pass("09:06", &[&running, &second]);
    hosts.pass("12:00", &[&running, &second]);
    hosts.run(&["overdue", "added", "moved"]).is(0, "", "");
    assert_eq!(starts(&store), ["added 03:00 1"]);
}

#[test]
fn a_job_that_was_kept_out_starts_in_a_later_minute() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("# dlock: k\n0 3 * * * {NOTE}\n"));
    let running = hosts.start("web1");
    hosts.run(&["pause", "k", "--for", "1h"]).is(0, "", "");
    hosts.pass("03:00", &[&running]);
    wait_for("the refusal", || hosts.run(&["history", "k"]).stdout.contains("skipped"));
    assert_eq!(starts(&store), [""; 0]);
    hosts.run(&["resume", "k"]).is(0, "", "");
    hosts.set("03:04");
    running.await_log("'k' has succeeded");
    assert_eq!(starts(&store), ["k 03:00 1"]);
}

#[test]
fn a_job_overlaps_no_earlier_run_unless_it_replaces_that() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("# dlock: k\n* * * * * {NOTE}; {HOLD}\n# dlock: new --replace\n* * * * * {NOTE}; {HOLD}\n"));
    let running = hosts.start("web1");
    hosts.set("03:00");
    running.await_output("k: ready");
    running.await_output("new: ready");
    hosts.pass("03:01", &[&running]);
    wait_for("the replacement", || starts(&store).len() == 3);
    running.await_log("'new' has failed");
    assert_eq!(starts(&store)[2], "new 03:01 1");
}

#[test]
fn the_retry_comes_after_a_minute_on_another_host() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("# dlock: k --attempts 2\n0 3 * * * {NOTE}; false\n"));
    let loops = [hosts.start("web1"), hosts.start("web2")];
    let attempts = || loops.each_ref().map(|running| running.count("'k' has failed"));
    hosts.pass("03:00", &loops.each_ref());
    let has_asked =
        || fs::read(store.key_file("k")).is_ok_and(|it| String::from_utf8_lossy(&it).contains("untried asked"));
    wait_for("a failure, and the other host to ask", || attempts().contains(&1) && has_asked());
    assert_eq!(starts(&store), ["k 03:00 1"]);
    hosts.set("03:03");
    wait_for("the retry", || attempts().iter().sum::<usize>() == 2);
    assert_eq!(attempts(), [1, 1]);
}

#[test(calm)]
fn a_turn_for_a_host_that_is_gone_costs_a_job_of_each_minute_no_run() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("# dlock: k\n* * * * * {NOTE}; [ -e hold ] || {{ {HOLD}; false; }}\n"));
    let running = hosts.start("web1");
    hosts.set("03:00");
    running.await_output("ready");
    hosts.run(&["run", "-qn", "--schedule", "* * * * *", "--attempts", "1", "k", "--", "true"]).is(75, "", "");
    fs::remove_file(store.path("hold")).expect("it is there");
    running.await_log("'k' has failed");
    hosts.set("03:01");
    wait_for("the next run", || starts(&store).len() == 2);
    assert_eq!(starts(&store), ["k 03:00 1", "k 03:01 1"]);
    assert!(hosts.run(&["history", "k"]).stdout.contains("another host had its turn"));
}

#[test]
fn a_job_whose_process_is_killed_gets_its_next_attempt() {
    let store = Store::new();
    // The parent of the shell is the guardian.
    let command = "[ $DLOCK_ATTEMPT = 2 ] || { cut -d' ' -f4 /proc/$PPID/stat >pid; exec sleep 100; }";
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("# dlock: k --attempts 2 --retry-after 1s\n0 3 * * * {command}\n"));
    let running = hosts.start("web1");
    hosts.set("03:00");
    let process = await_number(&store.path("pid"));
    running.await_log("'k' has started");
    kill(Pid::from_raw(process), Signal::SIGKILL).expect("it runs");
    running.await_log("'k' has failed: its process has ended with signal 9");
    hosts.set("03:01");
    running.await_log("'k' has succeeded");
}

#[test]
fn a_store_that_loses_an_attempt_gets_no_further_one_for_that_time() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("# dlock: k --attempts 9 --retry-after 30m\n0 3,4 * * * {NOTE}; false\n"));
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    running.await_log("'k' has failed");
    fs::remove_file(store.key_file("k")).expect("it is there");
    hosts.pass("03:05", &[&running]);
    running.await_log("the store has lost the record of 'k', which had an attempt for 2025-03-01T03:00");
    hosts.pass("03:06", &[&running]);
    hosts.await_due("k", "2025-03-01T04:00");
    hosts.set("04:00");
    running.await_count("'k' has failed", 2);
    assert_eq!((starts(&store), running.count("has lost")), (vec!["k 03:00 1".into(), "k 04:00 1".into()], 1));
}

#[test]
fn after_a_clock_was_far_ahead_the_jobs_go_on_and_repeat_nothing() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("# dlock: k --attempts 2\n0 3,23 * * * {NOTE}\n"));
    let running = hosts.start("web1");
    for (count, minute) in (1..).zip(["03:00", "23:00"]) {
        hosts.pass(minute, &[&running]);
        running.await_count("'k' has succeeded", count);
    }
    hosts.set("05:00");
    hosts.await_due("tick@web1", "2025-03-01T05:01");
    hosts.pass("05:01", &[&running]);
    hosts.pass("05:02", &[&running]);
    assert_eq!((starts(&store).len(), running.count("has lost")), (2, 0), "{}", running.log());
}

#[test]
fn a_time_that_an_earlier_run_keeps_out_is_logged_once() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("# dlock: often\n* * * * * {HOLD}\n# dlock: rare\n0,20 * * * * {HOLD}\n"));
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    running.await_output("often: ready");
    running.await_output("rare: ready");
    let refuse = |minute, key| {
        hosts.pass(minute, &[&running]);
        wait_for("the refusal", || hosts.run(&["history", key]).stdout.contains("skipped"));
    };
    refuse("03:01", "often");
    hosts.pass("03:02", &[&running]);
    running.await_log("'often' has not started for 2025-03-01T03:01");
    refuse("03:20", "rare");
    hosts.pass("03:31", &[&running]);
    running.await_log("'rare' has not started for 2025-03-01T03:20");
    assert_eq!(running.count("has not started"), 2, "{}", running.log());
}

#[test]
fn an_overdue_job_that_was_moved_starts_after_a_restart_within_its_new_window() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:00");
    for (time, hour) in [("02:00", 3), ("05:00", 6), ("06:01", 6)] {
        hosts.set(time);
        hosts.write(&format!("# dlock: k\n0 {hour} * * * {NOTE}\n"));
        let running = hosts.start(&format!("at{time}"));
        match time {
            "02:00" => hosts.await_due("k", "2025-03-01T03:00"),
            "05:00" => running.await_log("in place of"),
            _ => running.await_log("'k' has succeeded"),
        }
    }
    assert_eq!(starts(&store), ["k 06:00 1"]);
}

#[test]
fn jobs_with_a_common_key_follow_each_other_within_their_minute() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    let job = |number| format!("# dlock: job{number}\n0 3 * * * {NOTE}; while [ -e hold ]; do sleep 0.05; done\n");
    hosts.write(&format!("DLOCK_OPTIONS=--also db\n{}DLOCK_OPTIONS=\n", [1, 2, 3].map(job).concat()));
    fs::write(store.path("hold"), "").expect("a file");
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    let is_refused = |key: &&str| hosts.run(&["history", key]).stdout.contains("skipped");
    wait_for("two refusals", || ["job1", "job2", "job3"].into_iter().filter(is_refused).count() == 2);
    fs::remove_file(store.path("hold")).expect("it is there");
    wait_for("all jobs", || starts(&store).len() == 3);
    assert!(!running.log().contains("T03:01"), "{}", running.log());
}

#[test]
fn a_slow_job_asks_again_at_its_end_after_the_jobs_that_wait_for_its_keys() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    let slow = |name| format!("# dlock: {name}\n*/10 * * * * {NOTE}; while [ -e hold ]; do sleep 0.05; done\n");
    hosts.write(&format!("{}{}# dlock: other --also db\n10 3 * * * {NOTE}\n", slow("alone"), slow("k --also db")));
    fs::write(store.path("hold"), "").expect("a file");
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    wait_for("both jobs", || starts(&store).len() == 2);
    hosts.pass("03:10", &[&running]);
    let is_refused = |key| hosts.run(&["history", key]).stdout.contains("skipped");
    wait_for("the refusals", || ["alone", "k", "other"].into_iter().all(is_refused));
    fs::remove_file(store.path("hold")).expect("it is there");
    wait_for("all jobs", || starts(&store).len() == 5);
    let of_db: Vec<_> = starts(&store).into_iter().filter(|start| !start.starts_with("alone")).collect();
    assert_eq!(of_db, ["k 03:00 1", "other 03:10 1", "k 03:10 1"]);
    assert!(!running.log().contains("T03:11"), "{}", running.log());
}

#[test]
fn a_slow_job_waits_for_the_next_minute_if_another_crontab_wants_its_key() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("# dlock: k --also db\n*/10 * * * * {HOLD}\n"));
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    running.await_output("ready");
    hosts.pass("03:10", &[&running]);
    wait_for("the refusal", || hosts.run(&["history", "k"]).stdout.contains("skipped"));
    hosts.run(&["run", "--cron", "night", "--also", "db", "--", "false"]).is(0, "", "");
    hosts.set("03:10:55");
    fs::remove_file(store.path("hold")).expect("it is there");
    running.await_log("'k' has started for 2025-03-01T03:10");
    assert!(!hosts.run(&["jobs", "k", "--json"]).stdout.contains("\"started\": \"2025-03-01T03:10"));
}

#[test(calm)]
fn a_loop_at_which_a_job_has_failed_starts_it_later_unless_the_job_is_its_own() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    let job = |name| format!("# dlock: {name}\n0 3,4 * * * {NOTE}; false\n");
    hosts.write(&["k", "own@%H"].map(job).concat());
    let running = hosts.start("web1");
    hosts.set("03:00");
    running.await_count("has failed", 2);
    hosts.set("04:00");
    running.await_count("has failed", 4);
    let jobs: serde_json::Value =
        serde_json::from_str(&hosts.run(&["jobs", "k", "own*", "--json"]).stdout).expect("JSON");
    let has_waited = [0, 1].map(|job| jobs["jobs"][job]["started"].as_str() >= Some("2025-03-01T04:00:05"));
    assert_eq!(has_waited, [true, false], "{jobs}");
}

#[test]
fn a_dismissed_time_gets_no_retry_and_no_alarm() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    let job = format!("# dlock: k --attempts 3 --retry-after 30m\n0 3,9 * * * {NOTE}; test -e mended\n");
    hosts.write(&format!("DLOCK_ALARM=cat >>alarms\n{job}DLOCK_ALARM=\n"));
    let running = hosts.start("web1");
    hosts.set("03:00");
    running.await_log("'k' has failed");
    hosts.run(&["dismiss", "k", "--yes"]).is(0, "", "");
    fs::write(store.path("mended"), "").expect("a file");
    for minute in ["05:00", "05:01", "09:00"] {
        hosts.pass(minute, &[&running]);
    }
    running.await_log("'k' has succeeded");
    assert_eq!(starts(&store), ["k 03:00 1", "k 09:00 1"]);
    assert!(!running.stop().contains("'k' has missed") && !store.path("alarms").exists());
}

#[test]
fn a_dismissed_run_that_hangs_gets_an_alarm_for_the_next_time() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("DLOCK_ALARM=cat\n# dlock: k\n0 3,9 * * * {HOLD}\nDLOCK_ALARM=\n"));
    let running = hosts.start("web1");
    hosts.set("03:00");
    running.await_output("ready");
    hosts.run(&["dismiss", "k", "--yes"]).says(0, &["still runs"]);
    hosts.set("10:05");
    running.await_output("'k' has no success for 2025-03-01T09:00:00+00:00, and its attempt still runs");
}

/// The store takes the keys of a job in the order of their names, so one job meets the other key first, and one its own key.
fn replace_stops_only_its_own_job(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let replacing = ["a --also d1", "z --also d2", "held"]
        .map(|job| format!("# dlock: {job} --replace --ttl 1h\n1,2 3 * * * {NOTE}; exec sleep 100\n"));
    hosts.write(&format!(
        "# dlock: other --also d1 --also d2 --also held --ttl 1h\n0 3 * * * {HOLD}\n{}",
        replacing.concat()
    ));
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    running.await_output("ready");
    hosts.pass("03:01", &[&running]);
    wait_for("three waiters", || hosts.run(&["status"]).stdout.matches("waiting").count() == 3);
    fs::remove_file(store.path("hold")).expect("the job runs");
    running.await_log("'other' has succeeded");
    wait_for("the first runs", || starts(store).len() == 3);
    hosts.pass("03:02", &[&running]);
    wait_for("their replacements", || starts(store).len() == 6);
    running.signal(Signal::SIGTERM);
    running.signal(Signal::SIGINT);
    running.ends();
}

#[test]
fn replace_stops_only_its_own_job_in_a_directory() {
    replace_stops_only_its_own_job(&Store::new());
}

#[test]
#[cfg(feature = "redis")]
fn replace_stops_only_its_own_job_on_redis() {
    super::hosts_alarm::on_server(|store, _| replace_stops_only_its_own_job(store));
}

#[test]
fn the_views_use_the_grace_of_a_job_unless_they_get_their_own() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    let write = |options| hosts.write(&format!("# dlock: k {options}\n0 3 * * * {HOLD}\n"));
    write("--grace 6h");
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    running.await_output("ready");
    let is_overdue = |options: &[&str]| {
        let has = |verb: &[&str], words| hosts.run(&[verb, options].concat()).stdout.contains(words);
        [
            has(&["overdue", "k"], "still running"),
            has(&["jobs", "k"], "overdue"),
            has(&["metrics"], "overdue{key=\"k\"} 1"),
        ]
    };
    hosts.set("04:30");
    assert_eq!([is_overdue(&[]), is_overdue(&["--grace", "1h"])], [[false; 3], [true; 3]]);
    hosts.set("09:30");
    assert_eq!([is_overdue(&[]), is_overdue(&["--grace", "7h"])], [[true; 3], [false; 3]]);
    write("--grace 8h");
    wait_for("the new grace", || is_overdue(&[]) == [false; 3]);
}

/// Starts a loop on a host with this zone.
fn start_in<'a>(hosts: &Hosts<'a>, host: &str, zone: &str) -> super::Loop<'a> {
    let mut command = super::cron(hosts.store, &[]);
    hosts
        .clock
        .attach(hosts.store, &mut command)
        .env(crate::support::wall_clock::WallClock::HOST_NAME, host)
        .env("TZ", zone);
    let running = super::Loop::of(hosts.store, host, &mut command);
    hosts.await_due(&format!("tick@{host}"), "");
    running
}

/// Sets the clock to a time in UTC, and waits until these loops have nothing left to do.
fn pass_in_any_zone(hosts: &Hosts, time: &str, loops: &[&super::Loop]) {
    let ticks = |running: &&super::Loop| running.count(&format!("'tick@{}' has succeeded", running.name));
    let before: Vec<usize> = loops.iter().map(ticks).collect();
    hosts.set(time);
    for (running, before) in loops.iter().zip(before) {
        wait_for("a tick", || ticks(running) > before && running.children().is_empty());
    }
}

#[test]
fn all_hosts_use_the_zone_of_the_last_loop_that_has_started() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "00:30");
    hosts.write("# dlock: k\n0 */2 * * * date -u +\\%R >>starts\nCRON_TZ=UTC\n# dlock: named\n@daily true\n");
    let utc = start_in(&hosts, "utc", "UTC");
    let berlin = start_in(&hosts, "berlin", "CET-1CEST,M3.5.0,M10.5.0/3");
    for hour in 1..=5 {
        pass_in_any_zone(&hosts, &format!("0{hour}:00"), &[&utc, &berlin]);
    }
    assert_eq!(starts(&store), ["01:00", "03:00", "05:00"]);
    assert_eq!(utc.count("'k' follows the zone CET-1CEST,M3.5.0,M10.5.0/3, as stored by berlin, in place of UTC;"), 1);
    assert_eq!((utc.count("follows the zone"), berlin.count("follows the zone")), (1, 0));

    berlin.stop();
    hosts.write("# dlock: k\n0 */2 * * * true\n# dlock: added\n0 9 * * * true\n");
    utc.await_count("loaded", 2);
    hosts.await_due("added", "2025-03-01T08:00");
}

#[test]
fn a_new_zone_waits_for_the_run_that_it_would_move_into_the_past() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:30");
    hosts.write("# dlock: k\n0 3 * * * date -u +\\%R >>starts\n");
    start_in(&hosts, "utc", "UTC").stop();
    let berlin = start_in(&hosts, "berlin", "CET-1CEST,M3.5.0,M10.5.0/3");
    berlin.await_log("'k' follows the zone UTC, as stored by utc");
    pass_in_any_zone(&hosts, "03:00", &[&berlin]);
    berlin.await_log("'k' has succeeded");
    pass_in_any_zone(&hosts, "03:10", &[&berlin]);
    berlin.await_log(", that of this host, in place of UTC");
    hosts.await_due("k", "2025-03-02T02:00");
    assert_eq!(starts(&store), ["03:00"]);
}
