//! Random operations must have the same results in a NATS bucket as in the model of the lock.

use dlock::store::NatsBackend;
use serde_json::json;

use super::ledger;
use crate::model::lock_rules::differential::agree;
use crate::model::lock_rules::long_queue::{self, Clients};
use crate::support::nats::{NATS_2_9, shared_cluster, usual_nats};
use crate::support::{Store, has, wait_for};

fn a_bucket_agrees_with_the_model(store: &Store, cases: u32) {
    let bucket = ledger(store.url());
    store.run(&["setup"]).store_id();
    agree(&bucket, &|now| bucket.set_clock(Some(now)), &|| forget(store), cases);
}

fn forget(store: &Store) {
    let purge = format!("STREAM.PURGE.{}", store.bucket().stream());
    wait_for("the bucket to be empty", || store.bucket().client().api(&purge, &json!({}))["success"] == true);
}

#[test(ci(nats), crowd)]
fn a_long_queue_in_a_bucket_agrees_with_the_model() {
    if has(usual_nats()) {
        let store = Store::on_nats(usual_nats());
        store.run(&["setup"]).store_id();
        long_queue::agree(&|| ledger(store.url()), NatsBackend::set_clock, Clients::Separate, &|| forget(&store));
    }
}

#[test(ci(nats), crowd)]
fn a_bucket_agrees_with_the_model_on_one_server() {
    if has(usual_nats()) {
        a_bucket_agrees_with_the_model(&Store::on_nats(usual_nats()), 30);
    }
}

#[test(ci(nats), crowd)]
fn a_bucket_agrees_with_the_model_on_three_old_servers() {
    if has(NATS_2_9) {
        a_bucket_agrees_with_the_model(&Store::on_nats_cluster(shared_cluster(NATS_2_9)), 5);
    }
}
