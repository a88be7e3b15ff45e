//! Lost replies, errors, delays, limits and crashes: no lease is lost or doubled.

use std::fs;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::{Fronted, note};
use crate::support::journal::Journal;
use crate::support::relay::lock;
use crate::support::s3::front::{Request, error};
use crate::support::s3::{MINIO, Server};
use crate::support::wall_clock::WallClock;
use crate::support::{Running, Store, wait_for};

/// Starts runs at once, and checks that each has the key alone and has no trouble.
fn take_turns(store: &Store, runs: usize) {
    let journal = Journal::new(store);
    let start = |name: usize| {
        let script = journal.visit(&name.to_string(), ":");
        Running::start(&mut store.dlock(&["run", "--store-timeout", "30s", "k", "--", "sh", "-c", &script]))
    };
    (0..runs).map(start).collect::<Vec<_>>().into_iter().for_each(|run| run.finish().is(0, "", ""));
    assert_eq!((journal.entered().len(), journal.most_at_once()), (runs, 1));
    assert!(journal.fences().is_sorted_by(|earlier, later| earlier < later));
    let record: serde_json::Value = serde_json::from_str(&store.s3().ask(&[], "keys/k.json")).expect("JSON");
    let (counters, holders) = (&record["record"]["counters"], &record["record"]["holders"]);
    assert_eq!(
        (&counters["grants"], &counters["expiries"], holders),
        (&runs.into(), &0.into(), &serde_json::json!([]))
    );
}

/// Lets runs take turns while `fault` answers every second write of a record.
fn with_faulty_writes(fault: impl Fn(&Request, &str) -> Vec<u8> + Send + Sync + 'static) {
    let writes = AtomicUsize::new(0);
    let answer = move |request: &Request, host: &str| {
        let is_hit = request.writes_record() && writes.fetch_add(1, Ordering::Relaxed).is_multiple_of(2);
        if is_hit { fault(request, host) } else { request.forward(host) }
    };
    if let Some(it) = Fronted::new(answer) {
        take_turns(&it.store, 4);
    }
}

#[test]
#[ignore = "takes all processors"]
fn a_hundred_runs_at_once_all_run() {
    if let Some(server) = crate::support::s3::shared_server() {
        take_turns(&Store::on_s3(server), 100);
    }
}

#[test]
fn a_lost_reply_to_a_successful_write_loses_no_lease() {
    with_faulty_writes(|request, host| {
        request.forward(host);
        Vec::new()
    });
}

#[test]
fn a_write_that_a_proxy_sends_twice_counts_once() {
    with_faulty_writes(|request, host| {
        request.forward(host);
        request.forward(host)
    });
}

#[test]
fn errors_before_and_after_a_write_lose_no_lease() {
    for (status, code) in [(409, "ConditionalRequestConflict"), (429, ""), (500, "InternalError"), (503, "SlowDown")] {
        with_faulty_writes(move |_, _| error(status, code));
        with_faulty_writes(move |request, host| {
            request.forward(host);
            error(status, code)
        });
    }
}

#[test]
fn a_delay_of_100_ms_loses_no_lease() {
    let delayed = |request: &Request, host: &str| {
        sleep(Duration::from_millis(100));
        request.forward(host)
    };
    if let Some(it) = Fronted::new(delayed) {
        take_turns(&it.store, 6);
    }
}

#[test]
fn a_server_that_wants_etags_without_quotes_can_be_used() {
    let strict = |request: &Request, host: &str| match request.header("if-match") {
        Some(etag) if etag.starts_with('"') => error(412, "PreconditionFailed"),
        _ => request.forward(host),
    };
    if let Some(it) = Fronted::new(strict) {
        take_turns(&it.store, 4);
    }
}

#[test]
fn a_server_that_takes_no_write_ends_a_run_in_time() {
    let full =
        |request: &Request, host: &str| if request.writes_record() { error(429, "") } else { request.forward(host) };
    if let Some(it) = Fronted::new(full) {
        it.store.run(&["run", "--store-timeout", "2s", "k", "--", "true"]).says(69, &[]);
    }
}

/// Run it with `DLOCK_TEST_LIMIT=15m`.
#[test]
#[ignore = "takes four minutes"]
fn twenty_waiters_do_not_starve_a_holder_at_one_write_a_second() {
    for ttl in ["30s", "5s"] {
        let last = Mutex::new(None::<Instant>);
        let limited = move |request: &Request, host: &str| {
            if !request.writes_record() {
                return request.forward(host);
            }
            let mut last = lock(&last);
            if last.is_some_and(|last| last.elapsed() < Duration::from_secs(1)) {
                return error(429, "");
            }
            let answer = request.forward(host);
            if answer.starts_with(b"HTTP/1.1 200") {
                *last = Some(Instant::now());
            }
            answer
        };
        let Some(it) = Fronted::new(limited) else { return };
        let (store, begun) = (&it.store, Instant::now());
        let journal = Journal::new(store);
        let holder =
            store.holding("k", &["--ttl", ttl], &format!("echo ready; {}", journal.visit("holder", "sleep 45")));
        let start = |name: usize| {
            Running::start(&mut store.dlock(&["run", "k", "--", "sh", "-c", &journal.visit(&name.to_string(), ":")]))
        };
        let waiters: Vec<Running> = (0..20).map(start).collect();
        holder.finish().is(0, "", "");
        note(&format!("ttl {ttl}: {} in the queue", store.queue("k").len()));
        waiters.into_iter().for_each(|run| run.finish().is(0, "", ""));
        assert_eq!((journal.entered().len(), journal.most_at_once()), (21, 1));
        note(&format!("ttl {ttl}: all ran in {:?}, with {} requests", begun.elapsed(), it.take_requests().len()));
    }
}

/// Run it with `DLOCK_TEST_LIMIT=15m`.
#[test]
#[ignore = "takes ten minutes"]
fn no_runs_overlap_in_ten_minutes_of_kills_freezes_restarts_and_wrong_clocks() {
    let Some(mut server) = Server::start(MINIO) else { return };
    let store = Store::on_s3(&server);
    let (clock, end) = (WallClock::new(&store), Instant::now() + Duration::from_secs(600));
    let random = |limit: u64| getrandom::u64().expect("random bytes") % limit;
    // The kernel holds this lock for as long as a process of the command lives.
    let (dir, faults) = (store.dir.path().display(), AtomicUsize::new(0));
    let script = format!(
        "exec 9>'{dir}/inside'; flock -n 9 || echo $DLOCK_FENCE >>'{dir}/overlaps'; echo $DLOCK_FENCE >>'{dir}/fences'; \
         echo ready; trap '' TERM; sleep $0"
    );
    let compete = |seconds: i64| {
        while Instant::now() < end {
            let fault = random(8);
            let mut run = store.dlock(&[
                "run",
                "--ttl",
                "5s",
                "k",
                "--",
                "sh",
                "-c",
                &script,
                if fault < 2 { "20" } else { "0.2" },
            ]);
            let mut run = Running::start(clock.shift(&mut run, seconds));
            if fault < 3 {
                faults.fetch_add(1, Ordering::Relaxed);
                run.has_output_within(Duration::from_secs(if fault < 2 { 60 } else { 0 }));
                sleep(Duration::from_millis(random(2000)));
                run.signal(if fault == 0 { Signal::SIGKILL } else { Signal::SIGSTOP });
                sleep(Duration::from_millis(random(9000)));
                run.signal(Signal::SIGCONT);
            }
            wait_for("a run to end", || run.has_ended() || run.has_output_within(Duration::ZERO));
            run.finish();
        }
    };
    let mut restarts = 0;
    thread::scope(|scope| {
        for seconds in [0, 0, 600, 600, -600, -600] {
            scope.spawn(move || compete(seconds));
        }
        while Instant::now() + Duration::from_secs(40) < end {
            sleep(Duration::from_secs(10 + random(30)));
            server.kill();
            sleep(Duration::from_millis(random(4000)));
            server.start_again();
            restarts += 1;
        }
    });
    let fences = fs::read_to_string(store.path("fences")).expect("commands have run");
    let fences: Vec<u64> = fences.lines().map(|line| line.parse().expect("a fence")).collect();
    note(&format!("{} commands, {faults:?} kills and freezes, {restarts} restarts", fences.len()));
    assert!(!store.path("overlaps").exists() && fences.is_sorted_by(|earlier, later| earlier < later));
}
