//! `dlock cron --run`.

use std::fs;

use super::{Hosts, Loop, NOTE, check, due_job, starts, write};
use crate::support::wall_clock::WallClock;
use crate::support::{Store, finish, wait_for};

#[test]
fn a_run_by_hand_counts_and_a_job_that_is_done_needs_again() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("CODE=3\n# dlock: k\n0 3 * * * {NOTE}; exit $CODE\n"));
    let running = hosts.start("web1");
    hosts.set("03:00");
    running.await_log("'k' has failed");
    running.stop();

    // The hosts have not loaded this schedule, so the stored one holds.
    hosts.set("09:00");
    hosts.write(&format!("# dlock: k --max-run 1h\n0 8 * * * {NOTE}; echo out\n"));
    let run = |options: &[&str]| hosts.run(&[&["cron", "crontab", "--run", "k"], options].concat());
    run(&[]).is(0, "out\n", "");
    hosts.run(&["overdue", "k"]).is(0, "", "");
    let refused = run(&["-q"]);
    assert!(refused.status.code() == Some(75) && refused.stderr.ends_with("add '--again'\n"), "{refused:#?}");
    run(&["--again"]).is(0, "out\n", "");
    assert_eq!(starts(&store), ["k 03:00 1", "k 03:00 2", "k 03:00 0"]);
}

#[test]
fn a_run_by_hand_takes_the_keys_of_its_job_and_replaces_no_holder() {
    let store = Store::new();
    let text = format!("DLOCK_STORE={}\n# dlock: k --also db --replace\n@daily exit 3\n", store.url());
    let run = |name| super::check(&store, &text, &["--run", name, "--again"]);
    let holder = store.hold("db");
    run("k").says(75, &["'db' is held by"]);
    holder.finish().is(0, "", "");
    run("k").says(3, &["'k' has failed: exit 3"]);
    run("kk").says(64, &["has no job 'kk'; did you mean 'k'?"]);
    check(&store, "# dlock: k@%H\n@daily true\n", &["--run", "k@other"])
        .says(64, &["the job of another host, run it there"]);
}

#[test]
fn a_trial_by_hand_does_not_make_a_new_job_due() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "12:00");
    hosts.write(&format!("# dlock: k --attempts 3 --retry-after 0\n0 3 * * * {NOTE}; false\n"));
    hosts.run(&["cron", "crontab", "--run", "k", "-q"]).says(1, &["does not know the job 'k'"]);
    assert!(store.status("k")["schedule"].is_null());
    let _running = hosts.start("web1");
    hosts.await_due("k", "2025-03-02T03:00");
    assert_eq!(starts(&store), ["k 03:00 1"]);
}

#[test(quick(file, redis))]
fn a_job_that_no_loop_has_gets_its_success_but_no_schedule(store: &Store) {
    let text = format!("DLOCK_STORE={}\n# dlock: k\n@yearly {NOTE}\n", store.url());
    check(store, &text, &["--run", "k"]).is(0, "", "");
    assert_eq!(check(store, &text, &["--run", "k"]).status.code(), Some(75));
    assert!(store.status("k")["schedule"].is_null());
    assert_eq!(starts(store).len(), 1);
}

#[test(quick(file, redis), ci(every_store))]
fn a_run_by_hand_needs_the_directory_of_one_of_the_loops(store: &Store) {
    write(store, &due_job(store, "k", "touch mark; false"));
    let crontab = store.path("crontab").to_string_lossy().into_owned();
    let [first, second, other] = ["first", "second", "other"].map(|name| {
        fs::create_dir(store.path(name)).expect("a directory");
        store.path(name).canonicalize().expect("it is there")
    });
    let by_hand = |directory| finish(store.dlock(&["cron", &crontab, "--run", "k"]).current_dir(directory));
    let clock = WallClock::new(store);
    let start = |host, directory| {
        let mut command = store.dlock(&["cron", &crontab]);
        Loop::of(store, host, clock.shift(&mut command, 0).env(WallClock::HOST_NAME, host).current_dir(directory))
    };
    let running = start("web1", &first);
    running.await_log("'k' has failed");
    by_hand(&other).says(64, &[&format!("on web1 starts 'k' in the directory '{}'; change to", first.display())]);
    assert!(!other.join("mark").exists());

    let second_loop = start("web2", &second);
    wait_for("the second directory", || by_hand(&second).status.code() == Some(1));
    by_hand(&first).says(1, &["'k' has failed: exit 1"]);

    second_loop.stop();
    let _moved = start("web2", &first);
    wait_for("the end of the second directory", || by_hand(&second).status.code() == Some(64));
}
