//! `dlock jobs`.

use super::{run_job, yearly};
use crate::project::manual::{blocks_in, page};
use crate::support::night::{Night, end};
use crate::support::schema::assert_schema;
use crate::support::{Running, Store, host_name, wait_for};

#[test(quick(file, redis), ci(each_kind, quorum), all(every_store))]
fn jobs_in_trouble_come_first_and_are_those_of_the_alarm(store: &Store) {
    store.run(&["jobs"]).is(0, "", "");
    run_job(store, "a", "--also further", "true").is(0, "", "");
    run_job(store, "b", "--cron --start-within 1h", "true").is(0, "", "");
    let _running = store.holding("c", &[&yearly(), "--max-run", "1h"], "echo ready; cat");
    store.run(&["run", "d", "--min-hold", "1h", "--", "true"]).is(0, "", "");
    store.run(&["unlock", "-q", "d", "--yes"]).is(0, "", "");
    store.run(&["pause", "d", "unused", "--for", "1h"]).is(0, "", "");
    store.run(&["run", "e", "--", "false"]).is(1, "", "");
    run_job(store, "f", "", "exit 3").is(3, "", "");
    store.run(&["run", "f", "--", "true"]).is(0, "", "");
    let states = |args: &[&str]| {
        let report = assert_schema("jobs", &store.run(args).stdout);
        let jobs = report["jobs"].as_array().expect("a list");
        assert!(jobs.iter().all(|job| job["state"] == "new" || job["host"] == host_name() && job["took_ms"].is_u64()));
        jobs.iter().map(|job| format!("{} {}", job["key"], job["state"]).replace('"', "")).collect::<Vec<_>>()
    };
    assert_eq!(states(&["jobs", "--json"]), ["f overdue", "e failed", "d paused", "c running", "b new", "a ok"]);
    assert_eq!(states(&["jobs", "--json", "f*", "a", "--grace", "300d"]), ["f failed", "a ok"]);
    let alarm = store.run(&["overdue"]).stdout;
    assert!(alarm.lines().count() == 2 && alarm.contains("\nf "), "{alarm}");
    store.run(&["jobs", "typo"]).says(0, &["no key 'typo' has a schedule or a finished run"]);
}

#[test]
fn the_manual_shows_the_table_of_a_morning() {
    let night = Night::new();
    let import = "import --schedule 0_3_*_*_* --attempts 2";
    let report = "report --schedule 30_7_*_*_MON-FRI";
    let backup = "backup --schedule 0_1_*_*_*";
    for day in 2..=16 {
        night.at(&format!("03-{day:02} 07:30"));
        if day == 11 {
            night.run("web1", &format!("run {import} -c false")).is(1, "", "");
        }
        for job in [import, report, backup] {
            night.run("web1", &format!("run --cron {job} -c true")).is(0, "", "");
        }
    }
    for (host, job, from, to, code) in [("db1", backup, "01:00", "01:12", 0), ("web3", import, "03:00", "03:04", 3)] {
        let run = night.at(&format!("03-17 {from}")).start(host, job);
        night.at_second(&format!("03-17 {to}:30"));
        end(run, code);
    }
    let _running = night.at("03-17 07:30").start("web2", report);
    let table = night.at_second("03-17 07:58:30").run("admin", "jobs").stdout;
    assert!(blocks_in(&page("monitoring"), "text").iter().any(|block| block.contains(&table)), "\n{table}");
}

#[test]
fn the_table_fits_each_terminal_and_keeps_keys_and_hosts_as_text() {
    let night = Night::new();
    let key = format!("{}/end", "long-name".repeat(12));
    night
        .at("03-02 01:00")
        .run("web\u{1b}[2J.example.org", &format!("run {key} --schedule @daily -c false"))
        .is(1, "", "");
    for columns in [12, 40, 80, 160] {
        let plain = night.at_terminal("jobs", columns, &[("LC_ALL", "C"), ("NO_COLOR", "1")]).shown.clone();
        assert!(plain.is_ascii() && !plain.contains('\u{1b}') && plain.contains("/end"), "{plain}");
        assert!(plain.lines().all(|line| line.len() < columns.into()), "{plain}");
        let coloured = night.at_terminal("jobs", columns, &[("LC_ALL", "C")]).screen();
        assert!(coloured.lines().eq(plain.lines()), "{coloured}\n{plain}");
    }
    let piped = night.run("admin", "jobs").stdout;
    assert!(piped.is_ascii() && piped.contains(&format!("{key}  overdue  01:00 exit 1")), "{piped}");
}

#[test]
fn no_table_makes_two_keys_look_alike_and_none_cuts_a_key_in_a_pipe() {
    let night = Night::new();
    let keys = ["eu1", "us1"].map(|region| format!("backup/of/the/main/database/{region}/with/all/tables/each/night"));
    for key in &keys {
        night.at("03-02 01:00").run("web1", &format!("run {key} --schedule @daily -c false")).is(1, "", "");
    }
    let _holder = night.at("03-02 03:00").start("web1", &keys[1]);
    let _waiter = Running::start(&mut night.dlock("web2", &format!("run a --also {} -c true", keys[1])));
    wait_for("the wait", || night.run("admin", "status a").stdout.contains(&format!("waits for {}", keys[1])));
    for line in ["jobs", "overdue", "status --all backup/*", "history backup/*", "history --timeline backup/*"] {
        let piped = night.run("admin", line).stdout;
        assert!(keys.iter().all(|key| piped.contains(key)), "{piped}");
        for columns in [20, 40, 60, 100] {
            let shown = night.at_terminal(line, columns, &[("NO_COLOR", "1")]).shown.replace("\r\n", "");
            assert!(shown.contains("/eu1") && shown.contains("/us1"), "{line} at {columns}: {shown}");
            assert!(columns < 100 || keys.iter().all(|key| shown.contains(key)), "{line}: {shown}");
        }
    }
}

#[test(quick(file, redis))]
fn a_failure_stays_the_last_run_while_other_jobs_use_the_key(store: &Store) {
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    store.run(&["forget", "k", "--yes"]).is(0, "", "");
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    store.run(&["run", "k", "--", "false"]).is(1, "", "");
    for _ in 0..17 {
        store.run(&["run", "other", "--also", "k", "--", "true"]).is(0, "", "");
    }
    let table = store.run(&["jobs", "k"]).stdout;
    assert!(table.contains("k    failed") && table.contains(" exit 1 ") && !table.contains('?'), "{table}");
}

#[test(quick(file, redis), ci(each_kind, quorum), all(every_store))]
fn a_new_job_that_a_further_key_keeps_out_is_skipped_in_either_order_of_its_keys(store: &Store) {
    let holder = store.hold("m");
    for key in ["a", "z"] {
        store.run(&["run", "--cron", key, "--also", "m", "--", "false"]).is(0, "", "");
        assert!(store.run(&["history", key]).stdout.contains(", at the key 'm'"), "{key}");
    }
    let states = || assert_schema("jobs", &store.run(&["jobs", "--json", "a*", "z*"]).stdout)["jobs"].clone();
    assert!(states()[0]["state"] == "skipped" && states()[1]["state"] == "skipped", "{}", states());
    holder.finish().is(0, "", "");
    store.run(&["run", "--cron", "z", "--also", "m", "--", "true"]).is(0, "", "");
    assert_eq!(states()[1]["state"], "ok");
}
