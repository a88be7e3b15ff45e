//! `dlock dismiss`.

use super::{run_job, yearly};
use crate::released::released;
use crate::support::night::Night;
use crate::support::schema::assert_schema;
use crate::support::terminal::Terminal;
use crate::support::{Store, finish};

#[test(quick(file, redis), ci(each_kind, ring, quorum), all(every_store))]
fn a_dismissed_time_is_not_due_and_starts_only_by_hand(store: &Store) {
    let state = || assert_schema("jobs", &store.run(&["jobs", "--json"]).stdout)["jobs"][0]["state"].clone();
    run_job(store, "k", "", "exit 3").is(3, "", "");
    store.run(&["dismiss", "k", "--yes", "--note", "sent by hand"]).is(0, "", "");
    store.run(&["overdue", "k"]).is(0, "", "");
    assert_eq!(state(), "dismissed");
    run_job(store, "k", "--done-exit-code 0", "echo again").says(75, &["'k' was dismissed by ", "sent by hand"]);
    let schedule = &assert_schema("status", &store.run(&["status", "k", "--json"]).stdout)["keys"][0]["schedule"];
    assert!(schedule["last_success"].is_null() && schedule["dismissed_until"].is_string(), "{schedule}");
    let history = assert_schema("history", &store.run(&["history", "k", "--json"]).stdout);
    assert_eq!(history["dismissals"][0]["note"], "sent by hand");
    store.run(&["dismiss", "k", "--yes"]).says(1, &["nothing to dismiss"]);
    run_job(store, "k", "--catch-up", "echo $DLOCK_ATTEMPT").is(0, "2\n", "");
    assert_eq!(state(), "ok");
    store.run(&["forget", "k", "--yes"]).is(0, "", "");
    run_job(store, "k", "", "echo anew").is(0, "anew\n", "");
}

#[test(ci(file, redis), all(each_kind, quorum))]
fn a_dismissal_outlasts_the_runs_of_the_last_release_but_not_its_forget(store: &Store) {
    let Some(old) = released() else { return };
    run_job(store, "k", "", "false").is(1, "", "");
    store.run(&["dismiss", "k", "--yes"]).is(0, "", "");
    finish(&mut store.dlock_of(old, &["run", "-q", "k", &yearly(), "--attempts", "1", "--", "true"])).is(75, "", "");
    store.run(&["overdue", "k"]).is(0, "", "");
    finish(&mut store.dlock_of(old, &["forget", "k", "--yes"])).is(0, "", "");
    run_job(store, "k", "", "echo anew").is(0, "anew\n", "");
}

#[test]
fn the_next_time_is_due_as_usual_and_the_dismissed_ones_stay_missed() {
    let night = Night::new();
    let job = |command| night.run("web1", &format!("run -q k --schedule 0_3_*_*_* --attempts 1 -c {command}"));
    night.at("03-01 03:00");
    job("false").is(1, "", "");
    night.at("03-02 09:00").run("desk", "dismiss k --yes --note holiday").is(0, "", "");
    job("true").is(75, "", "");
    night.at("03-03 03:59").run("desk", "overdue").is(0, "", "");
    let overdue = night.at("03-03 04:01").run("desk", "overdue").stdout;
    assert!(overdue.contains("2026-03-03 03:00:00+00  no host has tried  0 of 1"), "{overdue}");
    job("true").is(0, "", "");
    assert!(night.run("desk", "jobs").stdout.contains(".!!#"));
    let history = night.run("desk", "history k").stdout;
    let row = history.lines().nth(2).expect("it follows the failure");
    assert!(["dismissed", "desk pid", "holiday"].iter().all(|words| row.contains(words)), "{history}");
}

#[test]
fn a_pattern_selects_only_failed_and_overdue_jobs() {
    let night = Night::new();
    for (key, hours) in [("ok", "3"), ("overdue", "3,4"), ("due", "3,6")] {
        night.at("03-01 03:00").run("web1", &format!("run {key} --schedule 0_{hours}_*_*_* -c true")).is(0, "", "");
    }
    night.at("03-01 06:00").run("web1", "run failed --schedule 0_6_*_*_* -c false").is(1, "", "");
    night.run("web1", "run plain -c false").is(1, "", "");
    night.run("desk", "dismiss *").says(64, &["use '--yes'"]);
    night.run("desk", "dismiss * plain --yes").says(1, &["no key 'plain' has a schedule"]);
    let jobs = night.run("desk", "jobs").stdout;
    let dismissed = jobs.lines().filter(|row| row.contains("dismissed")).filter_map(|row| row.split(' ').next());
    assert_eq!(dismissed.collect::<Vec<_>>(), ["failed", "overdue"], "{jobs}");
    night.run("desk", "dismiss * --yes").says(1, &["no job '*' has failed or is overdue"]);
    night.run("desk", "dismiss due --yes").is(0, "", "");
}

#[test]
fn a_terminal_is_asked_and_a_time_that_passes_meanwhile_stays_due() {
    let night = Night::new();
    night.at("03-01 03:00").run("web1", "run k --schedule 0_3,4_*_*_* -c false").is(1, "", "");
    for (time, answer, due) in [("03-01 03:30", "n\n", "T03:00"), ("03-01 04:01", "y\n", "T04:00")] {
        let mut terminal = Terminal::start_sized(&night.store, &mut night.dlock("desk", "dismiss k"), 30, 200);
        terminal.shows("give up the past times of 1 job?");
        night.at(time);
        terminal.types(answer);
        terminal.ends();
        let status = night.run("desk", "status k --json").stdout;
        assert!(status.contains(&format!("\"next\": \"2026-03-01{due}")), "{status}");
    }
}

#[test(quick(file, redis))]
fn unlock_tells_of_a_further_attempt_and_dismiss_stops_no_run(store: &Store) {
    let hold = |key| store.holding(key, &[&yearly(), "--attempts", "3", "--also", "db"], "echo ready; cat");
    for key in ["k", "db"] {
        let attempt = hold("k");
        store.run(&["unlock", key, "--yes"]).says(0, &["'k' stays due, so it will start again", "'dlock dismiss'"]);
        assert_eq!(attempt.finish().status.code(), Some(76));
    }
    let _last = hold("k");
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    let _dismissed = hold("other");
    store.run(&["dismiss", "other", "--yes"]).says(0, &["'other' still runs"]);
    assert_eq!(store.status("other")["holders"][0]["revoked"], false);
    store.run(&["unlock", "other", "--yes"]).is(0, "", "");
    run_job(store, "other", "-q --attempts 2", "echo again").is(75, "", "");
}
