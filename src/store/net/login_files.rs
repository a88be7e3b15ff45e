//! Reads the files and the output of programs that a login needs, and notices when such a file changes.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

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
