//! Verbs that read or change many keys, each with a request of its own.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::Fronted;
use crate::support::Running;
use crate::support::s3::front::error;
use crate::support::schema::assert_schema;
use crate::support::terminal::Terminal;

/// Gives the store the keys `job/0` and so on.
fn fill(it: &Fronted, count: usize) {
    let keys: Vec<String> = (0..count).map(|number| format!("job/{number}")).collect();
    for some in keys.chunks(10) {
        let also: Vec<&str> = some.iter().flat_map(|key| ["--also", key]).collect();
        it.store.run(&[&["run", "job"], &also[..], &["--", "true"]].concat()).is(0, "", "");
    }
}

#[test(all(s3), calm)]
fn many_keys_are_read_and_paused_in_parallel_with_a_bound_and_progress() {
    let (delay, most, open) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)), AtomicUsize::new(0));
    let (is_slow, peak) = (Arc::clone(&delay), Arc::clone(&most));
    let Some(it) = Fronted::new(move |request, host| {
        if is_slow.load(Ordering::Relaxed) && request.target().contains("job~2F") {
            peak.fetch_max(open.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
            thread::sleep(Duration::from_millis(400));
            open.fetch_sub(1, Ordering::Relaxed);
        }
        request.forward(host)
    }) else {
        return;
    };
    fill(&it, 140);
    delay.store(true, Ordering::Relaxed);
    let mut terminal = Terminal::start(&it.store, &mut it.store.dlock(&["pause", "job/*", "--for", "1h"]));
    terminal.shows(" of 140 keys");
    assert!(terminal.ends().success());
    let screen = terminal.screen();
    assert!(screen.contains("is paused until") && !screen.contains("of 140"), "{screen}");
    assert!((9..=32).contains(&most.swap(0, Ordering::Relaxed)));
    let done = it.store.run(&["metrics"]);
    assert_eq!((done.stdout.matches("dlock_paused{").count(), &*done.stderr), (141, ""));
    assert!((9..=32).contains(&most.load(Ordering::Relaxed)));
}

#[test(all(s3))]
fn a_pause_that_has_failed_halfway_is_shown_as_such_until_it_is_repeated() {
    let is_broken = Arc::new(AtomicBool::new(false));
    let refuses = Arc::clone(&is_broken);
    let Some(it) = Fronted::new(move |request, host| {
        let is_hit = request.head.starts_with("PUT") && request.target().ends_with("job~2F1.json");
        if is_hit && refuses.load(Ordering::Relaxed) { error(403, "AccessDenied") } else { request.forward(host) }
    }) else {
        return;
    };
    fill(&it, 3);
    is_broken.store(true, Ordering::Relaxed);
    let pause = ["pause", "job/*", "--for", "1h"];
    let done = it.store.run(&[&pause[..], &["-v"]].concat());
    assert!(done.stderr.contains("some keys are not paused") && !done.stderr.contains("is paused until"), "{done:#?}");
    let is_unfinished = || {
        let report = assert_schema("status", &it.store.run(&["status", "--json"]).stdout);
        (report["pauses"][0]["unfinished"] == true, it.store.run(&["status"]).stdout.contains("partly paused"))
    };
    assert_eq!(is_unfinished(), (true, true));
    assert!(it.store.run(&["status", "job/*"]).stdout.contains("partly paused"));
    assert_eq!(
        assert_schema("status", &it.store.run(&["status", "--json", "job/*"]).stdout)["keys"][0]["holders"][0]["unfinished"],
        true
    );
    for key in ["job/0", "job/2", "job/new"] {
        it.store.run(&["run", "-n", key, "--", "true"]).says(75, &["is paused"]);
    }
    is_broken.store(false, Ordering::Relaxed);
    it.store.run(&pause).is(0, "", "");
    assert_eq!(is_unfinished(), (false, false));
    it.store.run(&["run", "-n", "job/1", "--", "true"]).says(75, &["is paused"]);
}

#[test(all(s3))]
fn a_pause_that_is_resumed_meanwhile_and_a_resume_that_is_killed_are_shown_as_they_are() {
    // The next write of this key waits at the gate.
    let (gate, is_armed) = (Arc::new(Barrier::new(2)), Arc::new(AtomicBool::new(false)));
    let (own_gate, holds) = (Arc::clone(&gate), Arc::clone(&is_armed));
    let Some(it) = Fronted::new(move |request, host| {
        let is_hit = request.head.starts_with("PUT") && request.target().ends_with("job~2F1.json");
        if is_hit && holds.swap(false, Ordering::Relaxed) {
            own_gate.wait();
            own_gate.wait();
        }
        request.forward(host)
    }) else {
        return;
    };
    fill(&it, 3);
    let start_and_stall = |args: &[&str]| {
        is_armed.store(true, Ordering::Relaxed);
        let running = Running::start(&mut it.store.dlock(args));
        gate.wait();
        running
    };
    let (pause, resume) = (["pause", "job/*", "--for", "1h"], ["resume", "job/*"]);
    let pausing = start_and_stall(&pause);
    it.store.run(&resume).is(0, "", "");
    gate.wait();
    pausing.finish().says(1, &["'job/*' is not paused"]);
    assert!(!it.store.run(&["status", "--all"]).stdout.contains("paused"));
    it.store.run(&pause).is(0, "", "");
    let resuming = start_and_stall(&resume);
    resuming.signal(Signal::SIGKILL);
    assert_eq!(resuming.finish().status.code(), None);
    assert!(it.store.run(&["status"]).stdout.contains("partly paused"));
    gate.wait();
    it.store.run(&resume).is(0, "", "");
    assert!(!it.store.run(&["status", "--all"]).stdout.contains("paused"));
}
