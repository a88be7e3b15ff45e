//! Opens or makes the store in a directory, and checks that the directory can be trusted.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, open};
use nix::sys::stat::{Mode, fstat, futimens, lstat};
use nix::sys::statfs::fstatfs;
use nix::sys::statvfs::fstatvfs;
use nix::sys::time::TimeSpec;
use nix::unistd::{AccessFlags, Uid, faccessat, geteuid, setfsgid, setfsuid};
use rustix::fs::{CWD, StatxFlags, statx};

use super::folder::{DIRECTORY, Folder};
use super::key;
use crate::model::Timestamp;
use crate::store::directory::doctor::{KeyEntry, Space, mount_of};
use crate::store::directory::names::{LOCK_SUFFIX, NFS_MARKER};
use crate::store::directory::{FileSystem, MAPPED_USERS, Rights, create_directory, io_error, untrusted};
use crate::store::nfs::protocol::Facts;
use crate::store::{ErrorKind, StoreError};

/// The file in the marker. Some clean-up jobs delete empty directories.
pub(super) const README: &str = "README";

/// An open store.
pub(super) struct Share {
    pub(super) path: PathBuf,
    /// The directory with the keys.
    pub(super) top: Folder,
    pub(super) marker: Folder,
}

impl Share {
    /// Opens the store. Creates nothing: a share that is not mounted must not become a second store.
    pub(super) fn open(path: &Path) -> Result<Self, StoreError> {
        let failed = |errno| failure("open", path, errno);
        let Some(fd) = open_top(path)? else { return Err(no_store(path, &[])) };
        let file_system = FileSystem::of(fstatfs(&fd).map_err(failed)?.filesystem_type());
        let mut top = Folder { fd, rights: Rights::default(), is_nfs: file_system.is_nfs() };
        if matches!(lstat(&path.join(NFS_MARKER)), Err(Errno::ENOENT)) {
            let names = top.list().map_err(failed)?;
            if !names.iter().any(|name| name == NFS_MARKER) {
                return Err(no_store(path, &names));
            }
            // This host has looked just before the store was made.
            top.make(NFS_MARKER).map_err(failed)?;
        }
        check_file_system(path, file_system)?;
        let marker = enter(path, &mut top, |top| match top.open(NFS_MARKER) {
            Err(Errno::EACCES) => Err(changed_rights(path, top.rights)),
            opened => opened.map_err(failed),
        })?;
        Ok(Self { path: path.into(), top, marker })
    }

    /// Opens the store, and makes it first if there is none.
    pub(super) fn set_up(path: &Path, may_be_local: bool) -> Result<Self, StoreError> {
        match Self::open(path) {
            Err(error) if error.kind == ErrorKind::Unprepared => {}
            opened => return opened,
        }
        let failed = |errno| failure("create a store in", path, errno);
        let is_nfs = FileSystem::at(path).is_some_and(FileSystem::is_nfs);
        if !is_nfs && !may_be_local {
            let message = format!(
                "is the share mounted? '{}' is on a local file system; mount the share, or add '--local' on the NFS server itself",
                path.display()
            );
            return Err(StoreError::new(ErrorKind::Unfit, message));
        }
        create_directory(path).map_err(|error| failed(Errno::try_from(error).unwrap_or(Errno::EIO)))?;
        let mut top =
            Folder { fd: open(path, DIRECTORY, Mode::empty()).map_err(failed)?, rights: Rights::default(), is_nfs };
        enter(path, &mut top, |top| make_marker(top).map_err(failed))?;
        Self::open(path)
    }

    /// Returns whether the path still leads to this store, which may have been unmounted, moved or deleted.
    pub(super) fn is_in_place(&self) -> bool {
        refresh(&self.path);
        match (lstat(&self.path.join(NFS_MARKER)), fstat(&self.marker.fd)) {
            (Ok(named), Ok(opened)) => named.st_dev == opened.st_dev && named.st_ino == opened.st_ino,
            _ => false,
        }
    }

    /// Runs `work` so that the owner of the store can use the files that it creates.
    pub(super) fn as_owner<T>(&self, work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        as_owner(&self.path, self.top.rights, work)
    }

    /// Lets the server stamp a directory, and returns that time. A client may stamp files itself (RFC 9754).
    pub(super) fn time(&self) -> Result<Timestamp, StoreError> {
        let stamped = futimens(&self.marker.fd, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_NOW);
        stamped
            .and_then(|()| self.last_stamp())
            .map_err(|errno| failure("write to", &self.path.join(NFS_MARKER), errno))
    }

    /// Returns the last time of the server that this host has seen.
    pub(super) fn last_stamp(&self) -> nix::Result<Timestamp> {
        // Users can set the other time stamps to any value.
        let stat = fstat(&self.marker.fd)?;
        let since_epoch =
            Duration::new(stat.st_ctime.try_into().unwrap_or(0), stat.st_ctime_nsec.try_into().unwrap_or(0));
        Ok(Timestamp::default().after(since_epoch))
    }

    pub(super) fn facts(&self) -> Result<Facts, StoreError> {
        let failed = |errno| failure("access", &self.path, errno);
        let names = self.top.list().map_err(failed)?;
        // Each name may cost a request to the server.
        let checked = names.iter().filter(|name| name.ends_with(key::SUFFIX)).take(1000);
        Ok(Facts {
            file_system: FileSystem::of(fstatfs(&self.top.fd).map_err(failed)?.filesystem_type()),
            mount: mount_of(&self.top.fd),
            rights: self.top.rights,
            space: Space::of(&fstatvfs(&self.top.fd).map_err(failed)?),
            lock_file: lock_file(&names).cloned(),
            unshared: KeyEntry::DIRECTORY.unshared(&self.top.fd, self.top.rights, checked.map(String::as_str)),
        })
    }
}

fn make_marker(top: &Folder) -> nix::Result<()> {
    top.make(NFS_MARKER)?;
    let text =
        "This directory marks a store of dlock with the URL 'nfs:DIR'. Do not change or delete anything in DIR.\n";
    top.open(NFS_MARKER)?.write(README, text)?;
    top.sync()
}

/// Opens the directory of a store. Returns `None` if it does not exist.
fn open_top(path: &Path) -> Result<Option<OwnedFd>, StoreError> {
    refresh(path);
    match open(path, DIRECTORY, Mode::empty()) {
        Ok(fd) => Ok(Some(fd)),
        Err(Errno::ENOENT) => Ok(None),
        Err(Errno::ENOTDIR | Errno::ELOOP) if path.is_symlink() => {
            Err(untrusted(path, "it is a symbolic link; name the directory itself"))
        }
        Err(errno) => Err(failure("open", path, errno)),
    }
}

/// Lets the client check each name of a path, and those in its directory. It would trust them for a minute otherwise.
fn refresh(path: &Path) {
    for folder in path.ancestors().collect::<Vec<_>>().into_iter().rev() {
        // The next use of the path reports the error.
        let _ = statx(CWD, folder, rustix::fs::AtFlags::STATX_FORCE_SYNC, StatxFlags::CTIME);
    }
}

fn check_file_system(path: &Path, file_system: FileSystem) -> Result<(), StoreError> {
    let reason = match file_system.remote_name() {
        None | Some("NFS") => return Ok(()),
        Some("SMB" | "SMB2" | "CIFS") => "on SMB, two clients may both succeed in renaming the same file".into(),
        Some("FUSE") => "FUSE can show old listings of a directory".into(),
        Some(name @ ("Lustre" | "Ceph")) => {
            format!("{name} takes its time stamps from each client, so leases have no common clock")
        }
        Some(name) => {
            format!("dlock does not know whether the clients of {name} have a common clock and fresh listings")
        }
    };
    Err(untrusted(path, &format!("{reason}; use NFS, or a store on a server")))
}

/// Checks and notes the rights of the directory of a store, and runs the first `work` in it.
///
/// A client may show other owners than it uses itself: the server may map all users to one, or name them in another domain. So
/// if the uid of the process is refused, dlock takes the owner that the server gives to a new file.
fn enter<T>(path: &Path, top: &mut Folder, work: impl Fn(&Folder) -> Result<T, StoreError>) -> Result<T, StoreError> {
    let enter_as = |top: &mut Folder, user| {
        top.rights = check_rights(path, top, user)?;
        as_owner(path, top.rights, || work(top))
    };
    match enter_as(top, geteuid()) {
        Err(error) if top.is_nfs && error.kind == ErrorKind::Untrusted => match top.owner_of_new_files() {
            Ok(user) if user != geteuid() => enter_as(top, user),
            // The first error says more than that of the trial.
            _ => Err(error),
        },
        result => result,
    }
}

fn check_rights(path: &Path, top: &Folder, user: Uid) -> Result<Rights, StoreError> {
    let failed = |errno| failure("write to", path, errno);
    let rights = Rights::check(path, &fstat(&top.fd).map_err(failed)?, user, "nfs")?;
    // Root must not act as the owner on a server that gives it no rights.
    faccessat(&top.fd, ".", AccessFlags::W_OK, AtFlags::AT_EACCESS).map_err(failed)?;
    Ok(rights)
}

/// Lets this thread of root act as the owner during `work`. To change the owner of a new file would be a second step.
fn as_owner<T>(path: &Path, rights: Rights, work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    let Some(owner) = rights.other_owner() else { return work() };
    let own_user = setfsuid(owner);
    // The call returns the id before it, and never an error.
    if setfsuid(owner) != owner && rights.group.is_none() {
        let reason = format!("it belongs to uid {owner}, and root may not become that user; run dlock as that user");
        return Err(untrusted(path, &reason));
    }
    let own_group = rights.group.map(|group| setfsgid(group.into()));
    let result = work();
    setfsuid(own_user);
    own_group.map(setfsgid);
    result
}

/// Returns the error for a directory that has got another owner or group after `dlock setup`.
fn changed_rights(path: &Path, rights: Rights) -> StoreError {
    let remedy = match rights.group {
        Some(group) => format!("'chown -R {}:{group}' and 'chmod -R g+rwXs'", rights.owner),
        None => format!("'chown -R {}'", rights.owner),
    };
    let message = format!("the files in '{}' have other rights than the directory; run {remedy} on it", path.display());
    StoreError::new(ErrorKind::Untrusted, message)
}

fn lock_file(names: &[String]) -> Option<&String> {
    names.iter().find(|name| name.ends_with(LOCK_SUFFIX))
}

/// Returns the error for a directory without a store. It is [`ErrorKind::Unprepared`] if `dlock setup` could make one.
fn no_store(path: &Path, names: &[String]) -> StoreError {
    if let Some(Err(unfit)) = FileSystem::at(path).map(|file_system| check_file_system(path, file_system)) {
        return unfit;
    }
    let path = path.display();
    if let Some(name) = lock_file(names) {
        let message = format!("'{path}' is a 'file:' store, since it has '{name}'; give 'nfs:' a directory of its own");
        return StoreError::new(ErrorKind::Unfit, message);
    }
    let message =
        format!("is the share mounted? '{path}' has no store; mount it, or run 'dlock setup' if the store is new");
    StoreError::new(ErrorKind::Unprepared, message)
}

/// Returns the error for a failed call. An error that dlock does not know may come from a soft mount or a restart, and pass.
pub(super) fn failure(action: &str, path: &Path, errno: Errno) -> StoreError {
    let error = io_error(action, path, &errno.into());
    match errno {
        Errno::EACCES | Errno::EPERM if geteuid().is_root() => {
            let remedy = "if the export has 'root_squash', run dlock as the owner of the directory, and not as root";
            StoreError::new(error.kind, format!("{error}; {remedy}; {MAPPED_USERS}"))
        }
        Errno::EACCES => StoreError::new(error.kind, format!("{error}; {MAPPED_USERS}")),
        Errno::EPERM | Errno::EROFS | Errno::ENOTDIR | Errno::EISDIR | Errno::ELOOP | Errno::ENAMETOOLONG => error,
        _ if error.kind == ErrorKind::Os && errno != Errno::EIO => error,
        _ => StoreError::new(ErrorKind::Unreachable, error),
    }
}
