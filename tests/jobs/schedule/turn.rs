//! After a failure, another host gets its turn.

use std::process::Command;

use super::{job, set_clock, start_at};
use crate::support::wall_clock::{WallClock, shift_to};
use crate::support::{Running, Store, finish};

const PASSES: &str = "'k' has failed on this host while another host asked for it";

/// The hosts that try the job `k`.
struct Hosts<'a> {
    store: &'a Store,
    clock: WallClock,
}

impl<'a> Hosts<'a> {
    fn of(store: &'a Store) -> Self {
        Self { store, clock: WallClock::new(store) }
    }

    fn run(&self, host: &str, options: &str, script: &str) -> Command {
        let mut run = job(self.store, "k", options, script);
        self.clock.shift(&mut run, 0).env(WallClock::HOST_NAME, host);
        run
    }

    /// Starts an attempt that fails when it is finished.
    fn failing(&self, host: &str) -> Running {
        let mut broken = Running::start(&mut self.run(host, "-n", "echo ready; cat; exit 3"));
        broken.await_line("ready");
        broken
    }

    /// Lets an attempt of `host` fail while `other` asks for the key.
    fn fail_beside(&self, host: &str, other: &str) {
        let broken = self.failing(host);
        finish(&mut self.run(other, "-n", "echo never")).says(75, &[&format!("is held by {host}")]);
        broken.finish().is(3, "", "");
    }

    fn assert_passes(&self, host: &str) {
        finish(&mut self.run(host, "-n", "echo never")).says(75, &[PASSES]);
    }
}

#[test(quick(file, redis), all(every_store))]
fn another_host_gets_its_turn_after_a_failure(store: &Store) {
    let hosts = Hosts::of(store);
    // A single host loses no attempt, even if its own runs overlap.
    hosts.fail_beside("web1", "web1");
    hosts.fail_beside("web1", "web2");
    hosts.assert_passes("web1");
    // The other host may be gone.
    hosts.fail_beside("web1", "web2");
    finish(&mut hosts.run("web2", "-n", "echo $DLOCK_ATTEMPT")).is(0, "4\n", "");
}

#[test(quick(file, redis))]
fn two_broken_hosts_make_way_for_a_third(store: &Store) {
    let hosts = Hosts::of(store);
    hosts.fail_beside("web1", "web3");
    hosts.assert_passes("web1");
    hosts.fail_beside("web2", "web3");
    hosts.assert_passes("web1");
    hosts.assert_passes("web2");
    finish(&mut hosts.run("web3", "-n", "echo $DLOCK_ATTEMPT")).is(0, "3\n", "");
}

#[test(quick(file, redis), calm)]
fn a_host_that_waits_has_asked(store: &Store) {
    let hosts = Hosts::of(store);
    let broken = hosts.failing("web1");
    let again = Running::start(&mut hosts.run("web1", "-q", "echo never"));
    store.await_waiting("k", 1);
    let other = Running::start(&mut hosts.run("web2", "-q", "echo $DLOCK_ATTEMPT"));
    store.await_waiting("k", 2);
    broken.finish().is(3, "", "");
    again.finish().is(75, "", "");
    other.finish().is(0, "2\n", "");
}

#[test(quick(file, redis))]
fn hosts_with_different_limits_take_turns(store: &Store) {
    let hosts = Hosts::of(store);
    let broken = hosts.failing("web1");
    finish(&mut hosts.run("web2", "-nq --attempts 3", "echo never")).is(75, "", "");
    broken.finish().is(3, "", "");
    hosts.assert_passes("web1");
}

#[test(quick(file, redis))]
fn a_run_that_allows_a_further_attempt_does_not_pass(store: &Store) {
    let hosts = Hosts::of(store);
    finish(&mut hosts.run("web1", "-nq --attempts 1", "exit 3")).is(3, "", "");
    finish(&mut hosts.run("web2", "-nq --attempts 1", "echo never")).is(75, "", "");
    finish(&mut hosts.run("web1", "-n --attempts 9", "echo $DLOCK_ATTEMPT")).is(0, "2\n", "");
}

#[test]
fn a_host_that_has_used_the_last_attempt_makes_way_the_next_time() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let on = |host: &str, day: u8| {
        let mut run =
            store.dlock(&["run", "-nq", "--once-per", "day", "--attempts", "1", "k", "-c", "echo ran; exit 3"]);
        let time = format!("2025-03-0{day}T00:00Z").parse().expect("a time");
        finish(clock.shift(&mut run, shift_to(time)).env(WallClock::HOST_NAME, host)).stdout == "ran\n"
    };
    assert_eq!([on("web1", 1), on("web2", 1)], [true, false]);
    assert_eq!([on("web1", 2), on("web2", 2)], [false, true]);
}

#[test]
fn without_a_limit_a_failure_costs_no_attempt_for_the_next_time() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let on = |host: &str, time: &str, script: &str| {
        let mut run = store.dlock(&["run", "-nq", "--once-per", "day", "k", "-c", script]);
        clock.shift(&mut run, shift_to(time.parse().expect("a time"))).env(WallClock::HOST_NAME, host);
        run
    };
    let mut broken = Running::start(&mut on("web1", "2025-03-01T00:00Z", "echo ready; cat; exit 3"));
    broken.await_line("ready");
    finish(&mut on("web2", "2025-03-01T00:01Z", "echo never")).is(75, "", "");
    broken.finish().is(3, "", "");
    assert_eq!(finish(&mut on("web1", "2025-03-02T00:00Z", "echo ran")).stdout, "ran\n");
}

#[test(quick(file, redis), all(every_store), calm)]
fn a_failure_keeps_other_hosts_out_as_if_it_still_ran(store: &Store) {
    let hosts = Hosts::of(store);
    let run = |host, options: &str| {
        finish(&mut hosts.run(host, &format!("--start-within 400d {options}"), "echo $DLOCK_ATTEMPT; exit 3"))
    };
    run("web1", "-n --attempts 9").is(3, "1\n", "");
    let skipped = ["\"code\":\"just-failed\"", "\"reason\":\"turn\"", "(exit 3 on web1)"];
    let refused = run("web2", "-n --attempts 9 --done-exit-code 0 --log-format json");
    assert!(refused.status.code() == Some(75) && skipped.iter().all(|it| refused.stderr.contains(it)), "{refused:#?}");
    run("web1", "-n --attempts 9").says(75, &[PASSES]);
    run("web1", "-n --attempts 9").is(3, "2\n", "");
    run("web2", "-w 1m --attempts 9").is(3, "3\n", "");
    run("web3", "-n").is(3, "4\n", "");
}

#[test]
fn hosts_use_one_attempt_at_each_tick_and_all_at_the_last_one() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let tick = |schedule: &str, time: &str| {
        let starts = |host: &&str| {
            let mut run =
                store.dlock(&["run", "-nq", "--attempts", "9", "--start-within", "3h", "--schedule", schedule]);
            let time = format!("2025-03-01T{time}Z").parse().expect("a time");
            clock.shift(run.args([&schedule.replace('*', "x"), "--", "false"]), shift_to(time));
            finish(run.env(WallClock::HOST_NAME, host)).status.code() == Some(1)
        };
        ["web1", "web2", "web3"].into_iter().filter(starts).collect::<Vec<_>>().join(" ")
    };
    let nightly = ["03:00", "03:01", "03:10", "05:40", "05:51"].map(|time| tick("0 3 * * *", time));
    assert_eq!(nightly, ["web1", "web2", "web3", "web1", "web2 web3"]);
    // The next scheduled time ends the window, too.
    assert_eq!(tick("0 * * * *", "03:51"), "web1 web2 web3");
}

#[test(quick(file, redis), all(every_store))]
fn retry_after_keeps_all_hosts_out_after_a_failure(store: &Store) {
    let hosts = Hosts::of(store);
    let run = |host, options: &str| finish(&mut hosts.run(host, options, "echo $DLOCK_ATTEMPT; exit 3"));
    run("web1", "--retry-after 1h").is(3, "1\n", "");
    for (host, options) in [("web1", "-n"), ("web2", "-w 1m"), ("web2", "--replace --done-exit-code 0")] {
        run(host, &format!("--retry-after 1h {options}"))
            .says(75, &["'k' has just failed (exit 3 on web1); '--retry-after' allows the next attempt in "]);
    }
    // It replaces the rule of 50 s, also if it is shorter.
    run("web2", "-n --attempts 9 --start-within 400d --retry-after 0").is(3, "2\n", "");
    run("web3", "--catch-up --retry-after 1h").is(3, "3\n", "");
}

#[test]
fn retry_after_counts_from_the_end_of_the_attempt_and_delays_no_scheduled_time() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let line = ["run", "-nq", "--once-per", "hour", "--retry-after", "20m", "k", "-c"];
    let mut first = start_at(&store, "2025-03-01T03:00Z", store.dlock(&line).arg("echo ready; cat; exit 3"));
    first.await_line("ready");
    set_clock(&store, "2025-03-01T03:30Z");
    first.finish().is(3, "", "");
    let starts_at = |time: &str| {
        let shift = shift_to(format!("2025-03-01T{time}Z").parse().expect("a time"));
        finish(clock.shift(store.dlock(&line).arg("false"), shift)).status.code() == Some(1)
    };
    assert_eq!(["03:49", "03:52", "03:59", "04:00"].map(starts_at), [false, true, false, true]);
}
