//! `dlock setup`: it prepares a store quietly, and prints the steps that an administrator must run.

use std::os::unix::fs::PermissionsExt;

use crate::support::Store;

#[test(quick(file, redis), all(every_store))]
fn setup_prints_only_the_id_and_can_be_repeated(store: &Store) {
    store.run(&["setup"]).store_id();
    let holder = store.hold("k");
    let message = if needs_setup(store) { "is ready" } else { "needs no setup" };
    store.run(&["setup", "-v"]).says(0, &[message]);
    holder.finish().is(0, "", "");
}

/// Returns whether the store needs a setup before the first lock.
fn needs_setup(store: &Store) -> bool {
    ["redis+ring", "postgres", "mysql", "nats", "nfs"].iter().any(|kind| store.url().starts_with(kind))
}

#[test(quick(file, redis), all(every_store))]
fn setup_print_only_prints_the_manual_steps(store: &Store) {
    let done = store.run(&["setup", "--print"]);
    assert!(store.is_untouched());
    if ["postgres", "mysql"].iter().any(|kind| store.url().starts_with(kind)) {
        assert!(done.stdout.contains("CREATE TABLE IF NOT EXISTS"), "{done:#?}");
        return done.is(0, &done.stdout, "");
    }
    if store.url().starts_with("kubernetes") {
        assert!(done.stdout.contains("kind: Role"), "{done:#?}");
        return done.is(0, &done.stdout, "");
    }
    if store.url().starts_with("s3") {
        assert!(done.stdout.contains("s3:PutObject"), "{done:#?}");
        return done.is(0, &done.stdout, "");
    }
    if store.url().starts_with("nats") {
        assert!(done.stdout.contains("nats stream add KV_"), "{done:#?}");
        return done.is(0, &done.stdout, "");
    }
    if store.url().starts_with("etcd") {
        assert!(done.stdout.contains("etcdctl role grant-permission dlock readwrite"), "{done:#?}");
        return done.is(0, &done.stdout, "");
    }
    assert_eq!(done.stdout, "");
    done.says(0, &["there are no commands to run by hand for ", "'dlock setup' does"]);
    store.run(&["setup", "--print", "-q"]).is(0, "", "");
    assert!(store.is_untouched());
}

#[test(calm)]
fn a_store_that_cannot_be_used_cannot_be_set_up() {
    let store = Store::new();
    std::fs::create_dir(store.path("locks")).expect("a directory");
    std::fs::set_permissions(store.path("locks"), PermissionsExt::from_mode(0o777)).expect("it is ours");
    store.run(&["setup"]).says(73, &["locks", "all users may write"]);
    #[cfg(feature = "redis")]
    {
        let unreachable = ["-S", "redis://127.0.0.1:1", "--store-timeout", "100ms", "setup"];
        store.run(&unreachable).says(69, &["redis at 127.0.0.1:1: connection refused", "gave up after 100ms"]);
        store.run(&[&unreachable[..], &["--print"]].concat()).says(0, &["redis at 127.0.0.1:1"]);
    }
}
