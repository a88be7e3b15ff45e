//! Notices that stdin, stdout and stderr have lost their other ends.
//!
//! This happens to a command of `ssh HOST` without a terminal. A terminal sends SIGHUP when it is closed. Pipes do not.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nix::sys::stat::{FileStat, fstat};

use crate::os::sys;

/// The standard streams of this process, as far as there is another end.
#[derive(Debug)]
pub struct StdioWatch {
    streams: (io::Stdin, io::Stdout, io::Stderr),
    /// Whether each of the streams is still connected.
    connected: [bool; 3],
    /// Whether the loss of all three streams counts.
    applies: bool,
}

impl StdioWatch {
    /// Examines the streams as they are now.
    #[must_use]
    pub fn new() -> Self {
        let streams = (io::stdin(), io::stdout(), io::stderr());
        let mut watch = Self { streams, connected: [true; 3], applies: false };
        let stats = watch.all().map(|stream| fstat(stream).ok().filter(is_connection));
        let [Some(_), Some(stdout), Some(stderr)] = stats else { return watch };
        let mut fds = watch.all().map(|stream| PollFd::new(stream, PollFlags::empty()));
        let polled = poll(&mut fds, PollTimeout::ZERO);
        let connected = fds.map(|fd| fd.any() != Some(true));
        // cron closes stdin at once, and `2>&1 | head -1` ends the other two together. That job must go on.
        let is_cron_job = !connected[0] && (stdout.st_dev, stdout.st_ino) == (stderr.st_dev, stderr.st_ino);
        // `nohup` lets a job go on after the end of its session.
        watch.applies = polled.is_ok() && !is_cron_job && !sys::is_ignored(Signal::SIGHUP);
        watch.connected = connected;
        watch
    }

    fn all(&self) -> [BorrowedFd<'_>; 3] {
        [self.streams.0.as_fd(), self.streams.1.as_fd(), self.streams.2.as_fd()]
    }

    /// Returns the streams that may still lose their other end, for `poll`.
    #[must_use]
    pub fn connected(&self) -> Vec<(BorrowedFd<'_>, PollFlags)> {
        let all = self.all().into_iter().zip(self.connected);
        // Without a request, `poll` reports only the loss.
        all.filter(|(_, connected)| self.applies && *connected).map(|(fd, _)| (fd, PollFlags::empty())).collect()
    }

    /// Notes that the stream with this index among [`Self::connected`] has lost its other end.
    pub fn lose(&mut self, index: usize) {
        if let Some(connected) = self.connected.iter_mut().filter(|connected| **connected).nth(index) {
            *connected = false;
        }
    }

    /// Returns whether all three streams have lost their other ends.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.applies && self.connected == [false; 3]
    }
}

impl Default for StdioWatch {
    fn default() -> Self {
        Self::new()
    }
}

fn is_connection(stat: &FileStat) -> bool {
    matches!(stat.st_mode & libc::S_IFMT, libc::S_IFIFO | libc::S_IFSOCK)
}
