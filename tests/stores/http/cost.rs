//! The requests of runs and of waiters, crowds, and the time of a hand-over.

use std::time::{Duration, Instant};
use std::{fs, thread};

use super::{note, take_turns};
use crate::support::http_proxy::{Fate, Kind, Proxy};
use crate::support::{Running, Store};

#[test(all(kubernetes, s3), calm)]
fn an_uncontended_run_takes_at_most_five_requests(store: &Store) {
    let proxy = Proxy::before(store, |_| Fate::Forward);
    let count = |key| {
        let before = proxy.requests().len();
        store.run(&["run", "-S", &proxy.url, key, "--", "true"]).is(0, "", "");
        proxy.requests().len() - before
    };
    // The first run on S3 checks the server.
    count("k");
    // A holder looks for an unlock after half a second, which a busy machine may reach.
    let of_known_key = ["k"; 5].map(count).into_iter().min();
    let of_new_key = ["a", "b", "c", "d", "e"].map(count).into_iter().min();
    let expected = if store.url().starts_with("s3") { (3, 5) } else { (3, 4) };
    assert_eq!(of_known_key.zip(of_new_key), Some(expected));
}

#[test(all(kubernetes, s3), crowd)]
fn a_hundred_runs_at_once_all_run(store: &Store) {
    let start = Instant::now();
    take_turns(store, store.url(), 100, &[], ":");
    note(store, &format!("100 runs took {:?}", start.elapsed()));
}

#[test(all(kubernetes, s3), alone)]
#[ignore = "it needs an idle machine"]
fn the_time_of_a_hand_over_with_ten_waiting(store: &Store) {
    let times = store.path("times");
    let script = format!("date +%s%N >>'{0}'; sleep 0.1; date +%s%N >>'{0}'", times.display());
    thread::scope(|scope| {
        for _ in 0..11 {
            scope.spawn(|| (0..10).for_each(|_| store.run(&["run", "k", "--", "sh", "-c", &script]).is(0, "", "")));
        }
    });
    let times: Vec<u64> = fs::read_to_string(times).expect("a file").lines().flat_map(str::parse).collect();
    let mut gaps: Vec<u64> = times[1..].as_chunks::<2>().0.iter().map(|pair| (pair[1] - pair[0]) / 1_000_000).collect();
    assert_eq!(gaps.len(), 109);
    gaps.sort_unstable();
    note(store, &format!("the median hand-over took {} ms, the longest {} ms", gaps[54], gaps[108]));
}

#[test(all(kubernetes, s3))]
fn the_requests_of_a_holder_and_a_waiter(store: &Store) {
    let proxies = [(); 3].map(|()| Proxy::before(store, |_| Fate::Forward));
    let start = |proxy: &Proxy, queued| {
        let run = Running::start(&mut store.dlock(&["run", "-S", &proxy.url, "k", "--", "cat"]));
        crate::support::wait_for("the run", || store.status("k")["held"] == true && store.queue("k").len() == queued);
        run
    };
    let mut runs = vec![start(&proxies[0], 0), start(&proxies[1], 1)];
    runs.extend((0..6).map(|_| store.waiting("k", &[], "cat")));
    runs.push(start(&proxies[2], 8));
    let before = proxies.each_ref().map(|proxy| proxy.requests().len());
    thread::sleep(Duration::from_secs(120));
    for ((proxy, before), who) in proxies.iter().zip(before).zip(["holder", "first waiter", "eighth waiter"]) {
        let count = |kind| proxy.requests()[before..].iter().filter(|other| **other == kind).count() * 30;
        let [reads, writes, watches] = [Kind::Read, Kind::Write, Kind::Watch].map(count);
        note(store, &format!("an hour of the {who}: {reads} reads, {writes} writes, {watches} watches"));
    }
    for run in runs {
        run.finish().is(0, "", "");
    }
}
