//! The directory of the locks: checks whether it can be trusted, and opens the files in it.

use std::borrow::Cow;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, Flock, FlockArg, OFlag, open, openat};
use nix::sys::stat::{Mode, fchmod, fstat, fstatat, futimens};
use nix::sys::statfs::{FsType, fstatfs};
use nix::sys::statvfs::fstatvfs;
use nix::sys::time::TimeSpec;
use nix::unistd::{Uid, UnlinkatFlags, fchown, fsync, geteuid, linkat, unlinkat};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sha2::{Digest, Sha256};

use super::format::{self, Content};
use crate::model::Key;
use crate::process::missing_proc;
use crate::store::{ErrorKind, StoreError};
use crate::sys;

/// The kind of keys in a directory. Stores of different kinds do not see each other's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Keys of locks.
    Locks,
    /// Resources of `dlock guard`.
    Guards,
}

impl Kind {
    /// Returns the scheme in the identity of a store.
    pub(super) const fn scheme(self) -> &'static str {
        match self {
            Self::Locks => "file",
            Self::Guards => "guard",
        }
    }

    /// Returns the extension of the keys' files.
    const fn suffix(self) -> &'static str {
        match self {
            Self::Locks => ".lock",
            Self::Guards => ".guard",
        }
    }

    /// Returns the advice for a key with a damaged file.
    pub(super) fn remedy(self, key: &Key) -> String {
        match self {
            Self::Locks => format!("if no process holds '{key}', remove the file"),
            Self::Guards => format!("if no earlier holder can still write to '{key}', remove the file"),
        }
    }
}

/// The longest encoded key that is used as a file name as it is. The limit of file systems is 255 bytes.
const MAX_ENCODED_KEY: usize = 200;

/// The characters that are percent-encoded in file names.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');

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

/// A directory that has passed all checks.
#[derive(Debug)]
pub(super) struct Directory {
    /// `None` if the directory does not exist.
    pub(super) fd: Option<OwnedFd>,
    path: PathBuf,
    pub(super) kind: Kind,
    pub(super) owner: u32,
    /// The group, if the directory is shared with it.
    pub(super) group: Option<u32>,
    /// When its time stamp last changed before it was opened, in seconds since 1970.
    pub(super) changed: i64,
}

impl Directory {
    /// Opens the directory. Creates it if it is missing and `create` is true.
    pub(super) fn open(path: &Path, create: bool, kind: Kind) -> Result<Self, StoreError> {
        // With a slash at the end, `open` would follow a symbolic link.
        let path: PathBuf = path.components().collect();
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let opened = match open(&path, flags, Mode::empty()) {
            Err(Errno::ENOENT) if !create => {
                return Ok(Self { fd: None, path, kind, owner: 0, group: None, changed: i64::MAX });
            }
            Err(Errno::ENOENT) => {
                create_directory(&path).map_err(|error| {
                    let error = io_error("create", &path, &error);
                    StoreError::new(error.kind(), format!("{error}; name another directory with '-S file:DIR'"))
                })?;
                open(&path, flags, Mode::empty())
            }
            opened => opened,
        };
        let is_link = || path.symlink_metadata().is_ok_and(|found| found.is_symlink());
        let fd = match opened {
            Ok(fd) => fd,
            Err(Errno::ENOTDIR | Errno::ELOOP) if is_link() => {
                return Err(untrusted(&path, "it is a symbolic link; name the directory itself"));
            }
            Err(error) => return Err(io_error("open", &path, &error.into())),
        };
        let stat = fstat(&fd).map_err(|error| io_error("access", &path, &error.into()))?;
        let set_gid = stat.st_mode & Mode::S_ISGID.bits() != 0;
        let group_writes = stat.st_mode & Mode::S_IWGRP.bits() != 0;
        if stat.st_mode & Mode::S_IWOTH.bits() != 0 {
            // Other programs may need that right, as they do for /tmp. So do not suggest to take it away.
            let below = path.join("dlock");
            let reason =
                format!("all users may write to it; use a directory of your own, such as 'file:{}'", below.display());
            return Err(untrusted(&path, &reason));
        }
        if group_writes && !set_gid {
            let reason = "its group may write to it; run 'chmod g-w', or 'chmod g+s' to share it with the group";
            return Err(untrusted(&path, reason));
        }
        let own_uid = geteuid().as_raw();
        let shared = group_writes && set_gid;
        if stat.st_uid != own_uid && own_uid != 0 && !shared {
            let reason = format!("it belongs to uid {}, but dlock runs as uid {own_uid}", stat.st_uid);
            return Err(untrusted(&path, &reason));
        }
        let system = fstatfs(&fd).map_err(|error| io_error("access", &path, &error.into()))?.filesystem_type();
        if let Some(name) = remote_name(magic_number(system)) {
            let reason = format!("{name} does not keep locks when a machine or a daemon fails; use a local directory");
            return Err(untrusted(&path, &reason));
        }
        let group = shared.then_some(stat.st_gid);
        Ok(Self { fd: Some(fd), path, kind, owner: stat.st_uid, group, changed: stat.st_mtime })
    }

    /// Keeps programs such as systemd-tmpfiles from deleting old files in the directory, until the result is dropped.
    ///
    /// They skip a directory that has a lock of flock(2). The file of a key that is held for weeks is not written.
    pub(super) fn keep_old_files(&self) -> Option<Flock<OwnedFd>> {
        Flock::lock(self.fd.as_ref()?.try_clone().ok()?, FlockArg::LockSharedNonblock).ok()
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the directory existed when it was opened.
    pub(super) fn exists(&self) -> bool {
        self.fd.is_some()
    }

    /// Opens a key's file for reading and writing, and creates it if `create` is true. Returns `None` if there is none.
    pub(super) fn open_file(&self, key: &Key, create: bool) -> Result<Option<File>, StoreError> {
        let Some(folder) = &self.fd else { return Ok(None) };
        let name = self.file_name(key);
        let flags = OFlag::O_RDWR | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        // Never use O_CREAT on a file that may exist: fs.protected_regular would refuse the file of another user.
        loop {
            match openat(folder, name.as_str(), flags, Mode::empty()) {
                Ok(fd) => return self.check_file(fd, &name).map(Some),
                Err(Errno::ENOENT) if !create => return Ok(None),
                Err(Errno::ENOENT) => {}
                Err(Errno::ELOOP) => return Err(untrusted(&self.path.join(name), "it is a symbolic link")),
                Err(error) => return Err(io_error("open", &self.path.join(name), &error.into())),
            }
            match self.create_file(folder, &name, flags) {
                Ok(fd) => return self.check_file(fd, &name).map(Some),
                Err(Errno::EEXIST) => {}
                Err(error) => return Err(io_error("create", &self.path.join(name), &error.into())),
            }
        }
    }

    /// Creates a key's file. Fails with `EEXIST` if another process has just created it.
    fn create_file(&self, folder: &OwnedFd, name: &str, flags: OFlag) -> nix::Result<OwnedFd> {
        let mode = Mode::from_bits_truncate(if self.group.is_some() { 0o660 } else { 0o600 });
        let owner = (geteuid().is_root() && self.owner != 0).then(|| Uid::from_raw(self.owner));
        let set_permissions = |fd: &OwnedFd| {
            if owner.is_some() {
                // Without this, the owner of the directory could no longer take this lock.
                fchown(fd, owner, None)?;
            }
            // The umask may have removed the permissions of the group.
            if self.group.is_some() { fchmod(fd, mode) } else { Ok(()) }
        };
        if owner.is_some() || self.group.is_some() {
            // The file gets its name last. Otherwise another user could find it before it is shared, and be refused.
            match openat(folder, ".", OFlag::O_TMPFILE | OFlag::O_RDWR | OFlag::O_CLOEXEC, mode) {
                Ok(fd) => {
                    set_permissions(&fd)?;
                    let nameless = format!("/proc/self/fd/{}", fd.as_raw_fd());
                    linkat(AT_FDCWD, nameless.as_str(), folder, name, AtFlags::AT_SYMLINK_FOLLOW)?;
                    return Ok(fd);
                }
                // Some file systems do not support files without a name.
                Err(Errno::EOPNOTSUPP | Errno::EISDIR) => {}
                Err(error) => return Err(error),
            }
        }
        let fd = openat(folder, name, flags | OFlag::O_CREAT | OFlag::O_EXCL, mode)?;
        set_permissions(&fd).map(|()| fd)
    }

    fn check_file(&self, fd: OwnedFd, name: &str) -> Result<File, StoreError> {
        let path = || self.path.join(name);
        let file = File::from(fd);
        let metadata = file.metadata().map_err(|error| io_error("access", &path(), &error))?;
        let is_trusted = [geteuid().as_raw(), 0, self.owner].contains(&metadata.uid());
        if !metadata.is_file() {
            return Err(untrusted(&path(), "it is not a regular file"));
        }
        // A file without any link was just deleted, which the caller notices.
        if metadata.nlink() > 1 {
            return Err(untrusted(&path(), "it has a second name (a hard link)"));
        }
        if !is_trusted && self.group != Some(metadata.gid()) {
            return Err(untrusted(&path(), &format!("it belongs to uid {}", metadata.uid())));
        }
        Ok(file)
    }

    /// Returns whether the file of `key` still has this inode number.
    pub(super) fn has_inode(&self, key: &Key, inode: u64) -> bool {
        let flags = AtFlags::AT_SYMLINK_NOFOLLOW;
        let found = self.fd.as_ref().map(|folder| fstatat(folder, self.file_name(key).as_str(), flags));
        found.is_some_and(|found| found.is_ok_and(|found| found.st_ino == inode))
    }

    /// Sets the time stamp of the directory to now.
    pub(super) fn touch(&self) -> io::Result<()> {
        let now = TimeSpec::UTIME_NOW;
        self.fd.as_ref().map_or(Ok(()), |folder| futimens(folder, &now, &now).map_err(Into::into))
    }

    /// Deletes a file.
    pub(super) fn delete(&self, name: &str) -> io::Result<()> {
        self.fd.as_ref().map_or(Ok(()), |folder| unlinkat(folder, name, UnlinkatFlags::NoRemoveDir).map_err(Into::into))
    }

    /// Returns the free space of the file system in bytes, or 0 if that is not known.
    pub(super) fn free_space(&self) -> u64 {
        let space = self.fd.as_ref().and_then(|folder| fstatvfs(folder).ok());
        space.map_or(0, |space| space.blocks_available().saturating_mul(space.fragment_size()))
    }

    /// Writes the names of new files to the disk.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.fd.as_ref().map_or(Ok(()), |folder| fsync(folder).map_err(Into::into))
    }

    /// Returns the name of a key's file.
    pub(super) fn file_name(&self, key: &Key) -> String {
        file_name(key, self.kind)
    }

    /// Returns the key for a file name, or `None` if the name does not contain the whole key.
    pub(super) fn parse_name(&self, name: &str) -> Option<Key> {
        let key = percent_decode_str(name.strip_suffix(self.kind.suffix())?).decode_utf8().ok()?;
        Key::parse(&key).ok().filter(|key| self.file_name(key) == name)
    }

    /// Returns the key in the content of a file.
    pub(super) fn key_in_file(&self, name: &str) -> Option<Key> {
        let file = self.open_by_name(name).ok()??;
        match format::read(&file) {
            Ok(Content::Page(page)) => page.key().filter(|key| self.file_name(key) == name),
            _ => None,
        }
    }

    /// Returns the path of a key's file.
    pub(super) fn file_path(&self, key: &Key) -> PathBuf {
        self.path.join(self.file_name(key))
    }

    /// Returns whether a file with this name may belong to a key.
    pub(super) fn is_key_file(&self, name: &str) -> bool {
        name.ends_with(self.kind.suffix())
    }

    /// Returns the names of all files that may belong to keys.
    pub(super) fn file_names(&self) -> Result<Vec<OsString>, StoreError> {
        let Some(folder) = &self.fd else { return Ok(Vec::new()) };
        let entries = std::fs::read_dir(format!("/proc/self/fd/{}", folder.as_raw_fd()));
        let entries = entries.and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(|error| io_error("list", &self.path, &error))?;
        let names = entries.into_iter().map(|entry| entry.file_name());
        Ok(names.filter(|name| name.to_str().is_some_and(|name| self.is_key_file(name))).collect())
    }

    /// Opens a file for reading. Returns `None` if there is none.
    pub(super) fn open_by_name(&self, name: &str) -> Result<Option<File>, StoreError> {
        let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let Some(folder) = &self.fd else { return Ok(None) };
        match openat(folder, name, flags, Mode::empty()) {
            Ok(fd) => self.check_file(fd, name).map(Some),
            Err(Errno::ENOENT) => Ok(None),
            Err(Errno::ELOOP) => Err(untrusted(&self.path.join(name), "it is a symbolic link")),
            Err(error) => Err(io_error("open", &self.path.join(name), &error.into())),
        }
    }
}

/// Returns the name of a key's file, which is the percent-encoded key.
///
/// If that is too long, it is the beginning of it with a `+` and the SHA-256 of the key. The encoding never produces a
/// `+`, so the two forms do not collide.
fn file_name(key: &Key, kind: Kind) -> String {
    let encoded: Cow<'_, str> = utf8_percent_encode(key.as_str(), ENCODED).into();
    let encoded = match encoded.strip_prefix('.') {
        Some(rest) => Cow::from(format!("%2E{rest}")),
        None => encoded,
    };
    if encoded.len() <= MAX_ENCODED_KEY {
        return encoded.into_owned() + kind.suffix();
    }
    let hash = Sha256::digest(key.as_str());
    let mut name = format!("{}+", &encoded[..MAX_ENCODED_KEY - 65]);
    for byte in hash {
        use std::fmt::Write as _;
        let _ = write!(name, "{byte:02x}");
    }
    name + kind.suffix()
}

fn create_directory(path: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Returns the number of a file system as in linux/magic.h. Its type and its sign differ between C libraries and architectures.
pub(super) fn magic_number(system: FsType) -> i128 {
    i128::from(system.0) & 0xffff_ffff
}

fn remote_name(kind: i128) -> Option<&'static str> {
    REMOTE_FILE_SYSTEMS.iter().find(|(number, _)| *number == kind).map(|(_, name)| *name)
}

fn untrusted(path: &Path, reason: &str) -> StoreError {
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
    StoreError::new(kind, format!("cannot {action} '{}': {}", path.display(), sys::words(error)))
}

#[cfg(test)]
mod tests {
    use super::{FsType, Kind, file_name, magic_number, remote_name};
    use crate::model::Key;

    fn name(key: &str) -> String {
        file_name(&Key::parse(key).expect("a key"), Kind::Locks)
    }

    #[test]
    fn a_key_names_a_file_that_is_inside_the_directory_and_not_hidden() {
        assert_eq!(name("backup"), "backup.lock");
        assert_eq!(name("deploy/prod"), "deploy%2Fprod.lock");
        assert_eq!(name(".."), "%2E..lock");
        assert_eq!(name("a b%é"), "a%20b%25%C3%A9.lock");
    }

    #[test]
    fn different_keys_have_different_files_however_long_their_encoding_is() {
        let long = name(&"é".repeat(100));
        assert!(long.len() < 255 && long.contains('+'), "{long}");
        assert_ne!(long, name(&format!("{}e", "é".repeat(99))));
        assert!(!name("a+b").contains('+'));
    }

    #[test]
    #[cfg_attr(target_env = "gnu", expect(clippy::cast_lossless, reason = "the type is unsigned with musl"))]
    fn network_file_systems_are_known_by_their_number() {
        assert_eq!(remote_name(0x6969), Some("NFS"));
        let signed = FsType(0xff53_4d42_u32.cast_signed() as _);
        assert_eq!(remote_name(magic_number(signed)), Some("CIFS"));
        assert_eq!(remote_name(0xef53), None, "ext4");
    }
}
