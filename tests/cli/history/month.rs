//! The month of a key, in `dlock history --daily`, the timeline and the metrics.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::support::night::{Night, end};
use crate::support::schema::assert_schema;
use crate::support::{Done, Store, wait_for};

/// Returns the numbers of the good, the failed and the lost runs, and of the missed times, in the JSON of `--daily`.
#[track_caller]
pub(crate) fn totals(daily: &Done) -> [u64; 4] {
    let report = assert_schema("history-daily", &daily.stdout);
    let days = report["days"].as_array().expect("a list");
    ["ok", "failed", "lost", "missed"].map(|name| days.iter().map(|day| day[name].as_u64().expect("a number")).sum())
}

#[test(quick(file, redis), ci(each_kind, quorum), all(every_store))]
fn runs_count_after_their_events_are_gone_until_the_key_is_forgotten(store: &Store) {
    let daily = || store.run(&["history", "k", "--daily", "--json"]);
    store.run(&["run", "k", "-c", "exit 3"]).is(3, "", "");
    let holder = store.hold("k");
    store.run(&["unlock", "-q", "k", "--force", "--yes"]).is(0, "", "");
    assert_eq!(holder.finish().status.code(), Some(76));
    store.run(&["run", "other", "--also", "k", "--", "false"]).is(1, "", "");
    for _ in 0..17 {
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
    }
    assert_eq!(totals(&daily()), [17, 1, 1, 0]);
    let table = store.run(&["history", "k", "--daily"]).stdout;
    assert!(table.contains("  exit 3 on ") && table.contains("  lost on ") && !table.contains('?'), "{table}");
    let metrics = store.run(&["metrics"]).stdout;
    assert!(metrics.contains("dlock_failures_total{key=\"k\"} 2\n"), "{metrics}");
    assert!(metrics.contains("dlock_last_duration_seconds{key=\"k\"} "), "{metrics}");
    store.run(&["forget", "k", "--yes"]).is(0, "", "");
    assert_eq!(totals(&daily()), [0; 4]);
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    assert_eq!(totals(&daily()), [1, 0, 0, 0]);
}

#[test]
fn the_morning_shows_the_bad_night_of_a_frequent_job() {
    let night = Night::new();
    let totals = || totals(&night.run("admin", "history k --daily --json"));
    for tick in 0..42 {
        let code = i32::from((6..18).contains(&tick));
        night.at(&format!("03-02 {:02}:{}0", tick / 6, tick % 6));
        let done = night.run("web1", &format!("run --cron k --schedule */10_*_*_*_* -c exit_{code}"));
        assert_eq!(done.status.code(), Some(code));
    }
    assert_eq!(night.line(" --since 6h k").0, format!("#{}{}", "!".repeat(12), "#".repeat(24)));
    assert_eq!(totals(), [30, 12, 0, 12]);
    // The times of an outage count once, before and after the run that passes over them.
    night.at("03-03 07:05");
    assert_eq!(totals(), [30, 12, 0, 12 + 144]);
    night.run("web1", "run --cron k --schedule */10_*_*_*_* -c true").says(0, &["has missed 144"]);
    assert_eq!(totals(), [31, 12, 0, 12 + 144]);
}

#[test]
fn a_time_without_a_success_outranks_a_failure_that_a_retry_has_mended() {
    let night = Night::new();
    for (time, code) in [("03-01 03:00", 1), ("03-01 03:10", 0), ("03-02 03:00", 1), ("03-03 03:00", 0)] {
        let done = night.at(time).run("web1", &format!("run k --schedule 0_3_*_*_* -c exit_{code}"));
        assert_eq!(done.status.code(), Some(code));
    }
    assert_eq!(night.line(" --since 7d").0.replace(['.', '?'], ""), "x!#");
}

#[test]
fn the_bars_show_a_job_that_gets_slower_for_five_weeks() {
    let night = Night::new();
    for (day, minutes) in [("02-01", 50), ("03-06", 10), ("03-08", 40)] {
        let run = night.at(&format!("{day} 03:00")).start("web1", "k");
        night.at(&format!("{day} 03:{minutes}"));
        end(run, 0);
    }
    let table = night.run("admin", "history k --daily").stdout;
    let bars: Vec<usize> = table.lines().skip(1).map(|line| line.matches('#').count()).collect();
    assert_eq!(bars, [9, 0, 33], "{table}");
    let report = assert_schema("history-daily", &night.run("admin", "history k --daily --since 1d --json").stdout);
    let day: &Value = &report["days"][0];
    assert_eq!(
        (&day["date"], day["longest_ms"].as_u64().map(|ms| (ms + 30_000) / 60_000)),
        (&json!("2026-03-08"), Some(40))
    );
}

#[test(quick(file, redis), all(every_store))]
fn the_timeline_of_an_unknown_key_shows_the_last_day(store: &Store) {
    let timeline = store.run(&["history", "--timeline", "k"]).stdout;
    assert!(timeline.contains("\nFrom 20") && timeline.contains("no known run"), "{timeline}");
}

#[cfg(feature = "redis")]
#[test(quick(redis))]
fn a_day_with_a_failure_that_was_not_counted_is_not_drawn_as_ok() {
    use crate::support::redis::{REDIS, Server};

    let store = Store::on(Server::start(REDIS, &[]));
    // Versions before 0.5.0 leave the counts as they are.
    let run_uncounted = |key: &str, program: &str, code| {
        let counts = store.server().record(key).remove("tally").expect("the key has counts");
        store.run(&["run", key, "--", program]).is(code, "", "");
        store.server().ask(&["HSET", &format!("dlock:{{{key}}}:record"), "tally", &counts]);
    };
    for key in ["counted", "uncounted"] {
        store.run(&["run", key, "--", "true"]).is(0, "", "");
        run_uncounted(key, "false", 1);
    }
    // These runs push the failure out of the events.
    for _ in 0..16 {
        store.run(&["run", "counted", "--", "true"]).is(0, "", "");
        run_uncounted("uncounted", "true", 0);
    }
    for key in ["counted", "uncounted"] {
        let table = store.run(&["jobs", key]).stdout;
        assert!(table.contains(".?"), "{table}");
        let daily = assert_schema("history-daily", &store.run(&["history", key, "--daily", "--json"]).stdout);
        assert_eq!(daily["days"][0]["partial"], true);
    }
    assert_eq!(totals(&store.run(&["history", "counted", "--daily", "--json"])), [17, 0, 0, 0]);
}

#[test(calm)]
fn in_a_directory_a_run_that_is_killed_after_midnight_counts_for_the_new_day() {
    let night = Night::new();
    let run = night.at_second("03-02 23:59:57").start("web1", "k");
    wait_for("a write of the holder on the new day", || {
        let record = fs::read(night.store.key_file("k")).expect("a file");
        String::from_utf8_lossy(&record).contains("\"alive\"")
            || night.run("admin", "history k").stdout.contains("03-03 00:")
    });
    run.signal(Signal::SIGKILL);
    run.finish();
    night.at("03-05 08:00").run("web1", "run -q k -c true").is(0, "", "");
    let report = assert_schema("history-daily", &night.run("admin", "history k --daily --json").stdout);
    assert_eq!((&report["days"][0]["date"], &report["days"][0]["lost"]), (&json!("2026-03-03"), &json!(1)));
}

#[test]
fn times_that_were_missed_before_a_change_stay_those_of_the_old_schedule() {
    for (new, times) in [("*/10_*_*_*_*", 3), ("0_4_*_*_*", 2)] {
        let night = Night::new();
        let run =
            |time: &str, schedule: &str| night.at(time).run("web1", &format!("run -q k --schedule {schedule} -c true"));
        run("03-01 03:00", "0_3_*_*_*").is(0, "", "");
        assert!(run("03-04 12:00", new).stderr.contains(&format!("has missed {times} scheduled times")));
        let (columns, _) = night.line(" --since 4d");
        assert_eq!(columns.matches('!').count() as u64, times, "{columns}");
        assert_eq!(totals(&night.run("admin", "history k --daily --json")), [2, 0, 0, times]);
        assert!(
            night.run("admin", "metrics").stdout.contains(&format!("dlock_missed_times_total{{key=\"k\"}} {times}\n"))
        );
    }
}
