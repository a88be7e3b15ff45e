//! Servers that all tests of a process share, because starting one per test takes too long.

use std::sync::mpsc;
use std::thread;

/// Runs `start` in a thread that never ends, and returns its result. Servers are killed when the thread that started
/// them ends.
///
/// The thread has a name, so the harness does not count its processes as those of the calling test.
pub(crate) fn start_shared<T: Send + 'static>(start: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, started) = mpsc::channel();
    let keep = move || {
        // The caller waits for the result.
        let _ = sender.send(start());
        loop {
            thread::park();
        }
    };
    thread::Builder::new().name("shared".into()).spawn(keep).expect("a thread starts");
    started.recv().expect("it starts")
}

/// Creates a directory in memory if the machine has `/dev/shm`.
///
/// Servers wait for their disk before they answer. A busy disk would make them miss deadlines. The directories of
/// shared servers are left behind, and the next test process removes them.
#[cfg(any(feature = "etcd", feature = "s3"))]
pub(super) fn in_memory() -> tempfile::TempDir {
    use std::{fs, path::Path};
    const MEMORY: &str = "/dev/shm";
    const NAME: &str = "dlock-test-";
    if !Path::new(MEMORY).is_dir() {
        return tempfile::tempdir().expect("a directory for the server");
    }
    for entry in fs::read_dir(MEMORY).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let owner = name.strip_prefix(NAME).and_then(|rest| rest.split('-').next()?.parse::<u32>().ok());
        if owner.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            // Another process may be removing it at the same time.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    let name = format!("{NAME}{}-", std::process::id());
    tempfile::Builder::new().prefix(&name).tempdir_in(MEMORY).expect("a directory for the server")
}
