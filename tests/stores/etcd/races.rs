//! Races of several clients for the same key: exactly one gets it.

use serde_json::json;

use super::ledger;
use crate::support::Store;
use crate::support::etcd::client::{ask, encoded};
use crate::support::etcd::{on_both, shared_cluster};
use crate::support::race::{race, rounds};

#[test(ci(etcd), crowd)]
fn one_of_eight_racing_clients_gets_the_key() {
    on_both(|program| {
        let store = Store::on_etcd_cluster(shared_cluster(program));
        race(&|| Box::new(ledger(store.url())), rounds(25), &|| {});
    });
}

#[test(ci(etcd), crowd)]
fn one_of_eight_racing_clients_gets_a_deleted_key_and_fences_still_rise() {
    on_both(|program| {
        let store = Store::on_etcd_cluster(shared_cluster(program));
        let record = json!({ "key": encoded(&store.etcd().record("k")) });
        let delete = || drop(ask(store.etcd().host(), "kv/deleterange", &record));
        race(&|| Box::new(ledger(store.url())), rounds(15), &delete);
    });
}
