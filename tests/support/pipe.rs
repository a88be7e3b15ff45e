//! Reads the output of a process, so that a process that hangs fails its test and does not block the whole suite.

use std::io::{self, Read};
use std::os::fd::AsFd as _;
use std::process::ChildStdout;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// How long a read waits. A process may print nothing while a thousand others have their turn.
const SILENCE: Duration = Duration::from_secs(300);

/// The output of a process, with a timeout for each read.
pub(super) struct TimedPipe(pub(super) ChildStdout);

impl Read for TimedPipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let timeout = PollTimeout::try_from(SILENCE).expect("it fits");
        if poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)], timeout)? == 0 {
            return Err(io::Error::new(io::ErrorKind::TimedOut, format!("no output and no end for {SILENCE:?}")));
        }
        self.0.read(buffer)
    }
}
