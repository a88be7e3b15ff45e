//! Faults between dlock and the API server.

use std::time::{Duration, SystemTime};

use super::await_renewal;
use crate::support::http_proxy::{Fate, Kind, Proxy};
use crate::support::kubernetes::{Server, is_installed, on_a_share};
use crate::support::{Running, Store, wait_for};

#[test(all(kubernetes))]
fn a_waiter_watches_the_lease() {
    on_a_share(|store| {
        let (holder, proxy) = (store.hold("k"), Proxy::before(store, |_| Fate::Forward));
        let waiter = Running::start(&mut store.dlock(&["run", "-S", &proxy.url, "k", "--", "echo", "in"]));
        wait_for("a watch", || proxy.requests().contains(&Kind::Watch));
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "in\n", "");
    });
}

#[test(ci(kubernetes))]
fn a_missing_page_of_a_proxy_is_not_taken_for_a_free_key() {
    on_a_share(|store| {
        let proxy = Proxy::before(store, |_| Fate::Refuse(404));
        store.run(&["status", "-S", &proxy.url, "k"]).says(78, &["status 404"]);
    });
}

// Each start of an API server keeps the processors busy.
#[test(ci(kubernetes), alone)]
fn a_run_survives_a_restart_of_the_server_and_ends_in_time_without_one() {
    if !is_installed() {
        return;
    }
    let mut server = Server::start();
    let store = Store::on_kubernetes(&server);
    let holder = store.holding("k", &["--ttl", "90"], "echo ready; cat");
    let waiter = store.waiting("k", &["--store-timeout", "60"], "echo next");
    server.kill();
    server.start_again();
    await_renewal(&store);
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "next\n", "");
    let tree = store.holding_tree(&["--ttl", "3", "-k", "0.5"]);
    server.kill();
    let end = SystemTime::now() + Duration::from_secs(3);
    assert!(tree.await_set_end(&store) < end);
    tree.dlock.finish().without_kill_warning().says(76, &["lost 'k'"]);
}

#[test(all(kubernetes))]
fn a_host_with_a_wrong_clock_runs_and_still_reads_while_writes_fail() {
    on_a_share(|store| {
        let clock = crate::support::wall_clock::WallClock::new(store);
        let proxy = Proxy::before(store, |kind| if kind == Kind::Write { Fate::Refuse(500) } else { Fate::Forward });
        let run = |args: &[&str]| crate::support::finish(clock.shift(&mut store.dlock(args), 30));
        run(&["run", "k", "--", "true"]).is(0, "", "");
        run(&["wait", "-S", &proxy.url, "k"]).is(0, "", "");
        assert_eq!(run(&["status", "-S", &proxy.url, "k"]).status.code(), Some(1));
    });
}
