//! Records that are invalid, or that a newer version has written.

use super::shared_store;

#[test(all(nats, etcd))]
fn an_invalid_record_is_reported_and_hides_no_other_key(kind: &str) {
    let Some(store) = shared_store(kind) else { return };
    let holder = store.hold("good");
    for (key, text) in [("bad", "{}"), ("new", r#"{"layout":99}"#)] {
        if kind == "etcd" {
            store.etcd().put(key, text);
        } else {
            let stream = store.bucket().stream();
            let subject = format!("$KV.{}.key.{key}", stream.trim_start_matches("KV_"));
            store.bucket().client().publish(&subject, "", text.as_bytes());
        }
    }
    store.run(&["run", "bad", "--", "true"]).says(78, &["the record of 'bad'", "is not a valid dlock record"]);
    store.run(&["run", "new", "--", "true"]).says(78, &["newer version of dlock (layout 99)"]);
    let held = store.run(&["status"]);
    assert!(held.stdout.contains("good"), "{held:#?}");
    // On etcd, this reads only the keys that are in use.
    assert!(kind == "etcd" || held.stderr.contains("'bad'"), "{held:#?}");
    let all = store.run(&["status", "--all"]);
    assert!(all.stdout.contains("good") && all.stderr.contains("'bad'"), "{all:#?}");
    holder.finish().is(0, "", "");
}

#[test(all(postgres, mysql))]
fn an_invalid_or_newer_record_is_reported_and_not_changed(kind: &str) {
    let Some(store) = shared_store(kind) else { return };
    let on_row = |statement: &str| {
        if kind == "mysql" {
            store.mysql_sql(&format!("{} WHERE name = 'k'", statement.replace("TABLE", "$T")))
        } else {
            store.sql(&format!("{statement} WHERE key = 'k'"))
        }
    };
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    for (record, words) in [
        (r#"{"layout": 99, "key": "k"}"#, "written by a newer version of dlock (layout 99)"),
        (r#"{"layout":9}"#, "written by a newer version of dlock (layout 9)"),
        (r#"{"layout": 1}"#, "is not a valid dlock record"),
        ("{}", "is not a valid dlock record"),
        ("7", "is not a valid dlock record"),
    ] {
        on_row(&format!("UPDATE TABLE SET record = '{record}'"));
        store.run(&["run", "k", "--", "true"]).says(78, &[words]);
        store.run(&["status", "k"]).says(78, &[words]);
        assert_eq!(on_row("SELECT record FROM TABLE"), record);
        store.run(&["run", "other", "--", "true"]).is(0, "", "");
    }
}
