//! A server of a cluster that is killed, and a single server that restarts with older data.

use super::lease_end;
use crate::support::nats::{Cluster, Server, on_both};
use crate::support::{Store, wait_for};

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
            store.holding("k", &["--ttl", "9", "--max-run", "40s"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null");
        let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("a fence");
        again(&mut store, true);
        assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
        holder.finish().says(76, &["lost 'k'", "no longer has this lease"]);
        let next = store.run(&["run", "k", "--", "sh", "-c", "echo $DLOCK_FENCE"]);
        assert_rule!(next.stdout.trim().parse::<u64>().is_ok_and(|next| next > fence), "{fence} {next:#?}");
    });
}

#[test(ci(nats), calm)]
fn a_new_bucket_in_a_cluster_has_three_copies() {
    on_both(|program| {
        let cluster = Cluster::start(program);
        for (query, replicas) in [("prefix=usual", "3"), ("prefix=single&replicas=1", "1")] {
            let store = Store::new().at_url(&format!("{}?{query}", cluster.url()));
            store.run(&["run", "--store-timeout", "60", "k", "--", "true"]).is(0, "", "");
            let report: serde_json::Value =
                serde_json::from_str(&store.run(&["doctor", "--json"]).stdout).expect("JSON");
            assert_eq!(report["facts"]["replicas"], replicas, "{report}");
        }
    });
}
