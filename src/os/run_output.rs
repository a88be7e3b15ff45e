//! Tells whether a process has the stdout or stderr of a run. Such a process is work of the run, and no daemon.
//!
//! The guardian keeps both streams as its own descriptors 1 and 2. So a nested run can compare with them, too.

use std::fs::{self, Metadata};
use std::os::fd::RawFd;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::PathBuf;

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::libc::{S_IFIFO, S_IFMT, S_IFSOCK, S_IWUSR, STDERR_FILENO, STDIN_FILENO, STDOUT_FILENO};
use nix::sys::stat::{Mode, fstat};
use nix::unistd::dup2_stdout;

use super::process::Process;
use super::sys::{self, read_proc};

/// How often the descriptors of a running process are read. A shell moves them for each redirection, so one pass can miss them.
const MAX_PASSES: usize = 24;

/// The stdout and stderr of a run.
pub(crate) struct RunOutput {
    guardian: Process,
    streams: Vec<Stream>,
}

struct Stream {
    fd: RawFd,
    /// The target of its link in `/proc`.
    name: PathBuf,
    is_pipe: bool,
}

/// Lets the guardian keep its stdout, but not as a writer of a pipe. The reader must notice when the command has closed it.
pub(crate) fn keep_for_comparison() {
    if fstat(std::io::stdout()).is_ok_and(|stat| matches!(stat.st_mode & S_IFMT, S_IFIFO | S_IFSOCK))
        && let Ok(name) = open("/proc/self/fd/1", OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
    {
        // After an error, the reader only sees the end when the run ends.
        let _ = dup2_stdout(name);
    }
}

impl RunOutput {
    /// Reads the streams of a guardian. Leaves out a stream that this process may not see.
    pub(crate) fn of(guardian: Process) -> Self {
        let is_pipe = |file: Metadata| file.file_type().is_fifo() || file.file_type().is_socket();
        let stream = |fd| {
            let link = link(guardian, fd);
            Some(Stream { fd, name: fs::read_link(&link).ok()?, is_pipe: is_pipe(fs::metadata(link).ok()?) })
        };
        Self { guardian, streams: [STDOUT_FILENO, STDERR_FILENO].into_iter().filter_map(stream).collect() }
    }

    /// Returns whether a process has one of the streams. Returns `false` if the kernel does not tell.
    pub(crate) fn is_open_in(&self, process: Process) -> bool {
        for _ in 0..MAX_PASSES {
            let before = switches_at_rest(process);
            let Ok(entries) = fs::read_dir(format!("/proc/{}/fd", process.in_proc)) else { return false };
            let numbers = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
            // At a terminal, stdin is the same open file as stdout.
            let mut outputs = numbers.filter(|fd| *fd != STDIN_FILENO);
            if outputs.any(|fd| self.streams.iter().any(|stream| self.is_same(stream, process, fd))) {
                return true;
            }
            if before.is_some() && before == switches_at_rest(process) {
                break;
            }
        }
        false
    }

    fn is_same(&self, stream: &Stream, process: Process, fd: RawFd) -> bool {
        let has_name = || fs::read_link(link(process, fd)).is_ok_and(|name| name == stream.name);
        if stream.is_pipe {
            // The reader of a pipe waits for all writers, also for one that has opened `/dev/stdout`.
            return has_name() && fs::symlink_metadata(link(process, fd)).is_ok_and(|it| it.mode() & S_IWUSR != 0);
        }
        match sys::is_same_open_file((self.guardian.pid, stream.fd), (process.pid, fd)) {
            Ok(is_same) => is_same,
            Err(Errno::EBADF | Errno::ESRCH) => false,
            // Docker refuses that call. Daemons do not open a terminal, and their own log has an offset of its own.
            Err(_) => {
                let is_terminal = stream.name.starts_with("/dev/pts");
                has_name() && (is_terminal || offset(process, fd).is_some_and(|at| self.is_at(stream, at)))
            }
        }
    }

    /// Returns whether a stream has been written to, up to this offset.
    fn is_at(&self, stream: &Stream, at: u64) -> bool {
        at > 0 && offset(self.guardian, stream.fd) == Some(at)
    }
}

fn link(process: Process, fd: RawFd) -> String {
    format!("/proc/{}/fd/{fd}", process.in_proc)
}

fn offset(process: Process, fd: RawFd) -> Option<u64> {
    let info = read_proc(&format!("{}/fdinfo/{fd}", process.in_proc))?;
    info.lines().next()?.strip_prefix("pos:")?.trim().parse().ok()
}

/// Returns the counts of the context switches of a process, or `None` if it runs.
fn switches_at_rest(process: Process) -> Option<String> {
    let status = read_proc(&format!("{}/status", process.in_proc)).unwrap_or_default();
    if status.contains("\nState:\tR") {
        return None;
    }
    Some(status.lines().filter(|line| line.contains("ctxt_switches:")).collect())
}
