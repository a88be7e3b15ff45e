//! Makes the text of pipes and of process-specific files available to the command.
//!
//! The command could not read them again: a pipe is empty after the first reader, and '/dev/stdin' and '/dev/fd/63' are
//! other files in other processes.

use std::env;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, IntoRawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::sys::memfd::{MFdFlags, memfd_create};

use crate::exit::ExitError;

/// Paths that mean another file in another process.
const PROCESS_SPECIFIC: [&str; 3] = ["/proc", "/dev/fd", "/dev/stdin"];

/// The device number of '/dev/null' on Linux.
const NULL_DEVICE: u64 = 0x103;

/// Returns whether a path names '/dev/null' in every process.
pub(super) fn is_null(path: &Path) -> bool {
    let metadata = fs::metadata(path).ok().filter(|_| !is_process_specific(path));
    metadata.is_some_and(|metadata| metadata.file_type().is_char_device() && metadata.rdev() == NULL_DEVICE)
}

/// Returns whether a path means another file in another process.
pub(super) fn is_process_specific(path: &Path) -> bool {
    PROCESS_SPECIFIC.iter().any(|name| path.starts_with(name))
}

/// Returns whether a path names a file descriptor of this process.
pub(super) fn is_own_descriptor(path: &Path) -> bool {
    ["/dev/stdin", "/dev/fd", "/proc/self/fd"].iter().any(|name| path.starts_with(name))
}

/// Returns the folder where relative paths in a file start: its own, or the working directory for a file descriptor.
pub(super) fn base_folder(file: &Path) -> PathBuf {
    if is_own_descriptor(file) {
        return env::current_dir().unwrap_or_default();
    }
    file.parent().unwrap_or(file).to_owned()
}

/// Returns a path where the command can read `text`, which was read from `path`.
///
/// A pipe or a process-specific file is copied to the memory of this process. The copy disappears when this process
/// ends, and only this user can read it.
///
/// # Errors
/// An [`ExitError`] with code 71 if the copy cannot be made.
pub(super) fn persist(path: &Path, text: &[u8]) -> Result<PathBuf, ExitError> {
    let is_file = fs::metadata(path).is_ok_and(|metadata| metadata.is_file());
    if is_null(path) || (is_file && !is_process_specific(path)) {
        return Ok(path.to_owned());
    }
    copy(text).map_err(|error| ExitError::os("cannot pass the configuration on to the command", &error))
}

/// Copies a text to memory and returns the path of the copy.
fn copy(text: &[u8]) -> io::Result<PathBuf> {
    let mut file = File::from(memfd_create("dlock", MFdFlags::MFD_CLOEXEC)?);
    file.set_permissions(Permissions::from_mode(0o400))?;
    file.write_all(text)?;
    let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
    // The descriptor stays open until this process ends.
    let _ = file.into_raw_fd();
    Ok(path.into())
}
