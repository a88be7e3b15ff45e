//! Leases that a majority of independent Redis servers must grant. Nodes fail, lose their data, are slow, or become
//! unreachable.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::access::RULE;
use super::acl::all_commands_work;
use super::failover::{Contention, PROCESSES};
use crate::support::proxy::{Fault, Proxy};
use crate::support::redis::tls::with_tls;
use crate::support::redis::{PORT, REDIS, Server, ServerList, VALKEY, new_host, tls};
use crate::support::{DLOCK, Done, Running, Store, child_of, has, is_alive, wait_for};

/// A short lease that can still be renewed in time on a busy machine.
const SHORT: [&str; 2] = ["--ttl", "2s"];

/// Returns the URL of a quorum of all these servers.
fn quorum_of_all(nodes: &ServerList) -> String {
    nodes.url("quorum", &(0..nodes.0.len()).collect::<Vec<_>>())
}

/// Runs a test on a quorum of `count` new nodes.
fn on_nodes(count: usize, test: impl FnOnce(&mut ServerList, &Store)) {
    if has(REDIS) {
        let mut nodes = ServerList::start(REDIS, count, &[]);
        let store = Store::new().at(&quorum_of_all(&nodes));
        test(&mut nodes, &store);
    }
}

/// Returns whether a server has a lease of `k`.
fn has_lease(server: &Server) -> bool {
    server.record("k").keys().any(|field| field.starts_with("h:"))
}

/// Returns the URL of a quorum of servers and proxies at these addresses.
fn url(hosts: &[&str]) -> String {
    let hosts: Vec<String> = hosts.iter().map(|host| format!("{host}:{PORT}")).collect();
    format!("redis+quorum://{}", hosts.join(","))
}

/// Runs a test on a quorum of three nodes, the last of which is behind a proxy.
fn with_a_proxy(test: impl FnOnce(&mut ServerList, &Proxy, &Store)) {
    on_nodes(3, |nodes, _| {
        let proxy = Proxy::to(&nodes.0[2]);
        let store = Store::new().at(&url(&[&nodes.0[0].host, &nodes.0[1].host, proxy.host()]));
        // The first request sets up the quorum, and needs all nodes.
        store.run(&["run", "other", "--ttl", "1s", "--", "true"]).is(0, "", "");
        test(nodes, &proxy, &store);
    });
}

#[test(all(redis), calm)]
fn the_failure_of_a_minority_affects_no_client() {
    for count in [3, 5] {
        on_nodes(count, |nodes, store| {
            let holder = store.holding("k", &SHORT, "echo ready; cat >/dev/null");
            let waiter = store.waiting("k", &[], "echo in");
            nodes.0[..count / 2].iter_mut().for_each(Server::kill);
            store.run(&["run", "other", "--", "echo", "in"]).is(0, "in\n", "");
            store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held"]);
            assert_eq!(store.queue("k"), [waiter.pid().as_raw()]);
            thread::sleep(Duration::from_secs(3));
            assert_eq!(store.run(&["status", "k"]).status.code(), Some(0), "the lease is renewed");
            holder.finish().is(0, "", "");
            waiter.finish().is(0, "in\n", "");
            let holder = store.hold("k");
            let listens = |server: &Server| !server.sleepers().is_empty();
            wait_for("a holder that listens", || nodes.0[count / 2..].iter().all(listens));
            let start = Instant::now();
            store.run(&["unlock", "k", "--yes"]).is(0, "", "");
            assert_within!(start, Duration::from_secs(1));
            holder.finish().says(76, &["'k'", "unlock"]);
        });
    }
}

#[test(all(redis), crowd)]
fn one_of_the_hosts_that_start_together_runs_while_a_node_is_down_or_silent() {
    for is_silent in [false, true] {
        on_nodes(3, |nodes, store| {
            store.run(&["run", "first", "--", "true"]).is(0, "", "");
            if is_silent {
                nodes.0[2].freeze();
            } else {
                nodes.0[2].kill();
            }
            for round in 0..200 {
                let key = round.to_string();
                let limit = if round % 2 == 0 { "-n" } else { "-w0.5" };
                let start =
                    |()| Running::start(&mut store.dlock(&["run", limit, "-E", "0", &key, "--", "echo", "ran"]));
                let hosts = [(); 2].map(start).map(Running::finish);
                assert!(hosts.iter().all(|host| host.status.success()), "{hosts:#?}");
                assert!(hosts.iter().any(|host| host.stdout == "ran\n"), "{hosts:#?}");
            }
        });
    }
}

#[test(ci(redis), calm)]
fn a_lease_that_only_one_of_the_answering_nodes_has_is_a_holder() {
    with_a_proxy(|nodes, proxy, store| {
        proxy.refuse();
        assert!(store.run(&["acquire", "k", "--ttl", "1h", "--note", "the first"]).status.success());
        proxy.admit();
        nodes.0[0].freeze();
        store
            .run(&["run", "-n", "--store-timeout", "2s", "k", "--", "true"])
            .says(75, &["'k' is held by", "the first"]);
    });
}

#[test(ci(redis), calm)]
fn a_lease_that_only_one_of_the_living_nodes_has_is_a_holder() {
    with_a_proxy(|nodes, proxy, store| {
        proxy.refuse();
        assert!(store.run(&["acquire", "k", "--ttl", "1h", "--note", "the first"]).status.success());
        proxy.admit();
        nodes.0[0].kill();
        let before = proxy.seen("acquire");
        store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held by", "the first"]);
        assert_eq!(proxy.seen("acquire") - before, 2, "the second vote decides");
    });
}

#[test(all(redis), calm)]
fn a_slow_node_outvotes_a_lease_that_is_left_on_one_node() {
    with_a_proxy(|nodes, proxy, store| {
        leave_lease_on_first(nodes, store);
        proxy.inject("acquire", Fault::Late(Duration::from_millis(600)));
        store.run(&["run", "-n", "k", "--", "echo", "in"]).is(0, "in\n", "");
    });
}

#[test(ci(redis), calm)]
fn a_run_that_only_a_minority_has_queued_votes_three_more_times_before_it_waits() {
    with_a_proxy(|nodes, proxy, store| {
        leave_lease_on_first(nodes, store);
        nodes.0[1].kill();
        let before = proxy.seen("acquire");
        store.run(&["run", "-w", "0.1", "k", "--", "true"]).says(75, &["gave up"]);
        assert_eq!(proxy.seen("acquire") - before, 4);
    });
}

/// Acquires `k`, and deletes its lease on all nodes but the first.
fn leave_lease_on_first(nodes: &ServerList, store: &Store) {
    assert!(store.run(&["acquire", "k", "--ttl", "1h"]).status.success());
    wait_for("the lease on each node", || nodes.0.iter().all(has_lease));
    for node in &nodes.0[1..] {
        node.ask(&["EVAL", "return redis.call('DEL', unpack(redis.call('KEYS', '*{k}*')))", "0"]);
        assert!(!has_lease(node));
    }
}

#[test(ci(redis), calm)]
fn without_a_majority_no_command_starts_and_running_ones_end_before_their_leases() {
    for (disable, words) in
        [(Server::kill as fn(&mut Server), "connection refused"), (|server| server.freeze(), "did not answer")]
    {
        on_nodes(3, |nodes, store| {
            let script = "echo ready; sleep 100 & trap '' TERM; while :; do sleep 1; done";
            let holder = store.holding("k", &SHORT, script);
            let command = child_of(child_of(holder.pid().as_raw()));
            nodes.0[1..].iter_mut().for_each(disable);
            let start = Instant::now();
            let newcomer = ["--store-timeout", "700ms", "run", "k", "--", "true"];
            let names = [1, 2].map(|index| format!("node {} ({}:{PORT})", index + 1, nodes.0[index].host));
            store.run(&newcomer).says(69, &[&names[0], &names[1], words]);
            wait_for("the end of the command", || !is_alive(command));
            assert_within!(start, Duration::from_secs(2));
            holder.finish().without_kill_warning().says(76, &["lost 'k'", &names[0], words]);
        });
    }
}

#[test(all(redis), calm)]
fn an_overdue_renewal_names_the_nodes_that_keep_it_from_a_majority() {
    on_nodes(3, |nodes, store| {
        let holder = store.holding("k", &["-v", "--ttl", "4s"], "echo ready; sleep 100");
        nodes.0[1].kill();
        nodes.0[2].freeze();
        let [down, frozen] = [1, 2].map(|index| format!("node {} ({}:{PORT})", index + 1, nodes.0[index].host));
        let done = holder.finish();
        assert_eq!(done.status.code(), Some(76), "{done:#?}");
        let first = done.stderr.lines().find(|line| line.contains("cannot renew 'k'")).expect("a renewal has failed");
        assert!(first.contains(&format!("{frozen}: it did not answer in time")), "{first}");
        assert!(first.contains(&down) && !first.contains("node 1"), "{first}");
    });
}

#[test(ci(redis), alone)]
fn restarted_nodes_without_data_grant_no_key_that_is_held() {
    for (program, count) in [(REDIS, 3), (VALKEY, 5)].into_iter().filter(|(program, _)| has(program)) {
        let mut nodes = ServerList::start(program, count, &[]);
        let store = Store::new().at(&quorum_of_all(&nodes));
        let contention = Contention::new(&store);
        let runs = contention.during(|contention| {
            for index in 0..count {
                // A minority of the nodes fails at once.
                let others: Vec<usize> = (0..count / 2).map(|next| (index + next) % count).collect();
                for index in &others {
                    nodes.0[*index].kill();
                }
                contention.await_increments(PROCESSES / 2);
                for index in &others {
                    nodes.0[*index].start_again();
                }
                contention.await_increments(PROCESSES);
            }
        });
        contention.check_results(&runs, false);
    }
}

#[test(ci(redis), calm)]
fn a_node_without_its_data_does_not_vote_while_a_lease_that_it_granted_may_last() {
    with_a_proxy(|nodes, proxy, store| {
        // The third node never learns of this lease.
        proxy.refuse();
        let lease = store.run(&["acquire", "k", "--ttl", "4s"]);
        let taken = Instant::now();
        assert!(lease.status.success(), "{lease:#?}");
        nodes.0[0].kill();
        nodes.0[0].start_again();
        nodes.0[1].kill();
        proxy.admit();
        let newcomer = ["--store-timeout", "300ms", "run", "-n", "k", "--ttl", "1s", "--", "true"];
        let name = format!("node 1 ({}:{PORT})", nodes.0[0].host);
        store.run(&newcomer).says(69, &[&name, "was started", "may have lost a lease"]);
        // The vote counts as soon as that lease must have ended.
        store.run(&["run", "k", "--ttl", "4s", "--", "true"]).is(0, "", "");
        assert!(taken.elapsed() > Duration::from_secs(4), "{:?}", taken.elapsed());
    });
}

#[test(ci(redis), calm)]
fn a_node_without_its_data_does_not_vote_before_all_nodes_have_reported_the_longest_lease() {
    on_nodes(3, |nodes, _| {
        let (second, third) = (Proxy::to(&nodes.0[1]), Proxy::to(&nodes.0[2]));
        let store = Store::new().at(&url(&[&nodes.0[0].host, second.host(), third.host()]));
        store.run(&["run", "other", "--ttl", "1s", "--", "true"]).is(0, "", "");
        // The third node never learns of this lease, which is longer than all others.
        third.refuse();
        let lease = store.run(&["acquire", "k", "--ttl", "1m"]);
        assert!(lease.status.success(), "{lease:#?}");
        third.admit();
        nodes.0[0].kill();
        nodes.0[0].start_again();
        // The second node is slow to answer.
        let newcomer = ["run", "-n", "k", "--ttl", "1s", "--", "true"];
        store.run(&newcomer);
        thread::sleep(Duration::from_millis(1500));
        for _ in 0..5 {
            second.inject("acquire", Fault::Late(Duration::from_millis(50)));
            store.run(&newcomer).says(75, &["'k' is held"]);
        }
    });
}

#[test(all(redis), calm)]
fn requests_that_a_frozen_node_received_are_undone_when_it_resumes() {
    on_nodes(3, |nodes, store| {
        let holder = store.hold("k");
        let waiter = store.waiting("k", &[], "true");
        nodes.0[2].freeze();
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "", "");
        nodes.0[2].thaw();
        wait_for("the end of all leases on the last node", || !has_lease(&nodes.0[2]));
        // The server has read everything that it was sent.
        assert!(nodes.0[2].calls("evalsha") > 0 && !has_lease(&nodes.0[2]));
    });
}

#[test(all(redis), calm)]
fn a_holder_survives_a_restart_of_each_node() {
    on_nodes(3, |nodes, store| {
        let inner = format!("'{DLOCK}' run --ttl 2s k -- sh -c 'echo ready; cat >/dev/null; echo \"$DLOCK_FENCE\"'");
        let holder = store.holding("k", &SHORT, &inner);
        let fence = store.status("k")["fence"].to_string();
        let lease = store.run(&["acquire", "script", "--ttl", "20s"]).stdout;
        let renew = || store.run(&["renew", "script", lease.trim(), "--ttl", "20s"]).is(0, "", "");
        for node in &mut nodes.0 {
            node.kill();
            node.start_again();
            assert!(!has_lease(node));
            let levels = || node.record("k").values().map(|value| value.matches("until").count()).sum::<usize>();
            wait_for("the renewals of both levels", || levels() == 2);
            renew();
        }
        renew();
        store.run(&["run", "-n", "k", "--", "true"]).says(75, &["'k' is held"]);
        holder.finish().is(0, &format!("{fence}\n"), "");
        for server in &nodes.0 {
            wait_for("the release on all nodes", || !has_lease(server));
        }
    });
}

#[test(ci(redis), alone)]
fn fences_rise_in_the_order_of_grants_while_nodes_lose_leases() {
    const RUNS: usize = 125;
    on_nodes(3, |nodes, store| {
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).expect("the time is after 1970").as_nanos();
        let script = r#"date "+$DLOCK_FENCE %s%N""#;
        let over = AtomicBool::new(false);
        let grants: Vec<(u128, u64, u128)> = thread::scope(|scope| {
            let remove_leases = || {
                let mut index = 0;
                while !over.load(Ordering::Relaxed) {
                    let server = &nodes.0[index % nodes.0.len()];
                    let holds: Vec<String> =
                        server.record("k").into_keys().filter(|field| field.starts_with("h:")).collect();
                    for hold in holds {
                        server.ask(&["HDEL", "dlock:{k}:record", &hold]);
                    }
                    index += 1;
                    thread::sleep(Duration::from_millis(10));
                }
            };
            let run = || {
                let grant = |_| loop {
                    let asked = now();
                    let done = store.run(&["run", "k", "--ttl", "3s", "--", "sh", "-c", script]);
                    // A client whose lease was removed notices at the end, or before it has started the command.
                    assert!([Some(0), Some(76)].contains(&done.status.code()), "{done:#?}");
                    if let Some((fence, granted)) = done.stdout.trim().split_once(' ') {
                        break (asked, fence.parse().expect("a fence"), granted.parse().expect("a time"));
                    }
                    assert_eq!(done.status.code(), Some(76), "{done:#?}");
                };
                (0..RUNS).map(grant).collect::<Vec<_>>()
            };
            let remover = scope.spawn(remove_leases);
            let runs: Vec<_> = (0..PROCESSES).map(|_| scope.spawn(run)).collect();
            let runs: Vec<_> = runs.into_iter().map(thread::ScopedJoinHandle::join).collect();
            over.store(true, Ordering::Relaxed);
            remover.join().expect("the thread only sends requests");
            runs.into_iter().flat_map(|run| run.expect("it only runs dlock")).collect()
        });
        let mut fences: Vec<u64> = grants.iter().map(|(_, fence, _)| *fence).collect();
        fences.sort_unstable();
        fences.dedup();
        assert_rule_eq!(fences.len(), RUNS * PROCESSES, "no fence was given twice");
        for (_, earlier, granted) in &grants {
            for (asked, later, _) in &grants {
                assert_rule!(granted >= asked || earlier < later, "{earlier} was granted before {later} was asked for");
            }
        }
    });
}

#[test(ci(redis), calm)]
fn a_second_node_list_gets_no_keys_while_leases_of_the_first_may_last() {
    on_nodes(5, |nodes, all| {
        let some = |numbers: &[usize]| Store::new().at(&nodes.url("quorum", numbers));
        let others = [some(&[3, 1, 0]), some(&[1, 2, 4])];
        let first = some(&[2, 1, 0]);
        let holder = first.holding("k", &SHORT, "echo ready; cat >/dev/null");
        let refused = |store: &Store| {
            for key in ["k", "other"] {
                // The nodes outside of the first list agree, and keep to this list for the ttl.
                let done = store.run(&["run", key, "-n", "--ttl", "1s", "--", "echo", "in"]);
                done.says(78, &["it votes for another list of nodes"]);
            }
        };
        others.iter().chain([all]).for_each(refused);
        some(&[0, 1, 2]).run(&["run", "other", "--ttl", "1s", "--", "true"]).is(0, "", "");
        // The time counts from the last renewal.
        std::thread::sleep(Duration::from_secs(3));
        others.iter().chain([all]).for_each(refused);
        holder.finish().is(0, "", "");
        let begun = Instant::now();
        wait_for("the longer list to be accepted", || {
            all.run(&["run", "k", "--ttl", "1s", "--", "true"]).status.success()
        });
        assert_within!(begun, Duration::from_secs(10));
        let holder = all.holding("k", &SHORT, "echo ready; cat >/dev/null");
        refused(&first);
        holder.finish().is(0, "", "");
    });
}

#[test(all(redis), calm)]
fn a_holder_learns_of_an_unlock_from_any_node() {
    on_nodes(3, |nodes, store| {
        let holder = store.hold("k");
        let listens = |server: &Server| !server.sleepers().is_empty();
        wait_for("a holder that listens to all", || nodes.0.iter().all(listens));
        let of_lease = nodes.0[0].record("k").into_keys().find_map(|field| field.strip_prefix("h:").map(str::to_owned));
        let renewals = |server: &Server| server.calls("evalsha");
        let before: Vec<u64> = nodes.0.iter().map(renewals).collect();
        // A notification by one node makes the holder ask all nodes. The others do not know of an unlock yet.
        nodes.0[0].ask(&["RPUSH", &format!("dlock:{{k}}:wake:{}", of_lease.expect("a lease")), "revoked"]);
        wait_for("the holder to ask all nodes", || {
            nodes.0.iter().zip(&before).all(|(server, before)| renewals(server) > *before)
        });
        wait_for("the holder to listen again", || nodes.0.iter().all(listens));
        nodes.0[0].freeze();
        let start = Instant::now();
        store.run(&["unlock", "k", "--yes"]).is(0, "", "");
        assert_within!(start, Duration::from_secs(1));
        holder.finish().says(76, &["unlocked by"]);
    });
}

#[test(all(redis), calm)]
fn a_node_that_lacks_a_pause_gets_it_although_it_was_slow_when_a_run_read_the_list() {
    with_a_proxy(|nodes, proxy, store| {
        let has_pauses =
            |count| nodes.0[2].record("dlock:pauses").keys().filter(|field| field.starts_with("h:")).count() == count;
        store.run(&["pause", "known*", "--for", "1h"]).is(0, "", "");
        wait_for("the first pause on the node", || {
            store.run(&["status"]);
            has_pauses(1)
        });
        proxy.refuse();
        store.run(&["pause", "missed*", "--for", "1h"]).is(0, "", "");
        proxy.admit();
        // The first run of a key reads the list. Its command ends after the late reply.
        proxy.inject("look", Fault::Late(Duration::from_millis(150)));
        store.run(&["run", "free", "--", "sleep", "0.5"]).is(0, "", "");
        wait_for("the late reply", || proxy.fault_occurred());
        wait_for("a run that corrects the node", || {
            store.run(&["run", "free", "--", "true"]).is(0, "", "");
            has_pauses(2)
        });
    });
}

/// dlock has only `LATE_SEND_TIMEOUT` to send the release to a late node, so other tests must not use the processors.
#[test(all(redis), alone)]
fn a_lost_or_late_reply_of_one_node_causes_no_delay_and_leaves_no_lease() {
    with_a_proxy(|nodes, proxy, store| {
        for fault in [Fault::Swallowed, Fault::Late(Duration::from_millis(1500))] {
            for verb in ["acquire", "release"] {
                proxy.inject(verb, fault);
                let start = Instant::now();
                let holder = store.hold("k");
                // This node may be the last one to get the request.
                wait_for("the lease on the last node", || has_lease(&nodes.0[2]));
                holder.finish().is(0, "", "");
                assert_within!(start, Duration::from_millis(1500), "{verb} {fault:?}");
                wait_for("the end of the lease on the last node", || !has_lease(&nodes.0[2]));
                wait_for("the fault", || proxy.fault_occurred());
            }
        }
        assert_eq!(nodes.0[2].record("k")["grants"], "4", "the node took part in all grants");
    });
}

#[test(all(redis), calm)]
fn a_run_sends_two_requests_to_each_node() {
    on_nodes(3, |nodes, store| {
        wait_for("a run that has read the pauses on all nodes", || {
            store.run(&["run", "k", "--", "true"]).is(0, "", "");
            nodes.0.iter().all(|server| server.record("k").contains_key("pauses_seen"))
        });
        let before: Vec<u64> = nodes.0.iter().map(|server| server.calls("evalsha")).collect();
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        for (server, before) in nodes.0.iter().zip(before) {
            assert_eq!(server.calls("evalsha"), before + 2);
        }
    });
}

#[test(all(redis), crowd)]
fn one_of_several_clients_that_do_not_wait_gets_a_free_key() {
    on_nodes(3, |nodes, store| {
        for round in 0..20 {
            let over = store.path(&format!("over{round}"));
            let held = format!("until [ -e '{}' ]; do sleep 0.01; done", over.display());
            let given_up = AtomicUsize::new(0);
            let run = || {
                let done = store.run(&["run", "-n", "k", "--ttl", "5m", "--max-run", "2m", "--", "sh", "-c", &held]);
                given_up.fetch_add(1, Ordering::Relaxed);
                done
            };
            let runs: Vec<Done> = thread::scope(|scope| {
                let all: Vec<_> = (0..PROCESSES).map(|_| scope.spawn(run)).collect();
                wait_for("all but one to give up", || given_up.load(Ordering::Relaxed) >= PROCESSES - 1);
                fs::write(&over, "").expect("a file");
                all.into_iter().map(|thread| thread.join().expect("it only runs dlock")).collect()
            });
            let got = runs.iter().filter(|done| done.status.success()).count();
            assert_rule_eq!(got, 1, "round {round}: {runs:#?}");
            assert!(runs.iter().all(|done| [Some(0), Some(75)].contains(&done.status.code())), "{runs:#?}");
            // Clients without a majority have released the votes that they got.
            wait_for("all votes to be released", || !nodes.0.iter().any(has_lease));
        }
    });
}

#[test(ci(redis), crowd)]
fn all_racing_clients_get_the_key_one_at_a_time() {
    const TIMES: usize = 15;
    on_nodes(5, |_, store| {
        fs::write(store.path("counter"), "0\n").expect("a file");
        let script = format!("{}; read n <counter; echo $((n + 1)) >counter", store.alone());
        thread::scope(|scope| {
            for _ in 0..PROCESSES {
                scope.spawn(|| {
                    for _ in 0..TIMES {
                        store.run(&["run", "k", "--", "sh", "-c", &script]).is(0, "", "");
                    }
                });
            }
        });
        let count = fs::read_to_string(store.path("counter")).expect("a file");
        assert_eq!(count.trim(), (PROCESSES * TIMES).to_string());
    });
}

#[test]
fn unsupported_quorums_and_lock_modes_are_configuration_errors() {
    let store = Store::new();
    for (hosts, why) in [
        ("a", "at least three nodes"),
        ("a,b", "at least three nodes"),
        ("a,b,c,d", "odd number of nodes"),
        ("a,b,a", "'a:6379' twice"),
        ("a,b,c?wait_replicas=1", "wait_replicas"),
    ] {
        let store = Store::new().at(&format!("redis+quorum://{hosts}"));
        store.run(&["run", "k", "--", "true"]).says(78, &["redis+quorum", why]);
    }
    let store = store.at("redis+quorum://a,b,c");
    for mode in [&["-s"][..], &["--slots", "2"]] {
        let args = [&["run", "k"], mode, &["--", "true"]].concat();
        store.run(&args).says(78, &["redis quorum at a:6379,b:6379,c:6379", "does not support the lock mode"]);
    }
}

#[test(all(redis))]
fn each_quorum_node_can_have_its_own_login_and_tls() {
    if !has("openssl") {
        return;
    }
    for program in with_tls() {
        let hosts: Vec<String> = (0..3).map(|_| new_host()).collect();
        let dir = tempfile::tempdir().expect("a directory for the test");
        let names: Vec<String> = hosts.iter().map(|host| format!("IP:{host}")).collect();
        tls::certify(dir.path(), &names.join(","));
        let start = |(index, host): (usize, &String)| {
            let user = format!("--user default off --user app{index} on >secret{index} {RULE}");
            let mut options: Vec<String> = user.split(' ').map(str::to_owned).collect();
            for line in tls::lines(dir.path()) {
                options.extend(format!("--{line}").split(' ').map(str::to_owned));
            }
            Server::start_at(program, host, &options.iter().map(String::as_str).collect::<Vec<_>>())
        };
        let _servers: Vec<Server> = hosts.iter().enumerate().map(start).collect();
        let login = |(index, host): (usize, &String)| format!("app{index}:secret{index}@{host}:{}", tls::PORT);
        let nodes: Vec<String> = hosts.iter().enumerate().map(login).collect();
        let ca = dir.path().join("ca.pem");
        all_commands_work(&Store::new().at(&format!("rediss+quorum://{}?ca={}", nodes.join(","), ca.display())));
        let wrong = nodes.join(",").replace("secret1", "wrong").replace("secret2", "wrong");
        let store = Store::new().at(&format!("rediss+quorum://{wrong}?ca={}", ca.display()));
        store.run(&["run", "k", "--", "true"]).says(77, &["node 2", "node 3", "WRONGPASS"]);
        let first = Store::new().at(&format!("rediss://{}?ca={}", nodes[0], ca.display()));
        wait_for("the first node to have no leases", || first.run(&["status"]).status.code() == Some(1));
    }
}

#[test(all(redis), calm)]
fn a_busy_host_releases_its_lease_on_a_node_that_has_not_answered_yet() {
    with_a_proxy(|nodes, proxy, store| {
        proxy.inject("acquire", Fault::Swallowed);
        // Each thread is slow to go on after it has waited for a reply.
        let slow = ["-f", "-e", "trace=poll", "-e", "inject=poll:delay_exit=30000"];
        let Some(done) = store.under_strace(&slow, &["run", "k", "--ttl", "1h", "--", "true"]) else { return };
        // strace may complain of a thread that ends during a delay.
        assert!(done.status.success() && !done.stderr.contains("dlock"), "{done:#?}");
        assert!(proxy.fault_occurred());
        wait_for("the release on the late node", || !has_lease(&nodes.0[2]));
    });
}

#[test(all(redis), calm)]
fn a_failed_job_releases_its_lease_on_a_node_that_has_not_confirmed_its_start_yet() {
    let late = Fault::Late(Duration::from_millis(150));
    for faults in [&[("start", late)][..], &[("acquire", Fault::Swallowed), ("start", Fault::Swallowed)]] {
        with_a_proxy(|nodes, proxy, store| {
            for (operation, fault) in faults {
                proxy.inject(operation, *fault);
            }
            store
                .run(&["run", "k", "--ttl", "1h", "--once-per", "year", "--attempts", "3", "--", "false"])
                .is(1, "", "");
            wait_for("the release on the distant node", || proxy.seen("release") > 1 && !has_lease(&nodes.0[2]));
        });
    }
}
