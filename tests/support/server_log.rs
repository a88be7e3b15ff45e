//! The logs of the servers. A test that hangs shows their ends.

use std::fs::File;
use std::path::Path;

/// Opens the file `log` in the directory of the server at the address `host`, for appending.
pub(super) fn open(dir: &Path, host: &str) -> File {
    let path = dir.join("log");
    harness::observe::server_log(host, &path);
    File::options().create(true).append(true).open(path).expect("a log")
}
