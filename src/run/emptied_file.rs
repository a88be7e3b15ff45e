//! Finds out whether the shell has just emptied the file for the output of dlock, as `>FILE` does.

use std::io;
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::sys::stat::{fstat, stat};
use rustix::fs::{AtFlags, StatxFlags, StatxTimestamp, statx};

use crate::job::EmptiedFile;
use crate::model::HostTime;

/// For how many seconds a file counts as just emptied.
const JUST_NOW: i64 = 60;

/// Examines stdout. This has to happen before dlock prints anything.
pub(super) fn find() -> Option<EmptiedFile> {
    let file = fstat(io::stdout()).ok()?;
    let flags = OFlag::from_bits_retain(fcntl(io::stdout(), FcntlArg::F_GETFL).ok()?);
    let is_empty_file = file.st_mode & libc::S_IFMT == libc::S_IFREG && file.st_size == 0 && file.st_nlink > 0;
    if !is_empty_file || flags.contains(OFlag::O_APPEND) {
        return None;
    }
    // The kernel dates this directory by the same clock as the file.
    if stat("/proc/self").is_ok_and(|process| process.st_mtime - file.st_mtime >= JUST_NOW) {
        return None;
    }
    let has_stderr = fstat(io::stderr()).is_ok_and(|other| (other.st_dev, other.st_ino) == (file.st_dev, file.st_ino));
    Some(EmptiedFile { created: creation_of_stdout()?, has_stderr })
}

/// Returns when the file was created, or `None` if the shell has just done that, or if the file system does not tell.
fn creation_of_stdout() -> Option<HostTime> {
    let file = statx(io::stdout(), "", AtFlags::EMPTY_PATH, StatxFlags::BTIME | StatxFlags::MTIME).ok()?;
    if !StatxFlags::from_bits_retain(file.stx_mask).contains(StatxFlags::BTIME) {
        return None;
    }
    let created = timestamp(file.stx_btime)?;
    (created < timestamp(file.stx_mtime)?).then_some(created)
}

fn timestamp(time: StatxTimestamp) -> Option<HostTime> {
    Some(HostTime::default().after(Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec)))
}
