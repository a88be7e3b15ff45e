//! The stored history of a key. It contains no more events than `dlock history` shows, apart from a margin.

use serde_json::json;

use crate::support::Store;
use crate::support::etcd::client::{ask, encoded};
use crate::support::etcd::on_both;
use crate::support::schema::assert_schema;

/// Returns the events of `k` in `dlock history`, in one line.
fn shown_events(store: &Store) -> String {
    let history = assert_schema("history", &store.run(&["history", "--json", "k"]).stdout);
    let events = history["events"].as_array().expect("a list");
    let names: Vec<&str> = events.iter().filter_map(|event| event["event"].as_str()).collect();
    names.join(" ")
}

#[test(all(etcd), crowd)]
fn events_that_are_too_old_to_be_shown_are_deleted() {
    on_both(|program| {
        let store = Store::on_etcd(program);
        for _ in 0..60 {
            store.run(&["run", "k", "--", "true"]).is(0, "", "");
        }
        assert_eq!(shown_events(&store), ["granted released"; 16].join(" "));
        // Each run adds two events. Old events are removed in batches.
        let kept = store.etcd().events("k").len();
        assert!((64..=80).contains(&kept), "{kept}");
    });
}

#[test(all(etcd))]
fn a_deleted_record_starts_a_new_history() {
    on_both(|program| {
        let store = Store::on_etcd(program);
        for _ in 0..3 {
            store.run(&["run", "k", "--", "true"]).is(0, "", "");
        }
        let record = json!({ "key": encoded(&store.etcd().record("k")) });
        ask(store.etcd().host(), "kv/deleterange", &record);
        assert_eq!(shown_events(&store), "");
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        assert_eq!(shown_events(&store), "granted released");
        assert_eq!(store.etcd().events("k").len(), 2);
    });
}
