//! A server that may have lost its data grants no key for a while, and holders store their leases again.

use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::Signal::SIGCONT;

use crate::jobs::schedule::yearly;
use crate::support::redis::{REDIS, Server};
use crate::support::{Running, Store, has, wait_for};

const STAY: &str = "echo ready; cat >/dev/null";

fn on_a_server(options: &[&str], test: impl FnOnce(&mut Store)) {
    if has(REDIS) {
        test(&mut Store::on(Server::start(REDIS, options)));
    }
}

/// Takes a snapshot of a server that dlock has used.
fn save(store: &Store) {
    store.run(&["run", "other", "--", "true"]).is(0, "", "");
    store.server().ask(&["SAVE"]);
}

fn crash(store: &mut Store) {
    let server = store.server_mut();
    server.kill();
    server.keep_true_uptime();
    server.start_again();
}

/// Returns how long the grace still lasts, as far as the script has noted it.
fn grace_left(store: &Store) -> Duration {
    let end: u64 = store.server().try_ask(&["HGET", "dlock:server", "grace_end"]).expect("the script has run");
    (SystemTime::UNIX_EPOCH + Duration::from_micros(end)).duration_since(SystemTime::now()).unwrap_or_default()
}

fn holders(store: &Store) -> Vec<i64> {
    let status = store.status("k");
    status["holders"].as_array().into_iter().flatten().filter_map(|holder| holder["pid"].as_i64()).collect()
}

fn await_holders(store: &Store, expected: &[&Running]) {
    let expected: Vec<i64> = expected.iter().map(|holder| holder.pid().as_raw().into()).collect();
    wait_for("the holders to come back", || holders(store) == expected);
}

#[test(ci(redis))]
fn a_holder_that_comes_back_late_in_the_grace_keeps_its_key() {
    on_a_server(&[], |store| {
        save(store);
        let holder = store.hold("k");
        holder.freeze();
        crash(store);
        let options = ["run", "-v", "-n", "--store-timeout", "1", "k", "--", "echo", "in"];
        let mut rival = Running::start(&mut store.dlock(&options));
        let watcher = Running::start(&mut store.dlock(&["wait", "-w", "1", "k"]));
        rival.await_message("has just started or taken over");
        wait_for("the second half of the grace", || grace_left(store) < Duration::from_secs(12));
        holder.signal(SIGCONT);
        for done in [rival.finish(), watcher.finish()] {
            assert!(done.status.code() == Some(75) && done.stderr.contains("is held by"), "{done:#?}");
        }
        holder.finish().is(0, "", "");
        store.run(&["run", "-n", "k", "--", "echo", "in"]).is(0, "in\n", "");
    });
}

#[test(ci(redis), calm)]
fn an_empty_server_waits_three_seconds_unless_a_client_has_known_it_before() {
    on_a_server(&[], |store| {
        let began = Instant::now();
        crash(store);
        let holder = store.holding("k", &["-n", "--store-timeout", "1"], STAY);
        assert!((3..8).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
        crash(store);
        await_holders(store, &[&holder]);
        assert!(grace_left(store) > Duration::from_secs(10));
        holder.finish().is(0, "", "");
    });
}

#[test(ci(redis), calm)]
fn a_holder_notices_a_restart_just_after_its_grant() {
    on_a_server(&[], |store| {
        let holder = store.hold("k");
        holder.freeze();
        crash(store);
        holder.signal(SIGCONT);
        store.run(&["run", "-n", "other", "--", "true"]).is(0, "", "");
        assert_eq!(holders(store), [i64::from(holder.pid().as_raw())]);
        holder.finish().is(0, "", "");
    });
}

#[test(ci(redis))]
fn a_reader_does_not_come_back_after_a_writer() {
    on_a_server(&[], |store| {
        let mut reader = store.holding("k", &["--shared"], STAY);
        reader.freeze();
        crash(store);
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        reader.signal(SIGCONT);
        assert_eq!(reader.read_line(), None, "the command is stopped without being asked");
        reader.finish().says(76, &["lost 'k'"]);
    });
}

#[test(ci(redis))]
fn an_unlock_waits_for_a_holder_that_may_come_back() {
    on_a_server(&[], |store| {
        save(store);
        let mut holder = store.hold("k");
        holder.freeze();
        crash(store);
        let unlock = Running::start(&mut store.dlock(&["unlock", "--yes", "k"]));
        wait_for("the question", || {
            store.server().try_ask(&["HGET", "dlock:server", "lost_before"]).is_ok_and(|at: Option<u64>| at > Some(0))
        });
        holder.signal(SIGCONT);
        assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
        assert_eq!([holder.finish().status.code(), unlock.finish().status.code()], [Some(76), Some(0)]);
    });
}

#[test(ci(redis))]
fn a_server_that_has_reloaded_its_append_only_file_has_no_grace() {
    on_a_server(&["--appendonly", "yes"], |store| {
        save(store);
        crash(store);
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        assert_eq!(store.server().try_ask(&["HGET", "dlock:server", "lost_before"]), Ok(0));
        assert_eq!(grace_left(store), Duration::ZERO);
    });
}

#[test(ci(redis))]
fn holders_displace_only_those_that_a_snapshot_has_revived() {
    on_a_server(&[], |store| {
        let slot = |store: &Store| store.holding("k", &["--slots", "2"], STAY);
        let [stays, leaves] = [slot(store), slot(store)];
        save(store);
        leaves.finish().is(0, "", "");
        let successor = slot(store);
        crash(store);
        await_holders(store, &[&stays, &successor]);
        for holder in [stays, successor] {
            holder.finish().is(0, "", "");
        }
        assert_eq!(holders(store), [0; 0]);
    });
}

#[test(ci(redis))]
fn an_unlock_that_the_store_still_shows_wins() {
    on_a_server(&[], |store| {
        let mut holder = store.hold("k");
        holder.freeze();
        store.run(&["unlock", "--force", "--yes", "k"]).is(0, "", "");
        save(store);
        crash(store);
        holder.signal(SIGCONT);
        assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
        holder.finish().says(76, &["lost 'k'"]);
    });
}

#[test(ci(redis))]
fn a_nested_run_and_its_enclosing_run_both_come_back() {
    on_a_server(&[], |store| {
        let inner = format!("'{}' run k -- sh -c '{STAY}'", crate::support::DLOCK.path());
        let holder = store.holding("k", &[], &inner);
        crash(store);
        let levels =
            || store.server().record("k").values().map(|hold| hold.matches("\"until\"").count()).sum::<usize>();
        wait_for("both levels", || levels() == 2);
        holder.finish().is(0, "", "");
        assert_eq!(holders(store), [0; 0]);
    });
}

#[test(ci(redis))]
fn a_nested_run_that_comes_back_first_does_not_end_the_lease() {
    on_a_server(&[], |store| {
        let inner =
            format!("'{}' run k -- sh -c 'echo ready; read line'; echo left; cat", crate::support::DLOCK.path());
        let mut holder = store.holding("k", &[], &inner);
        holder.freeze();
        crash(store);
        holder.write_line("");
        assert_eq!(holder.read_line().as_deref(), Some("left"));
        assert_eq!(store.status("k")["held"], true);
        holder.signal(SIGCONT);
        holder.finish().is(0, "", "");
    });
}

#[test(ci(redis))]
fn a_lease_comes_back_with_its_attempt_and_its_minimum_hold_time() {
    on_a_server(&[], |store| {
        let schedule = yearly();
        save(store);
        let options = [&schedule, "--attempts", "2", "--also", "later", "--min-hold", "1h"];
        let job = store.holding("k", &options, &format!("{STAY}; exit 3"));
        // The usual server of the tests seems to have started a minute ago, so its grace is over.
        store.server_mut().kill();
        store.server_mut().start_again();
        await_holders(store, &[&job]);
        job.finish().is(3, "", "");
        assert_eq!(store.status("k")["holders"][0]["cooling"], true);
        assert!(store.run(&["unlock", "--force", "--yes", "k"]).status.success());
        let attempt = ["run", &schedule, "--attempts", "2", "--retry-after", "0", "k", "-c", "echo $DLOCK_ATTEMPT"];
        store.run(&attempt).is(0, "2\n", "");
    });
}

#[test(ci(redis))]
fn a_wait_that_ends_in_the_grace_does_not_report_a_busy_key() {
    on_a_server(&[], |store| {
        save(store);
        assert!(store.run(&["acquire", "--ttl", "1h", "k"]).status.success());
        let waiter = store.waiting("k", &["-w", "10"], "echo in");
        crash(store);
        waiter.finish().says(69, &["has just started or taken over", "gave up after 10s"]);
    });
}

#[test(ci(redis))]
fn a_job_with_one_attempt_does_not_make_up_for_a_time_that_the_store_may_have_lost() {
    on_a_server(&[], |store| {
        let schedule = yearly();
        let job = |store: &Store, key, more: &[&str]| {
            store.run(&[&["run", &schedule, key], more, &["--", "echo", "in"]].concat())
        };
        save(store);
        job(store, "k", &["--attempts", "1"]).is(0, "in\n", "");
        // The usual server of the tests seems to have started a minute ago, so its grace is over.
        store.server_mut().kill();
        store.server_mut().start_again();
        job(store, "k", &["--attempts", "1", "--cron"]).says(0, &["may have had its one attempt"]);
        job(store, "k", &["--attempts", "1", "--cron"]).is(0, "", "");
        job(store, "k", &["--attempts", "1"]).says(75, &["may have had its one attempt", "--catch-up"]);
        assert_eq!(store.run(&["overdue"]).status.code(), Some(1));
        job(store, "k", &["--attempts", "1", "--catch-up"]).is(0, "in\n", "");
        job(store, "repeatable", &["--attempts", "2"]).is(0, "in\n", "");
    });
}
