//! Contention for one key: incompatible holders never overlap, no waiter starves, and no queue entry is left behind.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::journal::Journal;
use crate::support::{Done, Running, Store, give_up, wait_for};

/// Runs `work(number)` in `count` parallel threads and returns the results.
fn in_parallel<T: Send>(count: usize, work: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let work = &work;
    thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|number| scope.spawn(move || work(number))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a thread of the test")).collect()
    })
}

/// Runs a script while dlock holds `key`.
fn locked(store: &Store, key: &str, options: &[&str], script: &str) -> Done {
    let mut args = vec!["run", key];
    args.extend(options);
    args.extend(["--", "sh", "-c", script]);
    store.run(&args)
}

/// Returns a script that waits until this many commands have entered the journal of the store.
fn await_entries(store: &Store, count: usize) -> String {
    let path = store.path("journal");
    format!("timeout 60 sh -c \"until [ \\$(grep -c enter '{}') -ge {count} ]; do sleep 0.02; done\"", path.display())
}

/// Returns whether a hand-over takes so long on this store that a test should make fewer of them.
fn is_slow(store: &Store) -> bool {
    ["nfs:", "s3:", "kubernetes:"].iter().any(|scheme| store.url().starts_with(scheme))
}

#[test(quick(file, redis), ci(each_kind), crowd)]
fn concurrent_runs_lose_no_update_and_fences_rise(store: &Store) {
    const PROCESSES: usize = 16;
    let times = if is_slow(store) { 3 } else { 25 };
    let journal = Journal::new(store);
    let (counter, marker) = (store.path("counter"), store.path("marker"));
    fs::write(&counter, "0\n").expect("the test's directory is writable");
    // `mkdir` fails if another process is inside.
    let body = format!(
        "mkdir '{marker}' || echo overlap; read n <'{counter}'; echo $((n + 1)) >'{counter}'; rmdir '{marker}'",
        marker = marker.display(),
        counter = counter.display()
    );
    in_parallel(PROCESSES, |process| {
        for time in 0..times {
            locked(store, "k", &[], &journal.visit(&format!("{process}.{time}"), &body)).is(0, "", "");
        }
    });
    assert_rule_eq!(fs::read_to_string(&counter).expect("the counter"), format!("{}\n", PROCESSES * times));
    assert_eq!(journal.most_at_once(), 1);
    let fences = journal.fences();
    assert_eq!(fences.len(), PROCESSES * times);
    assert!(fences.is_sorted_by(|earlier, later| earlier < later), "{fences:?}");
}

#[test(ci(file, redis, postgres, mysql, nats, etcd), all(each_kind), alone)]
fn two_hundred_processes_that_start_at_once_all_get_the_key(store: &Store) {
    let journal = Journal::new(store);
    let start = |number: usize| {
        let script = journal.visit(&number.to_string(), ":");
        let mut run = store.dlock(&["run", "k", "--", "sh", "-c", &script]);
        // Pipes to all of them could exceed the limit on open files of this process.
        run.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("dlock starts")
    };
    let runs: Vec<Child> = (0..200).map(start).collect();
    for mut run in runs {
        assert!(run.wait().expect("it is a child").success());
    }
    assert_eq!((journal.entered().len(), journal.most_at_once()), (200, 1));
}

#[test(quick, ci, alone)]
fn killed_waiters_at_the_head_of_a_long_queue_do_not_delay_the_others() {
    const WAITERS: usize = 150;
    const KILLED: usize = 60;
    let store = Store::new();
    let journal = Journal::new(&store);
    let holder = store.hold("k");
    let start = |number: usize| {
        let script = journal.visit(&number.to_string(), ":");
        let mut run = store.dlock(&["run", "k", "--", "sh", "-c", &script]);
        run.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("dlock starts")
    };
    let runs: Vec<Child> = (0..WAITERS).map(start).collect();
    store.await_waiting("k", WAITERS);
    let queue = store.queue("k");
    for pid in &queue[..KILLED] {
        kill(Pid::from_raw(*pid), Signal::SIGKILL).expect("it waits");
    }
    let number = |pid: &i32| runs.iter().position(|run| run.id().cast_signed() == *pid).expect("ours").to_string();
    let others: Vec<String> = queue[KILLED..].iter().map(number).collect();
    holder.finish().is(0, "", "");
    for mut run in runs {
        run.wait().expect("it is a child");
    }
    journal.assert_order(&others);
    assert_eq!(journal.most_at_once(), 1);
}

#[test(quick(file, redis), ci(ordered_stores, pooler), crowd)]
fn slots_admit_exactly_that_many_holders(store: &Store) {
    const SLOTS: usize = 3;
    let journal = Journal::new(store);
    // The first holders wait for each other inside, so that all slots are in use at once on a slow machine, too.
    let body = format!("{}; sleep 0.03", await_entries(store, SLOTS));
    in_parallel(12, |process| {
        for time in 0..8 {
            let script = journal.visit(&format!("{process}.{time}"), &body);
            locked(store, "k", &["--slots", "3"], &script).is(0, "", "");
        }
    });
    assert_eq!(journal.entered().len(), 12 * 8);
    assert_eq!(journal.most_at_once(), SLOTS);
}

#[test(quick(file, redis), ci(each_kind, pooler), crowd)]
fn readers_and_writers_never_overlap(store: &Store) {
    let journal = Journal::new(store);
    let times = if is_slow(store) { 5 } else { 20 };
    // The first two readers wait for each other inside, so that readers are together on a slow machine, too.
    let read = format!("{}; sleep 0.03", await_entries(store, 2));
    // 70 % of the runs read and 30 % write. Each process does both, so readers arrive while a writer is inside.
    in_parallel(10, |process| {
        for time in 0..times {
            let reads = (process + time) % 10 < 7;
            let name = format!("{}-{process}.{time}", if reads { "reader" } else { "writer" });
            if !reads {
                // A writer in the queue would keep the second reader out.
                wait_for("the first two readers", || journal.entered().len() >= 2);
            }
            let (options, body): (&[&str], _) = if reads { (&["-s"], &*read) } else { (&[], "sleep 0.005") };
            locked(store, "k", options, &journal.visit(&name, body)).is(0, "", "");
        }
    });
    assert_eq!(journal.entered().len(), 10 * times);
    for inside in journal.inside() {
        let writer = inside.iter().any(|name| name.starts_with("writer"));
        assert!(!writer || inside.len() == 1, "{inside:?}");
    }
    assert!(journal.most_at_once() > 1, "readers were never together");
}

#[test(quick(file, redis), ci(each_kind))]
fn a_steady_stream_of_readers_does_not_starve_a_writer(store: &Store) {
    let journal = Journal::new(store);
    let written = AtomicBool::new(false);
    // Four readers overlap all the time, so a writer would never find the key free without a queue.
    in_parallel(5, |process| {
        if process == 4 {
            journal.await_entry("reader-3.1");
            locked(store, "k", &[], &journal.visit("writer", ":")).is(0, "", "");
            written.store(true, Ordering::SeqCst);
            return;
        }
        let start = Instant::now();
        for time in 0.. {
            if written.load(Ordering::SeqCst) {
                break;
            }
            if start.elapsed() >= Duration::from_secs(20) {
                give_up("the writer, which starves");
            }
            let script = journal.visit(&format!("reader-{process}.{time}"), "sleep 0.1");
            locked(store, "k", &["-s"], &script).is(0, "", "");
        }
    });
    assert!(journal.inside().contains(&vec!["writer".to_owned()]), "{:?}", journal.lines());
}

/// Runs `true` while dlock holds `k`, and fails if that takes too long.
///
/// A dlock that sleeps although the key is free exceeds the limit.
fn run_in_time(store: &Store, options: &[&str]) -> Done {
    // Less than the interval at which waiters poll if no notification comes.
    const LIMIT: Duration = Duration::from_secs(10);
    let mut run = Running::start(&mut store.dlock(&[&["run", "k"], options, &["--", "true"]].concat()));
    let start = Instant::now();
    wait_for("the end of a run", || {
        if start.elapsed() >= LIMIT {
            give_up(&format!("a run with {options:?}"));
        }
        run.child.try_wait().expect("it is our child").is_some()
    });
    run.finish()
}

#[test(ci(file, redis, postgres, mysql, nats, etcd), all(each_kind), crowd)]
fn clients_with_and_without_timeouts_leave_no_waiter_behind(store: &Store) {
    // 120 rounds with eight clients cause about a thousand collisions. The servers that keep whole records share their
    // code, so each of them needs fewer rounds.
    let rounds = if ["file", "redis"].iter().any(|kind| store.url().starts_with(kind)) { 120 } else { 40 };
    for round in 0..rounds {
        // No client follows the ones of a round, so no later notification makes up for a lost one.
        let codes = in_parallel(8, |client| match client {
            0..4 => ("wait", run_in_time(store, &[])),
            4..6 => ("try", run_in_time(store, &["-n"])),
            _ => ("limit", run_in_time(store, &["-w", "0.01"])),
        });
        for (kind, done) in codes {
            let code = done.status.code();
            assert!(code == Some(0) || code == Some(75) && kind != "wait", "round {round}, {kind}: {done:#?}");
        }
        let status = store.status("k");
        assert!(status["holders"] == serde_json::json!([]) && status["queue"] == serde_json::json!([]), "{status:#}");
    }
    assert_eq!(store.leftovers(), [""; 0]);
}

/// One run of the test below, according to the journal and its exit code.
#[derive(Debug)]
struct Holder {
    file: String,
    enter: usize,
    leave: usize,
    code: Option<i32>,
}

#[test(quick, ci, crowd)]
fn a_holder_whose_key_file_was_deleted_never_exits_with_success() {
    const SPAN: Duration = Duration::from_secs(4);
    let store = Store::new();
    let journal = Journal::new(&store);
    let path = store.key_file("k");
    locked(&store, "k", &[], ":").is(0, "", "");
    let device = fs::metadata(&path).expect("the key's file").dev();
    let start = Instant::now();
    // The guardian keeps the key file open, deleted or not. Its device and inode identify what a run holds.
    let files = format!("echo \"file NAME $(stat -L -c %d:%i /proc/$PPID/fd/* | grep ^{device}:)\"");
    let body = format!("{files} >>'{}'; sleep 0.0$(($$ % 3))", store.path("journal").display());
    let outcomes = in_parallel(4, |process| {
        let mut dones = Vec::new();
        // Deleted files stay open, so that no new file reuses their inode numbers.
        let mut deleted = Vec::new();
        for time in 0.. {
            if start.elapsed() > SPAN {
                break;
            }
            if process < 3 {
                let name = format!("{process}.{time}");
                let done = locked(&store, "k", &[], &journal.visit(&name, &body.replace("NAME", &name)));
                dones.push((name, done));
                continue;
            }
            // The delay varies, so that the deletions hit every step of the other processes.
            thread::sleep(Duration::from_millis(time * 7 % 31));
            if let Ok(file) = File::open(&path) {
                let found = file.metadata().expect("an open file");
                fs::remove_file(&path).expect("only we delete it");
                journal.write(&format!("deleted {}:{}", found.dev(), found.ino()));
                deleted.push(file);
            }
        }
        (dones, deleted)
    });
    let lines = journal.lines();
    let find = |event: &str, name: &str| lines.iter().position(|line| line[0] == event && line[1] == name);
    let hold = |(name, done): &(String, Done)| {
        let code = done.status.code();
        assert!(code == Some(0) || code == Some(76) && done.stderr.contains("lost 'k'"), "{name}: {done:#?}");
        // A run that lasts for half a second notices the deletion, and stops its command.
        if code == Some(76) && find("leave", name).is_none() {
            return None;
        }
        let file = lines.iter().find(|line| line[0] == "file" && line[1] == *name).expect("each names its file");
        assert_eq!(file.len(), 3, "one file of the store is open: {file:?}");
        let (enter, leave) = (find("enter", name).expect("it entered"), find("leave", name).expect("it left"));
        Some(Holder { file: file[2].clone(), enter, leave, code })
    };
    let holds: Vec<Holder> = outcomes.iter().flat_map(|(dones, _)| dones).filter_map(hold).collect();
    for hold in &holds {
        let deleted = find("deleted", &hold.file);
        // A run must exit with 76 if its file was deleted before it ended, and must not if its file was never deleted.
        assert!(deleted.is_none_or(|at| at > hold.leave) || hold.code == Some(76), "exited with success: {hold:?}");
        assert!(hold.code == Some(0) || deleted.is_some(), "lost without a reason: {hold:?}");
    }
    for (at, one) in holds.iter().enumerate() {
        for other in holds[at + 1..].iter().filter(|other| one.enter < other.leave && other.enter < one.leave) {
            assert_rule!(one.file != other.file, "two hold the same file");
            assert_rule!([one.code, other.code].contains(&Some(76)), "both exited with success: {one:?} {other:?}");
        }
    }
    assert!(holds.iter().any(|hold| hold.code == Some(76)), "no file was deleted while its key was held");
}
