//! Lost replies, errors, delays and limits between dlock and the server: no lease is lost or doubled.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use super::{assert_turns, note, start_runs, take_turns};
use crate::jobs::schedule::yearly;
use crate::support::http_proxy::{Fate, Kind, Proxy};
use crate::support::journal::Journal;
use crate::support::{Running, Store, wait_for};

const FAULTS: [Fate; 9] = [
    Fate::LoseReply,
    Fate::SendTwice,
    Fate::Refuse(409),
    Fate::Refuse(429),
    Fate::Refuse(500),
    Fate::Refuse(503),
    Fate::Replace(500),
    Fate::Replace(503),
    Fate::Replace(504),
];

/// Returns a proxy that lets a `fault` hit the writes of records whose number, from 1, `is_hit`.
fn faulty(store: &Store, fault: Fate, is_hit: impl Fn(usize) -> bool + Send + 'static) -> Proxy {
    let mut writes = 0;
    Proxy::before(store, move |kind| {
        writes += usize::from(kind == Kind::Write);
        if kind == Kind::Write && is_hit(writes) { fault } else { Fate::Forward }
    })
}

/// Returns a proxy that passes one write a second, whatever it writes.
fn limited(store: &Store) -> Proxy {
    let mut last: Option<Instant> = None;
    Proxy::before(store, move |kind| match kind {
        Kind::Read | Kind::Watch => Fate::Forward,
        _ if last.is_some_and(|last| last.elapsed() < Duration::from_secs(1)) => Fate::Refuse(429),
        _ => {
            last = Some(Instant::now());
            Fate::Forward
        }
    })
}

#[test(ci(kubernetes, s3))]
fn a_failed_write_neither_loses_nor_doubles_a_lease(store: &Store) {
    let journal = Journal::new(store);
    // The first write of a run acquires the key, and the second one releases it.
    for (before, (fault, failing)) in FAULTS.into_iter().flat_map(|fault| [(fault, 1), (fault, 2)]).enumerate() {
        let proxy = faulty(store, fault, move |write| write == failing);
        let done = start_runs(store, &proxy.url, &journal, 1, &[], ":").remove(0).finish();
        assert!(done.status.success() && done.stderr.is_empty(), "{fault:?} at write {failing}: {done:#?}");
        assert_turns(store, &journal, before + 1);
    }
}

#[test(ci(kubernetes, s3))]
fn runs_take_turns_while_every_third_write_fails(store: &Store) {
    let journal = Journal::new(store);
    for (before, fault) in FAULTS.into_iter().enumerate() {
        let proxy = faulty(store, fault, |write| write % 3 == 0);
        for run in start_runs(store, &proxy.url, &journal, 4, &[], ":") {
            let done = run.finish();
            assert!(done.status.success() && done.stderr.is_empty(), "{fault:?}: {done:#?}");
        }
        assert_turns(store, &journal, (before + 1) * 4);
    }
}

#[test(all(kubernetes, s3))]
fn a_release_that_is_sent_twice_counts_although_the_next_read_fails(store: &Store) {
    let (mut writes, mut has_refused) = (0, false);
    let proxy = Proxy::before(store, move |kind| {
        writes += usize::from(kind == Kind::Write);
        match (kind, writes) {
            (Kind::Write, 2) => Fate::SendTwice,
            (Kind::Read, 2) if !std::mem::replace(&mut has_refused, true) => Fate::Refuse(429),
            _ => Fate::Forward,
        }
    });
    take_turns(store, &proxy.url, 1, &[], ":");
}

#[test(ci(s3), calm)]
fn a_renewal_without_an_answer_counts_once_a_read_shows_it(store: &Store) {
    let proxy = faulty(store, Fate::KeepReply, |write| (2..=4).contains(&write));
    let mut job = store.holding("k", &["-S", &proxy.url, "--ttl", "6"], "echo ready; cat");
    let writes = || proxy.requests().iter().filter(|kind| **kind == Kind::Write).count();
    wait_for("three such renewals, and one with an answer", || writes() > 4 || job.has_ended());
    job.finish().is(0, "", "");
}

/// Only the answer to a write shows whether its `Date` was right.
#[test(ci(kubernetes), calm)]
fn a_renewal_without_an_answer_does_not_count_on_kubernetes(store: &Store) {
    let proxy = faulty(store, Fate::KeepReply, |write| write > 1);
    let mut job = store.holding("k", &["-S", &proxy.url, "--ttl", "6"], "echo ready; cat");
    assert_eq!(job.read_line(), None, "the command is stopped without being asked");
    job.finish().says(76, &["lost 'k'"]);
}

#[test(all(kubernetes, s3), calm)]
fn runs_take_turns_with_a_delay_of_100_ms(store: &Store) {
    let proxy = Proxy::before(store, |_| Fate::Delay(Duration::from_millis(100)));
    take_turns(store, &proxy.url, 6, &["--ttl", "5"], "sleep 1.2");
}

#[test(ci(kubernetes, s3))]
fn a_server_that_takes_no_write_ends_a_run_in_time(store: &Store) {
    let proxy = faulty(store, Fate::Refuse(429), |_| true);
    store.run(&["run", "-S", &proxy.url, "--store-timeout", "0.2", "k", "--", "true"]).says(69, &[]);
}

#[test(all(kubernetes, s3), calm)]
fn a_server_that_throttles_reads_is_asked_ever_less_often(store: &Store) {
    let (request, requests) = mpsc::channel();
    let proxy = Proxy::before(store, move |_| {
        request.send(()).expect("the test counts the requests");
        Fate::Refuse(429)
    });
    store.run(&["run", "-S", &proxy.url, "-w", "3s", "k", "--", "true"]).says(69, &["gave up after 3s"]);
    // At the pace of a throttled write, there would be 60.
    let count = requests.try_iter().count();
    assert!((1..30).contains(&count), "{count}");
}

#[test(all(kubernetes, s3), calm)]
fn each_request_of_a_run_obeys_retry_after(store: &Store) {
    let (write, writes) = mpsc::channel();
    let mut is_refused = false;
    let proxy = Proxy::before(store, move |kind| {
        if kind != Kind::Write {
            return Fate::Forward;
        }
        write.send(Instant::now()).expect("the test notes the writes");
        is_refused = !is_refused;
        if is_refused { Fate::RetryAfter(2) } else { Fate::Forward }
    });
    let options = ["-S", &proxy.url, "--ttl", "12", "-k", "1", "--store-timeout", "1s"];
    let holder = store.holding("k", &options, "echo ready; cat");
    // The grant and a renewal, each twice.
    let mut times: Vec<Instant> = writes.iter().take(4).collect();
    holder.finish().is(0, "", "");
    times.extend(writes.try_iter());
    assert_eq!(times.len(), 6);
    assert!(times.chunks(2).all(|pair| pair[1] - pair[0] >= Duration::from_secs(2)), "{times:?}");
}

#[test(ci(kubernetes, s3), calm)]
fn a_write_that_is_pending_at_the_end_of_a_wait_leaves_no_lease(store: &Store) {
    let mut writes = 0;
    let proxy = Proxy::before(store, move |kind| {
        writes += usize::from(kind == Kind::Write);
        match (kind, writes) {
            (Kind::Write, 1) => Fate::RetryAfter(1),
            (Kind::Write, _) => Fate::Delay(Duration::from_secs(3)),
            _ => Fate::Forward,
        }
    });
    store.run(&["acquire", "-S", &proxy.url, "-w", "2s", "--ttl", "1h", "k"]).says(69, &["gave up after 2s"]);
    let status = store.status("k");
    assert_eq!(status["held"], false);
    assert_ne!(status["fence"], 0, "the write has not arrived yet: {status}");
}

/// On S3, the retry would need no write: its read shows the grant.
#[test(all(kubernetes), calm)]
fn a_grant_without_an_answer_is_given_back_after_retries_that_only_lose_races(store: &Store) {
    let mut first_write = None;
    let proxy = Proxy::before(store, move |kind| match first_write {
        _ if kind != Kind::Write => Fate::Forward,
        None => {
            first_write = Some(Instant::now());
            Fate::LoseReply
        }
        // The last retry is over after `-w`, `--store-timeout` and a quarter of a second.
        Some(first) if first.elapsed() < Duration::from_millis(5300) => Fate::Refuse(409),
        Some(_) => Fate::Delay(Duration::from_secs(1)),
    });
    let done = store.run(&["acquire", "-S", &proxy.url, "-w", "1s", "--store-timeout", "4s", "--ttl", "1h", "k"]);
    let status = store.status("k");
    assert_eq!(status["held"], false, "{done:#?}");
    assert_ne!(status["fence"], 0, "the first write has taken effect: {status}");
    done.says(69, &["gave up after 1s"]);
}

#[test(all(kubernetes, s3), calm)]
fn a_grant_without_an_answer_is_given_back_after_throttling(store: &Store) {
    let mut first_write = None;
    let proxy = Proxy::before(store, move |kind| match first_write {
        None if kind == Kind::Write => {
            first_write = Some(Instant::now());
            Fate::LoseReply
        }
        Some(first) if first.elapsed() < Duration::from_secs(4) => Fate::RetryAfter(1),
        _ => Fate::Forward,
    });
    store.run(&["acquire", "-S", &proxy.url, "-w", "2s", "--ttl", "1h", "k"]).says(69, &["gave up after 2s"]);
    let status = store.status("k");
    assert_eq!(status["held"], false);
    assert_ne!(status["fence"], 0, "the first write has taken effect: {status}");
}

#[test(all(kubernetes), calm)]
fn a_grant_without_an_answer_that_cannot_be_given_back_gets_a_warning(store: &Store) {
    let mut fates = [Fate::LoseReply].into_iter();
    let proxy = Proxy::before(store, move |kind| match kind {
        Kind::Write => fates.next().unwrap_or(Fate::Refuse(409)),
        _ => Fate::Forward,
    });
    let done = store.run(&["acquire", "-S", &proxy.url, "-w", "1s", "--store-timeout", "2s", "--ttl", "1h", "k"]);
    assert_eq!(done.status.code(), Some(69), "{done:#?}");
    assert!(done.stderr.starts_with("dlock: cannot release 'k', which a request without an answer"), "{done:#?}");
    assert_eq!(store.status("k")["held"], true);
}

#[test(all(kubernetes, s3), calm)]
fn a_free_key_is_not_reported_as_busy_after_throttling(store: &Store) {
    let mut is_first = true;
    let proxy = Proxy::before(store, move |kind| match kind {
        _ if std::mem::take(&mut is_first) => Fate::RetryAfter(1),
        Kind::Write => Fate::Delay(Duration::from_secs(2)),
        _ => Fate::Forward,
    });
    store
        .run(&["run", "-S", &proxy.url, "-w", "2s", "--once-per", "1h", "k", "--", "true"])
        .says(69, &["gave up after 2s"]);
}

#[test(all(kubernetes, s3), calm)]
fn a_waiter_that_is_throttled_when_it_leaves_ends_in_time(store: &Store) {
    assert!(store.run(&["acquire", "--ttl=30s", "k"]).status.success());
    let proxy = faulty(store, Fate::Refuse(429), |write| write > 1);
    let started = Instant::now();
    store.run(&["run", "-S", &proxy.url, "-w", "2s", "k", "--", "true"]).says(75, &["gave up after 2s"]);
    assert_within!(started, Duration::from_millis(3400));
}

#[test(all(kubernetes, s3), calm)]
fn a_key_is_busy_only_if_the_server_answers_at_the_end_of_the_wait(store: &Store) {
    assert!(store.run(&["acquire", "k", "--ttl", "1h"]).status.success());
    for (refusals, code, words) in [(1, 75, "'k' is held by"), (usize::MAX, 69, "429")] {
        let (refuse, refused) = mpsc::channel();
        let mut left = 0;
        let proxy = Proxy::before(store, move |_| {
            left += refused.try_recv().unwrap_or(0);
            let is_refused = left > 0;
            left -= usize::from(is_refused);
            if is_refused { Fate::RetryAfter(60) } else { Fate::Forward }
        });
        let mut waiter =
            Running::start(&mut store.dlock(&["run", "-v", "-S", &proxy.url, "-w", "12s", "k", "--", "true"]));
        waiter.await_message("held by");
        refuse.send(refusals).expect("the proxy runs");
        let done = waiter.finish();
        let last = done.stderr.lines().last().unwrap_or_default();
        assert!(done.status.code() == Some(code) && last.contains(words), "{done:#?}");
    }
}

#[test(all(kubernetes, s3))]
fn a_scheduled_run_obeys_retry_after_before_its_wait(store: &Store) {
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let proxy = faulty(store, Fate::RetryAfter(4), |write| write == 1);
    let started = Instant::now();
    let job = store.holding("k", &["-S", &proxy.url, &yearly()], "echo ready");
    assert!(started.elapsed() >= Duration::from_secs(4));
    job.finish().is(0, "", "");
}

#[test(ci(kubernetes, s3), calm)]
fn a_holder_obeys_retry_after_only_while_its_lease_has_time(store: &Store) {
    let proxy = faulty(store, Fate::RetryAfter(3600), |write| write == 2);
    let holder = store.holding("k", &["-S", &proxy.url, "--ttl", "9"], "echo ready; cat");
    let writes = || proxy.requests().into_iter().filter(|kind| *kind == Kind::Write).count();
    crate::support::wait_for("two renewals", || writes() >= 4);
    holder.finish().is(0, "", "");
}

#[test(all(kubernetes, s3))]
fn a_passing_error_in_a_long_listing_is_retried_for_its_request(store: &Store) {
    for key in 0..12 {
        store.run(&["run", &key.to_string(), "--", "true"]).is(0, "", "");
    }
    let mut reads = 0;
    let proxy = Proxy::before(store, move |_| {
        reads += 1;
        if reads % 5 == 0 { Fate::Refuse(500) } else { Fate::Forward }
    });
    for verb in [&["metrics"][..], &["overdue"], &["pause", "*", "--for", "1h"]] {
        let done = store.run(&[verb, &["-S", &proxy.url]].concat());
        assert!(done.status.success(), "{done:#?}");
    }
    store.run(&["run", "-n", "11", "--", "true"]).says(75, &["is paused"]);
}

#[test(all(kubernetes, s3), calm)]
fn a_waiter_that_was_throttled_once_joins_the_queue_of_a_short_lease(store: &Store) {
    // Its record is never quiet for long.
    let holder = store.holding("k", &["--ttl", "5"], "echo ready; cat");
    let proxy = faulty(store, Fate::Refuse(429), |write| write == 1);
    let waiter = Running::start(&mut store.dlock(&["run", "-S", &proxy.url, "k", "--", "echo", "in"]));
    crate::support::wait_for("the waiter to join", || store.queue("k").len() == 1);
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "in\n", "");
}

/// Starts a run through a proxy that holds `k` until its stdin is closed.
fn hold_through(store: &Store, proxy: &Proxy, journal: &Journal, ttl: &str) -> Running {
    let args = ["run", "-S", &proxy.url, "--ttl", ttl, "k", "--", "sh", "-c", &journal.stay("holder")];
    let holder = Running::start(&mut store.dlock(&args));
    journal.await_entry("holder");
    holder
}

#[test(all(kubernetes, s3), alone)]
fn waiters_leave_one_write_a_second_to_the_holder_and_time_out(store: &Store) {
    let (proxy, journal) = (limited(store), Journal::new(store));
    let holder = hold_through(store, &proxy, &journal, "8");
    for waiter in start_runs(store, &proxy.url, &journal, 20, &["-w", "12"], ":") {
        waiter.finish().says(75, &["'k'"]);
    }
    holder.finish().is(0, "", "");
    assert_turns(store, &journal, 1);
}

#[test(all(kubernetes, s3), alone)]
fn twenty_waiters_all_run_at_one_write_a_second(store: &Store) {
    let (proxy, journal) = (limited(store), Journal::new(store));
    for (before, ttl) in ["30", "5"].into_iter().enumerate() {
        let (begun, holder) = (Instant::now(), hold_through(store, &proxy, &journal, ttl));
        crate::support::wait_for("the holder", || journal.entered().len() > before * 21);
        let waiters = start_runs(store, &proxy.url, &journal, 20, &["--ttl", ttl], ":");
        // The holder has to renew its lease many times.
        std::thread::sleep(Duration::from_secs(50));
        let queued = store.queue("k").len();
        holder.finish().is(0, "", "");
        for waiter in waiters {
            waiter.finish().is(0, "", "");
            harness::finish_round();
        }
        assert_turns(store, &journal, (before + 1) * 21);
        note(store, &format!("with a ttl of {ttl} s, {queued} had joined the queue; all ran in {:?}", begun.elapsed()));
    }
}
