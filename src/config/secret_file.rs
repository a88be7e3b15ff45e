//! Reads files that may hold a password, and warns if other users can read them.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nix::errno::Errno;
use nix::unistd::{Gid, Group};

use super::origin::config;
use crate::codes::log_warn;
use crate::exit::ExitError;
use crate::os::{sys, user_file};
use crate::secret::Secret;

/// The mode bits that let the group and all other users read a file.
const GROUP_READ: u32 = 0o040;
const OTHERS_READ: u32 = 0o004;

/// The text of a file, and who can read it.
pub(super) struct Text {
    /// The text.
    pub(super) contents: Secret,
    /// The users who can read the file besides its owner.
    readers: Option<Readers>,
}

/// The users who can read a file besides its owner.
#[derive(Clone, Copy)]
enum Readers {
    Group(u32),
    All,
}

/// Reads a text file of at most one mebibyte.
///
/// # Errors
/// Those of [`user_file::read`], and an error if the file is not text.
pub(super) fn read(path: &Path) -> io::Result<Text> {
    let contents = user_file::read(path, 1)?;
    let metadata = contents.metadata();
    let readers = match metadata.mode() {
        // The permissions of a pipe or a device protect nothing.
        _ if !metadata.is_file() => None,
        mode if mode & OTHERS_READ != 0 => Some(Readers::All),
        mode if mode & GROUP_READ != 0 => Some(Readers::Group(metadata.gid())),
        _ => None,
    };
    Ok(Text { contents: Secret::new(contents.text().map_err(io::Error::other)?), readers })
}

/// Returns the error for a file that [`read`] could not read. `message` names the file.
///
/// The code is 71 if the machine has run out of descriptors or memory, because the settings may be right. Else it is 78.
pub(super) fn read_error(message: &str, error: &io::Error) -> ExitError {
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM) => ExitError::os(message, error),
        _ => config(format!("{message}: {}", sys::words(error))),
    }
}

impl Text {
    /// Warns that other users than the owner can read the password in the file. Warns of each file once, because a file
    /// is read again when its password is refused.
    pub(super) fn warn_of_readers(&self, path: &Path) {
        static WARNED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
        let readers = match self.readers {
            None => return,
            Some(Readers::All) => "every user on this machine".into(),
            Some(Readers::Group(gid)) => {
                let group = Group::from_gid(Gid::from_raw(gid)).ok().flatten();
                format!("the group '{}'", group.map_or_else(|| gid.to_string(), |group| group.name))
            }
        };
        if !WARNED.lock().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned()) {
            return;
        }
        let path = path.display();
        log_warn!(ReadableSecret, "'{path}' holds a password, and {readers} can read it; chmod 600 '{path}'");
    }
}
