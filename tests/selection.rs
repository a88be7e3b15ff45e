//! `tests/select` leaves out only tests that repeat others.

use std::fs;
use std::path::Path;

use crate::support::{Running, command, has};

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");

/// Returns the names that `tests/select` selects in a directory if the user prefers these stores.
fn select(args: &[&str], stores: &str, directory: &Path, names: &[String]) -> Vec<String> {
    let mut select = command("python3");
    select.arg(format!("{TESTS}/select")).args(args).env("DLOCK_TEST_STORES", stores).current_dir(directory);
    let mut select = Running::start(&mut select);
    select.write_line(&names.join("\n"));
    let done = select.finish();
    assert!(done.status.success(), "{done:#?}");
    done.stdout.lines().map(str::to_owned).collect()
}

/// Returns the names of the tests of a function on these stores.
fn tests(function: &str, stores: &str) -> Vec<String> {
    stores.split(' ').map(|store| format!("{function}::{store}")).collect()
}

#[test]
fn a_test_runs_on_files_on_redis_and_on_the_first_two_further_stores_that_it_has() {
    if !has("python3") {
        return;
    }
    let on_all = tests("metrics::all", "etcd file mysql nats redis ring");
    let on_some = tests("metrics::some", "etcd file mysql nats redis");
    let names = [on_all, on_some].concat();
    let expected = [tests("metrics::all", "etcd file redis ring"), tests("metrics::some", "etcd file nats redis")];
    assert_eq!(select(&["stores"], "ring etcd nats", TESTS.as_ref(), &names), expected.concat());
    assert_eq!(select(&["stores"], "", TESTS.as_ref(), &names).len(), 8);
    assert_eq!(select(&["stores", "--all"], "", TESTS.as_ref(), &names), names);
}

#[test]
fn the_main_promises_and_the_tests_of_servers_run_on_every_store() {
    if !has("python3") {
        return;
    }
    let main = ["contention", "crash", "waiting", "sequences", "lock_rules", "released::data"];
    let mut names = main.map(|topic| tests(&format!("{topic}::a"), "etcd file mysql nats redis s3")).concat();
    names.extend(tests("host_names::a", "etcd mysql nats s3"));
    names.push("nats::access::a".into());
    assert_eq!(select(&["stores"], "", TESTS.as_ref(), &names), names);
}

#[test]
fn of_a_release_the_tests_run_whose_code_or_expected_output_has_changed() {
    if !has("python3") {
        return;
    }
    let release = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| {
        let path = release.path().join("tests").join(name);
        fs::create_dir_all(path.parent().expect("a folder")).and_then(|()| fs::write(path, text)).expect("a file");
    };
    for name in ["wait.rs", "snapshots.rs", "schemas/log.json", "snapshots/status_file.snap"] {
        write(name, &fs::read_to_string(format!("{TESTS}/{name}")).expect("it is there today"));
    }
    write("pipelines.rs", "// Another helper.");
    write("deleted.rs", "");
    let names = ["deleted::a", "pipelines::order::a", "snapshots::a", "wait::a"].map(str::to_owned);
    assert_eq!(select(&["released"], "", release.path(), &names), names[..2]);
    write("snapshots/status_file.snap", "another table");
    assert_eq!(select(&["released"], "", release.path(), &names), names[..3]);
}
