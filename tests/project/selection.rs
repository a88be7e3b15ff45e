//! The command line of the tests selects them by their declarations.

use std::collections::BTreeSet;

use crate::support::stores::{EACH_KIND, EVERY_STORE};
use crate::support::{command, finish};

/// A function with `quick(file, redis)` and `all(each_kind, quorum)`.
const OF_ALL: &str = "lock::acquire::check_prints_the_remaining_seconds_of_a_lease::";

/// A function with `quick(file, redis)` and `ci(every_store)`.
const OF_CI: &str = "lock::acquire::an_unrenewed_lease_expires_after_its_ttl::";

/// Returns the names of the tests that these arguments select.
fn list(args: &[&str]) -> BTreeSet<String> {
    let this = std::env::current_exe().expect("it runs");
    let done = finish(command(this.to_str().expect("its path is UTF-8")).arg("--list").args(args));
    assert!(done.status.success(), "{done:#?}");
    done.stdout.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect()
}

#[test(quick(redis))]
fn a_test_runs_on_the_stores_that_it_declares_for_a_tier() {
    let count = |tier, function| list(&["--tier", tier, function]).len();
    assert_eq!([count("quick", OF_ALL), count("quick", OF_CI)], [2, 2]);
    assert_eq!([count("ci", OF_ALL), count("ci", OF_CI)], [0, EVERY_STORE.fixtures().len()]);
    assert_eq!(count("all", OF_ALL), EACH_KIND.fixtures().len() + 1);
}

#[test]
fn without_arguments_the_quick_tier_runs_and_uses_only_files_and_redis() {
    let quick = &list(&[]) - &list(&["--ignored"]);
    assert_eq!(quick, list(&["--tier", "quick"]));
    for store in EACH_KIND.fixtures() {
        let is_used = !quick.is_disjoint(&list(&["--store", store.kind]));
        assert_eq!(is_used, ["file", "redis"].contains(&store.kind), "{}", store.kind);
    }
}

#[test]
fn the_parts_for_all_kinds_of_store_leave_no_test_out() {
    let parts: BTreeSet<String> =
        EACH_KIND.fixtures().iter().flat_map(|store| list(&["--store", store.kind])).collect();
    assert_eq!(parts, list(&["--tier", "all"]));
    assert_eq!(parts, list(&[]));
}
