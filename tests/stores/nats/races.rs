//! Races of clients on a new bucket, and during an upgrade. `tests/stores/common/servers/clusters.rs` has the other races.

use std::thread;
use std::time::Duration;

use dlock::store::{NatsAddress, NatsBackend};
use serde_json::json;

use super::ledger;
use crate::support::calls::Calls as _;
use crate::support::nats::{Cluster, NATS_2_9, NATS_2_15, Place, Server, on_both, usual_nats};
use crate::support::race::{WITHIN, key, race, rounds};
use crate::support::{DLOCK, Running, Store, command, has, wait_for};

#[test(ci(nats), crowd)]
fn concurrent_first_runs_do_not_crash_the_server() {
    const BUCKETS: u32 = 100;
    const CLIENTS: u32 = 12;
    on_both(|program| {
        let store = Store::on_own_nats(Server::start(program, ""));
        for bucket in 0..BUCKETS {
            let url = format!("{}?prefix=b{bucket}", store.url());
            let start = |client: u32| {
                // All of them start when their standard input is closed.
                let words =
                    ["-c", r#"read -r _; exec "$0" run -S "$1" "$2" -- true"#, DLOCK.path(), &url, &client.to_string()];
                Running::start(command("sh").args(words))
            };
            let mut runs: Vec<Running> = (0..CLIENTS).map(start).collect();
            runs.iter_mut().for_each(Running::close_stdin);
            for run in runs {
                run.finish().is(0, "", "");
            }
        }
    });
}

/// Another client may be creating the bucket again, and such a read would then crash the server.
#[test(all(nats))]
fn a_client_reads_no_message_of_a_bucket_that_an_old_server_has_lost() {
    if !has(NATS_2_9) {
        return;
    }
    let store = Store::on_own_nats(Server::start(NATS_2_9, ""));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let address = NatsAddress::parse(store.url(), "/".as_ref()).expect("a URL");
    let backend = NatsBackend::new(&address, true, WITHIN);
    let has_record = || backend.record(&key()).expect("the server answers").is_some();
    assert!(has_record());
    store.bucket().client().api("STREAM.DELETE.KV_dlock", &json!({}));
    assert!(!has_record());
    let mut listener = store.bucket().client();
    listener.subscribe("$JS.API.STREAM.>");
    assert!(!has_record());
    let requests = listener.received();
    assert!(requests.contains("STREAM.INFO") && !requests.contains("MSG.GET"), "{requests}");
}

/// Makes another server than `name` the leader.
#[track_caller]
pub(super) fn replace_leader(bucket: &Place, name: &str) {
    let ask = format!("$JS.API.STREAM.LEADER.STEPDOWN.{}", bucket.stream());
    wait_for("another leader", || {
        let leader = bucket.leader();
        if leader == name {
            // The server may be gone, or not answer in time.
            let _ = bucket.client().request(&ask, "", b"");
        }
        let is_another = !leader.is_empty() && leader != name;
        if !is_another {
            // Frequent requests would disturb the election.
            thread::sleep(Duration::from_millis(200));
        }
        is_another
    });
}

#[test(all(nats), crowd)]
fn one_of_eight_racing_clients_gets_the_key_during_an_upgrade() {
    if !has(usual_nats()) || !has(NATS_2_9) {
        return;
    }
    let mut store = Store::on_own_nats_cluster(Cluster::start(NATS_2_9));
    store.run(&["setup"]).store_id();
    store.bucket().await_copies();
    let holder = store.holding("long", &["--ttl", "30", "-k", "1"], "echo ready; cat >/dev/null; exit 7");
    let leader = store.bucket().leader();
    let last = store.nats_mut().iter().position(|server| server.name() == leader).expect("the cluster has a leader");
    let race = |store: &Store| race(&|| Box::new(ledger(store.url())), rounds(100) / 4, &|| {});
    let upgrade = |store: &mut Store, number: usize| {
        let server = &mut store.nats_mut()[number % 3];
        server.kill();
        server.start_again_as(NATS_2_15);
        store.bucket().await_copies();
    };
    // Upgrade the followers first. So an old server leads at first, and later a new server leads an old follower.
    for number in [last + 1, last + 2] {
        upgrade(&mut store, number);
        race(&store);
    }
    replace_leader(store.bucket(), &leader);
    race(&store);
    upgrade(&mut store, last);
    race(&store);
    holder.finish().is(7, "", "");
}
