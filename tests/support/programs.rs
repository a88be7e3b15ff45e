//! Finds the programs that tests need, and skips a test if one is missing.
//!
//! The tier of the run decides which versions of a server are used. A further version that is installed adds no test.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use harness::observe;

use super::runner::{Tier, tier};
use super::shared::start_shared;

/// Returns whether the tier of this run uses a program.
pub(crate) fn is_in_tier(program: &str) -> bool {
    match program {
        "valkey-server" => tier() >= Tier::Ci,
        "redis-server-6.2" | "redis-server-8" | "nats-server-2.15" | "etcd-3.5" => tier() == Tier::All,
        _ => true,
    }
}

/// Returns the versions of a server that belong to the tier of this run and are installed.
pub(crate) fn installed<const N: usize>(programs: [&'static str; N]) -> impl Iterator<Item = &'static str> {
    programs.into_iter().filter(|program| is_in_tier(program) && has(program))
}

/// Returns whether a program is installed, after an attempt to install it.
///
/// If it is missing, the test is reported as skipped. With `DLOCK_DEMAND_ALL` set it fails instead.
pub(crate) fn has(program: &str) -> bool {
    assert!(is_in_tier(program), "{program} belongs to a later tier; declare the test for that tier");
    let is_there = || {
        let path = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&path).any(|folder| folder.join(program).is_file())
    };
    is_there() || (install(program) && is_there()) || skipped(&format!("{program} is not installed"))
}

/// Installs a missing program or module if `DLOCK_TEST_INSTALL` is set. Tries each name once.
pub(crate) fn install(name: &str) -> bool {
    static TRIED: Mutex<BTreeMap<String, bool>> = Mutex::new(BTreeMap::new());
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/install");
    let mut installer = Command::new(script);
    installer.arg(name);
    // A package manager must not be killed with a test that reaches its limit.
    let run = || start_shared(move || installer.status().is_ok_and(|status| status.success()));
    std::env::var_os("DLOCK_TEST_INSTALL").is_some()
        && *TRIED.lock().unwrap_or_else(PoisonError::into_inner).entry(name.into()).or_insert_with(run)
}

/// Reports that a test, or a part of it, is skipped. Fails if `DLOCK_DEMAND_ALL` is set. Always returns `false`.
pub(crate) fn skipped(why: &str) -> bool {
    assert!(std::env::var_os("DLOCK_DEMAND_ALL").is_none(), "{why}");
    observe::skipped(why);
    false
}
