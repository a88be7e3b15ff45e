//! Proxies that share sessions, refuse `GET_LOCK`, or send reads to a replica.

use std::sync::mpsc;

use super::{BOUNDED, agrees_with_the_model};
use crate::support::Store;
use crate::support::address::PORT;
use crate::support::journal::Journal;
use crate::support::mysql::{Pooler, has_mysql, shared_server};
use crate::support::relay::{Connections, Relay, Verdict, pump};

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

#[test(all(mysql))]
fn no_request_looks_like_one_for_a_replica() {
    if !has_mysql() {
        return;
    }
    let near = Store::on_mysql();
    let (query, queries) = mpsc::channel();
    let proxy = Relay::before(&shared_server().host, PORT, Connections::default(), move |pair| {
        let query = query.clone();
        pump((&pair.client, &pair.server), move |packet| {
            // A request has the sequence number 0, and this command is COM_QUERY.
            if let [_, _, _, 0, 3, text @ ..] = packet {
                query.send(String::from_utf8_lossy(text).into_owned()).expect("the test reads the queries");
            }
            Verdict::Forward
        });
        pump((&pair.server, &pair.client), |_| Verdict::Forward);
    });
    let far = near.mysql_at(proxy.host());
    let holder = far.holding("k", &["--once-per", "1h"], "echo ready; cat");
    let waiter = far.waiting("k", &BOUNDED, "true");
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "", "");
    let queries: Vec<String> = queries.try_iter().collect();
    assert!(queries.iter().any(|query| query.contains("FOR UPDATE")), "{queries:#?}");
    assert_eq!(queries.iter().find(|query| query.starts_with("SELECT")), None);
}
