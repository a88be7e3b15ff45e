//! The seed of the property tests. Each commit tries other cases, and a run of the same commit repeats them.

use std::env;
use std::io::{self, Write as _};
use std::process::Command;
use std::sync::LazyLock;

/// Returns the number in `DLOCK_TEST_SEED`, or else the first seven digits of the commit. Outside of a clone it is 1.
///
/// The first call prints the seed, and each test that fails shows it again.
///
/// # Panics
/// If the variable is not a number.
#[must_use]
#[expect(clippy::print_stderr, reason = "a failed test shows this with its other output")]
pub fn seed() -> u64 {
    static SEED: LazyLock<u64> = LazyLock::new(|| {
        let seed = match env::var("DLOCK_TEST_SEED") {
            Ok(text) => text.parse::<u32>().expect("DLOCK_TEST_SEED is a number below 2^32").into(),
            Err(_) => of_commit().unwrap_or(1),
        };
        // What macros print is hidden if the test passes.
        writeln!(io::stderr(), "property tests run with DLOCK_TEST_SEED={seed}").expect("stderr is open");
        seed
    });
    eprintln!("DLOCK_TEST_SEED={} repeats the cases of this test", *SEED);
    *SEED
}

/// Returns the first seven digits of the commit as a number, or `None` if Git knows no commit.
fn of_commit() -> Option<u64> {
    let output = Command::new("git").args(["rev-parse", "HEAD"]).output().ok()?;
    let commit = String::from_utf8(output.stdout).ok()?;
    u64::from_str_radix(commit.get(..7)?, 16).ok()
}
