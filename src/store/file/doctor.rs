//! Checks for `dlock doctor` whether a directory is fit for locks, beyond what [`Directory::open`] refuses.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::statfs::{fstatfs, statfs};
use nix::sys::statvfs::{FsFlags, fstatvfs};
use nix::unistd::{AccessFlags, eaccess, faccessat};

use super::directory::Directory;
use crate::codes::FindingId;
use crate::os::sys::{self, read_proc};
use crate::store::StoreError;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::directory::doctor::{KeyEntry, Space, check_file_system, check_rights, check_space, mount_of};
use crate::store::directory::{FileSystem, io_error};

/// Checks the directory and the files in it, without changing or reading any file.
pub(super) fn examine(directory: &Directory) -> Result<Diagnosis, StoreError> {
    let mut diagnosis = Diagnosis::default();
    diagnosis.know("directory", directory.path().display().to_string());
    match &directory.fd {
        None => check_missing(directory.path(), &mut diagnosis)?,
        Some(fd) => {
            let error = |error: Errno| io_error("access", directory.path(), &error.into());
            check_file_system(FileSystem::of(fstatfs(fd).map_err(error)?.filesystem_type()), &mut diagnosis);
            check_mount(fd, &mut diagnosis);
            check_rights(directory.rights, &mut diagnosis);
            let space = fstatvfs(fd).map_err(error)?;
            check_space(Space::of(&space), &mut diagnosis);
            if space.flags().contains(FsFlags::ST_RDONLY) {
                diagnosis.findings.push(Finding::warning(
                    FindingId::ReadOnly,
                    "the file system is mounted read-only",
                    "dlock can show keys, but cannot acquire or release them",
                    "run 'mount -o remount,rw', or name another directory; the kernel log says whether an error made \
                     the file system read-only",
                ));
            } else {
                check_access(directory, fd, &mut diagnosis)?;
            }
        }
    }
    Ok(diagnosis)
}

fn check_missing(path: &Path, diagnosis: &mut Diagnosis) -> Result<(), StoreError> {
    let parent = path.ancestors().skip(1).find(|path| path.is_dir()).unwrap_or(Path::new("/"));
    let file_system = statfs(parent).map_err(|error| io_error("access", parent, &error.into()))?.filesystem_type();
    check_file_system(FileSystem::of(file_system), diagnosis);
    if let Err(error) = eaccess(parent, AccessFlags::W_OK | AccessFlags::X_OK) {
        diagnosis.findings.push(Finding::warning(
            FindingId::CannotMakeDirectory,
            format!(
                "the directory does not exist, and dlock cannot create it in '{}': {}",
                parent.display(),
                sys::words(&error.into())
            ),
            "this user cannot acquire any lock",
            "create it as root with 'install -d -m 700 -o USER DIR', or name another directory with '--store file:DIR'",
        ));
    } else {
        diagnosis.findings.push(Finding::note(
            FindingId::NoDirectory,
            "the directory does not exist yet",
            "no key was ever held in this store; if you did not expect that, other jobs may use another store",
            "ignore this note if the store is new: the first lock creates the directory",
        ));
    }
    Ok(())
}

/// Notes a directory that only one container, one unit of systemd or one mount namespace sees.
fn check_mount(fd: &OwnedFd, diagnosis: &mut Diagnosis) {
    let all = read_proc("1/mountinfo");
    let Some(viewer) = mount_of(fd).and_then(|mount| only_viewer(&mount, all.as_deref())) else { return };
    diagnosis.findings.push(Finding::note(
        FindingId::PrivateDirectory,
        format!("only this {viewer} sees the directory"),
        "jobs elsewhere on this machine can hold the same keys at the same time",
        "give them all one directory of the host ('docker run -v', 'BindPaths='), or use a server",
    ));
}

/// Returns who alone sees a mount, from its line in `/proc/self/mountinfo`.
///
/// `all` are such lines of the first process, or `None` if this user cannot read them.
fn only_viewer(mount: &str, all: Option<&str>) -> Option<&'static str> {
    let (fields, source) = mount.split_once(" - ")?;
    let fields: Vec<&str> = fields.split(' ').collect();
    let (root, mount_point) = (fields.get(3)?, fields.get(4)?);
    // `PrivateTmp=yes` mounts a directory with such a name as /tmp.
    if root.contains("/systemd-private-") {
        return Some("unit of systemd");
    }
    // The root of a container is an overlay of its image and its own changes.
    if *mount_point == "/" && source.starts_with("overlay ") {
        return Some("container");
    }
    // `PrivateTmp=disconnected` and `TemporaryFileSystem=` mount a file system that exists nowhere else.
    let device = fields.get(2);
    let is_shared = |all: &str| all.lines().any(|line| line.split(' ').nth(2) == device.copied());
    all.is_some_and(|all| !is_shared(all)).then_some("mount namespace")
}

fn check_access(directory: &Directory, fd: &OwnedFd, diagnosis: &mut Diagnosis) -> Result<(), StoreError> {
    let may = |name: &str, access: AccessFlags| faccessat(fd.as_fd(), name, access, AtFlags::AT_EACCESS);
    if let Err(error) = may(".", AccessFlags::W_OK | AccessFlags::X_OK) {
        diagnosis.findings.push(Finding::warning(
            FindingId::CannotWriteDirectory,
            format!("dlock cannot create files in the directory: {}", sys::words(&error.into())),
            "this user cannot acquire a key that was never held",
            "run 'chmod u+wx' on the directory as its owner, or name another directory",
        ));
    }
    let names = directory.file_names()?;
    let names = names.iter().filter_map(|name| name.to_str());
    let unshared = KeyEntry::FILE.unshared(fd, directory.rights, names.clone());
    KeyEntry::FILE.check_sharing(directory.rights, &unshared, diagnosis);
    let mut errors = Vec::new();
    for name in names.filter(|name| unshared.binary_search_by(|known| known.as_str().cmp(name)).is_err()) {
        let path = directory.path().join(name);
        let readable = directory.open_by_name(name).map(drop);
        let writable = || may(name, AccessFlags::W_OK).map_err(|error| io_error("write", &path, &error.into()));
        match readable.and_then(|()| writable()) {
            Ok(()) => {}
            // Another process has just deleted the file.
            Err(_) if !path.exists() && !path.is_symlink() => {}
            Err(error) => errors.push(error.to_string()),
        }
    }
    errors.sort();
    if let Some(first) = errors.first() {
        let others = errors.len() - 1;
        let others = if others == 0 { String::new() } else { format!("; and {others} more like that") };
        diagnosis.findings.push(Finding::warning(
            FindingId::UnusableKeyFiles,
            format!("{first}{others}"),
            "this user can neither acquire nor release that key",
            "restore the owner of the file with 'chown'; if no process holds the key, remove the file",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::only_viewer;

    #[test]
    fn a_private_directory_is_known_by_its_mount() {
        let root = "29 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw";
        let viewer = |mount: &str| only_viewer(mount, Some(root));
        let private = "/tmp/systemd-private-5f2e-cron.service-abc/tmp /tmp rw,relatime shared:1 - ext4 /dev/sda1 rw";
        assert_eq!(viewer(&format!("41 29 8:1 {private}")), Some("unit of systemd"));
        let image = "/ / rw,relatime master:3 - overlay overlay rw,lowerdir=/a:/b,upperdir=/c,workdir=/d";
        assert_eq!(viewer(&format!("99 41 0:48 {image}")), Some("container"));
        let temporary = "99 41 0:48 / /tmp rw - tmpfs tmpfs rw";
        assert_eq!(viewer(temporary), Some("mount namespace"));
        assert_eq!(only_viewer(temporary, None), None);
        assert_eq!(viewer("99 41 8:1 /var/lib/dlock /var/lib/dlock rw - ext4 /dev/sda1 rw"), None);
        assert_eq!(viewer(root), None);
    }
}
