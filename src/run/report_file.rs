//! Finds and writes the file of `--report`, which may also be a pipe, a device or an inherited descriptor.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process;

use nix::errno::Errno;
use nix::libc::{O_NOCTTY, O_NONBLOCK};
use nix::unistd::{AccessFlags, access, geteuid};
use tempfile::NamedTempFile;

/// The maximum number of symbolic links to follow, as in the kernel.
const MAX_LINKS: usize = 40;

/// The destination of a report.
pub(super) enum Destination {
    /// A regular file, which is created or replaced.
    Replace(PathBuf),
    /// An existing pipe or device.
    Existing(PathBuf),
    /// An inherited descriptor, such as `/dev/stderr`.
    Descriptor(File),
}

impl Destination {
    /// Follows symbolic links and checks that a pipe or a device is writable.
    pub(super) fn find(file: &OsStr) -> io::Result<Self> {
        let mut path = PathBuf::from(file);
        for _ in 0..MAX_LINKS {
            let errno = if path.as_os_str().is_empty() { Errno::ENOENT } else { Errno::EISDIR };
            let name = path.file_name().ok_or(errno)?.to_owned();
            let folder = match path.parent() {
                Some(folder) if !folder.as_os_str().is_empty() => folder.canonicalize()?,
                _ => Path::new(".").canonicalize()?,
            };
            path = folder.join(&name);
            if folder.starts_with("/proc") && folder.ends_with("fd") {
                return open_descriptor(&folder, &name).map(Self::Descriptor);
            }
            match fs::symlink_metadata(&path) {
                Ok(metadata) if metadata.is_symlink() => {
                    check_link_owner(&metadata, &folder)?;
                    path = folder.join(fs::read_link(&path)?);
                }
                Ok(metadata) if metadata.is_dir() => return Err(Errno::EISDIR.into()),
                Ok(metadata) if metadata.file_type().is_socket() => return Err(Errno::ENXIO.into()),
                Ok(metadata) if !metadata.is_file() => {
                    access(&path, AccessFlags::W_OK)?;
                    return Ok(Self::Existing(path));
                }
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => return Ok(Self::Replace(path)),
            }
        }
        Err(Errno::ELOOP.into())
    }

    /// Proves with a temporary file that the report can be created later.
    pub(super) fn tried(self) -> io::Result<Self> {
        if let Self::Replace(path) = &self {
            temporary_file(path)?;
        }
        Ok(self)
    }

    /// Checks only the right to create the report.
    pub(super) fn check_rights(self) -> io::Result<()> {
        let Self::Replace(path) = &self else { return Ok(()) };
        Ok(access(path.parent().unwrap_or(path), AccessFlags::W_OK | AccessFlags::X_OK)?)
    }

    pub(super) fn write(&self, text: &str) -> io::Result<()> {
        match self {
            Self::Replace(path) => {
                let mut file = temporary_file(path)?;
                // The new report keeps the permissions of the previous one.
                if let Ok(last) = fs::metadata(path) {
                    file.as_file().set_permissions(last.permissions())?;
                }
                file.as_file_mut().write_all(text.as_bytes())?;
                file.persist(path).map(drop).map_err(|error| error.error)
            }
            Self::Existing(path) => append_options().open(path)?.write_all(text.as_bytes()),
            Self::Descriptor(file) => (&*file).write_all(text.as_bytes()),
        }
    }
}

/// Checks that a symbolic link may be followed.
///
/// In a folder where all users may create links, the link must belong to this user or to the owner of the folder. The
/// kernel has the same rule (`fs.protected_symlinks`), but it does not apply here, because dlock reads the links
/// itself.
fn check_link_owner(link: &Metadata, folder: &Path) -> io::Result<()> {
    let destination = fs::metadata(folder)?;
    let is_shared = destination.mode() & 0o1002 == 0o1002;
    if is_shared && ![geteuid().as_raw(), destination.uid()].contains(&link.uid()) {
        return Err(Errno::EACCES.into());
    }
    Ok(())
}

/// Creates a temporary file in the same folder, which is deleted when it is dropped.
fn temporary_file(path: &Path) -> io::Result<NamedTempFile> {
    let folder = path.parent().unwrap_or(Path::new("/"));
    // The process's umask applies, as for any new file.
    let make = |path: &Path| File::options().write(true).create_new(true).mode(0o666).open(path);
    tempfile::Builder::new().prefix(".dlock-report-").make_in(folder, make)
}

/// Opens an inherited descriptor before the run, because stdout is another file at its end.
fn open_descriptor(folder: &Path, name: &OsStr) -> io::Result<File> {
    let ours = folder == Path::new(&format!("/proc/{}/fd", process::id()));
    match name.to_str().filter(|_| ours) {
        Some("1") => io::stdout().as_fd().try_clone_to_owned().map(File::from),
        Some("2") => io::stderr().as_fd().try_clone_to_owned().map(File::from),
        _ => append_options().open(folder.join(name)),
    }
}

/// Returns options that append to an existing file.
///
/// Opening a pipe without a reader fails, and a terminal does not become the controlling terminal.
fn append_options() -> fs::OpenOptions {
    let mut options = File::options();
    options.append(true).custom_flags(O_NONBLOCK | O_NOCTTY);
    options
}
