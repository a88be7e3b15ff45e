//! The manifests of the manual: the server takes them, and their commands do the work once.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::Value;

use crate::project::manual::{blocks_in, page};
use crate::support::kubernetes::on_a_share;
use crate::support::{Running, Store, finish};

/// Returns the manifest of this kind as the server would store it.
fn accepted(store: &Store, kind: &str) -> Value {
    let blocks = blocks_in(&page("stores/kubernetes"), "yaml");
    let manifest = blocks.iter().find(|block| block.contains(&format!("kind: {kind}\n"))).expect(kind);
    fs::write(store.path("manifest.yaml"), manifest).expect("a file");
    let mut kubectl = store.kubernetes().kubectl(&["create", "--dry-run=server", "--validate=strict", "-ojson", "-f"]);
    let done = finish(kubectl.arg(store.path("manifest.yaml")));
    serde_json::from_str(&done.stdout).unwrap_or_else(|_| panic!("{done:#?}"))
}

/// Starts the command of a container `count` times at once, and once more afterwards. Returns how often the job has run.
fn runs_of(store: &Store, container: &Value, count: usize) -> usize {
    let words: Vec<&str> = container["command"].as_array().expect("a list").iter().filter_map(Value::as_str).collect();
    let job = store.path(words.last().expect("a job"));
    fs::write(&job, "#!/bin/sh\necho ran >>runs\nsleep 1\n").expect("a file");
    fs::set_permissions(&job, fs::Permissions::from_mode(0o700)).expect("it is ours");
    assert_eq!((words[0], &container["env"][0]["name"]), ("dlock", &"DLOCK_STORE".into()));
    let start = || Running::start(store.dlock(&words[1..]).current_dir(store.path("")));
    let pods: Vec<Running> = (0..count).map(|_| start()).collect();
    for done in pods.into_iter().map(Running::finish).chain(std::iter::once_with(|| start().finish())) {
        assert!(done.status.success(), "{done:#?}");
    }
    fs::read_to_string(store.path("runs")).expect("it has run").lines().count()
}

#[test(all(kubernetes))]
fn three_replicas_migrate_once_and_all_start() {
    on_a_share(|store| {
        let spec = &accepted(store, "Deployment")["spec"];
        assert_eq!(spec["replicas"], 3);
        assert_eq!(runs_of(store, &spec["template"]["spec"]["initContainers"][0], 3), 1);
    });
}

#[test(all(kubernetes))]
fn a_cron_job_in_two_clusters_runs_once() {
    on_a_share(|store| {
        let pod = &accepted(store, "CronJob")["spec"]["jobTemplate"]["spec"]["template"]["spec"];
        let mut container = pod["containers"][0].clone();
        let words = container["command"].as_array_mut().expect("a list");
        let schedule = words.iter_mut().find(|word| word.as_str() == Some("0 3 * * *")).expect("a schedule");
        // The job would be due again if its time came during the test.
        if matches!(jiff::tz::TimeZone::UTC.to_datetime(jiff::Timestamp::now()).hour(), 2 | 3) {
            *schedule = "0 15 * * *".into();
        }
        assert_eq!(runs_of(store, &container, 2), 1);
    });
}
