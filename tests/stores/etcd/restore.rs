//! A cluster that is restored from a snapshot, and so has lost later changes.

use nix::sys::signal::Signal::SIGCONT;
use serde_json::json;

use crate::support::etcd::{Server, client, on_both};
use crate::support::{Running, Store};

#[test(ci(etcd), calm)]
fn a_cluster_that_is_restored_from_a_snapshot_ends_the_run_and_fences_still_rise() {
    on_both(|program| {
        let mut store = Store::on_own_etcd(Server::start(program, &[]));
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        let snapshot = store.path("snapshot").display().to_string();
        store.etcd_server().must(&["snapshot", "save", &snapshot]);
        let mut holder =
            store.holding("k", &["--ttl", "9", "--max-run", "40s"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null");
        let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("a fence");
        let server = &mut store.etcd_servers()[0];
        server.kill();
        server.restore(&snapshot, &[]);
        server.start_again();
        assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
        holder.finish().says(76, &["lost 'k'", "no longer has this lease"]);
        let next = store.run(&["run", "k", "--", "sh", "-c", "echo $DLOCK_FENCE"]);
        assert_rule!(next.stdout.trim().parse::<u64>().is_ok_and(|next| next > fence), "{fence} {next:#?}");
    });
}

/// Restores a cluster with a password during a run, and checks that the holder learns of it from the cluster.
fn check_restore_with_password(program: &'static str, settings: &[&str], sees_outage: bool) {
    let mut server = Server::start(program, &[]);
    server.enable_auth("s3cret");
    let store = Store::new().at_url(&server.url().replace("//", "//root:s3cret@"));
    let snapshot = store.path("snapshot").display().to_string();
    server.must(&["--user", "root:s3cret", "snapshot", "save", &snapshot]);
    // A token names the position of its login in the log of the cluster. The restored log must not get that far.
    for _ in 0..10 {
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
    }
    let mut holder = store.holding("k", &["--ttl", "40"], "echo ready; cat >/dev/null");
    if !sees_outage {
        holder.freeze();
    }
    server.kill();
    server.restore(&snapshot, settings);
    server.start_again();
    holder.signal(SIGCONT);
    assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
    holder.finish().says(76, &["lost 'k'", "no longer has this lease"]);
}

#[test(all(etcd))]
fn a_holder_logs_in_again_at_a_restored_cluster() {
    on_both(|program| check_restore_with_password(program, &[], true));
}

#[test(all(etcd))]
fn a_holder_that_has_missed_the_restore_logs_in_again_after_a_timeout() {
    on_both(|program| check_restore_with_password(program, &[], false));
}

#[test(all(etcd))]
fn a_holder_accepts_the_new_id_of_a_restored_cluster() {
    on_both(|program| check_restore_with_password(program, &["--initial-cluster-token", "restored"], true));
}

/// Copies all keys without their leases, as `etcdctl make-mirror` does.
fn mirror(source: &Store, copy: &Store) {
    for entry in client::all_under(source.etcd().host(), "dlock/") {
        let put = json!({ "key": client::encoded(&entry.path), "value": client::encoded(&entry.value) });
        client::ask(copy.etcd().host(), "kv/put", &put);
    }
}

#[test(all(etcd), calm)]
fn a_long_queue_in_a_copy_without_leases_does_not_block_its_key() {
    on_both(|program| {
        let [source, copy] = [(); 2].map(|()| Store::on_own_etcd(Server::start(program, &[])));
        let _holder = source.holding("k", &["--ttl", "9"], "echo ready; cat");
        let _waiters = [(); 14].map(|()| Running::start(&mut source.dlock(&["run", "k", "--", "true"])));
        source.await_waiting("k", 14);
        mirror(&source, &copy);
        copy.run(&["run", "-w", "55", "k", "--", "true"]).is(0, "", "");
    });
}

#[test(all(etcd), calm)]
fn holds_in_a_copy_without_leases_end_at_their_recorded_times() {
    on_both(|program| {
        let [source, copy] = [(); 2].map(|()| Store::on_own_etcd(Server::start(program, &[])));
        for verb in ["acquire held --ttl 9s", "run cooling --min-hold 9s -- true", "pause paused --for 9s"] {
            assert!(source.run(&verb.split(' ').collect::<Vec<_>>()).status.success(), "{verb}");
        }
        mirror(&source, &copy);
        let keys = ["held", "cooling", "paused"];
        for key in keys {
            assert_eq!(copy.run(&["run", "-n", key, "--", "true"]).status.code(), Some(75), "{key}");
        }
        for key in keys {
            copy.run(&["run", "-w", "40", key, "--", "true"]).is(0, "", "");
        }
    });
}
