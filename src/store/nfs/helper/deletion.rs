//! Deletes the directory of a key.
//!
//! Like any change, a deletion renames the head, so it excludes all writes of that version. The new name is no head, and the
//! directory never gets one again. Any client that finds this name removes the rest. It only deletes names in that
//! directory and removes an empty one, so even a late client cannot harm a new key with the same name.

use std::thread;
use std::time::Duration;

use nix::errno::Errno;

use super::folder::{Folder, unless_gone};
use super::key::{HEAD, RECORD, SUFFIX};
use super::share::{Share, failure};
use super::sweep::Running;
use crate::model::Key;
use crate::store::directory::names::file_name;
use crate::store::nfs::protocol::Head;
use crate::store::{ErrorKind, StoreError};

/// The start of the last name of a head.
const DELETED: &str = "x.";

/// How often the directory is emptied while other clients have files open there, or add some.
const TRIES: u64 = 20;

/// Deletes a key if it has this head. Returns whether it did.
pub(super) fn delete(share: &Share, key: &Key, head: Head) -> Result<bool, StoreError> {
    let name = file_name(key, SUFFIX);
    // A deletion should not stay half done, so each step that may wait or fail comes first.
    let _running = Running::start();
    let delete = || {
        let folder = share.top.open(&name)?;
        // With the sticky bit, this fails for the directory of another user.
        share.top.remove_if_empty(&name)?;
        if folder.list()?.iter().any(|name| folder.open(name).is_ok()) {
            return Err(Errno::EISDIR);
        }
        folder.touch(&head.name(RECORD))?;
        folder.rename(&head.name(HEAD), &folder, &head.name(DELETED))?;
        finish(&share.top, &name, &folder)
    };
    // The kernel may have repeated the rename. The next read of the caller then finishes the deletion.
    match unless_gone(delete()) {
        Ok(deleted) => Ok(deleted.unwrap_or_default()),
        Err(Errno::EISDIR) => Err(StoreError::new(ErrorKind::Unfit, subdirectory_problem(&name))),
        Err(errno) => Err(failure("delete", &share.path.join(&name), errno)),
    }
}

/// Explains why the directory of a key cannot be deleted if it has a subdirectory.
pub(super) fn subdirectory_problem(name: &str) -> String {
    format!("cannot delete '{name}', because another program has made a directory in it; remove that one")
}

/// Returns whether these are the names in the directory of a deleted key.
pub(super) fn has_begun(names: &[String]) -> bool {
    names.iter().any(|name| Head::parse(name, DELETED).is_some())
}

/// Removes the `folder` of a deleted key, which has or had this name. Returns whether it is gone.
pub(super) fn finish(top: &Folder, name: &str, folder: &Folder) -> nix::Result<bool> {
    for tries in 0..TRIES {
        let names = unless_gone(folder.list())?.unwrap_or_default();
        // A file system without handles for directories may show the new key here.
        if Head::among(&names).is_some() {
            return Ok(true);
        }
        // The last name of the head stays to the end, because it tells other clients what has happened.
        let (heads, others): (Vec<_>, Vec<_>) = names.iter().partition(|name| name.starts_with(DELETED));
        for file in if others.is_empty() { &heads } else { &others } {
            match unless_gone(folder.unlink(file)) {
                // A reader on this host still has the record open.
                Ok(_) | Err(Errno::EBUSY) => {}
                Err(errno) => return Err(errno),
            }
        }
        if others.is_empty() && (top.remove_if_empty(name)? || is_replaced(top, name)?) {
            return Ok(true);
        }
        thread::sleep(Duration::from_millis(tries));
    }
    Ok(false)
}

/// Returns whether another client has removed a directory, or has put a new key in its place.
fn is_replaced(top: &Folder, name: &str) -> nix::Result<bool> {
    let names = unless_gone(top.open(name).and_then(|folder| folder.list()))?;
    Ok(names.is_none_or(|names| Head::among(&names).is_some()))
}
