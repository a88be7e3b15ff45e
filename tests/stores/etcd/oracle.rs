//! Random operations must have the same results in etcd as in the model of the lock.

use dlock::store::EtcdBackend;
use serde_json::json;

use super::ledger;
use crate::model::lock_rules::differential::agree;
use crate::model::lock_rules::long_queue::{self, Clients};
use crate::support::etcd::client::{ask, encoded};
use crate::support::etcd::proxy::Proxy;
use crate::support::etcd::{ETCD_3_4, shared_cluster, usual_etcd};
use crate::support::{Store, has};

fn etcd_agrees_with_the_model(store: &Store, cases: u32) {
    etcd_agrees_at(store.url(), store, cases);
}

fn etcd_agrees_at(url: &str, store: &Store, cases: u32) {
    let etcd = ledger(url);
    agree(&etcd, &|now| etcd.set_clock(Some(now)), &|| forget(store), cases);
}

fn forget(store: &Store) {
    let (all, end) = (format!("{}/", store.etcd().prefix()), format!("{}0", store.etcd().prefix()));
    ask(store.etcd().host(), "kv/deleterange", &json!({ "key": encoded(&all), "range_end": encoded(&end) }));
}

#[test(ci(etcd), crowd)]
fn a_long_queue_in_etcd_agrees_with_the_model() {
    if has(usual_etcd()) {
        let store = Store::on_etcd(usual_etcd());
        long_queue::agree(&|| ledger(store.url()), EtcdBackend::set_clock, Clients::Separate, &|| forget(&store));
    }
}

#[test(ci(etcd), crowd)]
fn etcd_agrees_with_the_model_on_one_server() {
    if has(usual_etcd()) {
        etcd_agrees_with_the_model(&Store::on_etcd(usual_etcd()), 20);
    }
}

#[test(ci(etcd), crowd)]
fn etcd_agrees_with_the_model_through_its_json_gateway() {
    if has(usual_etcd()) {
        let store = Store::on_etcd(usual_etcd());
        let proxy = Proxy::to(store.etcd().host());
        proxy.refuse_http_2();
        etcd_agrees_at(&proxy.url(store.url()), &store, 5);
    }
}

#[test(ci(etcd), crowd)]
fn etcd_agrees_with_the_model_on_three_old_servers() {
    if has(ETCD_3_4) {
        etcd_agrees_with_the_model(&Store::on_etcd_cluster(shared_cluster(ETCD_3_4)), 5);
    }
}
