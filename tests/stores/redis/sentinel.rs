//! Tests that only apply to a Redis master with sentinels.

use std::thread;
use std::time::{Duration, Instant};

use super::failover::DURABLE;
use super::{await_beat, lease_end};
use crate::support::fake::Fake;
use crate::support::journal::Journal;
use crate::support::redis::{PORT, REDIS, Sentinels, Setup, on_each};
use crate::support::{Running, Store, has, wait_for};

fn store(group: &Sentinels, more: &str) -> Store {
    Store::new().at(&format!("{}{more}", group.url()))
}

/// Makes the sentinels replace the master, as an administrator would. Returns the number of the old master.
fn hand_over(group: &Sentinels) -> usize {
    let old = group.master_number();
    wait_for("the sentinel to start a failover", || {
        let asked = group.sentinels[1].try_ask::<redis::Value>(&["SENTINEL", "FAILOVER", "mymaster"]);
        asked.is_ok()
    });
    group.await_failover(old);
    old
}

#[test(all(redis), calm)]
fn holders_and_waiters_follow_the_master_and_keep_their_order() {
    on_each(|program| {
        let mut group = Sentinels::start(program, &Setup { server: &DURABLE, ..Setup::default() });
        let store = store(&group, "?wait_replicas=1");
        let journal = Journal::new(&store);
        // The first master is killed, the second is replaced on request, and the third is frozen.
        for how in ["kill", "ask", "freeze"] {
            // If the vote of the sentinels is split, a failover takes six seconds longer. The lease must outlast that.
            let options = ["--store-timeout", "40", "--ttl", "27"];
            let holder = store.holding("k", &options, "echo ready; cat >/dev/null");
            let waiters: Vec<_> = (0..3)
                .map(|number| store.waiting("k", &options, &journal.visit(&format!("{how}{number}"), ":")))
                .collect();
            await_beat(&store);
            let old = match how {
                "kill" => group.kill_master(),
                "freeze" => {
                    let old = group.master_number();
                    group.servers[old].freeze();
                    old
                }
                _ => hand_over(&group),
            };
            group.await_failover(old);
            await_beat(&store);
            group.master().end_grace();
            let freed = Instant::now();
            holder.finish().is(0, "", "");
            for waiter in waiters {
                waiter.finish().is(0, "", "");
            }
            assert_within!(freed, Duration::from_secs(10), "{how}");
            match how {
                "kill" => group.servers[old].start_again(),
                "freeze" => group.servers[old].thaw(),
                _ => {}
            }
            group.await_replicas();
        }
        let order = ["kill0", "kill1", "kill2", "ask0", "ask1", "ask2", "freeze0", "freeze1", "freeze2"];
        journal.assert_order(&order);
    });
}

#[test(all(redis))]
fn a_service_without_the_command_role_is_accepted() {
    on_each(|program| {
        let without_role = ["--rename-command", "ROLE", ""];
        let setup = Setup { server: &without_role, down_after: Duration::from_secs(60), ..Setup::default() };
        let group = Sentinels::start(program, &setup);
        store(&group, "").run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    });
}

// If only one sentinel answers in time, it may still name the old master.
#[test(ci(redis), calm)]
fn the_locks_of_a_returning_old_master_have_no_effect() {
    on_each(|program| {
        let mut group = Sentinels::start(program, &Setup { server: &DURABLE, ..Setup::default() });
        let store = store(&group, "?wait_replicas=2");
        store.run(&["acquire", "k", "--ttl", "1h"]);
        let old = group.kill_master();
        group.await_failover(old);
        group.keep_master();
        let near = store.at(&group.url());
        assert!(near.run(&["unlock", "k", "--yes"]).status.success());
        group.servers[old].start_again();
        let record = group.servers[old].record("k");
        assert!(record.keys().any(|field| field.starts_with("h:")), "the old master still has the lock: {record:?}");
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(2) {
            near.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
            assert_eq!(near.status("k")["held"], false);
        }
        group.await_replicas();
        near.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    });
}

#[test(ci(redis), calm)]
fn a_command_ends_before_the_last_lease_that_a_replica_confirmed() {
    on_each(|program| {
        let group = Sentinels::start(program, &Setup { down_after: Duration::from_secs(60), ..Setup::default() });
        let store = store(&group, "?wait_replicas=1");
        let tree = store.holding_tree(&["--ttl", "3"]);
        await_beat(&store);
        let end = lease_end(&store);
        let replicas: Vec<_> = group.servers.iter().filter(|server| server.host != group.servers[0].host).collect();
        for replica in &replicas {
            replica.freeze();
        }
        let gone = tree.await_set_end(&store);
        assert!(gone <= end, "the tree lived for {:?} too long", gone.duration_since(end));
        tree.is_gone();
        tree.dlock.finish().without_kill_warning().says(76, &["lost 'k'", "0 of 1 replica acknowledged"]);
        // New commands do not start either, and their unconfirmed leases are released.
        let refused = store.run(&["--store-timeout", "1", "run", "other", "--", "echo", "started"]);
        refused.says(69, &["0 of 1 replica acknowledged"]);
        assert_eq!(refused.stdout, "");
        let given_back = |key: &str| {
            let status = store.status(key);
            assert_eq!((&status["held"], &status["queue"]), (&false.into(), &serde_json::json!([])), "{status}");
        };
        given_back("other");
        // Several clients do not block each other with such leases.
        let args = ["--store-timeout", "2", "run", "other", "--", "echo", "started"];
        let several: Vec<_> = (0..4).map(|_| Running::start(&mut store.dlock(&args))).collect();
        for run in several {
            run.finish().says(69, &["0 of 1 replica acknowledged"]);
        }
        given_back("other");
        // An unconfirmed attempt does not change the fence that `--if-fence` compares.
        let fence = store.run(&["fence", "other"]).stdout;
        let args = ["--store-timeout", "30", "run", "other", "--if-fence", fence.trim(), "--", "echo", "started"];
        let compared = Running::start(&mut store.dlock(&args));
        wait_for("an unconfirmed grant", || store.status("other")["held"] == true);
        thread::sleep(Duration::from_secs(2));
        for replica in &replicas {
            replica.thaw();
        }
        compared.finish().is(0, "started\n", "");
        store.run(&["--store-timeout", "20", "run", "other", "--", "echo", "started"]).is(0, "started\n", "");
    });
}

#[test(all(redis), calm)]
fn sentinels_that_are_down_silent_or_wrong_cause_little_delay() {
    if !has(REDIS) {
        return;
    }
    let mut group = Sentinels::start(REDIS, &Setup::default());
    let sentinels: Vec<String> = group.sentinels.iter().map(|sentinel| format!("{}:{PORT}", sentinel.host)).collect();
    let takes = |store: &Store, at_most: u64| {
        let since = Instant::now();
        store.run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
        assert_within!(since, Duration::from_secs(at_most));
    };
    let all = store(&group, "");
    takes(&all, 2);
    // First one sentinel is silent, then two. Later one is down.
    group.sentinels[0].freeze();
    takes(&all, 2);
    group.sentinels[1].freeze();
    takes(&all, 3);
    group.sentinels[2].freeze();
    let silent = all.run(&["--store-timeout", "1", "run", "k", "--", "true"]);
    silent.says(69, &["sentinel at ", "did not answer"]);
    group.sentinels.iter().for_each(crate::support::redis::Server::thaw);
    group.sentinels[0].kill();
    takes(&all, 2);
    let away = Store::new().at(&format!("redis+sentinel://{}/mymaster", sentinels[0]));
    let done = away.run(&["--store-timeout", "1", "run", "k", "--", "true"]);
    done.says(69, &[&format!("sentinel at {}: connection refused", sentinels[0])]);

    // A sentinel that still names the old master.
    let old = hand_over(&group);
    group.keep_master();
    group.await_replicas();
    let host = &group.servers[old].host;
    let answer = format!("*2\r\n${}\r\n{host}\r\n$4\r\n{PORT}\r\n-ERR no more\r\n", host.len());
    let liar = Fake::answering(answer.as_bytes()).url().replace("redis://", "");
    let misled = Store::new().at(&format!("redis+sentinel://{liar},{}/mymaster", sentinels[1]));
    thread::scope(|scope| {
        scope.spawn(|| group.master().end_grace());
        takes(&misled, 2);
    });
    let lost = Store::new().at(&format!("redis+sentinel://{liar}/mymaster"));
    let done = lost.run(&["--store-timeout", "1", "run", "k", "--", "true"]);
    done.says(69, &[&format!("redis at {host}:{PORT}: it is a replica, not a master")]);
    let unknown = Store::new().at(&format!("redis+sentinel://{}/other", sentinels[1]));
    unknown.run(&["run", "k", "--", "true"]).says(78, &["its sentinels know no master 'other'"]);
    let sentinel = Store::new().at(&format!("redis://{}", sentinels[1]));
    sentinel.run(&["run", "k", "--", "true"]).says(77, &["if it is a sentinel, use 'redis+sentinel://'"]);
}
