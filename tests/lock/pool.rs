//! `--or`: a run that takes any one of several keys.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::json;

use crate::support::schema::assert_schema;
use crate::support::terminal::Terminal;
use crate::support::{DLOCK, Running, Store, wait_for};

/// Returns the arguments of a run that needs `b` or `a`.
fn either<'a>(options: &[&'a str], script: &'a str) -> Vec<&'a str> {
    [&["run", "b", "--or", "a"], options, &["--", "sh", "-c", script]].concat()
}

const PRINT_KEY: &str = "echo $DLOCK_KEY";

/// Starts a run that prints its key, and returns once it has found both keys taken.
fn waiting(store: &Store, options: &[&str]) -> Running {
    let log = tempfile::NamedTempFile::new_in(store.dir.path()).expect("a file").into_temp_path();
    let mut shell = crate::support::command("sh");
    shell.args(["-c", "exec \"$@\" 2>\"$0\""]).arg(&log).args([DLOCK.path(), "-v"]).args(either(options, PRINT_KEY));
    let run = Running::start(shell.env("DLOCK_STORE", store.url()));
    wait_for("a run that waits", || fs::read_to_string(&log).is_ok_and(|log| log.contains("waiting for 'b' or 'a'")));
    run
}

#[test(quick(file, redis), all(every_store))]
fn a_run_takes_the_first_free_key_and_no_other(store: &Store) {
    store.run(&either(&["--or", "b"], PRINT_KEY)).is(0, "b\n", "");
    let holder = store.hold("b");
    let script = format!("echo $DLOCK_KEY; '{DLOCK}' check >/dev/null && '{DLOCK}' run -n c -- echo free");
    store.run(&either(&["-n", "--or", "c"], &script)).is(0, "a\nfree\n", "");
    holder.finish().is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum, pooler))]
fn a_waiting_run_is_in_no_queue_and_takes_the_key_that_is_free_first(store: &Store) {
    let [a, b] = ["a", "b"].map(|key| store.hold(key));
    let run = waiting(store, &[]);
    assert_eq!([&store.status("a")["queue"], &store.status("b")["queue"]], [&json!([]); 2]);
    a.finish().is(0, "", "");
    run.finish().is(0, "a\n", "");
    b.finish().is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_paused_key_is_passed_over_until_it_is_resumed(store: &Store) {
    // No run has used the key yet, so only the list of pauses includes it.
    assert!(store.run(&["pause", "b*", "--for", "1h"]).status.success());
    store.run(&either(&["-n"], PRINT_KEY)).is(0, "a\n", "");
    let holder = store.hold("a");
    let run = waiting(store, &[]);
    assert!(store.run(&["resume", "b*"]).status.success());
    run.finish().is(0, "b\n", "");
    holder.finish().is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_key_is_taken_when_its_holder_has_died_or_its_min_hold_is_over(store: &Store) {
    let (a, b) = (store.holding("a", &["--ttl", "3s"], "echo ready; cat >/dev/null"), store.hold("b"));
    let run = waiting(store, &["--min-hold", "2s"]);
    a.signal(Signal::SIGKILL);
    run.finish().is(0, "a\n", "");
    store.run(&either(&["--min-hold", "1h"], PRINT_KEY)).is(0, "a\n", "");
    store.run(&either(&["-n"], PRINT_KEY)).says(75, &["'a' stays taken for"]);
    b.finish().is(0, "", "");
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_frozen_waiter_does_not_keep_a_key_from_the_pool(store: &Store) {
    let [a, b] = ["a", "b"].map(|key| store.hold(key));
    let frozen = store.waiting("a", &[], "true");
    frozen.freeze();
    assert!(store.run(&["unlock", "a", "--yes"]).status.success());
    a.finish();
    store.run(&either(&["-w", "50s"], PRINT_KEY)).is(0, "a\n", "");
    b.finish().is(0, "", "");
}

#[test(quick(file, redis))]
fn a_run_that_gives_up_names_the_holders(store: &Store) {
    let holder = store.hold("b");
    assert!(store.run(&["pause", "a", "--for", "1h"]).status.success());
    store.run(&either(&["-n"], PRINT_KEY)).says(75, &["no key is free: 'b' is held by", "; 'a' is paused for"]);
    store.run(&either(&["-w", "300ms", "-E", "5"], PRINT_KEY)).says(5, &["; gave up after 300ms"]);
    let file = store.path("report").display().to_string();
    let reason = || {
        store.run(&either(&["-n", "--report", &file], PRINT_KEY)).says(75, &[]);
        assert_schema("report", &fs::read_to_string(&file).expect("a report"))["reason"].clone()
    };
    assert_eq!(reason(), "timeout");
    holder.finish().is(0, "", "");
    assert!(store.run(&["pause", "b", "--for", "1h"]).status.success());
    assert_eq!(reason(), "paused");
}

#[test(quick(file, redis))]
fn a_key_with_room_for_another_holder_is_free(store: &Store) {
    let hold = |options: &[&str]| store.holding("b", options, "echo ready; cat >/dev/null");
    let reader = hold(&["--shared"]);
    store.run(&either(&["--shared"], PRINT_KEY)).is(0, "b\n", "");
    store.run(&either(&[], PRINT_KEY)).is(0, "a\n", "");
    // A reader does not pass a writer that waits.
    let writer = store.waiting("b", &[], "true");
    store.run(&either(&["--shared"], PRINT_KEY)).is(0, "a\n", "");
    store.run(&either(&["--shared", "-w", "1ms"], PRINT_KEY)).is(0, "a\n", "");
    reader.finish().is(0, "", "");
    writer.finish().is(0, "", "");
    let slots = ["--slots", "2"];
    let _first = hold(&slots);
    store.run(&either(&slots, PRINT_KEY)).is(0, "b\n", "");
    let _second = hold(&slots);
    store.run(&either(&slots, PRINT_KEY)).is(0, "a\n", "");
}

#[test(quick(file, redis))]
fn an_inner_run_enters_the_key_of_the_outer_run(store: &Store) {
    let inside = |outer: &[&str], inner: &[&str]| {
        store.run(&[&["run", "a"], outer, &["--"], inner, &either(&[], PRINT_KEY)].concat())
    };
    inside(&[], &[DLOCK.path()]).is(0, "a\n", "");
    inside(&["--shared"], &[DLOCK.path()]).is(0, "b\n", "");
    inside(&["--shared", "--also", "b"], &[DLOCK.path()]).says(75, &["cannot be reentered"]);
    inside(&["--also", "b"], &["env", "-u", "DLOCK_HELD", DLOCK.path()]).says(75, &["has lost DLOCK_HELD"]);
}

#[test(quick(file, redis))]
fn the_report_and_the_messages_name_the_key_that_was_taken(store: &Store) {
    let _holder = store.hold("b");
    let file = store.path("report").display().to_string();
    let run = store.holding("b", &["--or", "a", "--report", &file], "echo ready; exec sleep 100");
    store.run(&["unlock", "a", "--yes"]).is(0, "", "");
    run.finish().says(76, &["'a' was unlocked by"]);
    assert_eq!(assert_schema("report", &fs::read_to_string(&file).expect("a report"))["key"], "a");
    let run = store.holding("b", &["--or", "a"], "echo ready; exec sleep 100");
    run.signal(Signal::SIGKILL);
    let done = run.finish();
    assert!(done.stderr.contains("'a': dlock was killed"), "{done:?}");
}

#[test(quick(file, redis), ci(file, redis))]
fn a_signal_ends_the_wait(store: &Store) {
    let _holders = ["a", "b"].map(|key| store.hold(key));
    let run = waiting(store, &[]);
    run.signal(Signal::SIGTERM);
    run.finish().died_of(Signal::SIGTERM);
    let mut terminal = Terminal::start(store, &mut store.dlock(&either(&[], PRINT_KEY)));
    terminal.shows("for 'b' or 'a'");
    terminal.types("\x03");
    assert!(!terminal.ends().success());
}

#[test]
fn options_that_concern_one_key_are_refused() {
    let store = Store::new();
    for options in [["--also", "c"], ["--if-fence", "1"], ["--schedule", "@daily"], ["--once-per", "1h"]] {
        store.run(&either(&options, PRINT_KEY)).says(64, &["--or", options[0]]);
    }
    store.run(&either(&["--or", ""], PRINT_KEY)).says(64, &["key"]);
}

/// Checks that a job has succeeded, and has not met another one at its device.
fn has_run_alone(job: Running) {
    let done = job.finish();
    assert_rule!(done.stdout.is_empty(), "{done:?}");
    done.is(0, "", "");
}

/// Each job uses its device until the test removes its file. So the test sees whether a free device is taken again.
///
/// Several of these tests at once leave the servers of a small machine no time for the heartbeats.
#[test(ci(file, redis, postgres, mysql, nats, etcd, cluster, ring, quorum), alone)]
fn sixty_jobs_share_five_devices_while_one_is_paused(store: &Store) {
    const DEVICES: [&str; 5] = ["d1", "d2", "d3", "d4", "d5"];
    const JOBS: usize = 60;
    let script = "exec 9>>$DLOCK_KEY.lock; flock -n 9 || echo overlap; echo $DLOCK_KEY >>log; : >$DLOCK_KEY; \
                  while [ -e $DLOCK_KEY ]; do sleep 0.1; done";
    let mut args = vec!["run", DEVICES[0], "--store-timeout", "50s"];
    args.extend(DEVICES[1..].iter().flat_map(|device| ["--or", device]));
    args.extend(["--", "sh", "-c", script]);
    let mut jobs: Vec<Running> =
        (0..JOBS).map(|_| Running::start(store.dlock(&args).current_dir(&store.dir))).collect();
    let mut round = |devices: &[&str]| {
        wait_for("a job on each device", || {
            for job in jobs.extract_if(.., Running::has_ended) {
                has_run_alone(job);
            }
            devices.iter().all(|device| store.path(device).exists())
        });
        for device in devices {
            fs::remove_file(store.path(device)).expect("the job has created it");
        }
    };
    round(&DEVICES);
    wait_for("a job on the device", || store.path("d1").exists());
    assert!(store.run(&["pause", "d1", "--for", "1h"]).status.success());
    round(&DEVICES);
    (0..5).for_each(|_| round(&DEVICES[1..]));
    assert!(!store.path("d1").exists(), "a job has got the paused device");
    assert!(store.run(&["resume", "d1"]).status.success());
    (0..6).for_each(|_| round(&DEVICES));
    jobs.into_iter().for_each(has_run_alone);
    assert_eq!(fs::read_to_string(store.path("log")).expect("the jobs have written it").lines().count(), JOBS);
}

#[cfg(feature = "redis")]
#[test(quick(redis), calm)]
fn a_wait_outlasts_a_short_outage_and_ends_with_a_long_one() {
    use crate::support::redis::{REDIS, Server};
    if crate::support::has(REDIS) {
        let mut store = Store::on(Server::start(REDIS, &[]));
        assert!(store.run(&["pause", "a", "b", "--for", "1h"]).status.success());
        let [patient, hasty] = ["50s", "1s"].map(|timeout| waiting(&store, &["--store-timeout", timeout]));
        store.server_mut().kill();
        hasty.finish().is(69, "", "");
        store.server_mut().start_again();
        store.run(&["resume", "b"]);
        patient.finish().is(0, "b\n", "");
    }
}

#[cfg(feature = "postgres")]
#[test(all(postgres), calm)]
fn waiting_runs_leave_the_connections_of_a_database_to_others() {
    use crate::support::postgres::{Server, has_postgres};
    if has_postgres() {
        let store = Store::on_own_postgres(Server::start(&["max_connections=15"]));
        let holders = ["a", "b"].map(|key| store.hold(key));
        let runs: Vec<Running> = (0..25).map(|_| waiting(&store, &[])).collect();
        store.run(&["run", "other", "--", "true"]).is(0, "", "");
        for run in holders.into_iter().chain(runs) {
            assert_eq!(run.finish().status.code(), Some(0));
        }
    }
}
