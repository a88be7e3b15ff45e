//! Counts the repeats of a whole run. A fault that needs many of them is not the work of a rare stall.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Mutex;

use crate::attempt::lock;

/// How many repeats all tests of a run have together.
pub(crate) const MAX_PER_RUN: usize = 3;

/// Takes one of the repeats of the run, and notes its reason. Returns `false` if none is left.
///
/// `tests/run` starts several programs. They share the file in `DLOCK_TEST_REPEATS`, which has a line for each repeat.
/// Without that variable, the run is this process, and the reason goes to stderr.
pub(crate) fn take(reason: &str) -> bool {
    static TAKEN: Mutex<usize> = Mutex::new(0);
    let mut taken = lock(&TAKEN);
    let path = std::env::var_os("DLOCK_TEST_REPEATS");
    if let Some(path) = &path {
        *taken = count_lines(path.as_ref()).expect("the list of repeats can be read");
    }
    if *taken >= MAX_PER_RUN {
        return false;
    }
    *taken += 1;
    let written = match path {
        Some(path) => append(path.as_ref(), reason),
        // What macros print is hidden if the test passes in the end.
        None => writeln!(io::stderr(), "repeated: {reason}"),
    };
    written.expect("the repeat can be noted");
    true
}

fn count_lines(path: &Path) -> io::Result<usize> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(text.lines().count()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

fn append(path: &Path, line: &str) -> io::Result<()> {
    OpenOptions::new().create(true).append(true).open(path)?.write_all(format!("{line}\n").as_bytes())
}
