//! The requests of runs and of waiters, and the time of a hand-over.

use std::fs;

use super::run_at;
use crate::support::kubernetes::on_a_share;
use crate::support::kubernetes::proxy::{Fate, Proxy};
use crate::support::{Running, wait_for};

#[test]
fn an_uncontended_run_takes_three_requests_and_the_first_one_four() {
    on_a_share(|store| {
        let proxy = Proxy::before(store, |_| Fate::Forward);
        for expected in [&["GET", "POST", "GET", "PUT"][..], &["GET", "PUT", "PUT"]] {
            run_at(store, &proxy.url).is(0, "", "");
            let methods = proxy.take_methods();
            // A command that a busy machine delays by half a second is watched.
            assert!(
                methods == expected || methods.len() > expected.len() && methods.contains(&"WATCH".into()),
                "{methods:?}"
            );
        }
    });
}

#[test]
fn a_waiter_watches_the_lease() {
    on_a_share(|store| {
        let (holder, proxy) = (store.hold("k"), Proxy::before(store, |_| Fate::Forward));
        let waiter = Running::start(&mut store.dlock(&["run", "-S", &proxy.url, "k", "--", "echo", "in"]));
        wait_for("a watch", || proxy.take_methods().contains(&"WATCH".into()));
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "in\n", "");
    });
}

#[test]
#[ignore = "it needs an idle machine"]
fn a_hand_over_with_ten_waiting_takes_less_than_100_ms() {
    on_a_share(|store| {
        let times = store.path("times");
        let script = format!("date +%s%N >>'{0}'; sleep 0.1; date +%s%N >>'{0}'", times.display());
        std::thread::scope(|scope| {
            for _ in 0..11 {
                scope.spawn(|| (0..10).for_each(|_| store.run(&["run", "k", "--", "sh", "-c", &script]).is(0, "", "")));
            }
        });
        let times: Vec<u64> = fs::read_to_string(times).expect("a file").lines().flat_map(str::parse).collect();
        let mut gaps: Vec<u64> = times[1..].chunks_exact(2).map(|pair| (pair[1] - pair[0]) / 1_000_000).collect();
        gaps.sort_unstable();
        let median = gaps[gaps.len() / 2];
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("the median is {median} ms\n"));
        assert!(median < 100, "{gaps:?}");
    });
}
