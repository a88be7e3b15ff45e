//! Servers that are killed, frozen or restarted: a single server, and clusters under load.

use std::time::{Duration, Instant, SystemTime};

use super::{BOUNDED, lease_end};
use crate::support::journal::Journal;
use crate::support::load::counts_exactly;
use crate::support::nats::{Cluster, Server, on_both, usual_nats};
use crate::support::{Store, has, wait_for};

#[test(ci(nats), calm)]
fn a_server_restart_costs_no_client_its_key_or_its_place_and_fences_rise() {
    on_both(|program| {
        let mut store = Store::on_own_nats(Server::start(program, ""));
        let journal = Journal::new(&store);
        let mut holder = store.holding("k", &["--ttl", "9"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null; exit 7");
        let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("the fence");
        let waiters = ["a", "b", "c"].map(|name| store.waiting("k", &BOUNDED, &journal.visit(name, ":")));
        let before = lease_end(&store);
        store.nats_mut()[0].kill();
        let left = || before.duration_since(SystemTime::now()).unwrap_or_default();
        wait_for("a missed renewal", || left() < Duration::from_millis(6500));
        store.nats_mut()[0].start_again();
        wait_for("a renewal", || lease_end(&store) > before);
        holder.finish().is(7, "", "");
        for waiter in waiters {
            waiter.finish().is(0, "", "");
        }
        journal.assert_order(&["a", "b", "c"]);
        assert_eq!(journal.most_at_once(), 1, "{:?}", journal.lines());
        let fences = journal.fences();
        assert_rule!(fence < fences[0] && fences.is_sorted_by(|one, next| one < next), "{fence} {fences:?}");
    });
}

#[test(ci(nats), calm)]
fn a_server_frozen_for_longer_than_a_lease_ends_the_command_before_the_lease() {
    if !has(usual_nats()) {
        return;
    }
    let store = Store::on_own_nats(Server::start(usual_nats(), ""));
    let tree = store.holding_tree(&["--ttl", "3", "-k", "0.5"]);
    let waiter = store.waiting("k", &["-w", "60", "--store-timeout", "30"], "echo in");
    let start = Instant::now();
    store.nats().freeze();
    let end = SystemTime::now() + Duration::from_secs(3);
    assert!(tree.await_set_end(&store) < end, "the tree ends before the lease");
    tree.dlock.finish().says(76, &["lost 'k'", "did not answer in time"]);
    // A new client does not hang on the frozen server.
    store.run(&["run", "--store-timeout", "1", "k", "--", "true"]).says(69, &["did not answer in time"]);
    assert_within!(start, Duration::from_secs(8));
    store.nats().thaw();
    waiter.finish().is(0, "in\n", "");
}

#[test(ci(nats), alone)]
fn killing_the_leader_under_load_costs_no_lock_and_no_data() {
    on_both(|program| {
        let store = Store::on_own_nats_cluster(Cluster::start(program));
        counts_exactly(store, &|store| {
            let leader = store.bucket().leader();
            let leader =
                store.nats_mut().iter_mut().find(|server| server.name() == leader).expect("the cluster has a leader");
            leader.kill();
        });
    });
}

#[test(ci(nats), alone)]
fn a_leader_that_resumes_grants_no_key_that_its_successor_has_granted() {
    on_both(|program| {
        let store = Store::on_own_nats_cluster(Cluster::start(program));
        counts_exactly(store, &|store| {
            let leader = store.bucket().leader();
            let index =
                store.nats_mut().iter().position(|server| server.name() == leader).expect("the cluster has a leader");
            store.nats_mut()[index].freeze();
            let others: Vec<String> =
                store.nats_mut().iter().filter(|server| server.name() != leader).map(Server::name).collect();
            wait_for("a new leader", || others.contains(&store.bucket().leader_seen_from(&others)));
            store.nats_mut()[index].thaw();
        });
    });
}

#[test(all(nats), calm)]
fn clients_that_know_one_server_of_a_cluster_move_on_to_the_others() {
    on_both(|program| {
        let mut store = Store::on_own_nats_cluster(Cluster::start(program));
        let (first, others) = store.url().split_once(',').expect("several servers");
        let query = others.split_once('?').map_or_else(String::new, |(_, query)| format!("?{query}"));
        let near = Store::new().at_url(&format!("{first}{query}"));
        let holder = near.holding("k", &["--ttl", "30"], "echo ready; cat >/dev/null; exit 7");
        let waiter = near.waiting("k", &["-w", "90", "--store-timeout", "60"], "echo in");
        let before = lease_end(&store);
        store.nats_mut()[0].kill();
        wait_for("a renewal at another server", || lease_end(&store) > before);
        holder.finish().is(7, "", "");
        waiter.finish().is(0, "in\n", "");
    });
}

#[test(ci(nats), calm)]
fn a_server_that_restarts_with_older_data_ends_the_run_and_fences_still_rise() {
    on_both(|program| {
        let mut store = Store::on_own_nats(Server::start(program, ""));
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        let again = |store: &mut Store, back: bool| {
            let server = &mut store.nats_mut()[0];
            server.kill();
            server.copy_data(back);
            server.start_again();
        };
        again(&mut store, false);
        let mut holder =
            store.holding("k", &["--ttl", "9", "--max-run", "40"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null");
        let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("a fence");
        again(&mut store, true);
        assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
        holder.finish().says(76, &["lost 'k'", "no longer has this lease"]);
        let next = store.run(&["run", "k", "--", "sh", "-c", "echo $DLOCK_FENCE"]);
        assert_rule!(next.stdout.trim().parse::<u64>().is_ok_and(|next| next > fence), "{fence} {next:#?}");
    });
}
