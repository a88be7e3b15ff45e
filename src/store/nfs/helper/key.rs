//! Reads and changes the directory of a key.
//!
//! A change writes a new record, and renames the head. Only one rename of a head can succeed. A new key is a finished directory
//! that is renamed to its place, which fails if that place has any file. So an empty directory is no key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::stat::fstat;
use serde_json::Value;

use super::folder::{Folder, unless_gone};
use super::share::{README, Share, failure};
use super::{deletion, sweep};
use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::store::directory::names::{NFS_MARKER, file_name, listed_name, parse_name};
use crate::store::nfs::protocol::{Found, Head, Listed, Renamed, Swap};
use crate::store::{ErrorKind, StoreError};

/// The end of the name of a key's directory.
pub(super) const SUFFIX: &str = ".key";

/// The starts of the names in that directory.
pub(super) const HEAD: &str = "h.";
pub(super) const RECORD: &str = "d.";

/// How often a read is tried while other clients change the key.
const READ_TRIES: u64 = 20;

/// The time after which a page of the list ends.
const PAGE_TIME: Duration = Duration::from_millis(250);

/// The result of one try to read a key.
enum KeyRead {
    Found(Found),
    /// The directory had these names, but no head with its record. Another client has come between, or the key is damaged.
    Torn(Vec<String>),
}

impl Head {
    pub(super) fn name(self, prefix: &str) -> String {
        format!("{prefix}{}.{:016x}", self.number, self.nonce)
    }

    pub(super) fn parse(name: &str, prefix: &str) -> Option<Self> {
        let (number, nonce) = name.strip_prefix(prefix)?.split_once('.')?;
        Some(Self { number: number.parse().ok()?, nonce: u64::from_str_radix(nonce, 16).ok()? })
    }

    /// Returns the head in a listing. During a rename, a listing may have both names or neither.
    pub(super) fn among(names: &[String]) -> Option<Self> {
        names.iter().filter_map(|name| Self::parse(name, HEAD)).max()
    }
}

/// Returns the keys from a position in the directory on, as many as a moment allows.
pub(super) fn list(share: &Share, mut from: u64) -> Result<Listed, StoreError> {
    let (mut listed, until) = (Listed::default(), BootInstant::now().after(PAGE_TIME));
    loop {
        let entries = share.top.list_from(from).map_err(|errno| failure("list", &share.path, errno))?;
        if entries.is_empty() {
            return Ok(listed);
        }
        for (name, next) in entries {
            add_entry(share, &name, &mut listed)?;
            from = next;
            if until.left().is_zero() {
                return Ok(Listed { next: Some(from), ..listed });
            }
        }
    }
}

/// Adds the key whose directory has this name, if there is one.
fn add_entry(share: &Share, name: &str, listed: &mut Listed) -> Result<(), StoreError> {
    if let Some(key) = parse_name(name, SUFFIX) {
        listed.keys.push(key);
        return Ok(());
    }
    // The name of a long key has only its start.
    let Some(shown) = listed_name(name, SUFFIX) else { return Ok(()) };
    match read_named(share, name, None)? {
        Found::Record { contents, .. } => {
            let stored: Value = serde_json::from_str(&contents).unwrap_or_default();
            if let Some(key) = stored["record"]["key"].as_str().and_then(|key| Key::parse(key).ok()) {
                listed.keys.push(key);
            } else {
                let path = share.path.join(name);
                let why = format!("'{}' is damaged; if no process holds its key, remove it", path.display());
                listed.unusable.push((shown, why));
            }
        }
        Found::Unusable(why) => listed.unusable.push((shown, why)),
        Found::Nothing | Found::Known => {}
    }
    Ok(())
}

/// Reads the record of a key, unless it still has the `known` head.
pub(super) fn read(share: &Arc<Share>, key: &Key, known: Option<Head>) -> Result<Found, StoreError> {
    let name = file_name(key, SUFFIX);
    let found = read_named(share, &name, known)?;
    // Runs depend on the id of the store and on its list of pauses, but only read them.
    if let Found::Record { head, .. } = found
        && (key.is_hidden() || *key == Key::pauses())
    {
        sweep::keep_fresh(Arc::clone(share), name, head);
    }
    Ok(found)
}

fn read_named(share: &Share, name: &str, known: Option<Head>) -> Result<Found, StoreError> {
    let path = share.path.join(name);
    let mut listings = BTreeSet::new();
    for tries in 1..=READ_TRIES {
        match read_once(&share.top, name, known).map_err(|errno| failure("read", &path, errno)) {
            Ok(KeyRead::Found(found)) => return Ok(found),
            Ok(KeyRead::Torn(names)) => drop(listings.insert(names)),
            Err(error) if error.kind != ErrorKind::Untrusted => return Err(error),
            // The fault is only that of the key if the rest of the store works.
            Err(error) if tries == READ_TRIES => return share.time().map(|_| Found::Unusable(error.message)),
            // With the sticky bit, only its maker can remove an empty directory.
            Err(_) => {}
        }
        thread::sleep(Duration::from_millis(tries));
    }
    if listings.len() == 1 && !listings.contains(&Vec::new()) {
        let why = format!("a file is missing in '{name}'; if no process holds that key, remove '{}'", path.display());
        return Ok(Found::Unusable(why));
    }
    Err(StoreError::new(
        ErrorKind::Contended,
        format!("cannot read '{}': other clients keep changing it", path.display()),
    ))
}

fn read_once(top: &Folder, name: &str, known: Option<Head>) -> nix::Result<KeyRead> {
    let nothing_if = |is_sure: bool| if is_sure { KeyRead::Found(Found::Nothing) } else { KeyRead::Torn(Vec::new()) };
    let Some(folder) = unless_gone(top.open(name))? else { return is_missing(top, name).map(nothing_if) };
    if let Some(stat) = unless_gone(fstat(&folder.fd))?
        && !top.rights.trusts(stat.st_uid, stat.st_gid)
    {
        let why = format!("'{name}' cannot be trusted with locks: it belongs to uid {}", stat.st_uid);
        return Ok(KeyRead::Found(Found::Unusable(why)));
    }
    let names = unless_gone(folder.list())?.unwrap_or_default();
    if names.is_empty() {
        // A new key may have replaced this directory. Only the server knows.
        return top.remove_if_empty(name).map(nothing_if);
    }
    if deletion::has_begun(&names) {
        // Its client may have died.
        return match deletion::finish(top, name, &folder) {
            Err(Errno::EISDIR) => Ok(KeyRead::Found(Found::Unusable(deletion::subdirectory_problem(name)))),
            finished => finished.map(|_| KeyRead::Torn(Vec::new())),
        };
    }
    let found = match Head::among(&names) {
        None => None,
        head if head == known => Some(Found::Known),
        Some(head) => unless_gone(folder.read(&head.name(RECORD)))?.map(|contents| Found::Record { head, contents }),
    };
    Ok(found.map_or(KeyRead::Torn(names), KeyRead::Found))
}

/// Returns whether the server lacks a directory that this host has not found. Only trying to make it passes the cache.
fn is_missing(top: &Folder, name: &str) -> nix::Result<bool> {
    if !top.is_nfs {
        return Ok(true);
    }
    match top.make(name) {
        Ok(true) => top.remove_if_empty(name).map(|_| true),
        Ok(false) => Ok(false),
        // The server checks the name before the space.
        Err(Errno::ENOSPC | Errno::EDQUOT) => Ok(true),
        Err(errno) => Err(errno),
    }
}

/// Carries out a write, unless dlock has stopped to wait for it. Starts to delete what is no longer needed.
pub(super) fn swap(share: &Arc<Share>, swap: &Swap, is_awaited: &dyn Fn() -> bool) -> Result<Renamed, StoreError> {
    let name = file_name(&swap.key, SUFFIX);
    let failed = |errno| failure("write to", &share.path.join(&name), errno);
    let unchanged = |errno| failed(errno).before_anything();
    let renamed = if let Some(from) = swap.from {
        let prepared = unless_gone(add_record(&share.top, &name, swap)).map_err(unchanged)?;
        let Some(folder) = prepared.flatten().filter(|_| is_awaited()) else { return Ok(Renamed::No) };
        folder.rename(&from.name(HEAD), &folder, &swap.to.name(HEAD)).and_then(|()| folder.sync())
    } else {
        let prepared = unless_gone(make_draft(share, &name, swap)).map_err(unchanged)?;
        let Some(draft) = prepared.filter(|_| is_awaited()) else { return Ok(Renamed::No) };
        share.marker.rename(&draft, &share.top, &name).and_then(|()| share.top.sync())
    };
    sweep::start(Arc::clone(share), name.clone());
    match renamed {
        Ok(()) => Ok(Renamed::Yes),
        Err(Errno::ENOENT | Errno::ESTALE | Errno::EEXIST | Errno::ENOTEMPTY) => Ok(Renamed::Maybe),
        // With the sticky bit, that is the answer if another user has created the key.
        Err(Errno::EPERM) if swap.from.is_none() => Ok(Renamed::Maybe),
        Err(errno) => Err(failed(errno)),
    }
}

/// Writes the next record of a key, and returns its directory. Returns `None` if the rename would fail anyway.
fn add_record(top: &Folder, name: &str, swap: &Swap) -> nix::Result<Option<Folder>> {
    let folder = top.open(name)?;
    if Head::among(&folder.list()?) != swap.from {
        return Ok(None);
    }
    let record = swap.to.name(RECORD);
    if let Err(errno) = folder.write(&record, &swap.contents) {
        // On a full disk, each try would leave a file. If this fails too, the next change deletes it.
        let _ = folder.delete(&record);
        return Err(errno);
    }
    Ok(Some(folder))
}

/// Writes the directory of a new key below the marker, and returns its name there.
fn make_draft(share: &Share, name: &str, swap: &Swap) -> nix::Result<String> {
    let draft = sweep::draft_name(name, share.last_stamp()?)?;
    share.marker.make(&draft)?;
    let folder = share.marker.open(&draft)?;
    folder.write(&swap.to.name(RECORD), &swap.contents)?;
    // A backup would get a delegation of a file, and each rename would wait for its host. The target of the link is never used.
    folder.link(&swap.to.name(HEAD), &format!("../{NFS_MARKER}/{README}"))?;
    folder.sync().map(|()| draft)
}
