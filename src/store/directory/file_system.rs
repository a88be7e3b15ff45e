//! Tells on which kind of file system a directory is.

use std::path::Path;

use nix::sys::statfs::{FsType, statfs};
use serde::{Deserialize, Serialize};

/// File systems whose byte locks depend on a server or a daemon, by their numbers in statfs(2). The numbers are from
/// linux/magic.h, or from the file systems themselves if they are not part of the kernel.
const REMOTE_FILE_SYSTEMS: [(i128, &str); 13] = [
    (0x6969, "NFS"),
    (0x517b, "SMB"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB2"),
    (0x6573_5546, "FUSE"),
    (0x0102_1997, "9P"),
    (0x5346_414f, "AFS"),
    (0x6b41_4653, "AFS"),
    (0x00c3_6400, "Ceph"),
    (0x7375_7245, "Coda"),
    (0x7461_636f, "OCFS2"),
    (0x0bd0_0bd0, "Lustre"),
    (0x4750_4653, "GPFS"),
];

/// Further shared file systems. The `file:` store only warns of them, because released versions have accepted them.
const TOLERATED_FILE_SYSTEMS: [(i128, &str); 2] = [(0x0116_1970, "GFS2"), (0x1983_0326, "BeeGFS")];

/// Local file systems, by their numbers in statfs(2) (linux/magic.h).
const LOCAL_FILE_SYSTEMS: [(i128, &str); 11] = [
    (0xef53, "ext4"),
    (0x5846_5342, "xfs"),
    (0x9123_683e, "btrfs"),
    (0x2fc1_2fc1, "zfs"),
    (0xf2f5_2010, "f2fs"),
    (0xca45_1a4e, "bcachefs"),
    (0x794c_7630, "overlay"),
    (0x0102_1994, TMPFS),
    (0x8584_58f6, RAMFS),
    (0x7371_7368, "squashfs"),
    (0xf15f, "ecryptfs"),
];

/// The file systems that lose their data when the machine stops.
const TMPFS: &str = "tmpfs";
const RAMFS: &str = "ramfs";

/// A kind of file system, by its number in linux/magic.h.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::store) struct FileSystem(i128);

impl FileSystem {
    /// Converts the number of statfs(2), whose type and sign differ between C libraries and architectures.
    pub(in crate::store) fn of(system: FsType) -> Self {
        Self(i128::from(system.0) & 0xffff_ffff)
    }

    /// Returns the file system that has this path, or would have it.
    pub(in crate::store) fn at(path: &Path) -> Option<Self> {
        path.ancestors().find_map(|folder| statfs(folder).ok()).map(|found| Self::of(found.filesystem_type()))
    }

    /// Returns the name of a file system that depends on a server or a daemon, and `None` for a local one.
    pub(in crate::store) fn remote_name(self) -> Option<&'static str> {
        self.name_in(&REMOTE_FILE_SYSTEMS).or_else(|| self.name_in(&TOLERATED_FILE_SYSTEMS))
    }

    /// Returns whether this is a shared file system that the `file:` store accepts with a warning.
    pub(in crate::store) fn is_tolerated(self) -> bool {
        self.name_in(&TOLERATED_FILE_SYSTEMS).is_some()
    }

    /// Returns the name, or the number if dlock knows no name.
    pub(in crate::store) fn name(self) -> String {
        let name = self.remote_name().or_else(|| self.name_in(&LOCAL_FILE_SYSTEMS));
        name.map_or_else(|| format!("0x{:x}", self.0), String::from)
    }

    pub(in crate::store) fn is_nfs(self) -> bool {
        self.remote_name() == Some("NFS")
    }

    pub(super) fn is_in_memory(self) -> bool {
        matches!(self.name_in(&LOCAL_FILE_SYSTEMS), Some(TMPFS | RAMFS))
    }

    fn name_in(self, table: &[(i128, &'static str)]) -> Option<&'static str> {
        table.iter().find(|(number, _)| *number == self.0).map(|(_, name)| *name)
    }
}

#[cfg(test)]
mod tests {
    use super::{FileSystem, FsType};

    #[test]
    #[cfg_attr(target_env = "gnu", expect(clippy::cast_lossless, reason = "the type is unsigned with musl"))]
    fn network_file_systems_are_known_by_their_number() {
        assert_eq!(FileSystem(0x6969).remote_name(), Some("NFS"));
        let signed = FsType(0xff53_4d42_u32.cast_signed() as _);
        assert_eq!(FileSystem::of(signed).remote_name(), Some("CIFS"));
        assert_eq!(FileSystem(0xef53).remote_name(), None, "ext4");
    }
}
