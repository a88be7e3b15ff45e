//! Four loops with thirty jobs, which are killed, stopped and reloaded just as their jobs become due.

use std::collections::BTreeSet;

use nix::sys::signal::Signal::{SIGCONT, SIGHUP, SIGKILL, SIGSTOP, SIGTERM};

use super::{Hosts, Loop, NOTE, starts};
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
