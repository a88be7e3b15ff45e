//! A Galera cluster with clients at both of its nodes.

use super::{BOUNDED, findings, runs_on};
use crate::support::journal::Journal;
use crate::support::mysql::Server;
use crate::support::{Running, Store, wait_for};

/// Without a guard against aborted transactions, about one race in five has two holders.
const RACES: usize = 200;

/// Returns the same store at each node.
fn nodes() -> Option<[Store; 2]> {
    if !runs_on("MariaDB") {
        return None;
    }
    Some(Server::galera()?.map(Store::on_own_mysql))
}

/// Returns the store with all nodes in its URL, in this order.
fn through(first: &Store, second: &Store) -> Store {
    let (first_host, second_host) = (&first.mysql().host, &second.mysql().host);
    Store::new().at_url(&second.url().replace(second_host.as_str(), &format!("{first_host}:6390,{second_host}")))
}

#[test(ci(mysql), crowd)]
fn exactly_one_of_two_runs_at_different_nodes_gets_the_key() {
    let Some(nodes) = nodes() else { return };
    for race in 0..RACES {
        // The first race also creates the tables, and each fourth one creates a row.
        let key = format!("k{}", race / 4);
        let args = ["run", "-n", "-q", &key, "--", "sh", "-c", "echo in; cat >/dev/null"];
        let mut runs = nodes.each_ref().map(|node| Running::start(&mut node.dlock(&args)));
        let holders = runs.iter_mut().filter_map(Running::read_line).count();
        assert_rule!(holders < 2, "two holders in race {race}");
        let mut ends = runs.map(Running::finish).map(|done| (done.status.code(), done.stderr));
        ends.sort();
        assert_eq!(ends, [(Some(0), String::new()), (Some(75), String::new())], "race {race}");
    }
}

#[test(all(mysql), crowd)]
fn waiters_at_both_nodes_take_turns_and_no_release_is_lost() {
    let Some(nodes) = nodes() else { return };
    let journal = Journal::new(&nodes[0]);
    let run = |number: usize| {
        // A lost release would keep the key for longer than the others wait.
        let script = journal.visit(&number.to_string(), ":");
        Running::start(
            &mut nodes[number % 2].dlock(&["run", "--ttl", "1h", "-w", "120", "k", "--", "sh", "-c", &script]),
        )
    };
    for round in 0..5 {
        let runs: Vec<Running> = (0..8).map(|number| run(round * 8 + number)).collect();
        for run in runs {
            run.finish().is(0, "", "");
        }
    }
    assert_eq!(journal.most_at_once(), 1, "{:?}", journal.lines());
    assert_rule!(journal.fences().is_sorted_by(|one, next| one < next), "{:?}", journal.fences());
    assert_eq!(findings(&through(&nodes[0], &nodes[1])), ["held-up"], "only the note on schema changes");
}

#[test(all(mysql))]
fn an_unlock_at_one_node_reaches_the_holder_at_the_other_before_its_heartbeat() {
    let Some([first, second]) = nodes() else { return };
    let mut holder = first.holding("k", &["--ttl", "1h"], "echo ready; cat >/dev/null");
    let waiter = second.waiting("k", &BOUNDED, "echo in");
    second.run(&["unlock", "k", "--yes"]).is(0, "", "");
    wait_for("the end of the holder", || holder.has_ended());
    assert_eq!(holder.finish().status.code(), Some(76));
    waiter.finish().is(0, "in\n", "");
}

#[test(ci(mysql))]
fn a_lagging_node_does_not_confirm_a_lease_that_was_taken_away() {
    let Some([first, second]) = nodes() else { return };
    let lease = first.run(&["acquire", "--ttl", "1h", "k"]).stdout.trim().to_owned();
    let check = || second.run(&["check", "k", &lease]);
    assert_eq!(check().status.code(), Some(0));
    // This is what a backup does. The node applies no changes meanwhile.
    let mut backup =
        Running::start(second.mysql_client().args(["-e", "FLUSH TABLES WITH READ LOCK; SELECT 1; \\! cat"]));
    backup.read_line().expect("the node is paused");
    first.run(&["unlock", "k", "--force", "--yes"]).says(0, &["was held by a script"]);
    second.run(&["check", "--store-timeout", "1", "k", &lease]).says(69, &["did not answer in time"]);
    backup.finish();
    wait_for("the node to catch up", || check().status.code() != Some(69));
    assert_eq!(check().status.code(), Some(76));
}

#[test(ci(mysql), calm)]
fn a_node_without_the_majority_is_passed_over_and_answers_no_question() {
    let Some([first, second]) = nodes() else { return };
    first.mysql_sql("SET GLOBAL wsrep_provider_options = 'pc.weight=2'");
    second.mysql_sql("SET GLOBAL wsrep_dirty_reads = 1");
    let both = through(&second, &first);
    let holder = both.holding("k", &["--ttl", "45"], "echo ready; cat >/dev/null; exit 7");
    second.mysql_sql("SET GLOBAL wsrep_provider_options = 'gmcast.isolate=1'");
    let size = "SHOW STATUS LIKE 'wsrep_cluster_size'";
    wait_for("the cluster to split", || [&first, &second].iter().all(|node| node.mysql_sql(size).ends_with("\t1")));
    holder.finish().is(7, "", "");
    both.run(&["run", "-n", "k", "--", "echo", "in"]).is(0, "in\n", "");
    second.run(&["status", "--store-timeout", "100ms", "k"]).says(69, &["mysql at"]);
}

#[test(all(mysql), calm)]
fn a_holder_and_a_new_run_leave_a_node_that_a_backup_has_locked() {
    let Some([first, second]) = nodes() else { return };
    let both = through(&first, &second);
    let holder = both.holding("k", &["--ttl", "12"], "echo ready; cat >/dev/null; exit 7");
    let mut backup =
        Running::start(first.mysql_client().args(["-e", "FLUSH TABLES WITH READ LOCK; SELECT 1; \\! cat"]));
    backup.read_line().expect("the node is paused");
    let end = super::lease_end(&second);
    both.run(&["run", "-n", "other", "--", "echo", "in"]).is(0, "in\n", "");
    wait_for("a renewal", || super::lease_end(&second) > end);
    // These begin with a read, which now waits for the writes of the other node.
    both.run(&["run", "-n", "--once-per", "1h", "job", "--", "echo", "in"]).is(0, "in\n", "");
    assert_eq!(both.status("k")["held"], true);
    assert!(both.run(&["pause", "job", "--for", "1m"]).status.success());
    holder.finish().is(7, "", "");
    backup.finish();
}
