//! The credentials of a store, which may change while it is in use.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::tls::TlsConfig;
use crate::os::user_file::{self, Contents};
use crate::store::lock;

/// The files with certificates, keys and tokens that this process has read, as they were then.
static FILES: Mutex<BTreeMap<PathBuf, FileVersion>> = Mutex::new(BTreeMap::new());

/// What tells one state of a file from the next.
#[derive(PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    /// The time of the last change, in seconds and nanoseconds.
    changed: (i64, i64),
}

impl FileVersion {
    fn of(metadata: &Metadata) -> Self {
        Self { inode: metadata.ino(), changed: (metadata.ctime(), metadata.ctime_nsec()) }
    }
}

/// Reads a file that a login needs, like [`user_file::read`], and remembers it for [`has_any_file_changed`].
pub(in crate::store) fn read_file(path: &Path, max_mib: usize) -> io::Result<Contents> {
    let contents = user_file::read(path, max_mib)?;
    if contents.metadata().is_file() {
        lock(&FILES).insert(path.into(), FileVersion::of(contents.metadata()));
    }
    Ok(contents)
}

/// Adds what a program prints to `printed`, up to the end or to an error.
///
/// # Errors
/// Those of `output`. For too much output, the kind is `FileTooLarge`, and the text is the end of a sentence about the program.
#[cfg(feature = "http")]
pub(in crate::store) fn read_output(output: impl io::Read, printed: &mut Vec<u8>) -> io::Result<()> {
    const MAX_MIB: usize = 1;
    let room = (MAX_MIB << 20).saturating_sub(printed.len());
    io::copy(&mut output.take(room as u64 + 1), printed)?;
    if printed.len() > MAX_MIB << 20 {
        let message = format!("has printed more than {MAX_MIB} MiB; let it print only the credentials");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(())
}

/// Returns whether a file has changed since [`read_file`] has read it last.
pub(in crate::store) fn has_any_file_changed() -> bool {
    lock(&FILES).iter().any(|(path, read)| path.metadata().is_ok_and(|now| FileVersion::of(&now) != *read))
}

/// What a new connection needs to log in.
pub(in crate::store) struct Credentials<A> {
    /// The settings of the URL.
    pub(in crate::store) access: A,
    /// The TLS settings from the files that the URL names.
    pub(in crate::store) tls: TlsConfig,
}

/// The newest credentials of a store.
pub(in crate::store) struct CurrentCredentials<A>(Mutex<Arc<Credentials<A>>>);

impl<A> CurrentCredentials<A> {
    pub(in crate::store) fn new(access: A) -> Self {
        Self(Mutex::new(Arc::new(Credentials { access, tls: TlsConfig::default() })))
    }

    pub(in crate::store) fn get(&self) -> Arc<Credentials<A>> {
        Arc::clone(&lock(&self.0))
    }

    /// Replaces the credentials. The files for TLS are read again, even if their names are the same.
    pub(in crate::store) fn replace(&self, access: A) {
        *lock(&self.0) = Arc::new(Credentials { access, tls: TlsConfig::default() });
    }
}
