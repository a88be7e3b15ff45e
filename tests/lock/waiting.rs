//! The queue: its order, its time limits, and the cost of waiting.

use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::activity::{Activity, at_rest, open_files};
use crate::support::journal::{Journal, assert_order};
use crate::support::{Running, Store, child_of, is_alive, wait_for};

/// How long a waiter can leave an offered key untaken.
///
/// A handover that takes less time did not wait for the end of an offer.
const OFFER: Duration = Duration::from_secs(1);

/// The longest delay that two frozen waiters at the head of the queue cause.
///
/// The waiter behind them is not notified. It proceeds when it polls and both offers have ended.
const POLL_DELAY: Duration = Duration::from_secs(22);

/// How long a test observes that nothing happens. Longer than the TTL of `SHORT` and than `OFFER`.
const QUIET_TIME: Duration = Duration::from_millis(1500);

/// A short TTL that a calm machine can still renew in time.
const SHORT: [&str; 2] = ["--ttl", "1s"];

fn names(count: usize) -> Vec<String> {
    (1..=count).map(|number| format!("w{number}")).collect()
}

/// Queues a waiter for `k` for each name, in this order. Each of them will hold the key until its stdin is closed.
fn queue_up(store: &Store, journal: &Journal, names: &[String]) -> Vec<Running> {
    names.iter().map(|name| store.waiting("k", &[], &journal.stay(name))).collect()
}

#[test(quick(file, redis), ci(each_kind, pooler), calm)]
fn fifty_waiters_get_the_key_in_order_of_arrival(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let names = names(50);
    let waiters: Vec<_> = names.iter().map(|name| store.waiting("k", &[], &journal.visit(name, ":"))).collect();
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
    journal.assert_order(&names);
    assert_eq!(journal.most_at_once(), 1);
}

/// An overloaded server ends the leases of waiters that renew late, and they lose their places.
///
/// On S3 and Kubernetes all waiters are in one record, so the cost of a waiter is not constant.
#[test(ci(file, redis), all(postgres, mysql, nats, etcd), alone)]
fn three_hundred_waiters_get_the_key_at_a_constant_cost_each(store: &Store) {
    const WAITERS: usize = 300;
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let mut waiters = Vec::new();
    for number in 0..WAITERS {
        let script = journal.visit(&format!("{number}"), ":");
        let mut waiter = store.dlock(&["run", "k", "--", "sh", "-c", &script]);
        // Pipes to all waiters could exceed the limit on open files of this process.
        let waiter = waiter.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("dlock starts");
        waiters.push(waiter);
        if waiters.len().is_multiple_of(50) {
            store.await_waiting("k", waiters.len());
        }
    }
    let queue = store.queue("k");
    let samples = [queue[9], queue[WAITERS - 11]];
    let [early, late] = &at_rest(&samples)[..] else { panic!("two were looked at") };
    assert_eq!(early.threads(), late.threads());
    assert_eq!(open_files(samples[0]).len(), open_files(samples[1]).len());
    let number = |pid: &i32| waiters.iter().position(|waiter| waiter.id().cast_signed() == *pid);
    let order: Vec<_> = queue.iter().map(|pid| number(pid).expect("ours").to_string()).collect();
    holder.finish().is(0, "", "");
    for mut waiter in waiters {
        assert!(waiter.wait().expect("it can be waited for").success());
    }
    journal.assert_order(&order);
    assert_eq!(journal.most_at_once(), 1);
}

#[test(quick, ci, calm)]
fn a_handover_wakes_at_most_two_waiters() {
    const WAITERS: usize = 24;
    const HAND_OVERS: usize = 5;
    let store = Store::new();
    let journal = Journal::new(&store);
    let mut holder = store.hold("k");
    let names = names(WAITERS);
    let mut waiters = queue_up(&store, &journal, &names);
    let last = waiters[WAITERS - 1].pid().as_raw();
    let (threads, files) = (at_rest(&[last])[0].threads(), open_files(last).len());
    for name in &names[..HAND_OVERS] {
        // The first waiter takes the key, and the second one learns that it is next.
        let next = waiters.remove(0);
        let others: Vec<i32> = waiters.iter().map(|waiter| waiter.pid().as_raw()).collect();
        let before = at_rest(&others);
        holder.finish().is(0, "", "");
        journal.await_entry(name);
        let woken = woken(&before, &at_rest(&others));
        assert!(woken.is_empty() || woken == [0], "{name} took the key, and these of those behind it woke: {woken:?}");
        holder = next;
    }
    // Only the two waiters behind the leaving one watched it, so only they may wake up.
    let pids: Vec<i32> = waiters.iter().map(|waiter| waiter.pid().as_raw()).collect();
    let others = [&pids[..5], &pids[6..]].concat();
    let before = at_rest(&others);
    let leaver = waiters.remove(5);
    leaver.signal(Signal::SIGTERM);
    leaver.finish().died_of(Signal::SIGTERM);
    let woken = woken(&before, &at_rest(&others));
    assert!(woken.iter().all(|at| [5, 6].contains(at)), "the sixth left, and these woke: {woken:?}");
    assert_eq!((at_rest(&[last])[0].threads(), open_files(last).len()), (threads, files));
}

/// The kernel searches the locks of all waiters whenever a descriptor of the file is closed.
#[test(quick, ci, calm)]
fn a_waiter_has_the_file_of_its_key_open_once() {
    let store = Store::new();
    let _holder = store.hold("k");
    let waiters = [(); 3].map(|()| store.waiting("k", &[], "true"));
    let pids = waiters.each_ref().map(|waiter| waiter.pid().as_raw());
    at_rest(&pids);
    let file = store.key_file("k").canonicalize().expect("the key has a file").display().to_string();
    assert_eq!(pids.map(|pid| open_files(pid).iter().filter(|open| **open == file).count()), [1; 3]);
}

/// Returns the indexes of the processes that ran between two observations.
fn woken(before: &[Activity], after: &[Activity]) -> Vec<usize> {
    (0..before.len()).filter(|at| before[*at] != after[*at]).collect()
}

#[test(quick, ci, calm)]
fn idle_holders_and_waiters_use_no_cpu_time() {
    let store = Store::new();
    let inside = "echo ready; cat >/dev/null";
    let holders = [
        store.hold("k"),
        store.holding("slots", &["--slots", "2"], inside),
        store.holding("slots", &["--slots", "2"], inside),
        store.holding("shared", &["-s"], inside),
    ];
    // Listening for changes is the last step of a new holder.
    for holder in &holders {
        store.await_listening(holder);
    }
    let waiters = [
        store.waiting("k", &[], "true"),
        store.waiting("k", &["-w", "1h"], "true"),
        store.waiting("k", &["-s"], "true"),
        store.waiting("k", &SHORT, "true"),
        store.waiting("slots", &["--slots", "2"], "true"),
        store.waiting("slots", &["--slots", "2"], "true"),
        store.waiting("shared", &[], "true"),
        store.waiting("shared", &["-s"], "true"),
    ];
    let dlocks = holders.iter().chain(&waiters).map(|running| running.pid().as_raw());
    let pids: Vec<i32> = dlocks.flat_map(|pid| [pid, child_of(pid)]).collect();
    let before = at_rest(&pids);
    thread::sleep(QUIET_TIME);
    let after: Vec<_> = pids.iter().map(|pid| Activity::of(*pid)).collect();
    assert_eq!(before, after);
}

#[test(quick(file, redis), ci(each_kind, pooler), calm)]
fn a_waiting_writer_goes_before_later_readers(store: &Store) {
    let journal = Journal::new(store);
    let first = store.holding("k", &["-s"], "echo ready; cat >/dev/null");
    let writer = store.waiting("k", &[], &journal.stay("writer"));
    // They are compatible with the first reader, but must queue behind the writer.
    let names = names(4);
    let readers: Vec<_> = names.iter().map(|name| store.waiting("k", &["-s"], &journal.stay(name))).collect();
    first.finish().is(0, "", "");
    journal.await_entry("writer");
    writer.finish().is(0, "", "");
    // Then all readers hold the key at once.
    for name in &names {
        journal.await_entry(name);
    }
    for reader in readers {
        reader.finish().is(0, "", "");
    }
    assert_order(&journal.entered()[..1], &["writer"]);
    assert!(journal.inside().contains(&vec!["writer".to_owned()]));
    assert_eq!(journal.most_at_once(), 4);
}

#[test(quick(file, redis), ci(every_store, pooler), calm)]
fn a_killed_waiter_is_skipped(store: &Store) {
    // Some stores notice the death at once. On the others, the dead waiter is offered the key, and the next one waits
    // until the offer ends.
    let (dead, limit) = if store.beats() { (1, OFFER * 3 + store.grain()) } else { (2, OFFER) };
    let journal = Journal::new(store);
    let mut holder = store.hold("k");
    let names = names(dead + 3);
    let mut waiters = queue_up(store, &journal, &names);
    let next = waiters[dead].pid().as_raw();
    for dead in waiters.drain(..dead) {
        dead.signal(Signal::SIGKILL);
        dead.finish().died_of(Signal::SIGKILL);
    }
    assert!(store.beats() || store.queue("k")[0] == next);
    let start = Instant::now();
    holder.finish().is(0, "", "");
    journal.await_entry(&names[dead]);
    assert_within!(start, limit);
    // Now a waiter dies while the key is offered to it.
    holder = waiters.remove(0);
    let frozen = waiters.remove(0);
    frozen.freeze();
    let start = Instant::now();
    holder.finish().is(0, "", "");
    frozen.signal(Signal::SIGKILL);
    journal.await_entry(&names[dead + 2]);
    assert_within!(start, limit);
    journal.assert_order(&[&names[dead], &names[dead + 2]]);
}

#[test(quick(file, redis), ci(each_kind, quorum, pooler), calm)]
fn a_signal_ends_a_waiter_at_once_and_removes_it_from_the_queue(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
        let before = store.waiting("k", &[], &journal.visit("before", ":"));
        let waiter = store.waiting("k", &[], &journal.visit("waiter", ":"));
        let after = store.waiting("k", &[], &journal.visit("after", ":"));
        for waiter in [waiter, after, before] {
            let start = Instant::now();
            waiter.signal(signal);
            wait_for("the end of a waiter", || !is_alive(waiter.pid().as_raw()) || start.elapsed() > OFFER * 5);
            waiter.signal(Signal::SIGKILL);
            waiter.finish().died_of(signal);
            assert_within!(start, Duration::from_secs(1), "{signal}");
        }
        assert_eq!(store.queue("k"), [0; 0], "{signal}");
    }
    holder.finish().is(0, "", "");
    assert_eq!(journal.entered(), [""; 0]);
}

#[test(quick(file, redis), ci(each_kind, quorum), calm)]
fn a_signal_before_the_grant_keeps_the_command_from_starting(store: &Store) {
    /// The signal and the grant arrive almost together, so a few attempts show whether the order matters.
    const TRIES: usize = 30;
    let journal = Journal::new(store);
    for attempt in 0..TRIES {
        let holder = store.hold("k");
        let waiter = store.waiting("k", &[], &journal.visit("waiter", ":"));
        // Others see it in the queue before it has given the file of the key back.
        if !store.polls() {
            at_rest(&[waiter.pid().as_raw()]);
        }
        waiter.freeze();
        waiter.signal(Signal::SIGTERM);
        holder.finish().is(0, "", "");
        waiter.signal(Signal::SIGCONT);
        waiter.finish().died_of(Signal::SIGTERM);
        assert_eq!(journal.entered(), [""; 0], "try {attempt}");
        store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    }
}

#[test(quick(file, redis), ci(every_store, pooler), calm)]
fn a_signal_during_the_handover_loses_neither_the_signal_nor_the_key(store: &Store) {
    const TRIES: u32 = 30;
    for attempt in 0..TRIES {
        let mut holder = store.hold("k");
        let waiter = store.waiting("k", &[], "exec sleep 30");
        let start = Instant::now();
        holder.close_stdin();
        thread::sleep(Duration::from_micros(200) * attempt);
        waiter.signal(Signal::SIGTERM);
        waiter.finish().died_of(Signal::SIGTERM);
        assert_within!(start, Duration::from_secs(10), "try {attempt}");
        holder.finish().is(0, "", "");
        store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
        assert_eq!(store.queue("k"), [0; 0], "try {attempt}");
    }
}

#[test(quick(file, redis), ci(every_store, pooler), calm)]
fn a_frozen_waiter_is_skipped_after_a_second_and_queues_again(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let mut waiters = queue_up(store, &journal, &names(3)).into_iter();
    let (frozen, second, third) = (waiters.next(), waiters.next(), waiters.next());
    let (frozen, second, third) = (frozen.expect("w1"), second.expect("w2"), third.expect("w3"));
    frozen.freeze();
    let start = Instant::now();
    holder.finish().is(0, "", "");
    journal.await_entry("w2");
    assert!(start.elapsed() >= OFFER, "{:?}", start.elapsed());
    assert_within!(start, OFFER * 3 + store.grain());
    assert_eq!(store.queue("k"), [third.pid().as_raw()]);
    // The thawed waiter finds that it has lost its place, and queues at the end.
    frozen.signal(Signal::SIGCONT);
    wait_for("w1 to wait again", || store.queue("k") == [third.pid().as_raw(), frozen.pid().as_raw()]);
    second.finish().is(0, "", "");
    third.finish().is(0, "", "");
    frozen.finish().is(0, "", "");
    journal.assert_order(&["w2", "w3", "w1"]);
    assert_eq!(journal.most_at_once(), 1);
}

#[test(quick(file, redis), ci(each_kind, quorum, pooler), calm)]
fn a_waiter_leaves_the_queue_after_its_timeout(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let first = store.waiting("k", &[], &journal.visit("w1", ":"));
    let start = Instant::now();
    let limited: Vec<_> = (0..5).map(|_| store.waiting("k", &["-w", "5"], &journal.visit("limited", ":"))).collect();
    let all_wait = Instant::now();
    let second = store.waiting("k", &[], &journal.visit("w2", ":"));
    assert_eq!(store.queue("k").len(), 7);
    for limited in limited {
        limited.finish().says(75, &["'k' is held by", "gave up after 5s"]);
    }
    let limit = Duration::from_secs(5);
    assert!(start.elapsed() >= limit, "{:?}", start.elapsed());
    assert_within!(all_wait, limit + Duration::from_secs(1));
    assert_eq!(store.queue("k"), [first.pid().as_raw(), second.pid().as_raw()]);
    holder.finish().is(0, "", "");
    first.finish().is(0, "", "");
    second.finish().is(0, "", "");
    journal.assert_order(&["w1", "w2"]);
}

#[test(quick(file, redis), ci(each_kind, quorum), calm)]
fn a_waiter_keeps_its_place_beyond_its_ttl(store: &Store) {
    let journal = Journal::new(store);
    let holder = store.holding("k", &SHORT, "echo ready; cat >/dev/null");
    let waiters = names(2).into_iter().map(|name| store.waiting("k", &SHORT, &journal.visit(&name, ":")));
    let waiters: Vec<_> = waiters.collect();
    let queue = store.queue("k");
    thread::sleep(QUIET_TIME);
    assert_eq!(store.queue("k"), queue);
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
    journal.assert_order(&["w1", "w2"]);
}

#[test(quick, ci)]
fn a_frozen_holder_keeps_the_key_and_continues_when_thawed() {
    let store = Store::new();
    let journal = Journal::new(&store);
    // All processes of the first holder are frozen. Of the second one only dlock is, and its command ends meanwhile.
    let whole = store.holding("k", &SHORT, "echo ready; cat >/dev/null; echo end");
    let mut alone = store.holding("alone", &SHORT, "echo ready; cat >/dev/null");
    let guardian = child_of(whole.pid().as_raw());
    let frozen = [whole.pid().as_raw(), guardian, child_of(guardian), alone.pid().as_raw()].map(Pid::from_raw);
    let waiter = store.waiting("k", &[], &journal.visit("w1", ":"));
    let other = store.waiting("alone", &[], &journal.visit("w2", ":"));
    for pid in frozen {
        kill(pid, Signal::SIGSTOP).expect("it is there");
    }
    alone.close_stdin();
    thread::sleep(QUIET_TIME);
    for key in ["k", "alone"] {
        store.run(&["run", "-n", key, "--", "true"]).says(75, &["is held by"]);
        assert_eq!(store.queue(key).len(), 1);
    }
    assert_eq!(journal.entered(), [""; 0]);
    for pid in frozen {
        kill(pid, Signal::SIGCONT).expect("it is there");
    }
    whole.finish().is(0, "end\n", "");
    alone.finish().is(0, "", "");
    waiter.finish().is(0, "", "");
    other.finish().is(0, "", "");
}

#[test(quick(file, redis), ci(each_kind), calm)]
fn frozen_waiters_at_the_head_of_the_queue_delay_the_others_for_a_limited_time(store: &Store) {
    let holder = store.hold("k");
    let mut frozen = Vec::new();
    for place in 1..=2 {
        frozen.push(Running::start(&mut store.dlock(&["run", "k", "--", "true"])));
        store.await_waiting("k", place);
    }
    let next = Running::start(&mut store.dlock(&["run", "k", "--", "true"]));
    store.await_waiting("k", 3);
    for waiter in &frozen {
        waiter.freeze();
    }
    let start = Instant::now();
    holder.finish().is(0, "", "");
    next.finish().is(0, "", "");
    assert_within!(start, POLL_DELAY);
    for waiter in frozen {
        waiter.signal(Signal::SIGCONT);
        waiter.finish().is(0, "", "");
    }
}

/// Returns the average time of a handover in a queue with `waiting` waiters.
#[cfg(any(feature = "etcd", feature = "postgres"))]
pub(crate) fn hand_over(store: &Store, waiting: usize) -> Duration {
    let journal = Journal::new(store);
    let holder = store.hold("k");
    let names: Vec<String> = (0..waiting).map(|number| number.to_string()).collect();
    let waiters: Vec<Running> =
        names.iter().map(|name| store.waiting("k", &["-w", "60"], &journal.visit(name, ":"))).collect();
    let start = Instant::now();
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
    let average = start.elapsed() / u32::try_from(waiting).expect("a few");
    journal.assert_order(&names);
    average
}
