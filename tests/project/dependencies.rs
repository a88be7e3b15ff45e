//! The dependencies stay quick to build, and no store pays for that.

use std::collections::BTreeSet;
use std::process::Command;

/// Returns each package that Cargo compiles for these kinds of dependencies, with its features.
fn packages(kinds: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--prefix=none", "--format={p} {f}", "--edges", kinds]);
    let output = cargo.current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("Cargo starts");
    assert!(output.status.success(), "{output:?}");
    let tree = String::from_utf8(output.stdout).expect("Cargo prints text");
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_tests_reuse_all_that_a_build_has_compiled() {
    let (of_build, of_tests) = (packages("normal,build"), packages("normal,build,dev"));
    let compiled_twice: Vec<&String> = of_build.difference(&of_tests).collect();
    assert!(compiled_twice.is_empty(), "the tests turn on further features of {compiled_twice:?}: see Cargo.toml");
}

/// `url` uses them only for hosts of `http://` and the like. dlock gives it only the URLs of Redis.
#[test]
fn no_tables_for_international_host_names_are_built() {
    let has_tables = packages("normal").iter().any(|package| package.starts_with("icu_"));
    assert!(!has_tables, "run 'cargo update idna_adapter --precise 1.0.0'");
}

#[test]
fn the_default_build_has_all_stores() {
    let packages = packages("normal");
    let dlock = packages.iter().find(|package| package.starts_with("dlock-cli ")).expect("it is the root");
    let features: Vec<&str> = dlock.rsplit(' ').next().unwrap_or_default().split(',').collect();
    for store in ["etcd", "kubernetes", "mysql", "nats", "nfs", "postgres", "redis", "s3"] {
        assert!(features.contains(&store), "{store} is not among {features:?}");
    }
}
