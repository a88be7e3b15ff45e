//! Answers that are lost, and proxies that share sessions or refuse `GET_LOCK`.

use std::thread;

use super::{BOUNDED, agrees_with_the_model};
use crate::support::commit_proxy::{Fault, Proxy};
use crate::support::journal::Journal;
use crate::support::mysql::{Pooler, has_mysql, shared_server};
use crate::support::{Store, wait_for};

/// Runs a command through a proxy with a fault in one commit: the acquire (0) or a renewal (1).
fn check_with_fault(which: usize, fault: Fault, ttl: &str) {
    let (near, case) = (Store::on_mysql(), format!("commit {which}, {fault:?}"));
    let proxy = Proxy::before(&shared_server().host, b"COMMIT");
    let far = near.mysql_at(proxy.host());
    near.run(&["run", "other", "--", "true"]).is(0, "", "");
    proxy.inject(which, fault);
    // The command must start. A client must not be locked out by its own earlier attempt.
    let mut run = far.holding("k", &["-n", "--ttl", ttl], "echo ready; cat >/dev/null; exit 7");
    let commits = proxy.commits();
    wait_for("renewals", || proxy.commits() >= commits + 3 || run.has_ended());
    let done = run.finish();
    assert_eq!((done.status.code(), &*done.stderr), (Some(7), ""), "{case}: {done:#?}");
    assert!(proxy.fault_occurred(), "{case}");
    let grants = "SELECT JSON_EXTRACT(record, '$.counters.grants') FROM $T WHERE name = 'k'";
    assert_eq!(near.mysql_sql(grants), "1", "{case}");
    assert_eq!(near.status("k")["held"], false, "{case}");
}

#[test(ci(mysql), calm)]
fn a_lost_or_unanswered_commit_is_repeated_without_side_effects() {
    check_each_fault("15");
}

/// After a timeout, about a fifth of the ttl is left to connect again and renew.
#[test(all(mysql), alone)]
fn a_short_lease_survives_a_lost_or_unanswered_commit() {
    check_each_fault("4");
}

fn check_each_fault(ttl: &str) {
    if !has_mysql() {
        return;
    }
    thread::scope(|scope| {
        for which in 0..2 {
            for fault in [Fault::Unanswered, Fault::Cut, Fault::HeldUp] {
                scope.spawn(move || check_with_fault(which, fault, ttl));
            }
        }
    });
}

#[test(ci(mysql), crowd)]
fn a_proxy_that_shares_sessions_breaks_nothing() {
    if has_mysql() {
        check_behind(&Pooler::before(shared_server(), None));
    }
}

#[test(all(mysql), crowd)]
fn a_server_that_refuses_named_locks_is_polled() {
    if has_mysql() {
        // The errors of Percona XtraDB Cluster, and of MariaDB 10.6.13 with Galera.
        for error in [1105, 1235] {
            check_behind(&Pooler::before(shared_server(), Some(error)));
        }
    }
}

fn check_behind(pooler: &Pooler) {
    let near = Store::on_mysql();
    let far = near.mysql_at(&pooler.host);
    agrees_with_the_model(&near, far.url(), 10);
    let journal = Journal::new(&near);
    let holder = far.hold("k");
    let waiters = ["a", "b", "c"].map(|name| far.waiting("k", &BOUNDED, &journal.visit(name, ":")));
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
    journal.assert_order(&["a", "b", "c"]);
}
