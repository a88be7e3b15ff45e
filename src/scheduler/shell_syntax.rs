//! Asks a shell whether it can parse a line. The shell runs nothing.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::unistd::geteuid;

use crate::run::Search;

/// The shells whose `-n` is known to run nothing.
const SHELLS: [&str; 3] = ["bash", "dash", "sh"];

/// Returns the file of a shell that may be asked.
///
/// The crontab may come from another user, who must not choose the program. A script could ignore the option.
pub(super) fn find(shell: &OsStr) -> Option<PathBuf> {
    let is_known = |path: &Path| SHELLS.iter().any(|name| path.ends_with(name));
    let path = Search::with(|_| None).find(shell).filter(|path| is_known(path))?;
    let real = path.canonicalize().ok().filter(|real| is_known(real) || real.ends_with("busybox"))?;
    let is_trusted = [0, geteuid().as_raw()].contains(&real.metadata().ok()?.uid());
    (is_trusted && fs::read(real).ok()?.starts_with(b"\x7fELF")).then_some(path)
}

/// Returns whether the `shell` can parse a `text`.
pub(super) fn accepts(shell: &Path, text: &OsStr) -> io::Result<bool> {
    // Both the list of processes and the message of the shell would show a secret in the text.
    let mut command = Command::new(shell);
    command.arg("-n").env_clear().stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn()?;
    let written = child.stdin.take().expect("it has a pipe").write_all(text.as_encoded_bytes());
    let status = child.wait()?;
    match written {
        // The shell stops reading at the first error.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error),
        _ => Ok(status.success()),
    }
}
