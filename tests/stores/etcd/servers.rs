//! Members of a cluster that are cut off from the other members, or from a holder.

use std::time::{Duration, Instant, SystemTime};

use super::BOUNDED;
use crate::support::etcd::client::try_all_under;
use crate::support::etcd::proxy::Proxy;
use crate::support::etcd::{self, Cluster, on_both, usual_etcd};
use crate::support::load::counts_exactly;
use crate::support::{Store, has, wait_for};

/// Returns the index of the leader among the test's own servers.
pub(in crate::stores) fn leader(store: &mut Store) -> usize {
    let leader = store.etcd().leader();
    store.etcd_servers().iter().position(|server| server.host == leader).expect("the cluster has a leader")
}

/// Waits until the other members have a new leader.
pub(in crate::stores) fn await_successor(store: &mut Store, of: usize) {
    let servers = store.etcd_servers();
    let old = servers[of].host.clone();
    let others: Vec<String> = servers.iter().map(|server| server.host.clone()).filter(|host| *host != old).collect();
    wait_for("a new leader", || others.iter().any(|host| etcd::leader(host).is_some_and(|new| new != old)));
}

#[test(ci(etcd), alone)]
fn an_isolated_leader_grants_no_key_that_its_successor_has_granted() {
    on_both(|program| {
        let (cluster, proxies) = Cluster::start_apart(program);
        counts_exactly(Store::on_own_etcd_cluster(cluster), &|store| {
            let index = leader(store);
            store.etcd().cut_off(index, &proxies);
            await_successor(store, index);
            proxies.iter().for_each(Proxy::heal);
        });
    });
}

/// Options for a waiter that tolerates a time without a leader.
const PATIENT: [&str; 4] = ["-w", "60", "--store-timeout", "30"];

/// Returns a store that uses only this member.
fn store_at(host: &str) -> Store {
    Store::new().at_url(&format!("etcd://{host}:6390"))
}

#[test(ci(etcd), alone)]
fn a_holder_on_an_isolated_member_is_stopped_before_the_next_one_starts() {
    on_both(|program| {
        let (cluster, proxies) = Cluster::start_apart(program);
        let mut store = Store::on_own_etcd_cluster(cluster);
        let leader = leader(&mut store);
        // On one version the leader is cut off, which does not know of its successor for a while. On the other a
        // follower is.
        let isolated = if program == usual_etcd() { leader } else { (leader + 1) % 3 };
        let [host, other] = [isolated, (leader + 2) % 3].map(|index| store.etcd_servers()[index].host.clone());
        let near = store_at(&host);
        let tree = near.holding_tree(&["--ttl", "4", "-k", "0.5"]);
        // The second command prints `overlap` if a process of the first one is still alive.
        let next = store_at(&other).waiting("k", &PATIENT, &format!("{}; echo in", near.alone()));
        store.etcd().cut_off(isolated, &proxies);
        tree.dlock.finish().without_kill_warning().says(76, &["lost 'k'"]);
        let done = next.finish();
        assert_eq!((done.status.code(), &*done.stdout), (Some(0), "in\n"), "{done:#?}");
        proxies.iter().for_each(Proxy::heal);
        let run = ["run", "--store-timeout", "1", "k", "--", "true"];
        wait_for("the member to rejoin", || near.run(&run).status.success());
    });
}

#[test(all(etcd), calm)]
fn a_holder_that_can_reach_another_member_keeps_its_key() {
    if has(usual_etcd()) {
        let (cluster, proxies) = Cluster::start_apart(usual_etcd());
        let mut store = Store::on_own_etcd_cluster(cluster);
        let leader = leader(&mut store);
        // The client tries the members in this order.
        let hosts = [0, 1, 2].map(|place| store.etcd_servers()[(leader + place) % 3].host.clone());
        let far =
            Store::new().at_url(&format!("etcd://{}", hosts.each_ref().map(|host| format!("{host}:6390")).join(",")));
        let holder = far.holding("k", &["--ttl", "15"], "echo ready; cat >/dev/null; exit 7");
        let waiter = far.waiting("k", &PATIENT, "echo in");
        store.etcd().await_beat("k");
        store.etcd().cut_off(leader, &proxies);
        await_successor(&mut store, leader);
        // A member with a new leader may not answer at once.
        let liveness_keys = || try_all_under(&hosts[1], "dlock/key/k/");
        let mut before = None;
        wait_for("a renewal through another member", || {
            let now = liveness_keys();
            before = before.take().or_else(|| now.clone());
            now.is_some() && now != before
        });
        assert_eq!(store_at(&hosts[1]).queue("k"), [waiter.pid().as_raw()]);
        holder.finish().is(7, "", "");
        waiter.finish().is(0, "in\n", "");
        proxies.iter().for_each(Proxy::heal);
    }
}

#[test(ci(etcd), calm)]
fn a_holder_without_a_connection_is_stopped_before_the_next_one_starts() {
    if !has(usual_etcd()) {
        return;
    }
    let near = Store::on_etcd(usual_etcd());
    let proxy = Proxy::to(near.etcd().host());
    let far = Store::new().at_url(&proxy.url(near.url()));
    let tree = far.holding_tree(&["--ttl", "3", "-k", "0.5"]);
    let next = near.waiting("k", &BOUNDED, &format!("{}; echo in", far.alone()));
    proxy.drop_all();
    let cut = SystemTime::now();
    let gone = tree.await_set_end(&far).duration_since(cut).expect("the time is after 1970");
    assert_shorter!(gone, Duration::from_secs(3), "the command ended late after the cut");
    next.finish().is(0, "in\n", "");
    tree.is_gone();
    tree.dlock.finish().without_kill_warning().says(76, &["lost 'k'", "did not answer"]);
}

#[test(all(etcd), calm)]
fn a_success_is_recorded_if_etcd_returns_after_the_deadline_and_still_has_the_lease() {
    if !has(usual_etcd()) {
        return;
    }
    let mut store = Store::on_own_etcd(etcd::Server::start(usual_etcd(), &[]));
    let mut job = store.holding("k", &["--ttl", "30", "-k", "1", "--once-per", "1h"], "echo ready; cat");
    let granted = Instant::now();
    wait_for("the last moments before a renewal", || granted.elapsed() > Duration::from_secs(8));
    store.etcd_servers()[0].kill();
    job.close_stdin();
    wait_for("the deadline of the holder", || granted.elapsed() > Duration::from_secs(30));
    store.etcd_servers()[0].start_again();
    job.finish().is(0, "", "");
    store.run(&["run", "-n", "--once-per", "1h", "k", "--", "echo", "again"]).says(75, &["has succeeded"]);
}
