//! The checks of `dlock doctor` that apply to each store in a directory.

use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::fcntl::AtFlags;
use nix::sys::stat::{SFlag, fstatat};
use nix::sys::statvfs::Statvfs;
use nix::unistd::{Gid, Group, Uid, User};
use serde::{Deserialize, Serialize};

use super::{FileSystem, Rights};
use crate::codes::FindingId;
use crate::os::sys::read_proc;
use crate::store::diagnosis::{Diagnosis, Finding};

/// The limits for a warning, in bytes and in files. A key needs 8 KiB once it was held.
const MIN_FREE_BYTES: u64 = 16 << 20;
const MIN_FREE_FILES: u64 = 128;

/// The most files that a finding names.
const MAX_NAMED: usize = 5;

/// The room that is left on a file system.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(in crate::store) struct Space {
    bytes: u64,
    /// `None` if the file system creates inodes on demand.
    files: Option<u64>,
}

impl Space {
    #[expect(clippy::useless_conversion, reason = "on machines of 32 bits these numbers are smaller")]
    pub(in crate::store) fn of(space: &Statvfs) -> Self {
        Self {
            bytes: u64::from(space.blocks_available()).saturating_mul(space.fragment_size().into()),
            files: (space.files() > 0).then(|| space.files_available().into()),
        }
    }
}

/// Returns the line of `/proc/self/mountinfo` for an open directory.
pub(in crate::store) fn mount_of(fd: &OwnedFd) -> Option<String> {
    let about = read_proc(&format!("self/fdinfo/{}", fd.as_raw_fd()))?;
    let id = about.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();
    let mounts = read_proc("self/mountinfo")?;
    mounts.lines().find(|line| line.split(' ').next() == Some(id)).map(str::to_owned)
}

pub(in crate::store) fn check_file_system(file_system: FileSystem, diagnosis: &mut Diagnosis) {
    let name = file_system.name();
    diagnosis.know("file_system", &name);
    if file_system.is_tolerated() {
        diagnosis.findings.push(Finding::warning(
            FindingId::SharedFileSystem,
            format!("the directory is on {name}, a shared file system on which dlock was not tested"),
            "jobs on different hosts may hold the same key at once",
            "name a local directory, or use a store on a server",
        ));
    }
    if file_system.is_in_memory() {
        diagnosis.findings.push(Finding::note(
            FindingId::InMemory,
            format!("the directory is on {name}, which loses all files when the machine restarts"),
            "a restart ends leases of 'dlock acquire' and '--min-hold' and deletes histories; a 'dlock run' ends anyway",
            "name a directory on a disk if these must survive a restart",
        ));
    }
}

pub(in crate::store) fn check_rights(rights: Rights, diagnosis: &mut Diagnosis) {
    let owner = user_name(rights.owner);
    diagnosis.know("owner", &*owner);
    diagnosis.know("mode", format!("{:04o}", rights.mode));
    if let Some(group) = rights.group {
        let name = Group::from_gid(Gid::from_raw(group)).ok().flatten();
        let name = name.map_or_else(|| format!("gid {group}"), |group| group.name);
        diagnosis.know("group", &*name);
        diagnosis.findings.push(Finding::note(
            FindingId::SharedByGroup,
            format!("the directory is shared with the group '{name}'"),
            "each member of the group can release or forge the locks of other users",
            "run 'chmod 700' on the directory, unless you trust all members of the group",
        ));
    }
    if rights.other_owner().is_some() {
        diagnosis.findings.push(Finding::note(
            FindingId::ForeignOwner,
            format!("the directory belongs to {owner}, but dlock runs as root"),
            "that user can release or forge the locks of root",
            "use another directory for root, unless you trust that user",
        ));
    }
}

/// What a store makes for each key.
#[derive(Clone, Copy)]
pub(in crate::store) struct KeyEntry {
    kind: SFlag,
    /// The rights that a group needs, as bits and for chmod(1).
    bits: u32,
    words: &'static str,
}

impl KeyEntry {
    pub(in crate::store) const FILE: Self = Self { kind: SFlag::S_IFREG, bits: 0o060, words: "g+rw" };
    /// Without setgid, each new file in it would get the group of its writer.
    #[cfg(feature = "nfs")]
    pub(in crate::store) const DIRECTORY: Self = Self { kind: SFlag::S_IFDIR, bits: 0o2070, words: "g+rwXs" };

    /// Returns the `names` of such entries in a shared directory that its group cannot use, in sorted order.
    pub(in crate::store) fn unshared<'a>(
        self,
        fd: &OwnedFd,
        rights: Rights,
        names: impl Iterator<Item = &'a str>,
    ) -> Vec<String> {
        let Some(group) = rights.group else { return Vec::new() };
        let is_unshared = |name: &&str| {
            // The entry has just been deleted, or another check reports the error.
            let Ok(stat) = fstatat(fd, *name, AtFlags::AT_SYMLINK_NOFOLLOW) else { return false };
            let is_such = stat.st_mode & SFlag::S_IFMT.bits() == self.kind.bits();
            is_such && (stat.st_gid != group || stat.st_mode & self.bits != self.bits)
        };
        let mut names: Vec<String> = names.filter(is_unshared).map(str::to_owned).collect();
        names.sort();
        names
    }

    /// Warns of the entries that are [`Self::unshared`]. They are usually older than the change of the directory's group.
    pub(in crate::store) fn check_sharing(self, rights: Rights, unshared: &[String], diagnosis: &mut Diagnosis) {
        let Some(group) = rights.group.filter(|_| !unshared.is_empty()) else { return };
        let (named, others) = unshared.split_at(unshared.len().min(MAX_NAMED));
        let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        diagnosis.findings.push(Finding::warning(
            FindingId::UnusableKeyFiles,
            format!("the group of the directory cannot use '{}'{others}", named.join("', '")),
            "its other members cannot acquire these keys, or see whether their jobs are overdue",
            format!("run 'chgrp -R {group} DIR' and 'chmod -R {} DIR' as root", self.words),
        ));
    }
}

fn user_name(uid: u32) -> String {
    let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    user.map_or_else(|| format!("uid {uid}"), |user| user.name)
}

pub(in crate::store) fn check_space(space: Space, diagnosis: &mut Diagnosis) {
    diagnosis.know("free", format!("{} MiB", space.bytes >> 20));
    let rest = match space.files {
        Some(files @ ..MIN_FREE_FILES) => format!("{files} more files"),
        _ if space.bytes < MIN_FREE_BYTES => format!("{} KiB", space.bytes >> 10),
        _ => return,
    };
    diagnosis.findings.push(Finding::warning(
        FindingId::AlmostFull,
        format!("the file system has room for only {rest}"),
        "a new key needs a file of 8 KiB; if dlock cannot create it, 'dlock run' exits with 71",
        "make room, or name a directory on another file system",
    ));
}
