//! Proxies that share sessions or refuse `GET_LOCK`.

use super::{BOUNDED, agrees_with_the_model};
use crate::support::Store;
use crate::support::journal::Journal;
use crate::support::mysql::{Pooler, has_mysql, shared_server};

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
