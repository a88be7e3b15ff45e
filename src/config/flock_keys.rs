//! Warns about keys that a user of flock(1) may take for a lock file or a file descriptor.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::path::Path;

use crate::codes::log_warn;
use crate::store::StoreUrl;

/// The folders that hold only lock files.
const LOCK_FOLDERS: [&str; 3] = ["/var/lock", "/run/lock", "/var/run/lock"];

/// The ends of the names of lock files.
const LOCK_SUFFIXES: [&str; 6] = [".lock", "-lock", "_lock", "/lock", ".lck", "lockfile"];

/// The largest size of a lock file, which holds a process id at most. Files like `Cargo.lock` are larger.
const MAX_LOCK_FILE_BYTES: u64 = 64;

/// Warns if a key is the path of a lock file. Makes a system call only if the name looks like one.
pub(crate) fn warn_of_lock_file(key: &OsStr, store: &StoreUrl) {
    let Some(key) = key.to_str() else { return };
    let looks_like_one = LOCK_SUFFIXES.iter().any(|suffix| key.ends_with(suffix))
        || LOCK_FOLDERS.iter().any(|folder| Path::new(key).starts_with(folder));
    if looks_like_one && names_file(key, store, |file| file.is_dir() || file.len() <= MAX_LOCK_FILE_BYTES) {
        warn_of_file(key);
    }
}

/// Warns if a key is the path of the command or of its script, as in `flock "$0" "$0"`. Each spelling of it is another key.
pub(crate) fn warn_of_own_path(key: &OsStr, command: &[OsString], store: &StoreUrl) {
    let Some(path) = key.to_str().filter(|key| key.contains('/')) else { return };
    let is_script = || {
        command.first().is_some_and(|shell| shell.to_string_lossy().ends_with("sh"))
            && command.get(1).is_some_and(|word| word == key)
    };
    if (command.first().is_some_and(|word| word == key) || is_script()) && names_file(path, store, Metadata::is_file) {
        warn_of_file(path);
    }
}

/// Returns whether a key is the path of such a file. The file may be on a silent NFS server, so `nfs:` goes by the name alone.
fn names_file(key: &str, store: &StoreUrl, is_such: impl Fn(&Metadata) -> bool) -> bool {
    if store.identity().starts_with("nfs:") {
        return key.starts_with('/') || key.starts_with("./");
    }
    fs::metadata(key).is_ok_and(|file| is_such(&file))
}

fn warn_of_file(key: &str) {
    log_warn!(
        OddKey,
        "the key '{key}' is only a name: dlock does not lock this file, so it does not keep out flock or users of \
         another store; choose a key that is not a file name"
    );
}

/// Warns if a key is the number of a file that the caller has opened, as in `( flock 9; … ) 9>FILE`.
pub(crate) fn warn_of_descriptor(key: &OsStr) {
    // The standard streams are always open, so their numbers prove nothing.
    let Some(number) = key.to_str().and_then(|key| key.parse::<u32>().ok()).filter(|number| *number > 2) else {
        return;
    };
    if fs::metadata(format!("/proc/self/fd/{number}")).is_ok_and(|file| file.is_file() || file.is_dir()) {
        log_warn!(
            OddKey,
            "the key '{number}' is a name, not the file descriptor, and closing the descriptor releases nothing; to \
             hold a lock until the script ends, write: lease=$(dlock acquire NAME --while $$)"
        );
    }
}
