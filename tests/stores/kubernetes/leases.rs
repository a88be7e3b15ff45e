//! The Leases of keys, and what happens when users change them.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{await_renewal, hold_at};
use crate::support::kubernetes::on_a_share;
use crate::support::{Running, finish, host_name};

#[test(all(kubernetes), calm)]
fn kubectl_shows_the_holder_and_its_last_renewal() {
    on_a_share(|store| {
        let holder = hold_at(store, store.url());
        let listed = finish(&mut store.kubernetes().kubectl(&["get", "leases"])).stdout;
        assert!(listed.contains(&format!("dlock.k   {} pid {} (", host_name(), holder.pid())), "{listed}");
        await_renewal(store);
        assert_eq!(store.kubernetes().leases()[0]["spec"]["leaseDurationSeconds"], 6);
        holder.finish().is(0, "", "");
        assert_eq!(store.kubernetes().leases()[0]["spec"], json!({}));
    });
}

#[test(ci(kubernetes))]
fn keys_that_differ_in_case_or_punctuation_are_different_locks() {
    on_a_share(|store| {
        let long = ["a".repeat(200), "A".repeat(200), "A".repeat(199) + "a"];
        let keys =
            ["a-b", "A-b", "a/b", "a.b", "a_b", "a b", "a--b", "a-b-", "ä", "ö", "..", &long[0], &long[1], &long[2]];
        for key in keys {
            assert!(store.run(&["acquire", "-n", "--ttl", "1h", key]).status.success(), "{key}");
        }
        let other = store.url().replace("prefix=dlock", "prefix=other");
        store.run(&["run", "-S", &other, "-n", "a-b", "--", "true"]).is(0, "", "");
        let status: Value = serde_json::from_str(&store.run(&["status", "--json"]).stdout).expect("JSON");
        let listed = status["keys"].as_array().expect("a list").iter().filter_map(|key| key["key"].as_str());
        assert_eq!(listed.collect::<BTreeSet<_>>(), keys.into());
    });
}

#[test(ci(kubernetes))]
fn a_job_stays_in_the_lists_if_a_user_removes_the_annotation_with_its_key() {
    on_a_share(|store| {
        store.run(&["run", "k", "--schedule", "@yearly", "--", "false"]).is(1, "", "");
        let place = store.kubernetes();
        let path = format!("{}/dlock.k", place.path());
        let mut lease = place.api.must("GET", &path, &Value::Null);
        lease["metadata"]["annotations"].as_object_mut().expect("it has some").remove("dlock/key");
        place.api.must("PUT", &path, &lease);
        let listed = store.run(&["jobs", "--json"]);
        assert!(listed.stdout.contains("\"k\"") && listed.stderr.is_empty(), "{listed:#?}");
    });
}

#[test(ci(kubernetes))]
fn the_lease_of_another_program_is_left_alone() {
    on_a_share(|store| {
        let place = store.kubernetes();
        let lease = json!({ "metadata": { "name": "dlock.k" }, "spec": { "holderIdentity": "other" } });
        let before = place.api.must("POST", &place.path(), &lease);
        store.run(&["run", "k", "--", "true"]).says(78, &["in the Lease 'dlock.k' is not a valid dlock record"]);
        assert_eq!(place.leases()[0]["metadata"], before["metadata"]);
    });
}

#[test(ci(kubernetes))]
fn a_late_write_does_not_bring_a_deleted_lease_back() {
    use dlock::model::{Key, Record};
    use dlock::store::{KubernetesAddress, KubernetesBackend, Transact as _};

    use crate::model::lock_rules::differential::{WITHIN, one_of_the_past};
    on_a_share(|store| {
        let holder: Running = store.holding("k", &["--ttl", "10m", "-s"], "echo ready; cat");
        holder.freeze();
        let address = KubernetesAddress::parse(store.url(), "/".as_ref()).expect("a URL");
        let mut holders = Vec::new();
        let change = |record: &mut Record, clock: &dyn dlock::model::Clock| {
            holders.push(record.holders.len());
            store.kubernetes().clear();
            record.last_ticket += 1;
            record.acquire(clock, &one_of_the_past(1));
        };
        KubernetesBackend::new(&address, WITHIN)
            .transact(&Key::parse("k").expect("a key"), None, change)
            .expect("it answers");
        assert_eq!(holders, [1, 0], "the change is applied again, to an empty record");
    });
}

#[test(all(kubernetes), calm)]
fn holders_leave_room_for_a_pause() {
    on_a_share(|store| {
        let note = "x".repeat(1000);
        let acquire = || store.run(&["acquire", "-w", "1s", "-s", "k", "--ttl", "10m", "--note", &note]);
        let refused = std::iter::repeat_with(acquire).take(300).find(|done| !done.status.success());
        refused.expect("the Lease has a limit").says(69, &["no room for another client"]);
        store.run(&["pause", "k", "--for", "1m", "--note", &note]).says(0, &["still held"]);
    });
}

#[test(all(kubernetes), calm)]
fn all_keys_take_one_list() {
    on_a_share(|store| {
        (0..10).for_each(|key| store.run(&["run", &key.to_string(), "--", "true"]).is(0, "", ""));
        for verb in [&["status", "--all"][..], &["status", "--all", "1*"], &["overdue"], &["metrics"]] {
            let proxy = crate::support::http_proxy::Proxy::before(store, |_| crate::support::http_proxy::Fate::Forward);
            store.run(&[verb, &["-S", &proxy.url]].concat());
            // A name that is no key may still be paused.
            assert_eq!(proxy.requests().len(), 1 + usize::from(verb.contains(&"1*")), "{verb:?}");
        }
    });
}
