//! A release outlives its dlock, and a success counts also after its lease.

use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::Signal::SIGKILL;

use crate::jobs::schedule::yearly;
use crate::support::slow::{SILENCE, SlowProxy};
use crate::support::{DLOCK, Running, Store, wait_for};

const STAY: &str = "echo ready; cat >/dev/null";

/// Returns how long the lease of `k` still lasts.
fn time_left(store: &Store) -> Duration {
    let until = store.status("k")["holders"][0]["until"].as_str().map(humantime::parse_rfc3339);
    until.expect("a holder").expect("a time").duration_since(SystemTime::now()).expect("it has not ended")
}

/// Lets a job succeed while its store is silent, and returns once its lease has expired.
fn succeed_in_an_outage(proxy: &SlowProxy, near: &Store, rule: &str) {
    let job = proxy.store.holding("k", &[rule, "--ttl", "3", "-k", "0.1"], STAY);
    proxy.delay(SILENCE);
    job.finish().says(0, &["cannot record the success of 'k'", "keeps trying"]);
    wait_for("the end of the lease", || near.status("k")["held"] == false);
}

#[test(quick(redis), all(quorum))]
fn the_default_lease_leaves_175_seconds_before_the_stop_except_on_a_quorum(store: &Store) {
    let until_stop = if store.url().contains("quorum") { 25 } else { 175 };
    for (options, kill_after) in [(&[][..], 5), (&["--kill-after", "10m"], 600)] {
        let holder = store.holding("k", options, STAY);
        let (left, ttl) = (time_left(store).as_secs(), until_stop + kill_after);
        assert!((ttl - 15..=ttl).contains(&left), "{left} s of {ttl} s are left");
        holder.finish().is(0, "", "");
    }
}

#[test(quick(redis), ci(every_server), calm)]
fn the_key_of_a_killed_dlock_is_free_once_its_work_has_ended(store: &Store) {
    let cleaned = store.path("cleaned");
    let script =
        format!("trap 'sleep 0.5; echo yes >{}; exit' TERM; echo ready; while :; do sleep 1; done", cleaned.display());
    let holder = store.holding("k", &["--ttl", "1h"], &script);
    holder.signal(SIGKILL);
    let killed = Instant::now();
    store.run(&["run", "-w", "40", "k", "--", "cat", &cleaned.to_string_lossy()]).is(0, "yes\n", "");
    // That is the default `--kill-after`, and a few seconds.
    assert_within!(killed, Duration::from_secs(8));
    holder.finish().died_of(SIGKILL);
}

#[test(quick(redis), all(each_kind))]
fn the_key_of_a_killed_dlock_keeps_its_minimum_hold_time(store: &Store) {
    let holder = store.holding("k", &["--min-hold", "1h"], STAY);
    holder.signal(SIGKILL);
    holder.finish().died_of(SIGKILL);
    let refusal = || store.run(&["run", "-n", "k", "--", "echo", "in"]);
    wait_for("the release", || !refusal().stderr.contains("is held by"));
    refusal().says(75, &["stays taken for"]);
}

#[test(ci(redis, postgres), all(every_server), calm)]
fn a_key_is_released_when_the_store_is_back(store: &Store) {
    let proxy = SlowProxy::before(store);
    let store = proxy.bypass(store);
    let holder = proxy.store.holding("k", &[], STAY);
    proxy.delay(SILENCE);
    let began = Instant::now();
    // This reads stdout and stderr to their ends, so the process that stays behind must have closed them.
    holder.finish().says(0, &["cannot release 'k'", "keeps trying"]);
    assert_within!(began, Duration::from_secs(12));
    assert_eq!(store.status("k")["held"], true);
    proxy.delay(Duration::ZERO);
    proxy.store.run(&["run", "-w", "40", "k", "--", "echo", "in"]).is(0, "in\n", "");
}

#[test(ci(every_server), calm)]
fn a_success_counts_after_its_lease_and_leaves_a_later_lease_alone(store: &Store) {
    let proxy = SlowProxy::before(store);
    let store = proxy.bypass(store);
    succeed_in_an_outage(&proxy, store, "--once-per=1h");
    let later = store.hold("k");
    proxy.delay(Duration::ZERO);
    let again = || store.run(&["run", "-n", "--once-per", "1h", "k", "--", "echo", "again"]);
    wait_for("the success", || !again().stderr.contains("is held by"));
    again().says(75, &["has succeeded"]);
    later.finish().is(0, "", "");
    let history = store.run(&["history", "k"]).stdout;
    assert!(!history.contains("expired"), "{history}");
}

#[test(ci(redis, postgres), calm)]
fn a_retry_waits_for_the_success_of_an_expired_attempt(store: &Store) {
    let proxy = SlowProxy::before(store);
    let schedule = yearly();
    succeed_in_an_outage(&proxy, store, &schedule);
    let mut retry = Running::start(&mut store.dlock(&["run", "--ttl", "9", &schedule, "k", "--", "sh", "-c", STAY]));
    wait_for("the retry to hold the key", || store.status("k")["held"] == true);
    proxy.delay(Duration::ZERO);
    assert_eq!(retry.read_line(), None, "the command does not start");
    retry.finish().says(75, &["has succeeded"]);
    let jobs: serde_json::Value = serde_json::from_str(&store.run(&["jobs", "--json"]).stdout).expect("JSON");
    assert_eq!(jobs["jobs"][0]["state"], "ok", "{jobs}");
}

#[test(ci(redis, etcd))]
fn a_nested_run_that_is_killed_with_its_enclosing_command_frees_its_key(store: &Store) {
    let inner = format!("trap '' TERM; '{}' run -k 1m inner -- sh -c '{STAY}'", DLOCK.path());
    let holder = store.holding("k", &["-k", "0.1"], &inner);
    holder.signal(SIGKILL);
    store.run(&["run", "-w", "40", "inner", "--", "echo", "in"]).is(0, "in\n", "");
    holder.finish().died_of(SIGKILL);
}

#[test(ci(redis), calm)]
fn an_enclosing_run_does_not_wait_for_the_process_that_stays_behind(store: &Store) {
    let proxy = SlowProxy::before(store);
    let inner =
        format!("'{}' --store '{}' run --ttl 3 --once-per 1h inner -- sh -c '{STAY}'", DLOCK.path(), proxy.store.url());
    let directory = Store::new();
    let outer = directory.holding("k", &["--wait-for-background"], &inner);
    proxy.delay(SILENCE);
    outer.finish().says(0, &["cannot record the success of 'inner'", "keeps trying"]);
}

#[test(ci(redis))]
fn a_lease_that_only_has_a_minimum_hold_time_is_short(store: &Store) {
    assert!(store.run(&["acquire", "--min-hold", "1s", "k"]).status.success());
    assert!(time_left(store) <= Duration::from_secs(30));
}
