//! The findings of `dlock doctor` for NATS. Each test sets up servers that have the problem.

use crate::stores::common::doctor::{finds, read};
use crate::support::nats::{Cluster, NATS_2_9, Server, on_both, shared_cluster, usual_nats};
use crate::support::{Done, Store, has, wait_for};

fn doctor(store: &Store, query: &str) -> Done {
    let url = format!("{}{query}", store.url());
    store.run(&["-S", &url, "setup"]).store_id();
    store.run(&["-S", &url, "doctor", "--json"])
}

#[test(all(nats), calm)]
fn doctor_finds_a_server_that_does_not_sync_every_write() {
    if !has(usual_nats()) {
        return;
    }
    let always = |dir: &str, interval: &str| format!("jetstream {{ store_dir: \"{dir}\", sync_interval: {interval} }}");
    let store = Store::new();
    let dir = store.path("js").display().to_string();
    let sound = Store::on_own_nats(Server::start(usual_nats(), &always(&dir, "always")));
    let done = doctor(&sound, "");
    assert_eq!(read(&done)["facts"]["sync_interval"], "always");
    assert!(sound.run(&["doctor"]).stdout.ends_with("\nsound\n"));
    let dir = store.path("js2").display().to_string();
    let late = Store::on_own_nats(Server::start(usual_nats(), &always(&dir, "30s")));
    finds(&doctor(&late, ""), "warning", &["syncs its writes to the disk only every 30s"]);
    let memory = Store::on_nats(usual_nats());
    let findings = read(&doctor(&memory, "&storage=memory"))["findings"].to_string();
    assert!(findings.contains("the bucket is in memory"), "{findings}");
}

#[test(all(nats), calm)]
fn doctor_warns_before_the_bucket_or_the_server_is_full() {
    on_both(|program| {
        let store = Store::new();
        let settings = format!("jetstream {{ store_dir: \"{}\", max_file_store: 60KB }}", store.path("js").display());
        let store = Store::on_own_nats(Server::start(program, &settings));
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        let report = || read(&store.run(&["doctor", "--json"]))["findings"].to_string();
        assert!(!report().contains("almost-full"), "{}", report());
        let is_warned = (0..200).any(|number| {
            let done = store.run(&["run", &number.to_string(), "--", "true"]);
            assert!(done.status.success(), "doctor has to warn before {done:#?}");
            report().contains("almost-full")
        });
        assert!(is_warned && report().contains("max_file_store"), "{}", report());
    });
}

#[test(all(nats))]
fn a_bucket_gets_the_size_that_an_account_demands() {
    on_both(|program| {
        let store = Store::new();
        let settings = format!(
            "jetstream {{ store_dir: \"{}\", max_file: 1G, max_mem: 9M }}\naccounts {{ A {{ jetstream: {{ max_file: 200M, \
             max_mem: 9M, max_bytes_required: true }}, users: [ {{ user: a, password: a }} ] }} }}",
            store.path("js").display()
        );
        let server = Server::start(program, &settings);
        let store = store.at_url(&server.url().replace("//", "//a:a@"));
        store.run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    });
}

#[test(all(nats), calm)]
fn doctor_counts_replicas_and_names_those_that_are_down() {
    if !has(usual_nats()) || !has(NATS_2_9) {
        return;
    }
    let single = Store::on_nats_cluster(shared_cluster(usual_nats()));
    let url = single.url().replace("replicas=3", "replicas=1");
    single.run(&["-S", &url, "setup"]).store_id();
    let findings = read(&single.run(&["-S", &url, "doctor", "--json"]))["findings"].to_string();
    assert!(findings.contains("has only one copy in a cluster of several servers"), "{findings}");
    let old = Store::on_nats_cluster(shared_cluster(NATS_2_9));
    let findings = read(&doctor(&old, ""))["findings"].to_string();
    assert!(findings.contains("several replicas on servers before 2.10"), "{findings}");
    let mut store = Store::on_own_nats_cluster(Cluster::start(usual_nats()));
    let report = read(&doctor(&store, ""));
    assert_eq!(
        (&report["facts"]["copies"], &report["facts"]["cluster"]),
        (&"3 of 3 are up to date".into(), &"c".into())
    );
    let leader = store.bucket().leader();
    let victim = store.nats_mut().iter_mut().find(|server| server.name() != leader).expect("the cluster has followers");
    victim.kill();
    let name = victim.name();
    wait_for("doctor to find the failed server", || {
        let findings = read(&store.run(&["doctor", "--json"]))["findings"].to_string();
        findings.contains("1 of 3 copies of the bucket are offline or behind") && findings.contains(&name)
    });
}
