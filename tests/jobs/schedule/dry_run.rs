//! `dlock run --dry-run`. `src/job/simulation/` compares it with the runs of a thousand months.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use super::{run_job, yearly};
use crate::support::night::Night;
use crate::support::{Store, finish};

#[test(quick(file, redis), ci(each_kind, quorum), all(every_store))]
fn it_creates_nothing_in_a_new_store(store: &Store) {
    let report = store.path("report");
    let done = run_job(store, "k", &format!("--dry-run --cron --report {}", report.display()), "echo ran >&2");
    assert!(done.status.success() && done.stderr.is_empty(), "{done:#?}");
    assert!(done.stdout.contains("would start"), "{done:#?}");
    assert!(store.is_untouched() && !report.exists());
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    assert!(done.stdout.contains(&store.identity()), "{done:#?}");
}

#[test(quick(file, redis), all(ordered_stores))]
fn it_tells_what_the_run_then_does_and_leaves_no_trace(store: &Store) {
    let _holder = store.hold("held");
    let _reader = store.holding("read", &["-s"], "echo ready; cat");
    store.run(&["pause", "paused*", "--for", "1h"]).is(0, "", "");
    assert!(store.run(&["acquire", "owned", "--owner", "me", "--ttl", "10m"]).status.success());
    let yearly = yearly();
    for (line, starts) in [
        ("k --sequence 5", true),
        ("k --sequence 4", false),
        ("k --once-per 1h", false),
        ("k --if-fence 1", false),
        ("k --also held", false),
        ("held --or k", true),
        ("held --or read", false),
        ("read -s", true),
        ("paused1", false),
        ("paused2 --ignore-pause", true),
        ("owned", false),
        ("owned --owner me", true),
        ("held YEARLY", false),
        ("k YEARLY --start-within 1h", false),
        ("k --catch-up", true),
        ("k YEARLY", false),
    ] {
        let words = || line.split(' ').map(|word| if word == "YEARLY" { &yearly } else { word });
        let run = |start: &[&str]| finish(store.dlock(start).args(words()).args(["-n", "--", "echo", "ran"]));
        let before = store.run(&["history", "--json"]).stdout;
        let dry = run(&["run", "--dry-run"]);
        assert!(
            dry.status.success() && dry.stdout.contains(if starts { "would start" } else { "would not" }),
            "{line}: {dry:#?}"
        );
        assert_eq!(store.run(&["history", "--json"]).stdout, before);
        assert_eq!(run(&["run"]).stdout == "ran\n", starts, "{line}");
    }
    assert!(store.run(&["run", "--dry-run", "--replace", "held", "--", "true"]).stdout.contains("would wait"));
    assert_eq!(store.status("held")["holders"][0]["revoked"], false);
}

#[test]
fn it_names_the_next_times_in_the_zone_of_the_job() {
    let night = Night::in_zone("CET-1CEST,M3.5.0,M10.5.0/3");
    let done = night.at("03-27 09:00").run("web1", "run --dry-run -q k --schedule 30_2_*_*_* -- true");
    let times: Vec<&str> = done.stdout.split_whitespace().filter_map(|word| word.strip_prefix("2026-03-")).collect();
    assert_eq!(times, ["27T02:30:00+01:00", "28T02:30:00+01:00", "29T03:00:00+02:00", "30T02:30:00+02:00"]);
}

#[test]
fn it_has_the_code_of_a_fault_even_if_the_job_is_not_due() {
    let store = Store::new();
    for (name, text, mode) in [
        ("good", "#!/usr/bin/env sh\n", 0o755),
        ("bare", "true\n", 0o755),
        ("plain", "#!/bin/sh\n", 0o644),
        ("crlf", "#!/bin/sh\r\n", 0o755),
        ("lost", "#!/no/shell\n", 0o755),
        ("env", "#!/usr/bin/env no-shell\n", 0o755),
    ] {
        // A file that this process has open for writing could be busy in the child of another test.
        finish(crate::support::command("sh").args(["-c", "printf %s \"$0\" >\"$1\"", text]).arg(store.path(name)))
            .is(0, "", "");
        fs::set_permissions(store.path(name), Permissions::from_mode(mode)).expect("it is ours");
    }
    for (line, code) in [
        ("--,./good", 0),
        ("--,./bare", 0),
        ("-c,cd / && true", 0),
        ("-c,A=1 ./good", 0),
        ("--,./plain", 126),
        ("--,/", 126),
        ("--,./crlf", 127),
        ("--,./lost", 127),
        ("--,./env", 127),
        ("--,no-such-program", 127),
        ("-c,no-such-program >/dev/null", 127),
        ("-c,A=1 exec no-such-program;", 127),
        ("--,bash,-c,~/no-such-program>/dev/null", 127),
        ("-c,PATH=. bare", 0),
        ("-c,2>/dev/null ./good", 0),
        ("-c,f () { true; }; f", 0),
        ("--report,/no/report,--,true", 73),
        ("-S,file:/tmp,--,true", 73),
    ] {
        for start in [&["run", "k", "--dry-run", &yearly(), "--start-within", "1h"][..], &["run", "k"]] {
            let done = finish(store.dlock(start).args(line.split(',')).current_dir(store.dir.path()));
            assert_eq!(done.status.code(), Some(code), "{start:?} {line}: {done:#?}");
        }
    }
}

#[test]
fn it_says_how_much_of_a_shell_string_it_has_checked() {
    let store = Store::new();
    for (string, words) in [
        ("cd /srv && ./report", "command:  /bin/sh; the programs in its string were not checked\n"),
        ("/bin/sh job && ./report", "command:  /bin/sh; the first program in its string is /bin/sh\n"),
    ] {
        let done = store.run(&["run", "--dry-run", "k", "-c", string]);
        assert!(done.status.success() && done.stdout.contains(words), "{done:#?}");
    }
}
