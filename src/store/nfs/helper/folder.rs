//! The calls on one open directory, made so that they pass the caches of an NFS client.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, PosixFadviseAdvice, openat, posix_fadvise, renameat};
use nix::sys::stat::{Mode, UtimensatFlags, fstatat, mkdirat, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Uid, UnlinkatFlags, fsync, symlinkat, unlinkat};
use rustix::fs::{RawDir, SeekFrom, seek};

use crate::model::Timestamp;
use crate::store::directory::Rights;

/// The flags for opening a directory.
pub(super) const DIRECTORY: OFlag = OFlag::O_DIRECTORY.union(OFlag::O_NOFOLLOW);

/// The most bytes that are read of a record.
const MAX_RECORD: u64 = 64 << 20;

/// The most bytes that one request reads.
const READ_SIZE: usize = 64 << 10;

/// An open directory of a store.
pub(super) struct Folder {
    pub(super) fd: OwnedFd,
    /// The rights of the store, which all new files get.
    pub(super) rights: Rights,
    pub(super) is_nfs: bool,
}

/// Returns `None` in place of the error for a file or a directory that does not exist.
pub(super) fn unless_gone<T>(result: nix::Result<T>) -> nix::Result<Option<T>> {
    match result {
        Err(Errno::ENOENT | Errno::ESTALE) => Ok(None),
        result => result.map(Some),
    }
}

fn errno(error: io::Error) -> Errno {
    Errno::try_from(error).unwrap_or(Errno::EIO)
}

impl Folder {
    /// Opens a directory in this one. The answer that it does not exist may come from the cache.
    pub(super) fn open(&self, name: &str) -> nix::Result<Self> {
        Ok(Self { fd: openat(&self.fd, name, DIRECTORY, Mode::empty())?, ..*self })
    }

    /// Returns the names that the server has now.
    pub(super) fn list(&self) -> nix::Result<Vec<String>> {
        self.forget_listing()?;
        let mut names = Vec::new();
        for entry in Dir::openat(&self.fd, ".", DIRECTORY, Mode::empty())? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.retain(|name| name != "." && name != "..");
        Ok(names)
    }

    /// Returns the next names after a position, each with the position after it. There are none at the end.
    ///
    /// The first position is 0. A position stays valid while other names come and go.
    pub(super) fn list_from(&self, position: u64) -> nix::Result<Vec<(String, u64)>> {
        let convert = |errno: rustix::io::Errno| Errno::from_raw(errno.raw_os_error());
        if position == 0 {
            self.forget_listing()?;
        }
        let folder = self.open(".")?;
        seek(&folder.fd, SeekFrom::Start(position)).map_err(convert)?;
        let mut buffer = Vec::with_capacity(READ_SIZE);
        let mut entries = RawDir::new(&folder.fd, buffer.spare_capacity_mut());
        let mut names = Vec::new();
        while let Some(entry) = entries.next() {
            let entry = entry.map_err(convert)?;
            names.push((entry.file_name().to_string_lossy().into_owned(), entry.next_entry_cookie()));
            if entries.is_buffer_empty() {
                break;
            }
        }
        Ok(names)
    }

    /// Drops the listing that the client keeps until the time stamp of the directory changes. Two changes can get the same stamp.
    fn forget_listing(&self) -> nix::Result<()> {
        if self.is_nfs { posix_fadvise(&self.fd, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED) } else { Ok(()) }
    }

    /// Makes a directory. Returns `false` if it exists, and the client then forgets that it was missing.
    pub(super) fn make(&self, name: &str) -> nix::Result<bool> {
        let mode = Mode::from_bits_truncate(if self.rights.group.is_some() { 0o770 } else { 0o700 });
        match mkdirat(&self.fd, name, mode) {
            Err(Errno::EEXIST) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Returns the user to whom the server gives the files of this process.
    pub(super) fn owner_of_new_files(&self) -> nix::Result<Uid> {
        let name = format!("owner.{:016x}", getrandom::u64().map_err(|_| Errno::EIO)?);
        self.make(&name)?;
        let stat = fstatat(&self.fd, &*name, AtFlags::AT_SYMLINK_NOFOLLOW);
        self.remove_if_empty(&name)?;
        Ok(Uid::from_raw(stat?.st_uid))
    }

    /// Removes a directory if it is empty. Returns whether it did.
    pub(super) fn remove_if_empty(&self, name: &str) -> nix::Result<bool> {
        match unless_gone(unlinkat(&self.fd, name, UnlinkatFlags::RemoveDir)) {
            Err(Errno::ENOTEMPTY | Errno::EEXIST) => Ok(false),
            removed => Ok(removed?.is_some()),
        }
    }

    fn open_file(&self, name: &str, mut flags: OFlag) -> nix::Result<File> {
        // SIGKILL ends direct I/O, and from NFS 4.1 on it gets no delegation. Local file systems would demand aligned blocks.
        flags.set(OFlag::O_DIRECT, self.is_nfs);
        let flags = flags | OFlag::O_NOFOLLOW | OFlag::O_NOCTTY;
        openat(&self.fd, name, flags, self.rights.file_mode()).map(File::from)
    }

    pub(super) fn read(&self, name: &str) -> nix::Result<String> {
        let file = self.open_file(name, OFlag::O_RDONLY | OFlag::O_NONBLOCK)?;
        if file.metadata().map_err(errno)?.len() > MAX_RECORD {
            return Err(Errno::EFBIG);
        }
        let mut file = file.take(MAX_RECORD);
        let mut bytes = Vec::new();
        let mut buffer = vec![0; READ_SIZE];
        while let length @ 1.. = file.read(&mut buffer).map_err(errno)? {
            bytes.extend_from_slice(&buffer[..length]);
            // No record has a zero. The rest would only be escaped for the reply, at six times its size.
            if buffer[..length].contains(&0) {
                break;
            }
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Writes a file with a new name to the disk of the server.
    pub(super) fn write(&self, name: &str, contents: &str) -> nix::Result<()> {
        // With `O_EXCL`, a request could fail because the kernel has repeated it.
        let mut file = self.open_file(name, OFlag::O_WRONLY | OFlag::O_CREAT)?;
        file.write_all(contents.as_bytes()).map_err(errno)?;
        fsync(&file)
    }

    /// Makes a symbolic link with a new name. The link exists already if the kernel has repeated the request.
    pub(super) fn link(&self, name: &str, target: &str) -> nix::Result<()> {
        symlinkat(target, &self.fd, name).or_else(|errno| if errno == Errno::EEXIST { Ok(()) } else { Err(errno) })
    }

    pub(super) fn rename(&self, name: &str, target: &Self, new_name: &str) -> nix::Result<()> {
        renameat(&self.fd, name, &target.fd, new_name)
    }

    /// Writes the names to the disk. Only a local directory needs that.
    pub(super) fn sync(&self) -> nix::Result<()> {
        fsync(&self.fd)
    }

    /// Deletes a file. That takes minutes if a host with a delegation of it is cut off.
    pub(super) fn delete(&self, name: &str) -> nix::Result<()> {
        // This call waits for the delegations. The next one would block the whole directory on this host while it waits.
        self.touch(name)?;
        self.unlink(name)
    }

    /// Deletes a file of which no host has a delegation.
    pub(super) fn unlink(&self, name: &str) -> nix::Result<()> {
        unlinkat(&self.fd, name, UnlinkatFlags::NoRemoveDir)
    }

    /// Gives a file the present time, unless it was changed in the same second as the server's time `now`.
    pub(super) fn keep_fresh(&self, name: &str, now: Timestamp) -> nix::Result<()> {
        let changed = fstatat(&self.fd, name, AtFlags::AT_SYMLINK_NOFOLLOW)?.st_mtime;
        let is_fresh = u64::try_from(changed).is_ok_and(|seconds| seconds >= now.micros() / 1_000_000);
        if is_fresh { Ok(()) } else { self.touch(name) }
    }

    pub(super) fn touch(&self, name: &str) -> nix::Result<()> {
        utimensat(&self.fd, name, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_NOW, UtimensatFlags::NoFollowSymlink)
    }
}
