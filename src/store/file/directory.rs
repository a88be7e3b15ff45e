//! The directory of the locks: checks whether it can be trusted, and opens and lists the files in it.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, Flock, FlockArg, OFlag, open, openat};
use nix::sys::stat::{Mode, fchmod, fstat, fstatat, futimens};
use nix::sys::statfs::fstatfs;
use nix::sys::statvfs::fstatvfs;
use nix::sys::time::TimeSpec;
use nix::unistd::{UnlinkatFlags, fchown, fsync, geteuid, linkat, unlinkat};

use super::format::{self, Content};
use super::snapshot::MAX_READS;
use crate::codes::{log_warn_if_new, log_warn_once};
use crate::model::Key;
use crate::os::progress::Progress;
use crate::store::directory::names::{LOCK_SUFFIX, NFS_MARKER, file_name, listed_name, parse_name};
use crate::store::directory::{FileSystem, Rights, create_directory, io_error, untrusted};
use crate::store::{ErrorKind, Page, StoreError};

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
            Self::Locks => LOCK_SUFFIX,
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

/// A directory that has passed all checks.
#[derive(Debug)]
pub(super) struct Directory {
    /// `None` if the directory does not exist.
    pub(super) fd: Option<OwnedFd>,
    path: PathBuf,
    pub(super) kind: Kind,
    pub(super) rights: Rights,
    /// When its time stamp last changed before it was opened, in seconds since 1970.
    pub(super) changed: i64,
}

impl Directory {
    /// Opens the directory. Creates it if it is missing and `create` is true.
    pub(super) fn open(path: &Path, create: bool, kind: Kind) -> Result<Self, StoreError> {
        // With a slash at the end, `open` would follow a symbolic link.
        let path: PathBuf = path.components().collect();
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let opened = open(&path, flags, Mode::empty());
        if opened.is_err()
            && let Some(file_system) = FileSystem::at(&path)
        {
            check_file_system(&path, file_system, kind)?;
        }
        let opened = match opened {
            Err(Errno::ENOENT) if !create => {
                return Ok(Self { fd: None, path, kind, rights: Rights::default(), changed: i64::MAX });
            }
            Err(Errno::ENOENT) => {
                create_directory(&path).map_err(|error| {
                    let error = io_error("create", &path, &error);
                    StoreError::new(error.kind, format!("{error}; name another directory with '-S file:DIR'"))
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
        let system = fstatfs(&fd).map_err(|error| io_error("access", &path, &error.into()))?.filesystem_type();
        check_file_system(&path, FileSystem::of(system), kind)?;
        let rights = Rights::check(&path, &stat, geteuid(), "file")?;
        if kind == Kind::Locks && fstatat(&fd, NFS_MARKER, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok() {
            let message =
                format!("'{0}' is an 'nfs:' store, whose locks 'file:' does not see; use 'nfs:{0}'", path.display());
            return Err(StoreError::new(ErrorKind::Unfit, message));
        }
        Ok(Self { fd: Some(fd), path, kind, rights, changed: stat.st_mtime })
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
        let mode = self.rights.file_mode();
        let owner = self.rights.other_owner();
        let set_permissions = |fd: &OwnedFd| {
            if owner.is_some() {
                // Without this, the owner of the directory could no longer take this lock.
                fchown(fd, owner, None)?;
            }
            // The umask may have removed the permissions of the group.
            if self.rights.group.is_some() { fchmod(fd, mode) } else { Ok(()) }
        };
        if owner.is_some() || self.rights.group.is_some() {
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
        if !metadata.is_file() {
            return Err(untrusted(&path(), "it is not a regular file"));
        }
        // A file without any link was just deleted, which the caller notices.
        if metadata.nlink() > 1 {
            return Err(untrusted(&path(), "it has a second name (a hard link)"));
        }
        if !self.rights.trusts(metadata.uid(), metadata.gid()) {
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
        file_name(key, self.kind.suffix())
    }

    /// Returns the key for a file name, or `None` if the name does not contain the whole key.
    pub(super) fn parse_name(&self, name: &str) -> Option<Key> {
        parse_name(name, self.kind.suffix())
    }

    /// See [`listed_name`].
    fn listed_name(&self, name: &str) -> Option<Key> {
        listed_name(name, self.kind.suffix())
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

fn check_file_system(path: &Path, file_system: FileSystem, kind: Kind) -> Result<(), StoreError> {
    let Some(name) = file_system.remote_name() else { return Ok(()) };
    if file_system.is_tolerated() {
        log_warn_once!(
            SharedFileSystem,
            "'{}' is on {name}, where 'file:' may not keep out the jobs of other hosts; use a local directory, or a store on a server",
            path.display()
        );
        return Ok(());
    }
    let mut reason = format!("{name} does not keep file locks when a machine or a daemon fails; use a local directory");
    if file_system.is_nfs() && kind == Kind::Locks {
        reason += " with '-S file:DIR' to lock on this host, or '-S nfs:DIR' and 'dlock setup' to lock on all hosts";
    }
    Err(untrusted(path, &reason))
}

/// What a file is to the store.
enum Entry {
    Record(Key),
    /// It has just been made or deleted.
    Nothing,
    Foreign,
}

/// Returns all keys in one page. A key whose file cannot be read comes with that error.
///
/// It leaves out a file only if that is known to be no record.
pub(super) fn list_keys(directory: &Directory) -> Result<Page, StoreError> {
    let (mut page, progress) = (Page::new(Vec::new(), None), Progress::start());
    for name in directory.file_names()? {
        progress.advance(1, None);
        let Some(name) = name.to_str() else { continue };
        let path = || directory.path().join(name);
        match entry(directory, name) {
            Ok(Entry::Record(key)) => page.keys.push(key),
            Ok(Entry::Nothing) => {}
            Ok(Entry::Foreign) => {
                log_warn_if_new!(ForeignEntry, "'{}' is not a dlock record; dlock ignores it", path().display());
            }
            Err(error) => match (directory.parse_name(name), directory.listed_name(name)) {
                (Some(key), _) if may_have_data(&path()) => page.records.push((key, Err(error))),
                (_, Some(shortened)) if may_have_data(&path()) => page.unnamed.push((shortened, error)),
                _ => log_warn_if_new!(UnreadableRecord, "{error}"),
            },
        }
    }
    Ok(page)
}

/// Returns whether an entry may hide a record. The locks of other programs are often empty files, directories or broken links.
fn may_have_data(path: &Path) -> bool {
    match path.metadata() {
        Ok(found) => found.is_file() && found.len() > 0,
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

fn entry(directory: &Directory, name: &str) -> Result<Entry, StoreError> {
    let path = directory.path().join(name);
    let Some(file) = directory.open_by_name(name)? else { return Ok(Entry::Nothing) };
    // A file can look damaged while another process writes it.
    let mut reads = (0..MAX_READS).map(|_| format::read(&file));
    let content = reads.find(|content| !matches!(content, Ok(Content::Damaged))).unwrap_or(Ok(Content::Damaged));
    let stored_key = match content.map_err(|error| io_error("read", &path, &error))? {
        Content::Page(page) => page.key(),
        Content::Damaged => None,
        Content::Empty => return Ok(Entry::Nothing),
    };
    // If the name has the whole key, the read of its record reports the damage.
    match stored_key.or_else(|| directory.parse_name(name)) {
        Some(key) if directory.file_name(&key) == name => Ok(Entry::Record(key)),
        None if directory.listed_name(name).is_some() => {
            let message = format!("'{}' is damaged; if no process holds its key, remove the file", path.display());
            Err(StoreError::new(ErrorKind::Untrusted, message))
        }
        _ => Ok(Entry::Foreign),
    }
}
