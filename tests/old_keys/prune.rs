//! What `dlock prune` deletes and spares, and what it says.

use std::time::{Duration, Instant};

use serde_json::json;

use super::{allow_deletion, await_unused, prune, prune_args, use_key};
use crate::support::schema::assert_schema;
use crate::support::terminal::Terminal;
use crate::support::wall_clock::WallClock;
use crate::support::{Store, finish};

const DAY: i64 = 86_400;

#[test(quick(file, redis), ci(prunable), all(valkey, sentinel, cluster, ring, pooler, seaweedfs))]
fn old_keys_are_deleted_and_the_others_are_spared_with_their_reasons(store: &Store) {
    allow_deletion(store);
    let id = store.run(&["setup"]).store_id().to_owned();
    let holder = store.hold("held");
    for key in ["paused", "x/resumed", "old", "old too/é"] {
        use_key(store, key);
    }
    store.run(&["run", "cooling", "--min-hold", "1h", "--", "false"]).is(1, "", "");
    store.run(&["run", "job", "--schedule", "@yearly", "--", "false"]).is(1, "", "");
    store.run(&["run", "good", "--", "true"]).is(0, "", "");
    store.run(&["run", "build", "--sequence", "7", "--", "false"]).is(1, "", "");
    store.run(&["pause", "paused", "x/*", "--for", "1h"]).is(0, "", "");
    store.run(&["resume", "x/resumed"]).is(0, "", "");
    await_unused(store, "build");
    let spared = json!({
        "held": 1, "cooling": 1, "paused": 1, "resumed": 1, "schedule": 1, "success": 1, "build_number": 1,
    });
    for (option, is_dry_run) in [("--dry-run", true), ("--yes", false)] {
        let done = prune(store, "*", &[option, "--json"]);
        done.is(0, &done.stdout, "");
        let report = assert_schema("prune", &done.stdout);
        let expected = (&json!(["old", "old too/é"]), &spared, &json!(is_dry_run));
        assert_eq!((&report["deleted"], &report["spared"], &report["dry_run"]), expected);
        assert_eq!(store.keeps("old"), is_dry_run);
    }
    prune(store, "b*", &["--yes", "--build-numbers"]).is(0, "deleted 1 key, and spared 0\n", "");
    store.run(&["run", "build", "--sequence", "3", "--", "true"]).is(0, "", "");
    store.run(&["run", "-n", "x/resumed", "--", "true"]).is(0, "", "");
    store.run(&["run", "-n", "x/new", "--", "true"]).says(75, &["paused"]);
    assert_eq!(store.run(&["setup"]).store_id(), id);
    assert!(!store.run(&["status", "--all"]).stdout.contains("old"));
    holder.finish().is(0, "", "");
}

#[test(quick(file, redis), ci(prunable), all(valkey, sentinel, cluster, ring, pooler, seaweedfs))]
fn a_recent_success_is_deleted_on_request_unless_once_per_may_need_it(store: &Store) {
    allow_deletion(store);
    let run = |key, options: &[&str], command| store.run(&[&["run", "-q", key], options, &["--", command]].concat());
    let daily = ["--once-per", "1d"];
    run("once", &daily, "true").is(0, "", "");
    run("by hand", &daily, "false").is(1, "", "");
    run("by hand", &[], "true").is(0, "", "");
    run("skipped", &[], "true").is(0, "", "");
    run("skipped", &daily, "true").is(75, "", "");
    run("plain", &[], "true").is(0, "", "");
    run("shared", &["--shared"], "true").is(0, "", "");
    use_key(store, "last");
    await_unused(store, "last");
    let report = assert_schema("prune", &prune(store, "*", &["--dry-run", "--json"]).stdout);
    assert_eq!((&report["deleted"], &report["spared"]), (&json!(["last"]), &json!({ "success": 5 })));
    let once_per = "3 with a success that --once-per may need; 'dlock forget' removes a success";
    prune(store, "*", &["--yes", "--successes"]).is(0, &format!("deleted 3 keys, and spared 3:\n  {once_per}\n"), "");
    assert_eq!(["plain", "shared"].map(|key| store.keeps(key)), [false, false]);
    for key in ["once", "by hand", "skipped"] {
        run(key, &daily, "true").is(75, "", "");
    }
    store.run(&["forget", "once", "by hand", "skipped", "--yes"]).is(0, "", "");
    await_unused(store, "skipped");
}

#[test(quick(file, redis), ci(prunable), all(seaweedfs))]
fn a_deleted_key_begins_anew_with_a_higher_token(store: &Store) {
    allow_deletion(store);
    let token = || store.run(&["run", "k", "-c", "echo $DLOCK_FENCE; false"]).stdout.trim().parse::<u64>();
    let used_at = Instant::now();
    let last = token().expect("a token");
    await_unused(store, "k");
    prune(store, "k", &["--yes"]).is(0, "deleted 1 key, and spared 0\n", "");
    // A client that has found no record before that run may create one for so long, with the token of its read.
    let is_atomic = ["file:", "redis"].iter().any(|start| store.url().starts_with(start));
    assert!(is_atomic || used_at.elapsed() >= Duration::from_secs(10));
    assert_eq!((store.keeps("k"), store.leftovers()), (false, Vec::new()));
    assert!(token().expect("a token") > last);
    assert_eq!(store.run(&["history", "k"]).stdout.matches("exit 1").count(), 1);
}

#[test(quick(file, redis), all(prunable))]
fn a_key_that_is_used_while_the_user_thinks_is_spared(store: &Store) {
    allow_deletion(store);
    for key in ["held", "resumed", "used", "old"] {
        use_key(store, key);
    }
    await_unused(store, "old");
    let mut terminal = Terminal::start(store, &mut store.dlock(&prune_args("*", &[])));
    terminal.shows("this deletes 4 keys, and spares 0");
    terminal.shows("[y/N]");
    let holder = store.hold("held");
    use_key(store, "used");
    store.run(&["pause", "res*", "--for", "1h"]).is(0, "", "");
    store.run(&["resume", "resumed"]).is(0, "", "");
    terminal.types("y\n");
    terminal.shows("deleted 1 key, and spared 3:");
    assert!(terminal.ends().success());
    assert_eq!(["held", "resumed", "used", "old"].map(|key| store.keeps(key)), [true, true, true, false]);
    holder.finish().is(0, "", "");
}

#[test]
fn nothing_is_deleted_without_a_confirmation_or_after_a_mistake() {
    let store = Store::new();
    use_key(&store, "old");
    prune(&store, "*", &[]).says(64, &["no terminal", "--yes", "--dry-run"]);
    store.run(&["prune", "*", "--yes"]).says(64, &["--unused-for"]);
    store.run(&["prune", "--unused-for", "1d", "--yes"]).says(64, &["PATTERN"]);
    store.run(&["prune", "*", "--unused-for", "-1d", "--yes"]).says(64, &["negative"]);
    store.run(&["prune", "*", "--unused-for", "3000", "--yes"]).says(0, &["in seconds", "'3000d'"]);
    store.run(&["prune", "*", "--unused-for", "3m", "--yes", "-q"]).says(0, &["in minutes", "'90d'"]);
    prune(&store, "*", &["--dry-run", "--yes"]).is(0, "old\nwould delete 1 key, and spare 0\n", "");
    prune(&store, "other*", &["--yes", "-q"]).is(0, "", "");
    let mut terminal = Terminal::start(&store, &mut store.dlock(&prune_args("*", &[])));
    terminal.shows("[y/N]");
    terminal.types("\n");
    assert_eq!(terminal.ends().code(), Some(75));
    assert!(store.keeps("old"));
}

#[test]
fn a_refused_run_is_a_use_but_a_pause_is_none() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let on = |day: i64, args: &[&str]| finish(clock.shift(&mut store.dlock(args), day * DAY));
    for key in ["asked", "idle"] {
        on(0, &["run", key, "--", "true"]).is(0, "", "");
    }
    let prune_on = |day, span| on(day, &["prune", "*", "--unused-for", span, "--dry-run"]);
    let successes = "2 with a success in the last 30 days; --successes deletes such keys";
    prune_on(29, "1d").is(0, &format!("would delete 0 keys, and spare 2:\n  {successes}\n"), "");
    on(35, &["pause", "*", "--for", "1h"]).is(0, "", "");
    on(35, &["run", "-n", "asked", "--", "true"]).says(75, &["paused"]);
    on(35, &["resume", "*"]).is(0, "", "");
    let used = "1 used in the last 10 days; a shorter --unused-for deletes such keys";
    prune_on(40, "10d").is(0, &format!("idle\nwould delete 1 key, and spare 1:\n  {used}\n"), "");
}

#[test(quick(file, redis))]
fn a_job_is_deleted_after_it_was_forgotten_and_may_prune_itself(store: &Store) {
    store.run(&["run", "retired", "--schedule", "@yearly", "--", "true"]).is(0, "", "");
    store.run(&["forget", "retired", "--yes"]).is(0, "", "");
    let job = [
        &["run", "cleaner", "--schedule", "@weekly", "--", crate::support::DLOCK.path()],
        &prune_args("*", &["--yes"])[..],
    ];
    store.run(&job.concat()).is(0, "deleted 1 key, and spared 1:\n  1 held; 'dlock wait' waits for the end\n", "");
}

#[test(quick(file))]
fn the_file_of_another_program_stays_and_keeps_no_key_from_being_deleted(store: &Store) {
    use_key(store, "old");
    std::fs::write(store.path("locks").join("Cargo.lock"), "version = 4").expect("a file");
    let done = prune(store, "*", &["--yes"]);
    assert!(done.stdout.starts_with("deleted 1 key") && done.status.success(), "{done:#?}");
    assert!(store.key_file("Cargo").exists());
}

#[test(quick(file))]
fn a_command_that_lists_twice_warns_once_of_a_foreign_file(store: &Store) {
    use_key(store, "k");
    std::fs::write(store.path("locks").join("%zz.lock"), "text").expect("a file");
    assert_eq!(store.run(&["pause", "*", "--for", "1h"]).stderr.matches("%zz.lock").count(), 1);
}
