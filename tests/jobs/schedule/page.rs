//! `dlock jobs --html`.

use std::fs;

use super::{run_job, yearly};
use crate::project::manual::{blocks_in, page as manual_page, run};
use crate::support::night::{Night, end};
use crate::support::schema::assert_schema;
use crate::support::{Done, Running, Store, finish, wait_for};

/// Returns the page of a command that has succeeded.
#[track_caller]
fn page_of(done: Done) -> String {
    assert!(done.status.success() && done.stdout.starts_with("<!DOCTYPE html>"), "{done:#?}");
    assert!(done.stdout.ends_with("</html>\n"), "{done:#?}");
    done.stdout
}

/// Returns each text between `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> Vec<&'a str> {
    text.split(start).skip(1).map(|rest| rest.split_once(end).expect("an end").0).collect()
}

/// Returns the words that a reader sees in a part of the page.
fn words(html: &str) -> String {
    let texts = html.split('<').map(|part| part.split_once('>').map_or(part, |(_, text)| text));
    texts.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

/// Returns the words of each row in the table of the `jobs` or the `locks`.
fn rows(page: &str, table: &str) -> Vec<String> {
    let table = between(page, &format!("<table class=\"{table}\""), "</table>")[0];
    between(table, "<tr", "</tr>").into_iter().skip(1).map(words).collect()
}

#[test(quick(file, redis), all(each_kind))]
fn the_page_has_the_order_and_the_states_of_the_json(store: &Store) {
    run_job(store, "a", "", "true").is(0, "", "");
    let _running = store.holding("b", &[&yearly(), "--max-run", "1h"], "echo ready; cat");
    store.run(&["run", "c", "--", "false"]).is(1, "", "");
    run_job(store, "d", "", "exit 3").is(3, "", "");
    for (options, headline) in [
        (&[][..], "2 of 4 jobs need attention"),
        (&["d", "a*", "--grace", "300d"], "1 of 2 jobs needs attention"),
        (&["a"], "No job needs attention"),
    ] {
        let report = assert_schema("jobs", &store.run(&[&["jobs", "--json"], options].concat()).stdout);
        let jobs = report["jobs"].as_array().expect("a list");
        let page = page_of(store.run(&[&["jobs", "--html"], options].concat()));
        let table = between(&page, "<table class=\"jobs\"", "</table>")[0];
        let keys = between(table, "<th scope=\"row\"><bdi>", "</bdi>");
        let states: Vec<String> = between(table, "<span class=\"state", "</span>").into_iter().map(words).collect();
        assert_eq!(keys, jobs.iter().map(|job| job["key"].clone()).collect::<Vec<_>>());
        assert_eq!(states, jobs.iter().map(|job| job["state"].clone()).collect::<Vec<_>>());
        assert!(between(&page, "<h1", "</h1>")[0].ends_with(headline), "{page}");
    }
}

#[test]
fn the_page_shows_its_time_and_the_days_durations_and_failures_of_a_job() {
    let night = Night::in_zone("CET-1");
    let job = "import --schedule 0_3_*_*_*";
    for (day, minutes, code) in [(14, 4, 0), (15, 8, 0), (16, 2, 3)] {
        let run = night.at(&format!("03-{day} 02:00")).start("web1", job);
        night.at_second(&format!("03-{day} 02:0{minutes}:10"));
        end(run, code);
    }
    let page = page_of(night.at("03-16 07:00").run("admin", "jobs --html"));
    assert_eq!(words(between(&page, "<header>", "</header>")[0]), "dlock jobs As of Mon 16 Mar 2026, 08:00 UTC+01");
    let row = &rows(&page, "jobs")[0];
    let facts = "overdue due 03:00 03:00 exit 3 2m on web1 ! Last failures: 03:00 exit 3 on web1 up to 8m Tue 03:00";
    assert!(row.ends_with(facts), "{row}");
    assert!(page.contains("aria-label=\"Days; ok: 2; scheduled, no success: 1; idle: 32\""), "{page}");
    assert!(page.contains("title=\"2026-03-16: scheduled, no success\""), "{page}");
    assert_eq!(between(&page, "<path d=\"", "\""), ["M32 24v-13M33 24v-24"]);
}

#[test]
fn the_page_shows_holders_waiters_and_each_pause_once_also_of_keys_that_are_no_jobs() {
    let night = Night::new();
    for key in ["db/a", "db/b"] {
        night.at("03-02 01:00").run("web1", &format!("run {key} -c true")).is(0, "", "");
    }
    night.run("admin", "pause db/* --for 2h --note new_disk").is(0, "", "");
    let _holder = night.start("web1", "deploy --note build_41");
    let _waiter = night.start("web2", "deploy --note build_42");
    let page = page_of(night.run("admin", "jobs --html"));
    let locks = rows(&page, "locks");
    let expected = [("deploy exclusive", "build 41"), ("deploy waiting", "build 42"), ("db/* paused", "new disk")];
    assert_eq!(locks.len(), expected.len(), "{locks:#?}");
    for (row, (start, note)) in locks.iter().zip(expected) {
        assert!(row.starts_with(start) && row.ends_with(note), "{row}");
    }
    let jobs = rows(&page, "jobs");
    assert!(jobs.len() == 2 && jobs.iter().all(|row| row.contains("Paused : new disk")), "{jobs:#?}");
}

#[test]
fn the_texts_of_users_stay_text_and_the_page_loads_nothing() {
    let night = Night::new();
    let hostile = |name: &str| format!("{name}<x-y>\"&\u{202e}");
    let [key, host, note, owner, pattern] = ["key", "host", "note", "owner", "pattern"].map(hostile);
    let host = &format!("{host}\u{1b}");
    night.at("03-02 01:00").run(host, &format!("run {key} --schedule @daily -c false"));
    let _holder = Running::start(&mut night.dlock(host, &format!("run -q {key} --owner {owner} --note {note} -c cat")));
    wait_for("the holder", || night.run("admin", "status").status.success());
    night.run(host, &format!("run --cron skipped --also {key} -c true")).is(0, "", "");
    assert!(night.run(host, &format!("pause {key} --for 1h --note {note}")).status.success());
    let page = page_of(night.run("admin", &format!("jobs --html * {pattern}")));
    for name in ["key", "host", "note", "owner", "pattern"] {
        assert!(page.contains(&format!("{name}&lt;x-y&gt;&quot;&amp;\\u{{202e}}")), "{name}: {page}");
    }
    assert!(!page.contains("<x-y") && !page.contains(['\u{202e}', '\u{1b}']), "{page}");
    let isolated = between(&page, "<bdi>", "</bdi>").concat();
    assert_eq!(isolated.matches("x-y").count(), page.matches("x-y").count());
    assert!(page.contains("<meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; "));
    for reference in ["<script", "<link", "src=", "url(", "@import", "://"] {
        assert!(!page.contains(reference), "{reference}: {page}");
    }
    assert!(between(&page, "href=\"", "\"").iter().all(|target| *target == "#locks"));
}

#[test(quick(file, redis), all(each_kind))]
fn the_page_has_no_lease_id_no_store_and_no_password(store: &Store) {
    store.run(&["run", "https://me:hunter2@db", "--", "sh", "-c", "false argument"]).is(1, "", "");
    let lease = store.run(&["acquire", "k", "--ttl", "1h"]).stdout;
    let status = assert_schema("status", &store.run(&["status", "--json", "k"]).stdout);
    let page = page_of(store.run(&["jobs", "--html"]));
    assert!(
        rows(&page, "locks")[0].starts_with("k exclusive") && rows(&page, "jobs")[0].starts_with("(hidden) failed")
    );
    let stored = [&status["store"], &status["keys"][0]["holders"][0]["lease"]].map(|it| it.as_str().expect("a text"));
    for secret in stored.into_iter().chain([lease.trim(), store.url(), "hunter2", "argument"]) {
        assert!(!page.contains(secret), "{secret}: {page}");
    }
}

#[test]
fn a_page_that_lacks_jobs_does_not_look_good() {
    let store = Store::new();
    let page = |options: &[&str]| page_of(finish(store.dlock(&["jobs", "--html"]).args(options)));
    assert!(page(&[]).contains("No jobs yet</h1>"));
    for key in ["good", "broken"] {
        store.run(&["run", key, "--", "true"]).is(0, "", "");
    }
    let mistyped = words(&page(&["good", "typo"]));
    assert!(mistyped.contains("Jobs may be missing") && mistyped.contains("No job matches typo"), "{mistyped}");
    fs::write(store.key_file("broken"), "#!/bin/sh\n").expect("it is ours");
    let damaged = words(&page(&[]));
    assert!(damaged.contains("Jobs may be missing") && damaged.contains("cannot be read: broken"), "{damaged}");
}

#[test(quick(file, redis), ci(each_kind))]
fn a_page_without_jobs_has_the_present_time(store: &Store) {
    for args in [&["jobs", "--html"][..], &["jobs", "--html", "nothing"]] {
        let page = page_of(store.run(args));
        let made: jiff::Timestamp = between(&page, "datetime=\"", "\"")[0].parse().expect("a time");
        assert!(made.duration_until(jiff::Timestamp::now()).as_hours() == 0, "{made}");
    }
}

#[test]
fn html_conflicts_with_json() {
    let done = Store::new().run(&["jobs", "--html", "--json"]);
    done.says(64, &["--html", "--json"]);
    assert!(done.stdout.is_empty() && done.stderr.lines().count() == 1, "{done:#?}");
}

#[test]
fn the_job_of_the_manual_replaces_the_page_only_by_a_whole_one() {
    let store = Store::new();
    let folder = store.path("www");
    fs::create_dir(&folder).expect("a folder");
    let blocks = blocks_in(&manual_page("monitoring"), "text");
    let crontab = blocks.iter().find(|block| block.contains("--html")).expect("the crontab");
    let crontab = crontab.replace("/var/www/html", folder.to_str().expect("a path in UTF-8"));
    fs::write(store.path("crontab"), format!("DLOCK_STORE={}\n{crontab}", store.url())).expect("a file");
    let done = run(&store, "dlock cron crontab --run page@%H");
    assert!(done.status.success(), "{done:#?}");
    let first = fs::read_to_string(folder.join("jobs.html")).expect("the page");
    assert!(first.contains("<bdi>page@") && first.ends_with("</html>\n"), "{first}");
    fs::remove_dir_all(store.path("locks")).and_then(|()| fs::write(store.path("locks"), "")).expect("no store");
    let (_, command) = crontab.split_once("* * * * ").expect("a schedule");
    run(&store, &format!("set +e; {command}")).says(1, &["locks"]);
    assert_eq!(fs::read_to_string(folder.join("jobs.new")).expect("a file"), "");
    assert_eq!(fs::read_to_string(folder.join("jobs.html")).expect("the page"), first);
}
