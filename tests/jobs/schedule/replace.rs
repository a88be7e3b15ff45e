//! `--replace` with a schedule stops only the job of an earlier time.

use std::process::Command;

use jiff::{SignedDuration, Timestamp};

use crate::support::wall_clock::{WallClock, shift_to};
use crate::support::{Running, Store, finish};

const STAY: &str = "echo ready; cat >/dev/null";

/// Hosts whose clocks are ahead of that of a server, and a job that is due in one of the next minutes.
struct Hosts<'a> {
    store: &'a Store,
    clock: WallClock,
    due: Timestamp,
}

impl<'a> Hosts<'a> {
    fn of(store: &'a Store) -> Self {
        let due = Timestamp::from_second((Timestamp::now().as_second() / 60 + 4) * 60).expect("a time");
        Self { store, clock: WallClock::new(store), due }
    }

    /// Returns a run of an hourly job on a host whose clock is this many seconds after the scheduled time.
    fn run(&self, seconds: i64, options: &str, script: &str) -> Command {
        let schedule = format!("--schedule={} * * * *", self.due.as_second() / 60 % 60);
        let mut run = self.store.dlock(&["run", "k", &schedule, "-q", "--replace", "-c", script]);
        let shift = shift_to(self.due + SignedDuration::from_secs(seconds));
        self.clock.shift(run.args(options.split_whitespace()), shift);
        run
    }

    fn start(&self, seconds: i64, options: &str) -> Running {
        let mut job = Running::start(&mut self.run(seconds, options, STAY));
        job.await_line("ready");
        job
    }
}

#[test(quick(redis), all(postgres, mysql, nats, etcd, kubernetes, cluster, ring))]
#[cfg(feature = "remote")]
fn the_job_of_its_own_time_goes_on_although_the_store_is_behind(store: &Store) {
    let hosts = Hosts::of(store);
    for (options, first_key) in [("", "k"), ("--also a", "a")] {
        let job = hosts.start(1, options);
        let again = Running::start(&mut hosts.run(2, options, "echo again"));
        store.await_waiting(first_key, 1);
        assert_eq!(store.status(first_key)["holders"][0]["revoked"], false);
        job.finish().is(0, "", "");
        again.finish().is(75, "", "");
        store.run(&["forget", "k", "--yes"]).is(0, "", "");
    }
}

#[test(quick(file, redis), all(postgres, mysql, nats, etcd, kubernetes, cluster, ring))]
fn the_job_of_an_earlier_time_is_stopped_and_its_successor_does_not_pass(store: &Store) {
    let hosts = Hosts::of(store);
    for options in ["--attempts 2", "--attempts 2 --also a"] {
        let job = hosts.start(-90, options);
        let mut other = hosts.run(-80, &format!("{options} -w 0.1"), "echo never");
        finish(other.env(WallClock::HOST_NAME, "web2")).is(75, "", "");
        assert_eq!(finish(&mut hosts.run(1, options, "echo $DLOCK_ATTEMPT")).stdout, "1\n");
        assert_eq!(job.finish().status.code(), Some(76));
        store.run(&["forget", "k", "--yes"]).is(0, "", "");
    }
}

#[test(quick(file, redis))]
fn a_holder_is_stopped_once_it_has_started_for_an_earlier_time(store: &Store) {
    let hosts = Hosts::of(store);
    let blocker = store.hold("z");
    let job = Running::start(&mut hosts.run(-90, "--also z --sequence 1", STAY));
    store.await_waiting("z", 1);
    let next = Running::start(&mut hosts.run(1, "", "echo next"));
    store.await_waiting("k", 1);
    assert_eq!(store.status("k")["holders"][0]["revoked"], false);
    blocker.finish().is(0, "", "");
    assert_eq!(next.finish().stdout, "next\n");
    assert_eq!(job.finish().status.code(), Some(76));
}

#[test]
fn a_run_for_an_earlier_time_that_holds_only_a_further_key_protects_no_holder() {
    let store = Store::new();
    let hosts = Hosts::of(&store);
    let mut by_hand = store.dlock(&["run", "k", "-c", STAY]);
    let mut by_hand = Running::start(hosts.clock.shift(&mut by_hand, -1800));
    by_hand.await_line("ready");
    let earlier = Running::start(&mut hosts.run(-1500, "--also a", "echo never"));
    store.await_waiting("k", 1);
    assert_eq!(finish(&mut hosts.run(1, "--also a", "echo next")).stdout, "next\n");
    assert_eq!([by_hand.finish(), earlier.finish()].map(|done| done.status.code()), [Some(76), Some(75)]);
}

#[test]
fn a_run_that_is_too_late_replaces_neither_a_job_nor_a_waiter() {
    let store = Store::new();
    let hosts = Hosts::of(&store);
    let job = hosts.start(-90, "");
    let waiter = Running::start(&mut hosts.run(-80, "--done-exit-code 0", "echo never"));
    store.await_waiting("k", 1);
    finish(&mut hosts.run(90, "--start-within 1m -w 0.1", "echo never")).is(75, "", "");
    job.finish().is(0, "", "");
    waiter.finish().is(0, "", "");
}
