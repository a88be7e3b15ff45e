//! What the store remembers of runs that did not get a key, and of users who unlocked it.

use serde_json::Value;

use crate::support::Store;

#[test(quick(file, redis), all(every_store), calm)]
fn history_and_metrics_tell_of_the_last_refusal(store: &Store) {
    let holder = store.hold("k");
    let refused = || store.run(&["run", "-n", "k", "--note", "nightly", "--", "report"]).says(75, &["is held by"]);
    refused();
    refused();
    let history = || -> Value { serde_json::from_str(&store.run(&["history", "k", "--json"]).stdout).expect("JSON") };
    let history_json = history();
    let last = &history_json["refused"][0];
    let about = (&last["reason"], &last["program"], &last["note"], &last["by"]["pid"]);
    let pid = holder.pid().as_raw().into();
    assert_eq!(about, (&"held".into(), &"report".into(), &"nightly".into(), &pid));
    // Other servers count at most one refusal a minute.
    let count = if store.url().starts_with("file:") || store.url().starts_with("redis") { 2 } else { 1 };
    assert_eq!(history_json["refusals"], count, "{history_json}");
    let table = store.run(&["history", "k"]).stdout;
    let row = table.lines().last().unwrap_or_default();
    assert!(row.contains("skipped: held by ") && row.contains(" nightly "), "{table}");
    let metrics = store.run(&["metrics"]).stdout;
    assert!(metrics.contains(&format!("dlock_refusals{{key=\"k\"}} {count}\n")), "{metrics}");
    assert!(metrics.contains("program=\"report\",reason=\"held\"} 1"), "{metrics}");
    holder.finish().is(0, "", "");
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    assert_eq!(history()["refusals"], 0);
    assert!(store.run(&["metrics"]).stdout.contains("dlock_refusals{key=\"k\"} 0\n"));
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn history_keeps_an_unlock_with_its_user_and_note(store: &Store) {
    let holder = store.hold("k");
    let unlock = &mut store.dlock(&["unlock", "k", "--yes", "--note", "INC-7"]);
    crate::support::finish(unlock.env("SUDO_USER", "alice").stdin(std::process::Stdio::null())).is(0, "", "");
    holder.finish().says(76, &["'k' was unlocked by", "(alice as ", ") 'INC-7'; stopping the command"]);
    for _ in 0..17 {
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
    }
    let table = store.run(&["history", "k"]).stdout;
    assert!(table.contains("(alice as ") && table.contains("'INC-7'"), "{table}");
    let history: Value = serde_json::from_str(&store.run(&["history", "k", "--json"]).stdout).expect("JSON");
    let by = &history["events"][0]["by"];
    assert_eq!((&by["sudo_user"], &by["note"]), (&"alice".into(), &"INC-7".into()), "{history}");
}
