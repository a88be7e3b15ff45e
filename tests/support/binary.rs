//! The binary under test. Its path is read at run time, so that one build of the tests can test any binary.

use std::sync::LazyLock;
use std::{env, fmt};

/// The binary in `DLOCK_UNDER_TEST`, or else the binary that Cargo has built with the tests.
pub(crate) static DLOCK: Binary = Binary(LazyLock::new(|| path_in("DLOCK_UNDER_TEST", env!("CARGO_BIN_EXE_dlock"))));

/// The same program, linked dynamically: the binary in `DLOCK_DYNAMIC`, or else [`DLOCK`].
pub(crate) static DYNAMIC_DLOCK: Binary = Binary(LazyLock::new(|| path_in("DLOCK_DYNAMIC", DLOCK.path())));

/// A binary of dlock. A format string shows its path.
pub(crate) struct Binary(LazyLock<String>);

impl Binary {
    pub(crate) fn path(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Binary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.path())
    }
}

/// Returns the path in a variable, or `default` if the variable is not set.
fn path_in(variable: &str, default: &str) -> String {
    match env::var_os(variable) {
        Some(path) => path.into_string().expect("the path of the binary is UTF-8"),
        None => default.to_owned(),
    }
}
