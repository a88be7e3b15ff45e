//! `dlock history`: who held a key, and how each hold ended.

mod many_keys;
pub(crate) mod month;
mod timeline;

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::schema::assert_schema;
use crate::support::{DLOCK, Store, finish, wait_for};

/// Returns the cells of each row of the table. Two or more blanks separate cells.
#[track_caller]
fn rows(store: &Store, key: &str) -> Vec<Vec<String>> {
    let done = store.run(&["history", "-q", key]);
    assert!(done.status.success() && done.stderr.is_empty(), "{done:#?}");
    let cells =
        |line: &str| line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).map(String::from).collect();
    let mut rows: Vec<Vec<String>> = done.stdout.lines().map(cells).collect();
    assert_eq!(rows.remove(0), ["SINCE", "HELD", "HOW", "WHO", "WAITED", "PROGRAM", "NOTE", "LEASE", "FENCE"]);
    assert!(rows.iter().all(|row| row.len() == 9), "{rows:#?}");
    rows
}

fn endings(store: &Store, key: &str) -> Vec<String> {
    rows(store, key).into_iter().map(|row| row[2].clone()).collect()
}

#[track_caller]
fn json(store: &Store, key: &str) -> Value {
    let done = store.run(&["history", "--json", key]);
    assert!(done.status.success() && done.stderr.is_empty(), "{done:#?}");
    assert_schema("history", &done.stdout)
}

/// Returns the names of the events, oldest first.
fn events(history: &Value) -> Vec<&str> {
    let events = history["events"].as_array().expect("a list");
    events.iter().map(|event| event["event"].as_str().expect("a name")).collect()
}

fn acquired(store: &Store, options: &[&str]) -> String {
    let ttl: &[&str] = if options.contains(&"--ttl") { &[] } else { &["--ttl=30s"] };
    let done = store.run(&[&["acquire", "k"], ttl, options].concat());
    done.stdout.trim().to_owned()
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn history_lists_each_hold_with_its_end_oldest_first(store: &Store) {
    let holder = store.holding("k", &["--note", "the note"], "echo ready; cat >/dev/null; exit 3");
    let waiter = store.waiting("k", &[], "kill -9 $$");
    let dlock = holder.pid();
    wait_for("a millisecond of waiting", || store.status("k")["queue"][0]["waiting_ms"].as_u64() > Some(0));
    holder.finish().is(3, "", "");
    waiter.finish().died_of(Signal::SIGKILL);
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    store.run(&["run", "k", "--", "/none"]).says(127, &["/none"]);
    let id = acquired(store, &[]);
    store.run(&["release", "k", &id]).is(0, "", "");
    // A command that dlock stopped did not succeed, even if it exits with 0.
    let script = "trap 'exit 0' TERM; sleep 60 & wait";
    store.run(&["run", "--max-run", "1s", "k", "--", "sh", "-c", script]).says(124, &["the command ran for"]);
    let rows = rows(store, "k");
    assert_eq!(endings(store, "k"), ["exit 3", "signal 9", "exit 0", "exit 127", "released", "exit 124"]);
    assert!(rows[0][3].contains(&format!("pid {dlock} (")), "{rows:#?}");
    assert_eq!((&*rows[0][5], &*rows[0][6]), ("sh", "the note"));
    assert_eq!((&*rows[2][5], &*rows[2][6]), ("true", "-"));
    assert_eq!(rows[4][7], id[..8]);
    assert_ne!(rows[1][4], "0s", "it had waited");
    let fences: Vec<u64> = rows.iter().map(|row| row[8].parse().expect("a number")).collect();
    assert_rule!(fences.is_sorted_by(|one, next| one < next), "{fences:?}");
    for row in &rows {
        assert_eq!(row[0].len(), "2026-01-02 03:04:05+01".len(), "{row:?}");
        humantime::parse_duration(&row[1]).expect("a span of time");
    }
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn history_shows_who_unlocked_a_holder(store: &Store) {
    let holder = store.hold("k");
    store.await_listening(&holder);
    store.run(&["unlock", "k", "--yes"]).is(0, "", "");
    assert_eq!(holder.finish().status.code(), Some(76));
    let forced = store.hold("k");
    store.run(&["unlock", "k", "--yes", "--force"]).is(0, "", "");
    assert_eq!(forced.finish().status.code(), Some(76));
    acquired(store, &[]);
    store.run(&["unlock", "k", "--yes"]).says(0, &["held by a script"]);
    let endings = endings(store, "k");
    let shapes = ["unlocked by ", "unlocked at once by ", "unlocked at once by "];
    assert_eq!(endings.len(), 3, "{endings:?}");
    for (ending, shape) in endings.iter().zip(shapes) {
        assert!(ending.starts_with(shape) && ending.contains(" pid ") && ending.ends_with(')'), "{ending:?}");
    }
    let json = json(store, "k");
    assert_eq!(events(&json), ["granted", "revoked", "released", "granted", "evicted", "granted", "evicted"]);
    assert_eq!(json["events"][2]["signal"], 15, "how its command ended is kept, too");
    let by = |at: usize| json["events"][at]["by"]["pid"].as_u64();
    assert!(by(1).is_some() && by(4).is_some() && by(2).is_none(), "{json:#}");
}

#[test(quick(file, redis), ci(each_kind, quorum), calm)]
fn history_shows_a_killed_holder_as_expired(store: &Store) {
    let holder = store.holding("k", &["--ttl", "1s"], "echo ready; cat >/dev/null");
    holder.signal(Signal::SIGKILL);
    drop(holder);
    wait_for("the end of its lease", || !store.status("k")["held"].as_bool().expect("held or not"));
    assert_eq!(endings(store, "k"), ["expired"]);
    assert_eq!(events(&json(store, "k")), ["granted", "expired"]);
    // With `--min-hold`, the key stays taken after the lease has expired. The end of that time is a second event.
    let min_hold = Duration::from_secs(3 + store.grain().as_secs());
    let asked = Instant::now();
    let id = acquired(store, &["--ttl", "500ms", "--min-hold", &min_hold.as_secs().to_string()]);
    let took = asked.elapsed();
    wait_for("the end of the lease", || store.status("k")["holders"][0]["cooling"] == true);
    assert_eq!(endings(store, "k"), ["expired", "expired, cooling"], "lease {id}");
    // An attempt that finds the key busy records no event.
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["stays taken"]);
    wait_for("a free key", || store.status("k")["held"] == false);
    let endings = endings(store, "k");
    assert_eq!(endings[..2], ["expired", "expired"]);
    assert!(endings.len() == 3 && endings[2].starts_with("skipped: still taken by --min-hold of "), "{endings:?}");
    let history = json(store, "k");
    assert_eq!(events(&history)[2..], ["granted", "expired", "cooled"]);
    let held = [3, 4].map(|at| history["events"][at]["held_ms"].as_u64().map(Duration::from_millis).expect("a span"));
    let due = [Duration::from_millis(500).max(store.least_ttl()), min_hold];
    if store.grain().is_zero() {
        // If the grant has taken a quarter of the ttl, `acquire` has renewed the lease before it ended.
        let renewed_after = if took > due[0] / 4 { took } else { Duration::ZERO };
        assert!((due[0]..=due[0] + renewed_after).contains(&held[0]), "{held:?} after {took:?}");
        return assert_eq!(held[1], due[1]);
    }
    // On such a store, a hold ends when a client notices that the lease has expired, which may be a little later.
    for (held, due) in held.into_iter().zip(due) {
        assert!(held >= due, "{held:?} instead of {due:?}");
        assert_shorter!(held, due + store.grain() + Duration::from_secs(1));
    }
}

#[test]
fn in_a_directory_a_killed_run_ends_with_its_command_however_late_that_is_noticed() {
    let store = Store::new();
    let script = "trap 'sleep 0.3; exit' TERM; echo ready; sleep 600 & wait";
    let holder = store.holding("k", &[], script);
    holder.signal(Signal::SIGKILL);
    holder.finish().died_of(Signal::SIGKILL);
    wait_for("the end of its lease", || store.status("k")["held"] == false);
    let end = || json(&store, "k")["events"][1].clone();
    let first = end();
    assert!(first["held_ms"].as_u64() >= Some(250), "{first}");
    assert_eq!(end(), first);
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    assert_eq!(end(), first);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn history_shows_current_holders_and_cooling_keys(store: &Store) {
    let holder = store.hold("k");
    assert_eq!(endings(store, "k"), ["held"]);
    holder.finish().is(0, "", "");
    store.run(&["run", "--min-hold", "1h", "k", "--", "sh", "-c", "exit 5"]).is(5, "", "");
    assert_eq!(endings(store, "k"), ["exit 0", "exit 5, cooling"]);
    let rows = rows(store, "k");
    let held = humantime::parse_duration(&rows[1][1]).expect("a span of time");
    assert!(held.as_secs() < 60, "the time in which the key only stays taken is not counted");
    // A holder that was told to stop and does not.
    let script = "trap '' TERM; echo ready; while :; do sleep 0.1; done";
    let _deaf = store.holding("deaf", &["--kill-after", "20s"], script);
    store.run(&["unlock", "deaf", "--yes", "-w", "0"]).says(75, &["not free"]);
    assert!(endings(store, "deaf")[0].starts_with("being unlocked by "), "{:?}", endings(store, "deaf"));
}

#[test(quick(file, redis), all(every_store))]
fn history_json_has_an_object_for_each_event(store: &Store) {
    store.run(&["run", "k", "--note", "n", "--", "sh", "-c", "exit 3"]).is(3, "", "");
    let history = json(store, "k");
    assert_eq!((&history["key"], &history["store"]), (&"k".into(), &store.identity().into()));
    assert_eq!(history["fence"].to_string(), store.run(&["fence", "k"]).stdout.trim());
    assert_eq!(events(&history), ["granted", "released"]);
    let [granted, released] = [0, 1].map(|at| &history["events"][at]);
    assert_eq!((&released["exit"], &released["signal"]), (&3.into(), &Value::Null));
    assert_eq!((&granted["note"], &granted["program"]), (&"n".into(), &"sh".into()));
    assert_eq!((&granted["lease"], &granted["fence"]), (&released["lease"], &released["fence"]));
    assert!(granted["fence"].as_u64() < history["fence"].as_u64());
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_key_that_was_never_held_has_no_history(store: &Store) {
    store.run(&["history", "k"]).is(0, "", "");
    store.run(&["history", "k", "-v"]).says(0, &["'k' was never held in "]);
    let history = json(store, "k");
    assert_eq!((&history["fence"], &history["events"]), (&0.into(), &serde_json::json!([])));
    store.run(&["history", " k"]).says(64, &["blank"]);
    assert!(store.is_untouched());
}

#[test(quick(file, redis), all(each_kind))]
fn history_shows_a_holder_whose_grant_event_was_dropped(store: &Store) {
    let _reader = store.holding("k", &["-s", "--note", "first"], "echo ready; cat >/dev/null");
    let many = format!("i=0; while [ $i -lt 17 ]; do '{DLOCK}' run -s k -- true || exit; i=$((i + 1)); done");
    let mut shell = crate::support::command("sh");
    crate::support::finish(shell.args(["-c", &many]).env("DLOCK_STORE", store.url())).is(0, "", "");
    let rows = rows(store, "k");
    assert_eq!((&*rows[0][2], &*rows[0][6]), ("held", "first"));
    assert_eq!(rows.len(), 1 + 16, "the last 32 events are those of 16 holds");
    let history = json(store, "k");
    assert_eq!((events(&history).len(), &history["cut"]), (32, &Value::from(true)));
    store.run(&["history", "k"]).says(0, &["this list is cut"]);
    let leases: BTreeSet<String> = rows.iter().map(|row| row[7].clone()).collect();
    assert_eq!(leases.len(), 17);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn history_escapes_control_characters_in_notes(store: &Store) {
    store.run(&["run", "k", "--note", "\u{1b}[2J\u{202e}owned", "--", "true"]).is(0, "", "");
    for args in [&["history", "k"][..], &["history", "k", "--json"]] {
        let shown = store.run(args).stdout;
        assert!(shown.contains("owned"), "{shown:?}");
        assert!(shown.chars().all(|c| c == '\n' || !c.is_control() && c != '\u{202e}'), "{shown:?}");
    }
}

#[test]
fn every_json_output_has_a_schema() {
    let folder = std::path::PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/schemas");
    let files = fs::read_dir(folder).expect("it can be listed");
    let names = files.map(|file| file.expect("it can be listed").file_name().to_string_lossy().into_owned());
    let names: BTreeSet<String> = names.collect();
    assert_eq!(
        names,
        [
            "acquire.json",
            "doctor.json",
            "history-daily.json",
            "history-keys.json",
            "history.json",
            "hosts.json",
            "jobs.json",
            "log.json",
            "overdue.json",
            "prune.json",
            "report.json",
            "status.json"
        ]
        .map(String::from)
        .into()
    );
}

#[test]
fn history_shows_local_time_with_its_offset() {
    let store = Store::new();
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let at = json(&store, "k")["events"][0]["at"].as_str().expect("a time").to_owned();
    let utc = humantime::parse_rfc3339(&at).expect("RFC 3339");
    for (zone, minutes, offset) in [("IST-5:30", 330, "+05:30"), ("NST3:30", -210, "-03:30"), ("UTC0", 0, "+00")] {
        let done = finish(store.dlock(&["history", "k"]).env("TZ", zone));
        let distance = Duration::from_secs(60 * u64::from(i32::unsigned_abs(minutes)));
        let local = if minutes < 0 { utc - distance } else { utc + distance };
        let expected = humantime::format_rfc3339_seconds(local).to_string().replace('T', " ").replace('Z', offset);
        assert!(done.stdout.contains(&expected), "{zone}: {expected}: {done:#?}");
    }
}

#[test(quick(file, redis), ci(etcd), all(each_kind, quorum))]
fn runs_that_start_no_command_push_no_run_out_of_the_history(store: &Store) {
    for code in 0..16 {
        store.run(&["run", "k", "-c", &format!("exit {code}")]).is(code, "", "");
    }
    let before = json(store, "k");
    let _holder = store.hold("other");
    for _ in 0..50 {
        store.run(&["run", "k", "--also", "other", "-n", "-q", "--", "true"]).is(75, "", "");
    }
    assert_eq!(events(&json(store, "k")), events(&before));
    store.run(&["run", "k", "-c", "exit 16"]).is(16, "", "");
    let mut endings = endings(store, "k");
    endings.retain(|how| !how.starts_with("skipped"));
    assert_eq!(endings, (1..=16).map(|code| format!("exit {code}")).collect::<Vec<_>>());
}
