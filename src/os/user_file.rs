//! Reads the small files that users name: settings, passwords, keys and certificates.
//!
//! The files may contain secrets. [`Contents`] therefore has no `Display`, and no error quotes a file.

use std::fmt;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::libc::O_NONBLOCK;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The number of bytes in a mebibyte.
const MIB: usize = 1 << 20;

/// How long to wait for a program that opens a named pipe for writing.
const WRITER_TIMEOUT: Duration = Duration::from_secs(10);

/// The contents of a file, which may be secret.
pub struct Contents {
    bytes: Vec<u8>,
    metadata: Metadata,
}

impl Contents {
    /// Returns the bytes of the file.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the metadata of the file.
    #[must_use]
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Returns the bytes of a file that has no fixed encoding, without a byte order mark. UTF-16 is converted to UTF-8.
    pub(crate) fn unmarked(&self) -> Vec<u8> {
        match self.bytes.as_slice() {
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => self.text().map_or_else(|_| self.bytes.clone(), String::into_bytes),
            [0xef, 0xbb, 0xbf, rest @ ..] | rest => rest.to_vec(),
        }
    }

    /// Returns the text of the file without a byte order mark.
    ///
    /// UTF-16 with a byte order mark is converted, because editors and shells on Windows write it.
    ///
    /// # Errors
    /// The reason why the file is not text, as the end of a message.
    pub fn text(&self) -> Result<String, &'static str> {
        let decode_utf16 = |bytes: &[u8], from_bytes: fn([u8; 2]) -> u16| {
            let (pairs, rest) = bytes.as_chunks();
            let text = String::from_utf16(&pairs.iter().copied().map(from_bytes).collect::<Vec<_>>()).ok();
            text.filter(|_| rest.is_empty()).ok_or("it is not valid UTF-16; save it as UTF-8")
        };
        match self.bytes.as_slice() {
            [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
            [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
            [0xef, 0xbb, 0xbf, rest @ ..] | rest => match str::from_utf8(rest) {
                Ok(text) if text.contains('\0') => Err("it is not a text file; save it as UTF-8"),
                Ok(text) => Ok(text.to_owned()),
                Err(_) => Err("it is not UTF-8; save it as UTF-8"),
            },
        }
    }
}

/// Shows only the length.
impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Contents({} bytes)", self.bytes.len())
    }
}

/// Reads a file of at most `max_mib` mebibytes. The limit protects against devices without an end.
///
/// A named pipe is read until all programs that write to it have closed it. The first one has ten seconds to open it.
///
/// # Errors
/// If the file cannot be read, if it is too long, or if no program writes to the pipe.
pub fn read(path: &Path, max_mib: usize) -> io::Result<Contents> {
    let file = File::options().read(true).custom_flags(O_NONBLOCK).open(path)?;
    let metadata = file.metadata()?;
    let too_long = || {
        let message = format!("it is longer than {max_mib} MiB, so it may be the wrong file");
        io::Error::new(io::ErrorKind::FileTooLarge, message)
    };
    if metadata.is_file() && metadata.len() > (max_mib * MIB) as u64 {
        return Err(too_long());
    }
    let mut bytes = Vec::new();
    let mut buffer = [0; 8192];
    let start = Instant::now();
    // A pipe reports its end both before a program has opened it for writing and after the last one has closed it.
    let mut has_writer = metadata.is_file();
    loop {
        match (&file).read(&mut buffer) {
            Ok(0) if has_writer => return Ok(Contents { bytes, metadata }),
            Ok(0) => {
                let left = WRITER_TIMEOUT.saturating_sub(start.elapsed());
                if left.is_zero() {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "it is a pipe, and no program writes to it"));
                }
                has_writer = is_ready(&file, PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO))?;
            }
            Ok(count) => {
                has_writer = true;
                if bytes.len() + count > max_mib * MIB {
                    return Err(too_long());
                }
                bytes.extend_from_slice(&buffer[..count]);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                has_writer = true;
                is_ready(&file, PollTimeout::NONE)?;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Waits until the file has data or its last writer has closed it. Returns `false` after `timeout`.
fn is_ready(file: &File, timeout: PollTimeout) -> io::Result<bool> {
    match poll(&mut [PollFd::new(file.as_fd(), PollFlags::POLLIN)], timeout) {
        Ok(count) => Ok(count > 0),
        Err(nix::errno::Errno::EINTR) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
