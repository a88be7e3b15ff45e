//! Describes the terminals behind stdout and stderr, and writes to them without blocking.

use std::env;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::libc::{O_NOCTTY, O_NONBLOCK};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{getpgrp, tcgetpgrp, write};
use terminal_size::{Height, Width, terminal_size_of};

/// How long a write waits until the stream accepts data.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);

/// The output streams of dlock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    /// The stream for requested output.
    Stdout,
    /// The stream for messages.
    Stderr,
}

/// A terminal with a movable cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Terminal {
    /// The width in columns.
    pub(crate) columns: usize,
    /// The height in rows.
    pub(crate) rows: usize,
    /// Whether text may be coloured and bold.
    pub(crate) colours: bool,
}

impl Stream {
    fn handle(self) -> Box<dyn AsFd> {
        match self {
            Self::Stdout => Box::new(io::stdout()),
            Self::Stderr => Box::new(io::stderr()),
        }
    }

    fn is_terminal(self) -> bool {
        self.handle().as_fd().is_terminal()
    }

    /// Returns whether dlock is in the foreground of this terminal.
    ///
    /// Otherwise its output would disturb what the user types into another program. Also returns `true` if the
    /// foreground job is unknown.
    pub(super) fn is_foreground(self) -> bool {
        tcgetpgrp(self.handle().as_fd()).map_or(true, |foreground| foreground == getpgrp())
    }

    /// Writes `text`, in one piece if possible. Gives up if the stream accepts no data for [`WRITE_TIMEOUT`].
    ///
    /// # Errors
    /// If `text` cannot be written completely.
    pub(super) fn send(self, text: &str) -> io::Result<()> {
        let handle = self.handle();
        let reopened = self.is_terminal().then(|| reopen_nonblocking(&*handle)).and_then(Result::ok);
        let fd = reopened.as_ref().map_or(handle.as_fd(), AsFd::as_fd);
        let mut rest = text.as_bytes();
        let mut until = Instant::now() + WRITE_TIMEOUT;
        while !rest.is_empty() {
            let left = until.saturating_duration_since(Instant::now());
            let left = PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO);
            match poll(&mut [PollFd::new(fd, PollFlags::POLLOUT)], left) {
                Ok(0) => return Err(io::ErrorKind::TimedOut.into()),
                Err(Errno::EINTR) => continue,
                Err(_) if Instant::now() >= until => return Err(io::ErrorKind::TimedOut.into()),
                // If `poll` itself fails, this text may be the message that says so.
                Ok(_) | Err(_) => {}
            }
            match write(fd, rest) {
                Ok(written) => {
                    rest = &rest[written..];
                    until = Instant::now() + WRITE_TIMEOUT;
                }
                Err(Errno::EINTR | Errno::EAGAIN) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Opens the terminal again for writes that do not block.
///
/// Changing the existing file descriptor would also affect other processes that share its open file description.
fn reopen_nonblocking(handle: &dyn AsFd) -> io::Result<File> {
    let path = format!("/proc/self/fd/{}", handle.as_fd().as_raw_fd());
    File::options().write(true).custom_flags(O_NONBLOCK | O_NOCTTY).open(path)
}

impl Terminal {
    /// Returns the terminal of a stream.
    ///
    /// Returns `None` if the stream is not a terminal, or if the cursor cannot be moved (`TERM` is `dumb` or not set).
    pub(crate) fn of(stream: Stream) -> Option<Self> {
        let has_cursor = |term: &std::ffi::OsStr| !term.is_empty() && term != "dumb";
        if !stream.is_terminal() || !env::var_os("TERM").is_some_and(|term| has_cursor(&term)) {
            return None;
        }
        // Some terminals do not report their size. 80 columns and 24 rows are the traditional default.
        let (Width(columns), Height(rows)) =
            terminal_size_of(stream.handle().as_fd()).unwrap_or((Width(80), Height(24)));
        // See <https://no-color.org>.
        let colours = env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Some(Self { columns: columns.into(), rows: rows.into(), colours })
    }

    /// Returns the number of columns that a line can use without wrapping.
    pub(crate) fn room(&self) -> usize {
        self.columns.saturating_sub(1)
    }
}
