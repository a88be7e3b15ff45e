//! Several loops with many jobs that become due together.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::{SIGCONT, SIGHUP, SIGKILL, SIGSTOP, SIGTERM};

use super::{Hosts, Loop, NOTE, cron, starts};
use crate::support::wall_clock::WallClock;
use crate::support::{Store, wait_for};

/// The intervals of the jobs, in minutes.
const INTERVALS: [usize; 3] = [1, 2, 3];

#[test(ci(redis, postgres), all(file), alone)]
fn each_time_has_one_run_while_loops_come_and_go(store: &Store) {
    let hosts = Hosts::at(store, "03:00:05");
    let interval = |job: usize| INTERVALS[job % INTERVALS.len()];
    let jobs = |version: usize| {
        let job = |job| format!("# dlock: job{job}\n*/{} * * * * {NOTE} # {version}\n", interval(job));
        (0..30).map(job).collect::<Vec<_>>().concat()
    };
    hosts.write(&jobs(0));
    let mut loops: Vec<Loop> = (0..4).map(|host| hosts.start(&format!("web{host}"))).collect();
    let mut ended = Vec::new();
    let mut expected = BTreeSet::new();
    for (minute, signal) in (1..=8).zip([SIGKILL, SIGTERM, SIGHUP, SIGSTOP].into_iter().cycle()) {
        hosts.write(&jobs(minute));
        hosts.set(&format!("03:{minute:02}"));
        let due = (0..30).filter(|job| minute % interval(*job) == 0);
        let before = expected.len();
        expected.extend(due.map(|job| format!("job{job} 03:{minute:02} 1")));
        wait_for("the first start", || starts(store).len() > before);
        let victim = minute % 3;
        loops[victim].signal(signal);
        if [SIGKILL, SIGTERM].contains(&signal) {
            let successor = hosts.start(&format!("new{minute}"));
            ended.push(std::mem::replace(&mut loops[victim], successor));
        }
        let successes =
            || loops.iter().chain(&ended).map(|it| it.log().lines().filter(is_success).count()).sum::<usize>();
        wait_for(&format!("the jobs of minute {minute}"), || successes() >= expected.len());
        loops[victim].signal(SIGCONT);
    }
    let logs: Vec<String> = loops.into_iter().map(Loop::stop).collect();
    let mut started = starts(store);
    started.sort();
    assert_rule_eq!(started, Vec::from_iter(expected));
    assert!(logs.iter().all(|log| !log.contains("failed") && !log.contains("keeps trying")), "{logs:#?}");
    assert!(logs.iter().filter(|log| log.contains("'job")).count() > 1, "one host has run all jobs");
}

fn is_success(line: &&str) -> bool {
    line.starts_with("dlock: 'job") && line.contains("' has succeeded")
}

#[test(quick(file, redis), calm)]
fn a_host_starts_few_runs_at_once_and_none_for_a_job_that_another_host_has_started_meanwhile(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    // Each run waits for its paused key, and so keeps its place for a whole second.
    let job = |job| format!("# dlock: job{job} --replace\n0 3 * * * {NOTE}\n");
    hosts.write(&(0..20).map(job).collect::<Vec<_>>().concat());
    let mut command = cron(store, &["-v", "--log-format", "json"]);
    let slow = Loop::of(store, "slow", hosts.clock.attach(store, &mut command).env(WallClock::HOST_NAME, "slow"));
    hosts.await_due("tick@slow", "");
    let other = hosts.start("other");
    other.signal(SIGSTOP);
    assert!(hosts.run(&["pause", "job*", "--for", "1h"]).status.success());
    let began = Instant::now();
    hosts.set("03:00");
    let runs = || slow.children().iter().filter(|(_, name)| name != "lock-probe").count();
    wait_for("six runs", || runs() >= 6);
    slow.signal(SIGSTOP);
    assert!(began.elapsed() >= Duration::from_secs(2), "{:?}", began.elapsed());
    let early = runs();

    assert!(hosts.run(&["resume", "job*"]).status.success());
    other.signal(SIGCONT);
    wait_for("all jobs", || starts(store).len() == 20 && other.children().is_empty());
    slow.signal(SIGCONT);
    wait_for("the end of all children", || slow.children().is_empty());
    let key_of = |line: &str| Some(serde_json::from_str::<serde_json::Value>(line).ok()?["key"].as_str()?.to_owned());
    let asked: BTreeSet<String> = slow.log().lines().filter_map(key_of).filter(|key| key.starts_with("job")).collect();
    // Two further jobs may have had their second read before the loop was stopped.
    assert!((5..=early + 2).contains(&asked.len()), "{early} runs, and later {asked:?}");
    assert_eq!(starts(store).len(), 20);
}
