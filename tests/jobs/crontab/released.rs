//! A loop of the last release beside a loop of this version, while edits of a schedule reach them at different times.

use std::collections::BTreeSet;

use nix::sys::signal::Signal::SIGHUP;

use super::{Hosts, Loop, NOTE, starts, write_as};
use crate::released::released;
use crate::support::wall_clock::WallClock;
use crate::support::{DLOCK, Store, wait_for};

/// The names of the hosts. Each host has its own crontab with that name.
const HOSTS: [&str; 2] = ["old", "new"];

/// The jobs of both hosts. Each job is named after the host that gets its edits first.
const JOBS: [&str; 2] = ["old-first", "new-first"];

/// A change of the minutes of an hourly job.
struct Edit {
    old: &'static str,
    new: &'static str,
    /// The times that pass while only one host has the edit.
    during: &'static [&'static str],
    /// The times that pass once both hosts have it.
    after: &'static [&'static str],
}

const EDITS: [Edit; 4] = [
    // A small move, right after the run for the old time.
    Edit { old: "00,20", new: "00,22", during: &["03:22", "04:00", "04:20"], after: &["04:22", "05:00"] },
    // A further time, just before a shared time.
    Edit { old: "00,22", new: "00,21,22", during: &["05:21", "05:22"], after: &["06:00"] },
    // A rarer schedule.
    Edit { old: "00,21,22", new: "22", during: &["06:21"], after: &["06:22"] },
    // A further time, which has already passed in this hour.
    Edit { old: "22", new: "10,22", during: &["07:10"], after: &["07:22"] },
];

impl Edit {
    /// Returns whether both schedules have this time.
    fn keeps(&self, time: &str) -> bool {
        [self.old, self.new].iter().all(|minutes| minutes.split(',').any(|minute| time.ends_with(minute)))
    }
}

/// Writes both crontabs. A job has the minutes `first` on the host that it is named after, and `second` on the other host.
fn write_crontabs(store: &Store, first: &str, second: &str) {
    for host in HOSTS {
        let jobs = JOBS.map(|job| {
            let minutes = if job.starts_with(host) { first } else { second };
            format!("# dlock: {job}\n{minutes} * * * * {NOTE}\n")
        });
        write_as(store, host, &(jobs.concat() + Hosts::TICK));
    }
}

fn start<'a>(hosts: &Hosts<'a>, host: &str, binary: &str) -> Loop<'a> {
    let store = hosts.store;
    let mut command = store.dlock_of(binary, &["cron", host]);
    hosts.clock.attach(store, &mut command).env(WallClock::HOST_NAME, host).current_dir(store.dir.path());
    let running = Loop::of(store, host, &mut command);
    hosts.await_due(&format!("tick@{host}"), "");
    running
}

/// Writes both crontabs as [`write_crontabs`] does, and waits until the loops have loaded them.
fn reload(store: &Store, loops: [&Loop; 2], first: &str, second: &str) {
    let counts = loops.map(|running| running.count("loaded"));
    write_crontabs(store, first, second);
    for (running, count) in loops.into_iter().zip(counts) {
        running.signal(SIGHUP);
        running.await_count("loaded", count + 1);
    }
}

/// Lets a time pass. If both schedules share it, each job must run for it.
fn pass(hosts: &Hosts, loops: [&Loop; 2], time: &str, is_shared: bool) {
    hosts.pass(time, &loops);
    if is_shared {
        for job in JOBS {
            let start = format!("{job} {time} 1");
            wait_for(&format!("the start '{start}'"), || starts(hosts.store).contains(&start));
        }
    }
    wait_for("the end of all runs", || loops.iter().all(|running| running.children().is_empty()));
}

#[test(ci(file))]
fn loops_of_both_versions_double_no_time_and_lose_no_shared_time_through_edits(store: &Store) {
    let Some(released) = released() else { return };
    let hosts = Hosts::at(store, "03:10");
    write_crontabs(store, EDITS[0].old, EDITS[0].old);
    let old = start(&hosts, HOSTS[0], released);
    let new = start(&hosts, HOSTS[1], DLOCK.path());
    let loops = [&old, &new];
    pass(&hosts, loops, "03:20", true);
    for edit in EDITS {
        for (second, times) in [(edit.old, edit.during), (edit.new, edit.after)] {
            reload(store, loops, edit.new, second);
            for time in times {
                pass(&hosts, loops, time, edit.keeps(time));
            }
        }
    }
    let logs = [old.stop(), new.stop()];

    let starts = starts(store);
    let mut times = BTreeSet::new();
    for start in &starts {
        let (job_and_time, _attempt) = start.rsplit_once(' ').expect("a start has three words");
        assert_rule!(times.insert(job_and_time), "{job_and_time} has run twice: {starts:?} {logs:#?}");
    }
    assert_rule!(!times.iter().any(|time| time.ends_with("03:22")), "the run for 03:20 counts for it: {logs:#?}");
    assert!(logs.iter().all(|log| log.contains("-first' has succeeded")), "one host has run all jobs: {logs:#?}");
    hosts.run(&[&["overdue", "--grace", "0"], &JOBS[..]].concat()).is(0, "", "");
}
