//! A store that is slow or silent: holders keep their leases, and waits end in time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::support::address::PORT;
use crate::support::relay::{Connections, Pair, Relay, Verdict, pump};
use crate::support::slow::{SILENCE, SlowProxy};
use crate::support::{Running, Store, child_of, wait_for};

/// The time for the end of a wait, and for a loaded machine to start or to reap the process.
const PROMPTLY: Duration = Duration::from_millis(1500);

/// Waits until the store has got another renewal of `k`.
pub(super) fn await_renewal(store: &Store) {
    let renewed_at = || {
        let holder = &store.status("k")["holders"][0];
        humantime::parse_rfc3339(holder["until"].as_str().unwrap_or_else(|| panic!("no lease: {holder}")))
            .expect("a time")
    };
    // etcd only tells the seconds that are left.
    let before = renewed_at() + Duration::from_secs(2);
    wait_for("a renewal", || renewed_at() > before);
}

#[test(ci(every_server), calm)]
fn a_job_survives_renewals_of_three_and_six_seconds(store: &Store) {
    let proxy = SlowProxy::before(store);
    let store = proxy.bypass(store);
    let job = proxy.store.holding("k", &["--once-per", "1h"], "echo ready; cat");
    for seconds in [3, 6, 6] {
        proxy.delay(Duration::from_secs(seconds));
        await_renewal(store);
    }
    job.finish().is(0, "", "");
    assert_eq!(store.status("k")["held"], false);
    store.run(&["run", "--once-per", "1h", "k", "--", "echo", "again"]).says(75, &["has succeeded"]);
}

#[test(all(postgres, mysql), calm)]
fn a_job_survives_round_trips_of_two_seconds(store: &Store) {
    let proxy = SlowProxy::before(store);
    let job = proxy.store.hold("k");
    proxy.delay_each_round_trip(Duration::from_secs(2));
    await_renewal(store);
    await_renewal(store);
    job.finish().is(0, "", "");
}

#[test(all(postgres, mysql), calm)]
fn a_job_survives_if_each_renewal_waits_long_for_its_connection(store: &Store) {
    // Two such waits are longer than the 7.9 s between a renewal and the stop.
    const LOGIN: Duration = Duration::from_millis(4300);
    let mut parts = store.url().split(['/', '@']);
    let host = parts.find_map(|part| part.strip_suffix(&format!(":{PORT}"))).expect("it has a host");
    let is_queueing = Arc::new(AtomicBool::new(false));
    let queues = Arc::clone(&is_queueing);
    let relay = Relay::before(host, PORT, Connections::default(), move |Pair { client, server }| {
        // No connection lasts until the next renewal.
        client.set_read_timeout(Some(Duration::from_millis(400))).expect("it is TCP");
        let mut is_waiting = queues.load(Ordering::Relaxed);
        pump((&client, &server), move |_| {
            if std::mem::take(&mut is_waiting) {
                std::thread::sleep(LOGIN);
            }
            Verdict::Forward
        });
        pump((&server, &client), |_| Verdict::Forward);
    });
    let far = Store::new().at_url(&store.url().replace(host, relay.host()));
    let job = far.holding("k", &["--ttl", "12"], "echo ready; cat");
    is_queueing.store(true, Ordering::Relaxed);
    for _ in 0..4 {
        await_renewal(store);
    }
    is_queueing.store(false, Ordering::Relaxed);
    job.finish().is(0, "", "");
}

#[test(all(postgres), calm)]
fn a_holder_that_is_cut_off_in_a_renewal_does_not_stop_another_one(store: &Store) {
    let proxy = SlowProxy::before(store);
    let mut cut_off = proxy.store.holding("k", &["--shared"], "echo ready; cat");
    await_renewal(store);
    let other = store.holding("k", &["--shared", "--ttl", "10"], "echo ready; cat");
    proxy.delay_each_round_trip(Duration::from_secs(1));
    // The first round trip of the renewal is on its way. It locks the row.
    wait_for("a renewal", || proxy.has_delayed());
    proxy.delay(SILENCE);
    assert_eq!(cut_off.read_line(), None, "the command is stopped without being asked");
    other.finish().is(0, "", "");
}

#[test(all(postgres), calm)]
fn a_release_outlasts_a_slow_renewal_beside_it(store: &Store) {
    let proxy = SlowProxy::before(store);
    let job = proxy.store.hold("k");
    proxy.delay_each_round_trip(Duration::from_millis(2400));
    let row_locks = "SELECT count(*) FROM pg_locks WHERE relation = 'TABLE'::regclass AND mode = 'RowShareLock'";
    wait_for("a renewal", || store.sql(row_locks) != "0");
    job.finish().is(0, "", "");
    assert_eq!(store.status("k")["held"], false);
}

#[test(all(postgres), calm)]
fn a_job_with_three_keys_keeps_its_connections_when_round_trips_get_slow(store: &Store) {
    let proxy = SlowProxy::before(store);
    let name = store.prefix_of_tables();
    let url = format!("{}&application_name={name}", proxy.store.url());
    let job = store.holding("k", &["-S", &url, "--also=a", "--also=b"], "echo ready; cat");
    let sessions = format!("FROM pg_stat_activity WHERE application_name = '{name}'");
    let are_at_rest = format!("SELECT count(*) > 3 AND max(state_change) < now() - interval '1.5s' {sessions}");
    wait_for("a session for each key", || store.sql(&are_at_rest) == "t");
    let ids = || store.sql(&format!("SELECT array_agg(pid ORDER BY pid) {sessions}"));
    let before = ids();
    proxy.delay_each_round_trip(Duration::from_secs(2));
    await_renewal(store);
    assert_eq!(ids(), before);
    proxy.delay(Duration::ZERO);
    job.finish().is(0, "", "");
}

#[test(quick(redis), ci(redis), calm)]
fn a_signal_during_a_slow_release_keeps_the_status(store: &Store) {
    let proxy = SlowProxy::before(store);
    let mut job = proxy.store.holding("k", &[], "echo ready; read -r _; exit 3");
    let guardian = child_of(job.pid().as_raw());
    let command = nix::unistd::Pid::from_raw(child_of(guardian));
    // After half a second, the holder listens on its connection. The release then needs a new one, and two round trips.
    proxy.delay_each_round_trip(Duration::from_secs(2));
    job.write_line("");
    wait_for("the end of the command", || nix::sys::signal::kill(command, None).is_err());
    wait_for("the release", || proxy.has_delayed());
    job.signal(Signal::SIGTERM);
    job.finish().is(3, "", "");
}

#[test(all(kubernetes, s3), calm)]
fn slow_writes_of_waiters_stop_no_job(store: &Store) {
    let proxy = SlowProxy::before(store);
    // Waiters hold back their writes only near the end of the lease. A longer one would not get there during the test.
    let job = proxy.store.holding("k", &["--ttl", "30"], "echo ready; cat");
    let waiters: Vec<_> = (0..4).map(|_| proxy.store.waiting("k", &[], "true")).collect();
    proxy.delay(Duration::from_secs(5));
    (0..6).for_each(|_| await_renewal(store));
    proxy.delay(Duration::ZERO);
    job.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
}

#[test(all(kubernetes, s3), calm)]
fn slow_writes_that_arrive_late_end_a_wait(store: &Store) {
    let proxy = SlowProxy::before(store);
    assert!(store.run(&["acquire", "k", "--ttl", "5m"]).status.success());
    proxy.delay(Duration::from_secs(4));
    proxy.store.run(&["run", "-w", "5s", "k", "--", "true"]).says(75, &["gave up after 5s"]);
}

#[test(quick(redis), ci(every_server), calm)]
fn a_slow_store_that_falls_silent_stops_the_command_in_time(store: &Store) {
    let proxy = SlowProxy::before(store);
    let store = proxy.bypass(store);
    let mut job = proxy.store.holding("k", &["--ttl", "10"], "trap 'echo stopped; exit' TERM; echo ready; read -r _");
    proxy.delay(Duration::from_millis(1500));
    await_renewal(store);
    proxy.delay(SILENCE);
    job.await_line("stopped");
    assert_rule!(store.status("k")["held"] == true, "the command has outlived its lease");
    job.finish().says(76, &["lost 'k'"]);
}

#[test(ci(redis), calm)]
fn a_silent_store_is_named_as_the_cause_with_default_options(store: &Store) {
    let proxy = SlowProxy::before(store);
    // The kernel ends a long timeout of a socket late, by another amount each time.
    let jobs = ["a", "b", "c", "d"].map(|key| proxy.store.holding(key, &[], "echo ready; cat"));
    proxy.delay(SILENCE);
    for mut job in jobs {
        assert_eq!(job.read_line(), None, "the command is stopped without being asked");
        job.finish().says(76, &["redis at", "did not answer in time"]);
    }
}

#[test(quick(redis), ci(redis, postgres, s3), all(every_server), calm)]
fn a_job_with_the_longest_kill_after_survives_forgotten_connections(store: &Store) {
    let proxy = SlowProxy::before(store);
    let store = proxy.bypass(store);
    let options = ["--ttl", "15", "-k", "10", "--once-per", "1h"];
    let job = proxy.store.holding("k", &options, "echo ready; cat");
    // The heartbeat has its connection by then.
    await_renewal(store);
    proxy.forget_connections();
    await_renewal(store);
    // The success meets the same fault.
    proxy.forget_connections();
    job.finish().is(0, "", "");
    store.run(&["run", "--once-per", "1h", "k", "--", "echo", "again"]).says(75, &["has succeeded"]);
}

#[test(quick(redis), all(every_server), calm)]
fn a_run_gets_a_free_key_on_a_slow_store(store: &Store) {
    let proxy = SlowProxy::before(store);
    proxy.store.run(&["run", "k", "--", "true"]).is(0, "", "");
    proxy.delay(Duration::from_millis(1100));
    proxy.store.run(&["run", "--store-timeout", "20s", "k", "--", "echo", "in"]).is(0, "in\n", "");
}

#[test(quick(redis), all(every_server), calm)]
fn a_slow_release_frees_the_key(store: &Store) {
    let proxy = SlowProxy::before(store);
    let store = proxy.bypass(store);
    let job = proxy.store.hold("k");
    proxy.delay(Duration::from_secs(6));
    job.finish().is(0, "", "");
    wait_for("a free key", || store.status("k")["held"] == false);
    assert!(!store.run(&["history", "k"]).stdout.contains("expired"));
}

#[test(quick(redis), all(every_server), calm)]
fn a_wait_on_a_slow_store_ends_with_its_limit(store: &Store) {
    let proxy = SlowProxy::before(store);
    let store = proxy.bypass(store);
    let holder = proxy.store.hold("k");
    proxy.delay(Duration::from_millis(400));
    let started = Instant::now();
    let waiter = Running::start(&mut proxy.store.dlock(&["run", "-w", "4s", "k", "--", "echo", "in"]));
    store.await_waiting("k", 1);
    proxy.delay(Duration::from_secs(3));
    waiter.finish().says(75, &["gave up after 4s"]);
    assert_within!(started, Duration::from_secs(4) + PROMPTLY);
    proxy.delay(Duration::ZERO);
    holder.finish().is(0, "", "");
}

#[test(quick(redis), all(every_server), calm)]
fn a_wait_on_a_store_that_stops_answering_takes_two_seconds_more(store: &Store) {
    let proxy = SlowProxy::before(store);
    let holder = proxy.store.hold("k");
    let started = Instant::now();
    let mut waiter = Running::start(&mut proxy.store.dlock(&["run", "-v", "-w", "3s", "k", "--", "echo", "in"]));
    waiter.await_message("held by");
    proxy.delay(Duration::from_secs(5));
    let ended = waiter.finish();
    assert!(ended.status.code() == Some(75) && ended.stderr.contains("gave up after 3s"), "{ended:#?}");
    assert_within!(started, Duration::from_secs(4) + PROMPTLY);
    proxy.delay(Duration::ZERO);
    holder.finish().is(0, "", "");
}

#[test(quick(redis), all(every_server), calm)]
fn a_run_that_gives_up_on_a_slow_store_knows_why(store: &Store) {
    let proxy = SlowProxy::before(store);
    let store = proxy.bypass(store);
    let job = ["--once-per", "1h", "--done-exit-code", "3"];
    let first = proxy.store.holding("done", &job, "echo ready; cat");
    let _holder = proxy.store.hold("held");
    for key in ["done", "paused"] {
        assert!(proxy.store.run(&["pause", key, "--for", "1h"]).status.success());
    }
    proxy.delay(Duration::from_millis(900));
    let started = Instant::now();
    let waiters = ["done", "paused", "held"].map(|key| {
        Running::start(&mut proxy.store.dlock(&[&["run", "-w", "10s"], &job[..], &[key, "--", "true"]].concat()))
    });
    store.await_waiting("done", 1);
    first.finish().is(0, "", "");
    let [done, paused, held] = waiters;
    done.finish().says(3, &["has succeeded"]);
    paused.finish().says(75, &["is paused"]);
    held.finish().says(75, &["is held by"]);
    assert_within!(started, Duration::from_secs(10) + PROMPTLY);
    proxy.delay(Duration::ZERO);
}

#[test(quick(redis), ci(redis), all(every_server), calm)]
fn a_second_signal_ends_a_release_on_a_silent_store(store: &Store) {
    let proxy = SlowProxy::before(store);
    let mut job = proxy.store.holding("k", &["--ttl", "5m"], "echo ready; exec cat");
    proxy.delay(SILENCE);
    let sent = Instant::now();
    wait_for("the end of dlock", || {
        job.signal(Signal::SIGTERM);
        job.has_ended()
    });
    assert_within!(sent, PROMPTLY * 2);
    job.finish().died_of(Signal::SIGTERM);
}

#[test(quick(redis), ci(redis), all(every_server), calm)]
fn a_signal_ends_each_kind_of_wait_on_a_silent_store(store: &Store) {
    let proxy = SlowProxy::before(store);
    assert!(proxy.store.run(&["acquire", "k", "--owner", "o", "--ttl", "5m"]).status.success());
    let _inside = proxy.store.holding("k", &["--owner", "o"], "echo ready; cat");
    let start = |args: &[&str]| Running::start(&mut proxy.store.dlock(&[&["-v"], args].concat()));
    let mut waiters = vec![
        start(&["run", "k", "--", "true"]),
        start(&["run", "k", "--or", "k", "--", "true"]),
        start(&["run", "k", "--owner", "o", "--", "true"]),
        start(&["acquire", "--ttl=30s", "k"]),
        start(&["wait", "k"]),
    ];
    for waiter in &mut waiters {
        waiter.await_message("held by");
    }
    proxy.delay(SILENCE);
    // This run first asks whether its job is done.
    waiters.push(start(&["run", "--once-per", "1h", "k", "--", "true"]));
    child_of(waiters[5].pid().as_raw());
    for (waiter, signal) in
        waiters.into_iter().zip([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP].into_iter().cycle())
    {
        let sent = Instant::now();
        waiter.signal(signal);
        waiter.finish().died_of(signal);
        assert_within!(sent, PROMPTLY);
    }
}

#[test(ci(redis), all(every_server), calm)]
fn a_store_that_falls_silent_early_in_a_wait_is_not_busy(store: &Store) {
    let proxy = SlowProxy::before(store);
    for key in ["a", "b"] {
        assert!(proxy.store.run(&["acquire", key, "--ttl", "5m"]).status.success());
    }
    let kinds: [&[&str]; 3] =
        [&["run", "-E", "0", "a", "--", "true"], &["run", "-E", "0", "a", "--or", "b", "--", "true"], &["wait", "a"]];
    let options = ["-v", "-w", "8s", "--store-timeout", "5s"];
    let waiters = kinds.map(|args| {
        let mut waiter = Running::start(&mut proxy.store.dlock(&[&args[..1], &options, &args[1..]].concat()));
        waiter.await_message("held by");
        waiter
    });
    proxy.delay(SILENCE);
    for done in waiters.map(Running::finish) {
        assert!(done.status.code() == Some(69) && done.stderr.contains("gave up after"), "{done:#?}");
    }
}

/// Checks that `dlock wait` calls a key busy, although this `fault` occurs shortly before `-w` is over.
fn assert_key_stays_busy(store: &Store, fault: impl FnOnce(&SlowProxy)) {
    let proxy = SlowProxy::before(store);
    assert!(proxy.store.run(&["acquire", "k", "--ttl", "5m"]).status.success());
    let mut waiter = Running::start(&mut proxy.store.dlock(&["wait", "-v", "-w", "7s", "k"]));
    waiter.await_message("held by");
    // The fault has to come so late that the watch has its connections, and does not notice it.
    std::thread::sleep(Duration::from_secs(5));
    fault(&proxy);
    let done = waiter.finish();
    assert_eq!(done.status.code(), Some(75), "{done:#?}");
}

#[test(all(redis, postgres, mysql, nats, etcd), calm)]
fn a_key_stays_busy_if_only_the_open_connections_of_a_wait_answer(store: &Store) {
    assert_key_stays_busy(store, SlowProxy::ignore_new_connections);
}

#[test(all(redis, postgres, mysql, nats, etcd), calm)]
fn a_key_stays_busy_if_a_firewall_forgets_the_connections_of_a_wait(store: &Store) {
    assert_key_stays_busy(store, SlowProxy::forget_connections);
}
