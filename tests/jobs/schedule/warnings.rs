//! What a run says even with `-q` if it is skipped as done.

use std::fs::{self, File};
use std::time::{Duration, Instant, SystemTime};

use super::{job, run_job, yearly};
use crate::support::wall_clock::WallClock;
use crate::support::{DLOCK, Running, Store, finish, wait_for};

/// Creates a file, and waits until the coarse clock of the kernel gives a change of it a later time.
fn create_earlier(store: &Store, name: &str) {
    let empty = || File::create(store.path(name)).and_then(|file| file.metadata()?.modified()).expect("a file");
    let created = empty();
    wait_for("a later time for the file", || empty() > created);
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_second_job_on_a_key_is_reported_once(store: &Store) {
    run_job(store, "k", "-q -E 0", "cd / && sleep 0").is(0, "", "");
    run_job(store, "k", "-q -E 0", "cd / && sleep 1").is(0, "", "");
    let warned = |output: String| usize::from(output.contains("with another command"));
    let racing = [(); 3].map(|()| Running::start(&mut job(store, "k", "-q -E 0", "cd / && vacuum")));
    let count: usize = racing.into_iter().map(|run| warned(run.finish().stderr)).sum();
    // On a quorum, each of them may be the first on some node.
    assert!(count == 1 || count > 1 && store.url().contains("quorum"), "{count}");
    run_job(store, "k", "-q -E 0", "cd / && vacuum").is(0, "", "");
}

#[test]
fn a_file_that_the_shell_has_emptied_is_reported_once() {
    let store = Store::new();
    create_earlier(&store, "db.sql");
    let dump = |redirection: &str| {
        let line = format!("'{DLOCK}' run -q -E 0 '{}' dump -- echo data {redirection}", yearly());
        finish(store.dlock_of("sh", &["-c", &line]).current_dir(store.dir.path()))
    };
    dump(">db.sql").is(0, "", "");
    let old = File::create(store.path("old")).expect("a file");
    old.set_modified(SystemTime::now() - Duration::from_secs(3600)).expect("it is ours");
    for harmless in [">/dev/null", ">>empty.log", "1<>old", "1<>db.sql", "| cat"] {
        dump(harmless).is(0, "", "");
    }
    assert_eq!(fs::read_to_string(store.path("db.sql")).expect("a file"), "data\n");
    dump(">db.sql").says(0, &["the shell has emptied the file", "-c 'COMMAND >FILE'"]);
    dump(">db.sql").is(0, "", "");
    // Each run erases the warning of the one before it.
    dump(">db.sql 2>&1").is(0, "", "");
    assert!(fs::read_to_string(store.path("db.sql")).expect("a file").contains("the shell has emptied the file"));
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_job_without_a_calendar_reports_an_emptied_file_once(store: &Store) {
    create_earlier(store, "db.sql");
    let dump = || {
        let mut run = store.dlock(&["run", "-q", "-E", "0", "--once-per", "1h", "dump", "--", "echo", "data"]);
        let done = run.stdout(File::create(store.path("db.sql")).expect("a file")).output().expect("dlock starts");
        (done.status.code(), String::from_utf8_lossy(&done.stderr).contains("the shell has emptied the file"))
    };
    assert_eq!([dump(), dump()], [(Some(0), false), (Some(0), true)]);
    // A node of a quorum may have missed the note.
    assert!(dump() == (Some(0), false) || store.url().contains("quorum"));
}

#[test]
fn a_file_that_is_newer_than_the_success_is_not_reported() {
    let store = Store::new();
    let dump = |file: &str| {
        let mut run = job(&store, "k", "-q -E 0", "echo data");
        let done = run.stdout(File::create(store.path(file)).expect("a file")).output().expect("dlock starts");
        String::from_utf8_lossy(&done.stderr).into_owned()
    };
    assert_eq!([dump("first"), dump("second")], ["", ""]);
    let succeeded = Instant::now();
    wait_for("a time that is clearly after the success", || succeeded.elapsed() > Duration::from_millis(50));
    create_earlier(&store, "temporary");
    assert_eq!(dump("temporary"), "");
    assert!(dump("first").contains("the shell has emptied the file"));
}

#[test]
fn another_host_does_not_use_up_the_warning_of_the_host_with_the_output() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    for host in ["web1", "web2", "web3"] {
        create_earlier(&store, host);
    }
    let warns = |host: &str| {
        let mut run = job(&store, "k", "-q -E 0", "echo data");
        clock.shift(&mut run, 0).env(WallClock::HOST_NAME, host);
        let done = run.stdout(File::create(store.path(host)).expect("a file")).output().expect("dlock starts");
        String::from_utf8_lossy(&done.stderr).contains("the shell has emptied the file")
    };
    assert_eq!(["web1", "web2", "web3", "web1", "web1"].map(warns), [false, true, false, true, false]);
}

#[test]
fn a_job_is_known_behind_wrappers_and_after_a_success_by_hand() {
    let store = Store::new();
    let run = |key: &str, line: &str| finish(store.dlock(&["run", "-qE0", &yearly(), key, "--"]).args(line.split(' ')));
    run("k", "nice -n 5 sleep 0").is(0, "", "");
    run("k", "timeout 1h sleep 1").is(0, "", "");
    run("k", "nice -n 5 vacuum").says(0, &["with another command"]);
    run("by-hand", "true").is(0, "", "");
    run("by-hand", "vacuum").is(0, "", "");
}
