//! A single server that is distant, restarted or frozen, or whose connections are cut.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use super::{BOUNDED, await_renewal, last_renewal, shared_store};
use crate::support::address::PORT;
use crate::support::journal::Journal;
use crate::support::relay::{Connections, Relay, Verdict, pump};
use crate::support::{Store, commit_proxy, etcd, mysql, nats, postgres, wait_for};

/// Runs a test on a server of its own, once for each version in this tier.
fn on_own_server(kind: &str, test: impl Fn(Store) + Sync) {
    match kind {
        "postgres" if postgres::has_postgres() => test(Store::on_own_postgres(postgres::Server::start(&[]))),
        "mysql" if mysql::has_mysql() => {
            test(Store::on_own_mysql(mysql::Server::start(&["innodb-flush-log-at-trx-commit=1"])));
        }
        "nats" => nats::on_both(|program| test(Store::on_own_nats(nats::Server::start(program, "")))),
        "etcd" => etcd::on_both(|program| test(Store::on_own_etcd(etcd::Server::start(program, &[])))),
        // The test is reported as skipped.
        "postgres" | "mysql" => {}
        _ => panic!("there is no server of {kind}"),
    }
}

fn kill(kind: &str, store: &mut Store) {
    match kind {
        "postgres" => store.postgres_mut().kill(),
        "mysql" => store.mysql_mut().kill(),
        "nats" => store.nats_mut()[0].kill(),
        _ => store.etcd_servers()[0].kill(),
    }
}

/// Starts a killed server. A database may not be ready yet when this returns.
fn start_again(kind: &str, store: &mut Store) {
    match kind {
        "postgres" => store.postgres_mut().launch_again(),
        "mysql" => store.mysql_mut().launch_again(),
        "nats" => store.nats_mut()[0].start_again(),
        _ => store.etcd_servers()[0].start_again(),
    }
}

fn freeze(kind: &str, store: &Store) {
    match kind {
        "postgres" => store.postgres().freeze(),
        "mysql" => store.mysql().freeze(),
        "nats" => store.nats().freeze(),
        _ => store.etcd_server().freeze(),
    }
}

fn thaw(kind: &str, store: &Store) {
    match kind {
        "postgres" => store.postgres().thaw(),
        "mysql" => store.mysql().thaw(),
        "nats" => store.nats().thaw(),
        _ => store.etcd_server().thaw(),
    }
}

#[cfg(all(feature = "kubernetes", feature = "s3"))]
#[test(all(postgres, mysql, nats, etcd))]
fn holders_survive_a_long_restart(kind: &str) {
    use crate::stores::common::survival::{DOWNTIME, holders_survive};
    on_own_server(kind, |mut store| {
        holders_survive(&mut store, |store| {
            kill(kind, store);
            thread::sleep(DOWNTIME);
            start_again(kind, store);
        });
    });
}

#[test(ci(postgres, mysql, nats, etcd), calm)]
fn a_server_restart_costs_no_client_its_key_or_its_place_and_fences_rise(kind: &str) {
    // The lease has to outlast the restart, for which MySQL takes more than ten seconds on a busy machine.
    let is_slow = kind == "mysql";
    let ttl = if is_slow { "45" } else { "9" };
    let patient: &[&str] = if is_slow { &["-w", "120", "--store-timeout", "60"] } else { &BOUNDED };
    on_own_server(kind, |mut store| {
        let journal = Journal::new(&store);
        let mut holder = store.holding("k", &["--ttl", ttl], "echo ready; echo $DLOCK_FENCE; cat >/dev/null; exit 7");
        let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("the fence");
        let waiters = ["a", "b", "c"].map(|name| store.waiting("k", patient, &journal.visit(name, ":")));

        if !is_slow {
            await_renewal(&store);
        }
        let renewed = Instant::now();
        let before = last_renewal(&store);
        kill(kind, &mut store);
        if !is_slow {
            // Renewals are two seconds apart.
            wait_for("a missed renewal", || renewed.elapsed() > Duration::from_millis(2500));
        }
        start_again(kind, &mut store);
        // A new client may find the server starting up, or not listening yet.
        let newcomer = store.waiting("k", patient, &journal.visit("d", ":"));
        wait_for("a renewal", || last_renewal(&store) > before);

        holder.finish().is(7, "", "");
        for waiter in waiters.into_iter().chain([newcomer]) {
            waiter.finish().is(0, "", "");
        }
        journal.assert_order(&["a", "b", "c", "d"]);
        assert_eq!(journal.most_at_once(), 1, "{:?}", journal.lines());
        let fences = journal.fences();
        assert_rule!(fence < fences[0] && fences.is_sorted_by(|one, next| one < next), "{fence} {fences:?}");
    });
}

#[test(ci(postgres, mysql, nats, etcd), calm)]
fn a_server_frozen_for_longer_than_a_lease_ends_the_command_before_the_lease(kind: &str) {
    on_own_server(kind, |store| {
        let tree = store.holding_tree(&["--ttl", "3", "-k", "0.5"]);
        let waiter = store.waiting("k", &["-w", "60", "--store-timeout", "30"], "echo in");
        let start = Instant::now();
        freeze(kind, &store);
        let end = SystemTime::now() + Duration::from_secs(3);
        assert!(tree.await_set_end(&store) < end, "the tree ends before the lease");
        tree.dlock.finish().without_kill_warning().says(76, &["lost 'k'", "did not answer in time"]);
        // A new client does not hang on the frozen server.
        store.run(&["run", "--store-timeout", "1", "k", "--", "true"]).says(69, &["did not answer in time"]);
        assert_within!(start, Duration::from_secs(8));
        thaw(kind, &store);
        waiter.finish().is(0, "in\n", "");
    });
}

#[test(all(postgres, nats, etcd), calm)]
fn repeated_disconnects_cost_no_client_its_key_or_its_place(kind: &str) {
    if kind == "etcd" {
        return etcd::on_both(|program| {
            let near = Store::on_etcd(program);
            let proxy = etcd::proxy::Proxy::to(near.etcd().host());
            check_disconnects(&near, &proxy.url(near.url()), "9", || proxy.cut());
        });
    }
    let Some(near) = shared_store(kind) else { return };
    if kind == "nats" {
        near.run(&["setup"]).store_id();
        let proxy = nats::proxy::Proxy::to(&nats::shared_server(nats::usual_nats()).host);
        return check_disconnects(&near, &proxy.url(near.url()), "6", || proxy.cut());
    }
    let proxy = commit_proxy::Proxy::to(postgres::shared_server());
    check_disconnects(&near, &format!("{}?prefix={}", proxy.url(), near.prefix_of_tables()), "6", || {
        let commits = proxy.commits();
        proxy.cut();
        wait_for("all clients to reconnect", || proxy.commits() >= commits + 3);
    });
}

/// Checks a holder and its waiters that reach `near` through a proxy at `far_url`. `cut` closes their connections.
fn check_disconnects(near: &Store, far_url: &str, ttl: &str, cut: impl Fn()) {
    let far = Store::new().at_url(far_url);
    let journal = Journal::new(near);
    let holder = far.holding("k", &["--ttl", ttl], "echo ready; cat >/dev/null; exit 7");
    let waiters = ["a", "b", "c"].map(|name| far.waiting("k", &BOUNDED, &journal.visit(name, ":")));
    let queue = near.queue("k");
    for _ in 0..3 {
        cut();
        await_renewal(near);
        assert_eq!(near.queue("k"), queue);
    }
    holder.finish().is(7, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
    journal.assert_order(&["a", "b", "c"]);
}

#[test(ci(nats), all(postgres, mysql, nats, etcd), calm)]
fn a_distant_store_works_with_five_hosts(kind: &str) {
    let Some(near) = shared_store(kind) else { return };
    near.run(&["run", "k", "--", "true"]).is(0, "", "");
    let mut parts = near.url().split(['/', '@', ',', '?']);
    let server = parts.find_map(|part| part.strip_suffix(&format!(":{PORT}"))).expect("the URL has a host");
    let relays = [(); 5].map(|()| {
        Relay::before(server, PORT, Connections::default(), |pair| {
            pump((&pair.client, &pair.server), |_| Verdict::Forward);
            pump((&pair.server, &pair.client), |_| {
                thread::sleep(Duration::from_millis(150));
                Verdict::Forward
            });
        })
    });
    let hosts = relays.each_ref().map(|relay| format!("{}:{PORT}", relay.host())).join(",");
    let far = Store::new().at_url(&near.url().replace(&format!("{server}:{PORT}"), &hosts));
    far.run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    let history = far.run(&["history", "k"]);
    assert!(history.status.success() && history.stdout.contains("exit 0"), "{history:#?}");
}
