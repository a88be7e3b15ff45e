//! Compatibility with the releases 0.1.0 (commit e6c9f06), 0.2.0 (d865ae4), 0.3.0 (17a34f8), 0.4.0 (1f495ab),
//! 0.5.0 (dc09f29), 0.6.0 (dbe2ec7) and 0.7.0 (7f3bac6): their data and their command lines.
//!
//! Only `binary` and `versions` need the binary of the latest release. `tests/run --ci` builds it.
//! `tests/run --all released` runs the tests of that release against the new binary.
//!
//! # After a release
//!
//! 1. Name its commit in `tests/released/build`, and its seed in `tests/released/run`. Empty the lists `changed` and
//!    `reworded.sed` beside them, apart from the line with the number of the new version.
//! 2. Add its new kinds of data to `tests/released/data/write.rs`, and its version to `tests/released/data.rs`. Then run
//!    `DLOCK_RELEASED=$(tests/released/build) tests/run write_dumps --ignored`.
//! 3. Add its new flags, URLs, codes and JSON documents to the other files there.

mod binary;
mod command_lines;
mod data;
mod ids;
mod urls;
mod versions;

use std::path::PathBuf;
use std::sync::LazyLock;

use crate::support::skipped;

/// The directory that `tests/released/build` filled: the source of the release, and its binary.
const FOLDER: &str = "DLOCK_RELEASED";

/// The path of the released binary. Empty if it was not built.
static RELEASED: LazyLock<String> = LazyLock::new(|| {
    let folder = std::env::var_os(FOLDER).map_or_default(PathBuf::from);
    let binary = folder.join("dlock");
    if binary.is_file() { binary.to_str().expect("its path is UTF-8").to_owned() } else { String::new() }
});

/// Returns the released binary. If it was not built, the test is skipped by name.
pub(crate) fn released() -> Option<&'static str> {
    let binary = RELEASED.as_str();
    (!binary.is_empty() || skipped("the released binary was not built: 'tests/run --ci' does that")).then_some(binary)
}
