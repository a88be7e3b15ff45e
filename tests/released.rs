//! Compatibility with the releases 0.1.0 (commit e6c9f06) and 0.2.0 (commit d865ae4): their data, their command lines and
//! their public Rust names.
//!
//! Only `binary` and `versions` need the binary of the latest release. `tests/run --all` builds it, and also runs the tests
//! of that release against the new binary.

mod binary;
mod command_lines;
mod data;
mod ids;
// A build without a kind of store has fewer names.
#[cfg(all(feature = "etcd", feature = "nats", feature = "postgres", feature = "redis"))]
mod names;
mod urls;
mod versions;

use std::path::PathBuf;
use std::sync::LazyLock;

use crate::support::skipped;

/// The directory that `tests/released/build` filled: the source of the release, and its binary.
const FOLDER: &str = "DLOCK_RELEASED";

/// The path of the released binary. Empty if it was not built.
static RELEASED: LazyLock<String> = LazyLock::new(|| {
    let folder = std::env::var_os(FOLDER).map(PathBuf::from).unwrap_or_default();
    let binary = folder.join("dlock");
    if binary.is_file() { binary.to_str().expect("its path is UTF-8").to_owned() } else { String::new() }
});

/// Returns the released binary. If it was not built, the test is skipped by name.
pub(crate) fn released() -> Option<&'static str> {
    let binary = RELEASED.as_str();
    (!binary.is_empty() || skipped("the released binary was not built: 'tests/run --all' does that")).then_some(binary)
}
