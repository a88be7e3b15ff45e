//! The released binary and the new one share a store. Each must see and respect the locks of the other.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, iter, thread};

use dlock::store::FileBackend;
use nix::sys::signal::Signal;
use serde_json::Value;

use super::released;
use crate::cli::history::month::totals;
use crate::support::journal::assert_order;
use crate::support::{DLOCK, Done, Running, Store, command, finish, wait_for};

#[test(ci, crowd)]
fn no_update_is_lost_while_the_files_of_free_keys_are_deleted() {
    let Some(released) = released() else { return };
    let store = Store::new();
    fs::write(store.path("counter"), "0\n").expect("a file");
    let enough = AtomicBool::new(false);
    let count = |binary| {
        let args = ["run", "k", "--", "sh", "-c", "read n <counter; echo $((n + 1)) >counter"];
        let run = || finish(store.dlock_of(binary, &args).current_dir(store.dir.path())).is(0, "", "");
        iter::repeat_with(run).take_while(|()| !enough.load(Ordering::Relaxed)).count() + 1
    };
    let runs: usize = thread::scope(|scope| {
        let threads = [DLOCK.path(), released].map(|binary| scope.spawn(move || count(binary)));
        let directory = FileBackend::open(&store.path("locks"), true).expect("it is ours");
        let mut files = BTreeSet::new();
        while files.len() < 20 {
            files.extend(fs::metadata(store.key_file("k")).map(|file| file.ino()));
            directory.clean_up(Duration::ZERO, Duration::ZERO);
        }
        enough.store(true, Ordering::Relaxed);
        threads.map(|thread| thread.join().expect("its runs succeed")).iter().sum()
    });
    assert_eq!(fs::read_to_string(store.path("counter")).expect("a file"), format!("{runs}\n"));
}

#[test(ci, crowd)]
fn both_versions_see_all_of_a_long_queue_and_lose_no_update() {
    const WAITERS: usize = 160;
    let Some(released) = released() else { return };
    let store = Store::new();
    let counter = store.path("counter");
    fs::write(&counter, "0\n").expect("a file");
    let versions = [DLOCK.path(), released].map(|binary| Version { store: &store, binary });
    let holder = versions[0].hold("k", &[]);
    let count = format!("read n <{0}; echo $((n + 1)) >{0}", counter.display());
    let waiters: Vec<Running> =
        (0..WAITERS).map(|number| versions[number % 2].start("k", &["-w", "5m"], &count)).collect();
    for version in versions {
        wait_for("all waiters to queue", || {
            let status = version.json(&["status", "k", "--json"]);
            status["keys"][0]["queue"].as_array().is_some_and(|queue| queue.len() == WAITERS)
        });
    }
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
    assert_eq!(fs::read_to_string(counter).expect("a file"), format!("{WAITERS}\n"));
}

/// One of the two binaries on a store.
#[derive(Clone, Copy)]
struct Version<'a> {
    store: &'a Store,
    binary: &'static str,
}

impl Version<'_> {
    fn run(self, args: &[&str]) -> Done {
        crate::support::finish(self.store.dlock_of(self.binary, args).stdin(std::process::Stdio::null()))
    }

    /// Holds a key until stdin is closed.
    fn hold(self, key: &str, options: &[&str]) -> Running {
        let mut holder = self.start(key, options, "echo ready; cat >/dev/null");
        holder.await_line("ready");
        holder
    }

    /// Holds a key. When the command is asked to stop, it prints `stopping` and stays until stdin is closed.
    fn hold_and_stop_slowly(self, key: &str, options: &[&str]) -> Running {
        let script = "trap 'echo stopping; read line; exit' TERM; echo ready; sleep 600 & wait";
        let mut holder = self.start(key, &[&["--ttl", "2m", "-k", "1m"], options].concat(), script);
        holder.await_line("ready");
        self.store.await_listening(&holder);
        holder
    }

    /// Waits in the queue of a key, and prints `in` once it has the key.
    fn wait(self, key: &str, options: &[&str]) -> Running {
        let waiter = self.start(key, options, "echo in");
        let pid = waiter.pid().as_raw();
        wait_for("the waiter in the queue", || self.store.queue(key).contains(&pid));
        waiter
    }

    fn start(self, key: &str, options: &[&str], script: &str) -> Running {
        let args = [&["run", key], options, &["--", "sh", "-c", script]].concat();
        Running::start(&mut self.store.dlock_of(self.binary, &args))
    }

    fn json(self, args: &[&str]) -> Value {
        let done = self.run(args);
        serde_json::from_str(&done.stdout).unwrap_or_else(|error| panic!("{error}: {done:#?}"))
    }

    fn fence(self, key: &str) -> u64 {
        self.run(&["fence", key]).stdout.trim().parse().expect("a fence is a number")
    }
}

/// Runs a test twice: with the released version first, and with the new one first.
///
/// Each run uses its own key, because the version that creates a record determines its layout.
fn both_ways<'a>(store: &'a Store, test: impl Fn(Version<'a>, Version<'a>, &str)) {
    let Some(binary) = released() else { return };
    let [old, new] = [binary, DLOCK.path()].map(|binary| Version { store, binary });
    test(old, new, "made-by-old");
    test(new, old, "made-by-new");
}

#[test(ci(each_kind, quorum))]
fn each_version_enters_the_lease_of_an_owner_of_the_other_in_turn(store: &Store) {
    both_ways(store, |first, second, key| {
        let lease = first.run(&["acquire", key, "--owner", "pr", "--ttl", "1h"]).stdout;
        second.run(&["acquire", key, "--owner", "pr"]).is(0, &lease, "");
        for (inside, outside) in [(first, second), (second, first)] {
            let step = inside.hold(key, &["--owner", "pr"]);
            outside.run(&["run", "-n", key, "--owner", "pr", "--", "true"]).says(75, &[key]);
            step.finish().is(0, "", "");
        }
        second.run(&["run", "-n", key, "--owner", "other", "--", "true"]).says(75, &["is held by"]);
        second.run(&["release", key, "--owner", "pr"]).is(0, "", "");
        first.run(&["run", "-n", key, "--", "true"]).is(0, "", "");
    });
}

#[test(ci(each_kind, quorum))]
fn each_version_frees_the_lease_of_an_owner_only_after_the_run_inside(store: &Store) {
    both_ways(store, |first, second, key| {
        let lease = first.run(&["acquire", key, "--owner", "pr", "--ttl", "1h"]).stdout;
        second.run(&["renew", key, lease.trim()]).is(0, "", "");
        let script = "trap 'echo stopping; read line; exit' TERM; echo ready; sleep 600 & wait";
        let mut inside = first.start(key, &["--owner", "pr", "--ttl", "60s", "-k", "30s"], script);
        inside.await_line("ready");
        let unlock = Running::start(&mut store.dlock_of(second.binary, &["unlock", key, "--yes"]));
        inside.await_line("stopping");
        second.run(&["run", "-n", key, "--", "true"]).says(75, &["is held by"]);
        inside.finish().says(76, &["was unlocked by"]);
        unlock.finish().is(0, "", "");
        second.run(&["run", "-n", key, "--", "true"]).is(0, "", "");
    });
}

#[test(ci(each_kind, quorum))]
fn each_version_can_release_the_lease_of_a_keeper_of_the_other(store: &Store) {
    both_ways(store, |first, second, key| {
        let steps = [
            format!("lease=$('{}' acquire {key} --while $$); echo ready; read line", first.binary),
            format!("'{}' release {key} $lease; echo released; read line; echo spared", second.binary),
        ];
        let mut script = Running::start(command("sh").args(["-c", &steps.join("; ")]).env("DLOCK_STORE", store.url()));
        script.await_line("ready");
        second.run(&["run", "-n", key, "--", "true"]).says(75, &["is held by"]);
        script.write_line("");
        script.await_line("released");
        second.run(&["run", "-w", "20s", key, "--", "true"]).is(0, "", "");
        script.finish().is(0, "spared\n", "");
    });
}

#[test(ci(each_kind))]
fn each_version_keeps_the_terms_of_a_queue_and_a_key(store: &Store) {
    both_ways(store, |first, second, key| {
        let holder = first.hold(key, &["--sequence", "5"]);
        let waiters = [second.wait(key, &[]), first.wait(key, &["--first", "--sequence", "7"]), second.wait(key, &[])];
        let queue = second.json(&["status", "--json", key])["keys"][0]["queue"].clone();
        assert_eq!(queue[0]["pid"], waiters[1].pid().as_raw(), "{queue}");
        let old_build = || second.run(&["run", key, "--sequence", "6", "--", "true"]);
        old_build().says(75, &["superseded by build 7"]);
        holder.finish().is(0, "", "");
        for waiter in waiters {
            waiter.finish().is(0, "in\n", "");
        }
        old_build().says(75, &["superseded by build 7, which has held it"]);
    });
}

#[test(ci(each_kind, quorum), all(every_store))]
fn each_version_shows_the_holder_of_the_other_and_waits_for_it(store: &Store) {
    both_ways(store, |first, second, key| {
        let holder = first.hold(key, &["--note", "ours"]);
        second.run(&["run", "-n", key, "--", "true"]).says(75, &["is held by", &holder.pid().to_string()]);
        let status = second.json(&["status", "--json", key]);
        let shown = &status["keys"][0]["holders"][0];
        assert_eq!((&shown["pid"], &shown["note"]), (&holder.pid().as_raw().into(), &"ours".into()), "{status}");
        let waiter = second.wait(key, &[]);
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "in\n", "");
    });
}

#[test(ci(each_kind, quorum), all(every_store))]
fn each_version_can_unlock_a_holder_of_the_other(store: &Store) {
    both_ways(store, |first, second, key| {
        let holder = first.hold(key, &[]);
        store.await_listening(&holder);
        second.run(&["unlock", "--yes", "-w", "20s", key]).is(0, "", "");
        holder.finish().says(76, &[key]);
        second.run(&["run", "-n", key, "--", "true"]).is(0, "", "");
    });
}

#[test(ci(each_kind), all(ordered_stores))]
fn a_holder_of_the_released_version_is_replaced(store: &Store) {
    let Some(binary) = released() else { return };
    check_replacement(Version { store, binary }, Version { store, binary: DLOCK.path() });
}

#[test(ci(each_kind), all(ordered_stores))]
fn a_holder_of_the_new_version_is_replaced(store: &Store) {
    let Some(binary) = released() else { return };
    check_replacement(Version { store, binary: DLOCK.path() }, Version { store, binary });
}

/// Checks that a build of `second` stops a holder of `first`, and waits for its end ahead of the queue.
fn check_replacement(first: Version, second: Version) {
    let mut holder = first.hold_and_stop_slowly("k", &["--sequence", "1"]);
    let waiter = first.wait("k", &[]);
    let newer = second.wait("k", &["--replace", "--sequence", "2"]);
    holder.await_line("stopping");
    assert_eq!(first.store.queue("k"), [newer.pid().as_raw(), waiter.pid().as_raw()]);
    holder.finish().says(76, &["replaced", &format!("pid {}", newer.pid())]);
    newer.finish().is(0, "in\n", "");
    waiter.finish().is(0, "in\n", "");
    for version in [first, second] {
        assert!(version.run(&["history", "k"]).stdout.contains("replaced by"));
    }
}

#[test(ci(each_kind), all(ordered_stores))]
fn each_version_supersedes_a_replacing_waiter_of_the_other(store: &Store) {
    both_ways(store, |first, second, key| {
        let mut holder = second.hold_and_stop_slowly(key, &[]);
        let earlier = first.wait(key, &["--replace"]);
        holder.await_line("stopping");
        let later = second.wait(key, &["--replace"]);
        earlier.finish().says(75, &["superseded by a later run with '--replace'"]);
        holder.finish().says(76, &["replaced"]);
        later.finish().is(0, "in\n", "");
    });
}

#[test(ci(each_kind, quorum), all(every_store))]
fn each_version_can_reenter_a_lease_of_the_other(store: &Store) {
    both_ways(store, |first, second, key| {
        let inner = format!("echo $DLOCK_FENCE; '{}' run -n {key} -- sh -c 'echo $DLOCK_FENCE'", second.binary);
        let done = first.run(&["run", key, "--", "sh", "-c", &inner]);
        let lines: Vec<&str> = done.stdout.lines().collect();
        assert!(lines.len() == 2 && lines[0] == lines[1] && done.stderr.is_empty(), "{done:#?}");
        assert_eq!(done.status.code(), Some(0));
    });
}

#[test(ci(each_kind))]
fn both_versions_name_the_same_server_to_nested_runs(store: &Store) {
    let Some(binary) = released() else { return };
    let args = ["run", "k", "-c", "printf %s \"$DLOCK_RESOLVED\""];
    let old = Version { store, binary }.run(&args);
    let is_resolved = ["s3:", "kubernetes:"].iter().any(|scheme| store.url().starts_with(scheme));
    assert_eq!(!old.stdout.is_empty(), is_resolved, "{old:#?}");
    store.run(&args).is(0, &old.stdout, "");
}

#[test(ci(each_kind, bare_quorum), all(ordered_stores))]
fn each_version_can_renew_check_and_release_a_lease_of_the_other(store: &Store) {
    both_ways(store, |first, second, key| {
        let id = first.run(&["acquire", "--ttl", "1m", key]).stdout;
        let id = id.trim();
        second.run(&["renew", "--ttl", "1h", key, id]).is(0, "", "");
        let left: u64 = first.run(&["check", key, id]).stdout.trim().parse().expect("seconds");
        assert!((3500..=3600).contains(&left), "{left}");
        second.run(&["release", key, id]).is(0, "", "");
        first.run(&["check", key, id]).says(76, &["is not held by lease"]);
    });
}

#[test(ci(each_kind, quorum), all(every_store))]
fn each_version_respects_the_minimum_hold_time_of_the_other(store: &Store) {
    both_ways(store, |first, second, key| {
        first.run(&["run", "--min-hold", "1h", key, "--", "true"]).is(0, "", "");
        second.run(&["run", "-n", key, "--", "true"]).says(75, &["stays taken for"]);
        second.run(&["unlock", "--yes", key]).is(0, "", "");
        first.run(&["run", "-n", key, "--", "true"]).is(0, "", "");
    });
}

#[test(ci(each_kind, quorum), all(every_store))]
fn each_version_respects_and_keeps_a_success_of_the_other(store: &Store) {
    both_ways(store, |first, second, key| {
        let once = |version: Version| version.run(&["run", "-n", "--once-per", "1h", key, "--", "echo", "ran"]);
        once(first).is(0, "ran\n", "");
        once(second).says(75, &["has succeeded "]);
        // These runs push the success out of the events.
        for _ in 0..17 {
            second.run(&["run", key, "--", "false"]).is(1, "", "");
        }
        for version in [first, second] {
            once(version).says(75, &["has succeeded "]);
        }
    });
}

#[test(ci(each_kind, bare_quorum), all(ordered_stores))]
fn each_version_respects_and_keeps_a_schedule_of_the_other(store: &Store) {
    let yearly = crate::jobs::schedule::yearly();
    both_ways(store, |first, second, key| {
        let job = |version: Version, program| version.run(&["run", "-q", key, &yearly, "--", program]);
        job(first, "false").is(1, "", "");
        assert_eq!(second.json(&["overdue", "--json", key])["jobs"][0]["key"], key);
        job(first, "true").is(0, "", "");
        let schedule = || store.status(key)["schedule"].clone();
        let before = schedule();
        second.run(&["run", key, "--once-per", "1h", "--", "true"]).says(75, &["has succeeded"]);
        // These runs push the success out of the events.
        for _ in 0..17 {
            second.run(&["run", key, "--", "true"]).is(0, "", "");
        }
        second.run(&["pause", key, "--for", "1h"]).is(0, "", "");
        second.run(&["resume", key]).is(0, "", "");
        assert!(before["last_success"].is_object() && schedule() == before, "{before}");
        job(second, "true").is(75, "", "");
        second.run(&["forget", key, "--yes"]).is(0, "", "");
        first.run(&["run", key, "--once-per", "1h", "--", "true"]).is(0, "", "");
        job(first, "true").is(0, "", "");
    });
}

#[test(ci(each_kind, quorum), all(every_store))]
fn each_version_counts_and_keeps_the_attempts_of_the_other(store: &Store) {
    let yearly = crate::jobs::schedule::yearly();
    both_ways(store, |first, second, key| {
        let job = |version: Version| {
            version.run(&[
                "run",
                key,
                &yearly,
                "--attempts=2",
                "--start-within=300d",
                "-c",
                "echo $DLOCK_ATTEMPT; exit 3",
            ])
        };
        job(first).is(3, "1\n", "");
        second.run(&["run", key, "--", "true"]).is(0, "", "");
        for version in [first, second] {
            let schedule = &version.json(&["status", "--json", key])["keys"][0]["schedule"];
            let numbers = ["attempts", "max_attempts", "start_within_ms"].map(|name| schedule[name].as_u64());
            assert_eq!(numbers, [1, 2, 300 * 86_400_000].map(Some), "{schedule}");
        }
        job(second).is(3, "2\n", "");
        for version in [first, second] {
            job(version).says(75, &["has had 2 attempts", "(exit 3 on "]);
            assert_eq!(version.json(&["overdue", "--json", "--grace", "366d", key])["jobs"][0]["key"], key);
        }
        second.run(&["forget", key, "--yes"]).is(0, "", "");
        job(first).is(3, "1\n", "");
    });
}

#[test(ci(each_kind, quorum), all(every_store))]
fn the_released_version_works_on_a_store_with_an_id_and_keeps_it(store: &Store) {
    let Some(binary) = released() else { return };
    check_store_id(Version { store, binary: DLOCK.path() }, Version { store, binary });
}

#[test(ci(each_kind, quorum), all(every_store))]
fn the_new_version_works_on_a_store_with_an_id_of_the_released_one_and_keeps_it(store: &Store) {
    let Some(binary) = released() else { return };
    check_store_id(Version { store, binary }, Version { store, binary: DLOCK.path() });
}

/// Checks that `second` accepts only the id that `first` has given to the store, and keeps that id.
fn check_store_id(first: Version, second: Version) {
    let with_id = |version: Version, id: &str, args: &[&str]| {
        finish(version.store.dlock_of(version.binary, args).env("DLOCK_STORE_ID", id))
    };
    let setup = first.run(&["setup"]);
    let id = setup.store_id();
    let run = ["run", "k", "--", "true"];
    with_id(second, "other", &run).says(78, &[&format!("has the id '{id}', not 'other'")]);
    with_id(second, id, &["status"]).is(1, "", "");
    for args in [&run[..], &["pause", "*", "--for", "1h"], &["resume", "*"], &["overdue"]] {
        with_id(second, id, args).is(0, "", "");
    }
    assert_eq!(second.run(&["setup"]).store_id(), id);
    with_id(first, id, &run).is(0, "", "");
}

#[cfg(feature = "redis")]
#[test(ci(redis))]
fn the_released_version_changes_the_nodes_of_a_ring_with_an_id() {
    use crate::support::redis::{REDIS, ServerList};
    let Some(released) = released().filter(|_| crate::support::has(REDIS)) else { return };
    let nodes = ServerList::start(REDIS, 3, &[]);
    let [before, after] = [&[0, 1][..], &[1, 2]].map(|numbers| Store::new().at_url(&nodes.url("ring", numbers)));
    let setup = before.run(&["setup"]);
    assert_eq!(finish(&mut after.dlock_of(released, &["setup"])).store_id(), setup.store_id());
    assert_eq!(after.run(&["setup"]).store_id(), setup.store_id());
    finish(after.dlock(&["overdue"]).env("DLOCK_STORE_ID", setup.store_id())).is(0, "", "");
}

#[test(ci(each_kind, quorum), all(every_store))]
fn each_version_respects_a_pause_of_the_other_and_can_end_it(store: &Store) {
    both_ways(store, |first, second, key| {
        let [pattern, held, unused, exact] = ["/*", "/held", "/unused", "-exact"].map(|end| format!("{key}{end}"));
        let holder = second.hold(&held, &["--ttl", "15s"]);
        first.run(&["pause", &pattern, &exact, "--for", "1h", "--note", "INC-42"]).says(0, &["is still held"]);
        let end = || {
            let status = store.status(&held);
            let mut holders = status["holders"].as_array().expect("a list").iter();
            holders.find(|holder| holder["pause"].is_null()).expect("the key is held")["until"].clone()
        };
        let before = end();
        if store.beats() {
            wait_for("a renewal", || end() != before);
        }
        let waiter = second.wait(&held, &[]);
        holder.finish().is(0, "", "");
        for key in [&held, &unused, &exact] {
            second.run(&["run", "-n", key, "--", "true"]).says(75, &["is paused for 59m ", "'INC-42'"]);
        }
        let status = second.json(&["status", "--json"]);
        assert_eq!(status["pauses"].as_array().map(Vec::len), Some(2), "{status}");
        second.run(&["resume", &pattern, &exact]).is(0, "", "");
        waiter.finish().is(0, "in\n", "");
        for key in [&held, &unused, &exact] {
            first.run(&["run", "-n", key, "--", "echo", "free"]).is(0, "free\n", "");
        }
    });
}

#[test(ci(each_kind, quorum), all(every_store))]
fn each_version_shows_the_refusals_and_unlock_notes_of_the_other(store: &Store) {
    both_ways(store, |first, second, key| {
        let holder = second.hold(key, &[]);
        first.run(&["run", "-n", "--note", "nightly", key, "--", "true"]).says(75, &["is held by"]);
        let history = second.json(&["history", "--json", key]);
        let refused = &history["refused"][0];
        assert_eq!((&refused["reason"], &refused["note"]), (&"held".into(), &"nightly".into()), "{history}");
        store.await_listening(&holder);
        first.run(&["unlock", "--yes", "-w", "20s", "--note", "INC-7", key]).is(0, "", "");
        holder.finish().says(76, &["'INC-7'"]);
        let table = second.run(&["history", key]).stdout;
        assert!(table.contains("'INC-7'"), "{table}");
    });
}

/// Waiters of the first version fill the record. Behind them, in the overflow queue, the versions alternate.
///
/// S3, Kubernetes and NFS keep all waiters in the record.
#[test(ci(file, redis, postgres, mysql, nats, etcd), crowd)]
fn each_version_keeps_the_order_of_a_long_queue_of_the_other(store: &Store) {
    // A record in a database has the most room for waiters. Long notes make the record in a file long, too.
    const RECORD: usize = 64;
    const LATE: usize = 6;
    let note = "n".repeat(600);
    both_ways(store, |first, second, key| {
        let holder = second.hold(key, &[]);
        let mut waiters: Vec<Running> = (0..RECORD).map(|_| first.start(key, &["--note", &note], "true")).collect();
        store.await_waiting(key, RECORD);
        let order = store.path(key);
        for (number, version) in [second, first].into_iter().cycle().take(LATE).enumerate() {
            waiters.push(version.start(key, &[], &format!("echo {number} >>{}", order.display())));
            store.await_waiting(key, waiters.len());
        }
        let [seen, shown] = [first, second].map(|version| {
            let status = version.json(&["status", "--json", key]);
            let queue = status["keys"][0]["queue"].as_array().expect("status names the queue");
            queue.iter().map(|waiter| waiter["pid"].clone()).collect::<Vec<_>>()
        });
        assert_eq!((seen.len(), &seen), (RECORD + LATE, &shown));
        holder.finish().is(0, "", "");
        for waiter in waiters {
            waiter.finish().is(0, "", "");
        }
        let entered = fs::read_to_string(order).expect("a file");
        assert_order(&entered.lines().collect::<Vec<_>>(), &["0", "1", "2", "3", "4", "5"]);
    });
}

#[test(ci(each_kind, quorum), all(every_store))]
fn a_holder_of_the_released_version_survives_all_commands_of_the_new_one(store: &Store) {
    let Some(binary) = released() else { return };
    let [old, new] = [binary, DLOCK.path()].map(|binary| Version { store, binary });
    let holder = old.hold("k", &["--ttl", "15s"]);
    new.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by"]);
    new.run(&["run", "-w", "0.1", "k", "--", "true"]).says(75, &["'k' is held by"]);
    new.run(&["acquire", "-n", "--ttl=30", "k"]).says(75, &["'k' is held by"]);
    new.run(&["unlock", "--yes", "--lease", "00000000", "k"]).says(75, &["'k'"]);
    for args in [&["status", "k"][..], &["history", "k"], &["fence", "k"], &["metrics"]] {
        assert_eq!(new.run(args).status.code(), Some(0), "{args:?}");
    }
    let killed = new.wait("k", &[]);
    killed.signal(Signal::SIGKILL);
    drop(killed);
    let waiter = new.wait("k", &[]);
    if store.beats() {
        // The renewal would fail if the old holder could not read the record.
        let before = store.status("k")["holders"][0]["until"].clone();
        wait_for("a renewal", || store.status("k")["holders"][0]["until"] != before);
    }
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "in\n", "");
}

#[test(ci(each_kind, bare_quorum), all(ordered_stores))]
fn both_versions_show_the_same_fence_and_history(store: &Store) {
    both_ways(store, |first, second, key| {
        first.run(&["run", key, "--", "sh", "-c", "exit 3"]).is(3, "", "");
        second.run(&["run", "--note", "n", key, "--", "true"]).is(0, "", "");
        let fence = first.fence(key);
        assert_eq!(fence, second.fence(key));
        second.run(&["run", "--if-fence", &fence.to_string(), key, "--", "true"]).is(0, "", "");
        assert_rule!(first.fence(key) > fence);
        let [seen, shown] = [first, second].map(|version| version.json(&["history", "--json", key]));
        assert_eq!(seen["events"], shown["events"]);
        assert!(seen["events"].as_array().is_some_and(|events| events.len() >= 6), "{seen}");
    });
}

#[test(ci(each_kind), all(ordered_stores))]
fn both_versions_use_the_same_queue_and_can_share_a_key(store: &Store) {
    both_ways(store, |first, second, key| {
        let readers = [first.hold(key, &["-s"]), second.hold(key, &["-s"])];
        let waiters = [first, second, first].map(|version| version.wait(key, &[]));
        let pids: Vec<i32> = waiters.iter().map(|waiter| waiter.pid().as_raw()).collect();
        assert_eq!(store.queue(key), pids);
        for reader in readers {
            reader.finish().is(0, "", "");
        }
        for waiter in waiters {
            waiter.finish().is(0, "in\n", "");
        }
    });
}

#[test(ci(each_kind, quorum), all(every_store))]
fn both_versions_take_turns_on_a_job_and_lose_no_success_attempt_or_count(store: &Store) {
    let yearly = crate::jobs::schedule::yearly();
    both_ways(store, |first, second, key| {
        let job = |version: Version, script| version.run(&["run", "-q", key, &yearly, "--attempts", "4", "-c", script]);
        let totals = || [first, second].map(|version| totals(&version.run(&["history", key, "--daily", "--json"])));
        for (version, attempt) in [first, second, first, second].into_iter().zip(1..) {
            job(version, "printenv DLOCK_ATTEMPT; false").is(1, &format!("{attempt}\n"), "");
        }
        first.run(&["run", "--catch-up", key, "--", "printenv", "DLOCK_ATTEMPT"]).is(0, "5\n", "");
        job(second, "another-command").is(75, "", "");
        assert_eq!(totals(), [[1, 4, 0, 0]; 2]);

        second.run(&["forget", key, "--yes"]).is(0, "", "");
        assert_eq!(totals(), [[0; 4]; 2]);
        first.run(&["run", key, "--", "true"]).is(0, "", "");
        assert_eq!(totals(), [[1, 0, 0, 0]; 2]);
    });
}

#[test(ci(file, redis), all(every_store))]
fn each_version_keeps_the_counts_of_the_other_after_their_events_are_gone(store: &Store) {
    both_ways(store, |first, second, key| {
        first.run(&["run", key, "--", "true"]).is(0, "", "");
        first.run(&["run", key, "--", "false"]).is(1, "", "");
        // These runs push the failure out of the events.
        for _ in 0..16 {
            second.run(&["run", key, "--", "true"]).is(0, "", "");
        }
        for version in [first, second] {
            assert_eq!(totals(&version.run(&["history", key, "--daily", "--json"])), [17, 1, 0, 0]);
            assert_eq!(version.json(&["history", key, "--daily", "--json"])["days"][0]["partial"], false);
            let table = version.run(&["jobs", key]).stdout;
            assert!(table.contains(".x") && !table.contains('?'), "{table}");
        }
    });
}

#[test(ci(file, redis), all(each_kind))]
fn a_released_line_shares_its_job_with_a_loop(store: &Store) {
    let Some(released) = released() else { return };
    let schedule = crate::jobs::schedule::yearly();
    let line = |script| {
        finish(&mut store.dlock_of(released, &["run", "-nq", &schedule, "--attempts", "2", "k", "-c", script]))
    };
    line("exit 3").is(3, "", "");
    let crontab = store.path("crontab");
    let times = schedule.replace("--schedule=", "");
    fs::write(&crontab, format!("# dlock: k --attempts 2 --retry-after 0\n{times} echo $DLOCK_ATTEMPT\n"))
        .expect("a file");
    let mut running = Running::start(store.dlock(&["cron"]).arg(crontab));
    running.await_line("k: 2");
    running.await_message("'k' has succeeded");
    line("echo again").is(75, "", "");
    finish(&mut store.dlock_of(released, &["overdue", "k"])).is(0, "", "");
}
