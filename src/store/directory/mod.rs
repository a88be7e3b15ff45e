//! What the stores in directories share: the names of keys, the rules for owners and groups, and the kinds of file systems.

pub(super) mod doctor;
mod file_system;
pub(super) mod names;

use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::stat::{FileStat, Mode};
use nix::unistd::{Uid, geteuid};
use serde::{Deserialize, Serialize};

pub(super) use self::file_system::FileSystem;
use crate::os::process::missing_proc;
use crate::os::sys;
use crate::store::api::error::PRUNE_ADVICE;
use crate::store::{ErrorKind, StoreError};

/// The remedy for an NFS server that does not let dlock write under the uid of its process.
pub(super) const MAPPED_USERS: &str = "if the server maps all users to one, give the directory to that user";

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

/// The users who may write to a directory.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Rights {
    pub(super) owner: u32,
    /// The group, if the directory is shared with it.
    pub(super) group: Option<u32>,
    pub(super) mode: u32,
    /// The user who gets the files that dlock creates.
    user: u32,
}

impl Rights {
    /// Fails if other users could forge the locks in a directory.
    ///
    /// `user` gets the files that dlock creates there, and `scheme` is that of its URL.
    pub(super) fn check(path: &Path, stat: &FileStat, user: Uid, scheme: &str) -> Result<Self, StoreError> {
        let set_gid = stat.st_mode & Mode::S_ISGID.bits() != 0;
        let group_writes = stat.st_mode & Mode::S_IWGRP.bits() != 0;
        if stat.st_mode & Mode::S_IWOTH.bits() != 0 {
            // Other programs may need that right, as they do for /tmp. So do not suggest to take it away.
            let below = path.join("dlock");
            let reason = format!(
                "all users may write to it; use a directory of your own, such as '{scheme}:{}'",
                below.display()
            );
            return Err(untrusted(path, &reason));
        }
        if group_writes && !set_gid {
            let reason = "its group may write to it; run 'chmod g-w', or 'chmod g+s' to share it with the group";
            return Err(untrusted(path, reason));
        }
        let shared = group_writes && set_gid;
        let (owner, own_uid) = (stat.st_uid, geteuid());
        if owner != user.as_raw() && !user.is_root() && !shared {
            let problem = if user != own_uid {
                format!("the server gives the files of dlock to uid {user}; give the directory to that user")
            } else if scheme == "nfs" {
                format!(
                    "dlock runs as uid {user}; run dlock as the owner, or share the directory with a group; {MAPPED_USERS}"
                )
            } else {
                format!("dlock runs as uid {user}")
            };
            return Err(untrusted(path, &format!("it belongs to uid {owner}, but {problem}")));
        }
        Ok(Self { owner, group: shared.then_some(stat.st_gid), mode: stat.st_mode & 0o7777, user: user.as_raw() })
    }

    /// Returns whether a file with this owner and group comes from a user of the directory.
    pub(super) fn trusts(self, uid: u32, gid: u32) -> bool {
        [self.user, 0, self.owner].contains(&uid) || self.group == Some(gid)
    }

    /// Returns the mode of new files.
    pub(super) const fn file_mode(self) -> Mode {
        Mode::from_bits_truncate(if self.group.is_some() { 0o660 } else { 0o600 })
    }

    /// Returns the owner if root uses the directory of another user. That user could not use files of root.
    pub(super) fn other_owner(self) -> Option<Uid> {
        (geteuid().is_root() && self.user == 0 && self.owner != 0).then(|| Uid::from_raw(self.owner))
    }
}
