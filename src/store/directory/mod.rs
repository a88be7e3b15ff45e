//! What the stores in directories share: the names of keys, the rules for owners and groups, and the kinds of file systems.

pub(super) mod doctor;
mod file_system;
pub(super) mod names;
mod rights;

use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use nix::errno::Errno;

pub(super) use self::file_system::FileSystem;
#[cfg(feature = "nfs")]
pub(super) use self::rights::MAPPED_USERS;
pub(super) use self::rights::Rights;
use crate::os::process::missing_proc;
use crate::os::sys;
use crate::store::api::error::PRUNE_ADVICE;
use crate::store::{ErrorKind, StoreError};

/// Creates a directory and its parents, for this user alone.
pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

pub(super) fn untrusted(path: &Path, reason: &str) -> StoreError {
    StoreError::new(ErrorKind::Untrusted, format!("'{}' cannot be trusted with locks: {reason}", path.display()))
}

/// Returns the error for a failed access to a file. Its kind tells whether the cause is the machine or the directory.
pub(super) fn io_error(action: &str, path: &Path, error: &io::Error) -> StoreError {
    let machine_errors =
        [Errno::ENOSPC, Errno::EDQUOT, Errno::EMFILE, Errno::ENFILE, Errno::ENOMEM, Errno::EIO, Errno::EFBIG];
    let code = error.raw_os_error();
    if let Some(missing) = missing_proc().filter(|_| error.kind() == io::ErrorKind::NotFound) {
        return StoreError::new(ErrorKind::Os, missing);
    }
    let kind = if machine_errors.iter().any(|known| Some(*known as i32) == code) {
        ErrorKind::Os
    } else {
        ErrorKind::Untrusted
    };
    let is_full = [Errno::ENOSPC, Errno::EDQUOT].iter().any(|known| Some(*known as i32) == code);
    let advice = if is_full && action.starts_with("write") { format!("; {PRUNE_ADVICE}") } else { String::new() };
    StoreError::new(kind, format!("cannot {action} '{}': {}{advice}", path.display(), sys::words(error)))
}
