//! Lost replies, closed connections, and a server that resumes late.

use std::time::Duration;

use super::{BOUNDED, lease_end};
use crate::support::nats::proxy::Proxy;
use crate::support::nats::{Server, on_both, shared_server, usual_nats};
use crate::support::{Store, has, wait_for};

/// A header that each write of a record contains.
const WRITE: &str = "Nats-Expected-Last-Subject-Sequence";

#[test(ci(nats), calm)]
fn a_lost_reply_causes_no_lost_key_and_no_second_grant() {
    on_both(|program| {
        let near = Store::on_nats(program);
        near.run(&["setup"]).store_id();
        let proxy = Proxy::to(&shared_server(program).host);
        let far = Store::new().at_url(&proxy.url(near.url()));
        // Lose the reply to the acquire request.
        proxy.mute_after(WRITE);
        let mut holder = far.holding("k", &["--ttl", "6"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null; exit 7");
        let fence = holder.read_line().expect("the fence");
        assert!(proxy.has_muted());
        assert_eq!(near.run(&["fence", "k"]).stdout.trim(), fence, "the key was granted once");
        // Lose the reply to a renewal.
        let before = lease_end(&near);
        proxy.mute_after(WRITE);
        wait_for("a renewal", || proxy.has_muted() && lease_end(&near) > before);
        let before = lease_end(&near);
        wait_for("the next renewal", || lease_end(&near) > before);
        // Lose the reply to the release.
        proxy.mute_after(WRITE);
        assert_eq!(holder.finish().status.code(), Some(7));
        assert!(proxy.has_muted());
        let history = near.run(&["history", "k", "--json"]).stdout;
        for event in ["granted", "released"] {
            assert_eq!(history.matches(&format!("\"{event}\"")).count(), 1, "{history}");
        }
    });
}

#[test(all(nats), calm)]
fn a_server_that_falls_silent_after_the_login_leaves_time_to_try_the_others() {
    if !has(usual_nats()) {
        return;
    }
    let near = Store::on_nats(usual_nats());
    near.run(&["setup"]).store_id();
    let server = shared_server(usual_nats());
    let proxy = Proxy::to(&server.host);
    let far = Store::new().at_url(&proxy.url(near.url()).replace('?', &format!(",{}:6390?", server.host)));
    for args in [&["fence", "k"][..], &["unlock", "k", "--yes"]] {
        proxy.mute_after("STREAM.INFO");
        let done = far.run(&[&["--store-timeout", "2"][..], args].concat());
        assert!(proxy.has_muted() && done.status.code() < Some(2), "{done:#?}");
    }
}

#[test(ci(nats))]
fn a_request_that_the_client_gave_up_is_not_executed_when_the_server_resumes() {
    if !has(usual_nats()) {
        return;
    }
    let store = Store::on_own_nats(Server::start(usual_nats(), ""));
    store.run(&["setup"]).store_id();
    store.nats().freeze();
    store.run(&["run", "--store-timeout", "0.3", "k", "--", "true"]).says(69, &["did not answer in time"]);
    store.nats().thaw();
    // The server handles requests in order. So it has read the earlier one by now.
    store.run(&["run", "other", "--", "true"]).is(0, "", "");
    store.run(&["fence", "k"]).is(0, "0\n", "");
}

#[test(all(nats), calm)]
fn a_waiter_learns_of_a_change_on_any_server_at_once() {
    if !has(usual_nats()) {
        return;
    }
    let cluster = crate::support::nats::shared_cluster(usual_nats());
    let store = Store::on_nats_cluster(cluster);
    let hosts = cluster.hosts();
    let store_at = |host: &str| {
        let (_, query) = store.url().split_once('?').expect("it has a prefix");
        Store::new().at_url(&format!("nats://{host}:6390?{query}"))
    };
    let holder = store_at(&hosts[0]).hold("k");
    let waiter = store_at(&hosts[1]).waiting("k", &BOUNDED, "date +%s%3N");
    std::thread::sleep(Duration::from_millis(1500));
    holder.finish().is(0, "", "");
    let ended = std::time::UNIX_EPOCH.elapsed().expect("the time is after 1970");
    let began = Duration::from_millis(waiter.finish().stdout.trim().parse().expect("a time"));
    assert_shorter!(began.saturating_sub(ended), Duration::from_secs(1));
}
