//! `--attempts` and `--start-within`.

use std::fs;

use nix::sys::signal::Signal;

use super::{job, run_at, run_job, set_clock, start_at, yearly};
use crate::support::schema::assert_schema;
use crate::support::wall_clock::WallClock;
use crate::support::{Running, Store, wait_for};

const FAIL: &str = "echo $DLOCK_ATTEMPT; exit 3";

#[test(quick(file, redis), all(every_store))]
fn the_command_starts_as_often_as_attempts_allows(store: &Store) {
    let alarm = || store.run(&["overdue", "--grace", "366d"]);
    run_job(store, "k", "--attempts 2", FAIL).is(3, "1\n", "");
    alarm().is(0, "", "");
    run_job(store, "k", "--attempts 2", FAIL).is(3, "2\n", "");
    let report = store.path("report");
    let options = format!("--attempts 2 --done-exit-code 0 --report {}", report.display());
    run_job(store, "k", &options, FAIL).says(75, &["'k' has had 2 attempts for 20", "(exit 3 on ", "'--catch-up'"]);
    assert_eq!(assert_schema("report", &fs::read_to_string(report).expect("a report"))["reason"], "attempts");
    let late = alarm();
    assert!(late.status.code() == Some(1) && late.stdout.contains("exit 3  2 of 2"), "{late:#?}");
    run_job(store, "k", "--attempts 3", FAIL).is(3, "3\n", "");
    run_job(store, "k", "--attempts 3 -q -E 0", FAIL).is(0, "", "");
    store.run(&["forget", "k", "--yes"]).is(0, "", "");
    run_job(store, "k", "--attempts 1", "echo $DLOCK_ATTEMPT").is(0, "1\n", "");
    run_job(store, "k", "--attempts 1 -q --done-exit-code 9", "echo again").is(9, "", "");
    alarm().is(0, "", "");
}

#[test(quick(file, redis), ci(every_store), calm)]
fn twelve_racing_runs_whose_winner_is_killed_start_the_command_once(store: &Store) {
    let starts = store.path("starts");
    // The parent of the command is the guardian, and the parent of the guardian is dlock.
    let script = format!("read -r _ _ _ dlock _ </proc/$PPID/stat; echo $dlock >>'{}'; cat", starts.display());
    let runs = [(); 12].map(|()| Running::start(&mut job(store, "k", "-q --ttl 6s --attempts 1", &script)));
    let winner = crate::support::await_number(&starts);
    let (winner, others): (Vec<_>, Vec<_>) = runs.into_iter().partition(|run| run.pid().as_raw() == winner);
    winner[0].signal(Signal::SIGKILL);
    for run in others {
        run.finish().is(75, "", "");
    }
    assert_eq!(fs::read_to_string(starts).expect("a file").lines().count(), 1);
    wait_for("the alarm", || store.run(&["overdue", "--grace", "366d"]).stdout.contains("1 of 1"));
}

#[test(quick(file, redis))]
fn a_waiter_learns_that_the_last_attempt_has_succeeded(store: &Store) {
    let last = store.holding("k", &[&yearly(), "--attempts", "1"], "echo ready; cat >/dev/null");
    let waiter = Running::start(&mut job(store, "k", "-q --attempts 1 --done-exit-code 0", "echo again"));
    store.await_waiting("k", 1);
    store.run(&["overdue", "--grace", "366d"]).is(0, "", "");
    last.finish().is(0, "", "");
    waiter.finish().is(0, "", "");
}

#[test(quick(file, redis))]
fn a_window_that_closes_during_a_wait_keeps_the_run_out(store: &Store) {
    store.run(&["pause", "k", "--for", "1h"]).is(0, "", "");
    let mut run = store.dlock(&["run", "-q", "k", "--once-per", "day", "--start-within", "10m", "--", "echo", "late"]);
    let waiter = start_at(store, "2025-05-01T00:09:40Z", &mut run);
    store.await_waiting("k", 1);
    set_clock(store, "2025-05-01T00:10:01Z");
    store.run(&["resume", "k"]).is(0, "", "");
    waiter.finish().is(75, "", "");
}

#[test]
fn a_window_counts_from_the_time_at_which_the_store_knew_the_job() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |time: &str, line: &str| run_at(&store, &clock, &format!("2025-03-{time}Z"), line);
    let nightly = "run k --schedule 0_3_*_*_* --start-within 20m --done-exit-code 0 -- echo ran";
    for time in ["01T15:00", "01T15:10"] {
        at(time, nightly)
            .says(75, &["had to start within 20m after 2025-03-01T03:00", "due again at 2025-03-02T03:00"]);
    }
    at("02T03:19", "overdue k").is(0, "", "");
    let late = at("02T03:21", "overdue k");
    assert!(late.status.code() == Some(1) && late.stdout.contains("no host has tried"), "{late:#?}");
    let second = at("02T12:00", nightly);
    assert!(second.status.code() == Some(75) && second.stderr.contains("had to start"), "{second:#?}");
    assert!(at("03T03:01", "overdue k").stdout.contains("2025-03-02 03:00:00+00  skipped: too late to start"));
    let next = at("03T03:19", nightly);
    assert!(next.stdout == "ran\n" && next.stderr.contains("'k' has missed 1 scheduled time: "), "{next:#?}");
    at("03T12:00", "overdue k").is(0, "", "");
}

#[test]
fn runs_after_the_window_do_not_hide_what_has_kept_the_job_out() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |time: &str, line: &str| run_at(&store, &clock, &format!("2025-03-{time}Z"), line);
    let nightly = "run -nq k --schedule 0_3_*_*_* --start-within 3h -- echo ran";
    for (day, obstacle, end, reason) in
        [("01", "pause k --for 9h", "resume k", "paused by"), ("02", "acquire k --ttl 9h", "unlock k --yes", "held by")]
    {
        assert!(at(&format!("{day}T02:00"), obstacle).status.success());
        for time in ["03:00", "06:10", "08:00"] {
            at(&format!("{day}T{time}"), nightly).is(75, "", "");
        }
        assert!(at(&format!("{day}T08:01"), end).status.success());
        for question in ["overdue k", "history k"] {
            let answer = at(&format!("{day}T08:05"), question);
            assert!(answer.stdout.contains(&format!("skipped: {reason}")), "{answer:#?}");
        }
    }
    // The reason of one night does not explain the next one.
    at("03T08:00", nightly).is(75, "", "");
    assert!(at("03T08:05", "overdue k").stdout.contains("skipped: too late to start"));
}

#[test]
fn a_changed_time_repeats_neither_the_job_nor_its_attempts() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |time: &str, hour: u8, code: u8| {
        let line = format!("run -q -E 0 k --schedule 0_{hour}_*_*_* --attempts 2 -- sh -c echo_ran;exit_{code}");
        let done = run_at(&store, &clock, &format!("2025-03-{time}Z"), &line);
        (done.stdout == "ran\n", done.stderr.contains("give all hosts the same schedule and zone"))
    };
    assert_eq!(at("01T03:00", 3, 0), (true, false));
    assert_eq!([at("01T04:00", 4, 0), at("01T04:00", 3, 0)], [(false, true); 2]);
    assert_eq!([at("01T04:10", 4, 0), at("01T04:10", 3, 0)], [(false, false); 2]);
    assert_eq!([at("02T03:00", 3, 1), at("02T03:00", 4, 1)], [(true, false), (false, false)]);
    assert_eq!([at("02T04:00", 4, 1), at("02T04:00", 3, 1)], [(true, false), (false, true)]);
    assert_eq!(at("02T04:10", 4, 1), (false, true));
}

#[test]
fn the_times_of_a_new_schedule_are_not_missed_before_it_is_installed() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |time: &str, line: &str| run_at(&store, &clock, &format!("2025-03-{time}Z"), line);
    at("01T00:00", "run k --schedule @monthly -- true").is(0, "", "");
    let daily = "run -q k --schedule @daily --start-within 1h -- true";
    at("20T15:00", daily).says(75, &["give all hosts the same schedule and zone"]);
    at("20T23:00", "overdue k").is(0, "", "");
    at("21T00:00", daily).is(0, "", "");
}

#[test]
fn a_success_for_an_earlier_time_gives_no_attempt_back() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |time: &str, line: &str| run_at(&store, &clock, &format!("2025-03-{time}Z"), line);
    let daily = "run -q k --schedule @daily --attempts 1 -- sh -c echo_ran;false";
    at("20T00:00", daily).is(1, "ran\n", "");
    assert_eq!(at("20T00:10", "run -q k --schedule @monthly -- echo other").stdout, "other\n");
    let again = at("20T00:20", daily);
    assert_eq!((again.status.code(), &*again.stdout), (Some(75), ""));
    assert!(at("20T00:25", "overdue k").stdout.contains("no attempt was left"));
}

#[test]
fn only_a_success_ends_the_alarm_for_a_time_beyond_its_limits() {
    let store = Store::new();
    let alarm = || store.run(&["overdue", "--grace", "366d"]).status.code();
    run_job(&store, "k", "--attempts 1", FAIL).is(3, "1\n", "");
    let retry = store.holding("k", &[&yearly(), "--attempts", "5"], "echo ready; cat; exit 3");
    assert_eq!(alarm(), Some(1));
    retry.finish().is(3, "", "");
    assert_eq!(alarm(), Some(1));
    run_job(&store, "k", "--attempts 5", "true").is(0, "", "");
    assert_eq!(alarm(), Some(0));
}

#[test]
fn a_later_time_in_the_same_night_hides_no_failure() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |time: &str, line: &str| run_at(&store, &clock, &format!("2025-03-{time}Z"), line);
    let nightly = |hour: u8, command: &str| format!("run k --schedule 0_{hour}_*_*_* --attempts 1 -- {command}");
    at("01T03:00", &nightly(3, "true")).is(0, "", "");
    at("02T03:00", &nightly(3, "false")).is(1, "", "");
    assert_eq!(at("02T03:10", &nightly(9, "echo again")).stdout, "");
    assert!(at("02T03:15", "overdue k").stdout.contains("exit 1  1 of 1"));
}

#[test]
fn the_advice_for_a_time_whose_window_has_closed_works() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |time: &str, limits: &str, command: &str| {
        run_at(&store, &clock, &format!("2025-03-01T{time}Z"), &format!("run k --schedule @daily {limits}-- {command}"))
    };
    let limits = "--attempts 1 --start-within 1h ";
    at("00:00", limits, "false").is(1, "", "");
    at("12:00", limits, "true").says(75, &["add '--catch-up'"]);
    at("12:01", "", "echo ran").is(0, "ran\n", "");
}

#[test]
fn the_alarm_shows_a_run_that_waits_for_its_key() {
    let store = Store::new();
    let holder = store.hold("k");
    let waiter = Running::start(&mut job(&store, "k", "-q", "true"));
    store.await_waiting("k", 1);
    assert!(store.run(&["overdue", "k"]).stdout.contains("a run waits for the key"));
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "", "");
}

#[test]
fn a_time_that_is_moved_into_the_past_is_missed() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let at = |time: &str, line: &str| run_at(&store, &clock, &format!("2025-03-{time}Z"), line);
    let nightly = |hour: u8| format!("run -q k --schedule 0_{hour}_*_*_* --start-within 3h -- true");
    at("05T06:00", &nightly(6)).is(0, "", "");
    at("06T05:10", &nightly(1)).says(75, &["give all hosts the same schedule and zone"]);
    assert_eq!(at("06T08:05", "overdue k").status.code(), Some(1));
    at("07T01:00", &nightly(1)).says(0, &["has missed 1 scheduled time"]);
}

#[test]
fn a_command_that_kills_its_guardian_at_once_has_failed() {
    let store = Store::new();
    // The guardian may or may not have reported the start by then.
    for key in (0..20).map(|number| format!("k{number}")) {
        assert!(!run_job(&store, &key, "--attempts 1", "kill -9 $PPID; sleep 100").status.success());
        assert_eq!(store.status(&key)["schedule"]["last_attempt"]["result"], "failed");
    }
}
